//! Tests of addresses, networks, tunnel keys and the switch. The simulator tests the book under random changes.

use std::{collections::BTreeSet, net::Ipv4Addr};

use skein_common::{
    ServiceId,
    cluster::NetworkMode::{HostPorts, Prepared, Routed, Shared},
    instance::InstancePhase,
    node::Liveness,
    routed::{MemberState, NetworkStatus, NetworkView},
    service::{
        PortPublishing, Probe, ProbeTest, RestartCondition, ServiceMode, UpdateOrder, rollout::RolloutControl,
    },
};

use super::*;
use crate::{
    CommandKind, invariant,
    testing::{Cluster, global, in_networks, publishing, replicated, spec, tunnel, with_image},
};

fn view(cluster: &Cluster) -> NetworkView {
    assert_eq!(invariant::check(&cluster.state), []);
    assert_eq!(cluster.state.clone().reloaded(), cluster.state);
    let mut view = NetworkView::default();
    view.apply(NetworkBook::default().follow(&cluster.state).update_since(None).unwrap());
    view
}

fn addresses(cluster: &Cluster, service: ServiceId) -> Vec<Ipv4Addr> {
    cluster.live(service).iter().filter_map(|instance| instance.address).collect()
}

fn roll_out(cluster: &mut Cluster) {
    for _ in 0..8 {
        cluster.settle();
        cluster.pass(std::time::Duration::from_secs(10));
    }
}

fn switch(cluster: &mut Cluster, mode: NetworkMode) -> Result<(), String> {
    cluster.configure_network(|config| config.mode = Some(mode)).map_err(|rejection| rejection.to_string())
}

fn set_ranges(cluster: &mut Cluster, ranges: &[&str]) -> bool {
    let ranges = ranges.iter().map(|range| range.parse().unwrap()).collect();
    cluster.configure_network(|config| config.instance_addresses = ranges).is_ok()
}

#[test]
fn a_slot_keeps_its_address_unless_both_instances_run() {
    let mut cluster = Cluster::routed(1);
    let db = cluster.create(replicated("db", 3));
    cluster.settle();
    let first = addresses(&cluster, db);
    for (image, order, kept) in [("db:2", UpdateOrder::StopFirst, 3), ("db:3", UpdateOrder::StartFirst, 0)] {
        let mut next = with_image(replicated("db", 3), image);
        next.update.order = order;
        cluster.update(db, next);
        roll_out(&mut cluster);
        assert!(cluster.live(db).iter().all(|instance| cluster.state.is_current(instance)));
        assert_eq!(
            addresses(&cluster, db).iter().zip(&first).filter(|(now, then)| now == then).count(),
            kept
        );
    }
}

#[test]
fn instances_wait_for_addresses_until_a_range_is_added() {
    let mut cluster = Cluster::routed(1);
    assert!(!set_ranges(&mut cluster, &["10.254.1.0/24"]), "overlaps the service addresses");
    assert!(set_ranges(&mut cluster, &["10.9.0.0/24"]));
    let web = cluster.create(replicated("web", 200));
    cluster.settle();
    assert_eq!((view(&cluster).members.len(), cluster.state.pending().count()), (3 * 61, 17));
    assert!(!set_ranges(&mut cluster, &["10.8.0.0/24"]), "the first range is in use");
    assert!(set_ranges(&mut cluster, &["10.9.0.0/24", "10.8.0.0/24"]));
    cluster.settle();
    assert_eq!(view(&cluster).members.len(), 200);

    let mut book = NetworkBook::default();
    let sent = book.follow(&cluster.state);
    cluster.report(cluster.live(web)[7].id, InstancePhase::Stopping);
    let update = book.follow(&cluster.state).update_since(Some(&sent)).unwrap();
    assert_eq!((update.entries.len(), update.removals.len()), (1, 0), "only the change is sent");
}

#[test]
fn the_switch_takes_one_step_at_a_time_in_both_directions() {
    let mut cluster = Cluster::new(3);
    let web = cluster.create(publishing(global("web"), 80, PortPublishing::Ingress { port: Some(80) }));
    let db = cluster.create(in_networks(spec("db"), &["back"]));
    let mut job = spec("job");
    (job.mode, job.restart.condition) =
        (ServiceMode::Job { completions: 1, parallelism: 1 }, RestartCondition::OnFailure);
    let job = cluster.create(job);
    cluster.settle();
    cluster.report_exit(cluster.live(job)[0].id, InstancePhase::Stopped, Some(0), "");
    cluster.judge(cluster.node("n3"), Liveness::Down);
    cluster.settle();
    let port = |cluster: &Cluster| cluster.state.endpoints_of(web).unwrap().ports[0].endpoints[0].port;
    let connects =
        |cluster: &Cluster| view(cluster).connects(addresses(cluster, web)[0], addresses(cluster, db)[0]);

    assert!(switch(&mut cluster, Shared).unwrap_err().contains("steps in between"));
    switch(&mut cluster, Prepared).unwrap();
    assert!(cluster.plan().is_empty());
    assert!(switch(&mut cluster, Shared).unwrap_err().contains("has not reported"));
    cluster.start_tunnels();
    switch(&mut cluster, Shared).unwrap();
    assert!(switch(&mut cluster, Routed).unwrap_err().contains("db, web have not all been replaced"));
    roll_out(&mut cluster);
    assert!(connects(&cluster) && port(&cluster) == 80);
    switch(&mut cluster, Routed).unwrap();
    assert!(!connects(&cluster) && cluster.plan().is_empty());

    cluster.judge(cluster.node("n3"), Liveness::Ready);
    cluster.configure_network(|config| config.mode = None).unwrap();
    cluster.accept(CommandKind::ControlRollout {
        id: db,
        expected: None,
        control: RolloutControl::Undo { to: None },
    });
    roll_out(&mut cluster);
    assert_eq!(
        view(&cluster).members.len(),
        4,
        "n3 follows, and neither an old client nor a rollback goes back"
    );

    switch(&mut cluster, Shared).unwrap();
    switch(&mut cluster, Prepared).unwrap();
    assert!(switch(&mut cluster, HostPorts).is_err());
    roll_out(&mut cluster);
    switch(&mut cluster, HostPorts).unwrap();
    assert_eq!(NetworkView { nodes: Default::default(), ..view(&cluster) }, NetworkView::default());
    assert!(port(&cluster) >= 20_000);
    assert_eq!(cluster.state.instances_of(job).count(), 1, "the job ran once");
}

