//! Runs a release whose requests fail through the leader's controllers and the agents.

use std::{sync::Arc, time::Duration};

use skein_common::{
    metric::load::{FrontLoad, InstanceLoad, LoadReport, PortLoad, RequestCounts, ResultCounts},
    service::{FailureAction, Generation, Protocol, UpdateOrder},
};
use skein_master_leader::controller::Signal;

use super::{SimCluster, user::UserCommand};
use crate::{SimSettings, story::set_version};

const BROKEN: Generation = Generation(2);
const REPORT_EVERY: u64 = 250;

/// Sends one report, at 20 requests per second to each instance. Returns whether requests have failed.
fn serve(cluster: &mut SimCluster) -> bool {
    cluster.wait(REPORT_EVERY);
    let (state, epoch) = (cluster.raft.state.clone(), cluster.raft.epoch);
    let service = state.service_by_name("web").unwrap().id;
    let serving = || state.instances_of(service).filter(|one| state.is_serving(one));
    let instances = serving().map(|one| {
        let (ok, server_errors) = if one.generation == BROKEN { (0, 5) } else { (5, 0) };
        let endings = ResultCounts { ok, server_errors, ..ResultCounts::default() };
        InstanceLoad::new(one.id, RequestCounts { endings, ..RequestCounts::default() })
    });
    let (front, instances) = (FrontLoad::default(), instances.collect());
    let port =
        PortLoad { service, container_port: 80, protocol: Protocol::Tcp, published: None, front, instances };
    let report =
        LoadReport { at: state.time(), interval: Duration::from_millis(REPORT_EVERY), ports: vec![port] };
    let master = cluster.raft.leader.unwrap();
    cluster.leader(master, epoch).unwrap().traffic.get_mut().push(Arc::new(report));
    cluster.signal(master, epoch, Signal::Traffic, None);
    let has_failed = serving().any(|one| one.generation == BROKEN);
    if has_failed {
        cluster.record_failure_of((service, BROKEN), None);
    }
    has_failed
}

#[test]
fn a_version_that_always_fails_is_out_of_traffic_within_five_seconds() {
    let mut cluster = SimCluster::new(1, SimSettings::of_story(2));
    cluster.wait(10_000);
    cluster.create_server("web", "plain:1", false);
    cluster.wait(30_000);
    assert!((0..40).all(|_| !serve(&mut cluster)));
    let mut release = cluster.user.expected["web"].clone();
    let spec = Arc::make_mut(&mut release);
    set_version(spec, 2);
    (spec.update.order, spec.update.failure_action) = (UpdateOrder::StartFirst, FailureAction::Rollback);
    spec.update.monitor = Duration::from_secs(15);
    cluster.ask(UserCommand::Update(release));
    let failing: u64 = (0..240).map(|_| u64::from(serve(&mut cluster)) * REPORT_EVERY).sum();
    assert!((3_000..=5_000).contains(&failing), "{failing} ms");
    let rollout = cluster.raft.state.service_by_name("web").unwrap().rollout.clone().unwrap();
    assert!(rollout.rolled_back_because.is_some_and(|reason| reason.contains("requests failed")));
    assert!(cluster.violations.is_empty(), "{:?}", cluster.violations);
}