#[test]
fn an_external_network_must_exist_and_decides_whether_it_is_internal() {
    let mut cluster = Cluster::routed(1);
    let mut db = in_networks(spec("db"), &["data"]);
    db.networking.networks[0].external = true;
    let create = CommandKind::CreateService { id: ServiceId::from_random(1), spec: Arc::new(db) };
    assert!(
        cluster.apply(create.clone()).outcome.unwrap_err().to_string().contains("skein network create data")
    );
    let name = || "data".to_owned();
    cluster.accept(CommandKind::Network(NetworkCommand::Create {
        name: name(),
        internal: true,
        stacks: [].into(),
    }));
    cluster.accept(create);
    cluster.settle();
    assert_eq!(Vec::from_iter(view(&cluster).members.values().map(|member| member.internal)), [true]);
    let refused = cluster.apply(CommandKind::Network(NetworkCommand::Delete { name: name() })).outcome;
    assert!(refused.unwrap_err().to_string().contains("used by db"));
}

#[test]
fn the_relay_moves_only_when_it_fails() {
    let mut cluster = Cluster::routed(4);
    let [a, b] = ["n1", "n2"].map(|name| cluster.node(name));
    let hop = |cluster: &Cluster| view(cluster).next_hop(a, b).unwrap().node;
    for node in [a, b] {
        assert_eq!(hop(&cluster), b);
        cluster.report_tunnel(node, NetworkStatus { behind_nat: true, mtu: 1_400, ..tunnel(node.get()) });
    }
    let first = hop(&cluster);
    cluster.pass(std::time::Duration::from_secs(1));
    cluster.judge(first, Liveness::Unknown);
    let second = hop(&cluster);
    cluster.judge(first, Liveness::Ready);
    assert_eq!((BTreeSet::from([a, b, first, second]).len(), hop(&cluster)), (4, second));
    assert_eq!(view(&cluster).settings.unwrap().mtu, 1_320);
}

#[test]
fn a_node_cannot_take_the_key_of_another() {
    let mut cluster = Cluster::routed(2);
    let status = Some(tunnel(cluster.node("n2").get()));
    let report = NetworkCommand::Report { node: cluster.node("n1"), incarnation: 1, status };
    assert!(cluster.apply(CommandKind::Network(report)).outcome.is_err());
}

#[test]
fn a_new_cluster_key_replaces_the_tunnel_keys_one_at_a_time() {
    let mut cluster = Cluster::routed(3);
    cluster.accept(CommandKind::Access(crate::access::AccessCommand::ReplaceClusterKey {
        former: None,
        former_unlock_key: None,
        new: skein_common::access::Digest([1; 32]),
        secrets: Vec::new(),
        unlock_key: None,
    }));
    for seed in 0..4 {
        let asked = Vec::from_iter(view(&cluster).peers.values().filter(|peer| peer.replace_key).cloned());
        assert_eq!(asked.len(), usize::from(seed < 3));
        asked.iter().for_each(|peer| cluster.report_tunnel(peer.node, tunnel(seed)));
    }
}

#[test]
fn only_other_services_reach_a_project_that_is_not_ready() {
    for (is_routed, is_project) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster = if is_routed { Cluster::routed(1) } else { Cluster::new(1) };
        let web = publishing(spec("web"), 80, PortPublishing::Ingress { port: Some(80) });
        let mut web = publishing(web, 81, PortPublishing::Ingress { port: None });
        web.container.change_options(|options| options.project = is_project.then(Default::default));
        let web = cluster.create(web);
        cluster.plan_out();
        cluster.report(cluster.live(web)[0].id, InstancePhase::Running);
        let ports = cluster.state.endpoints_of(web).unwrap().ports;
        let has_fallback = view(&cluster).members.values().any(|one| one.state == MemberState::Fallback);
        assert_eq!(has_fallback || !ports[1].endpoints.is_empty(), is_project);
        assert!(ports[0].endpoints.is_empty());
    }
}

#[test]
fn a_running_replica_of_a_project_is_listed_before_its_readiness_probe_passes() {
    for (is_project, expected) in [(true, MemberState::Running), (false, MemberState::Unready)] {
        let (mut cluster, mut web) = (Cluster::routed(1), spec("web"));
        web.container.probes.readiness = Some(Box::new(Probe::new(ProbeTest::Tcp { port: 80 })));
        web.container.change_options(|options| options.project = is_project.then(Default::default));
        let web = cluster.create(web);
        cluster.plan_out();
        let states = |cluster: &Cluster| Vec::from_iter(view(cluster).members.values().map(|one| one.state));
        assert_eq!(states(&cluster), [MemberState::Unready]);
        cluster.report(cluster.live(web)[0].id, InstancePhase::Running);
        assert_eq!(states(&cluster), [expected]);
    }
}
