//! Tests of the fate that each kind of replica is predicted to have.

use skein_common::{
    cluster::ClusterConfig,
    instance::ObservedVolume,
    service::{BackupPolicy, NodeLossRestore, RestartCondition, ServiceMode, ServiceSpec},
};
use skein_master_state::{
    FeatureLevel,
    storage::volume_backups::{VolumeChange, VolumeCommand},
};

use super::*;
use crate::{
    data_placement::tests::{cluster_at, node_of, on, project},
    start_checks::tests::{lacking, other_nodes, reading_certificates},
    testing::{Cluster, GIB, Planning as _, global, reserving},
};

const FIRST: Slot = Slot::Number(1);
const MINUTE: Duration = Duration::from_mins(1);

fn deployed(specs: impl IntoIterator<Item = ServiceSpec>) -> (Cluster, Vec<ServiceId>) {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let services = specs.into_iter().map(|spec| cluster.create(spec)).collect();
    cluster.settle();
    (cluster, services)
}

/// The masters run on other machines.
fn forecast(cluster: &Cluster, node: NodeId) -> LossForecast {
    let voters = ["m1", "m2", "m3"].map(str::to_owned);
    LossForecaster::new(&cluster.state, "shop", &voters, cluster.now)
        .forecast(cluster.state.node(node).unwrap())
}

/// What the loss of its own node does to the service's first replica.
fn own_fate(cluster: &mut Cluster, service: ServiceId) -> ReplicaFate {
    let node = node_of(cluster, service).unwrap();
    forecast(cluster, node).replicas[&(service, FIRST)].clone()
}

#[test]
fn a_stateless_replica_restarts_and_a_database_waits() {
    let (mut cluster, ids) = deployed([project("web", &[]), project("db", &["rows"])]);
    let restarts = ReplicaFate::Restarts { after: Duration::ZERO, data: RestartData::NoneNeeded };
    assert_eq!(own_fate(&mut cluster, ids[0]), restarts);
    assert_eq!(own_fate(&mut cluster, ids[1]), ReplicaFate::Waits(WaitCause::Data));

    let node = node_of(&mut cluster, ids[1]).unwrap();
    let all = DataAtRisk {
        source: "rows".to_owned(),
        last_backup: None,
        backup_interval: None,
        gap: Some(BackupGap::Disabled),
    };
    assert_eq!(forecast(&cluster, node).data, [all]);
    let empty = cluster.state.nodes().find(|node| cluster.state.instances_on(node.id).next().is_none());
    let unaffected = forecast(&cluster, empty.unwrap().id);
    assert!(unaffected.data.is_empty() && unaffected.replicas.values().eq([&ReplicaFate::Stays; 2]));
}

#[test]
fn a_cache_that_has_written_to_its_image_volume_is_told_apart_from_a_database() {
    let (mut cluster, ids) = deployed([project("redis", &[])]);
    let (name, target, origin) = ("redis.1.g1-0".to_owned(), "/data".to_owned(), String::new());
    let volume = ObservedVolume { name, target, anonymous: true, origin, conflicts: Vec::new() };
    cluster.report_change(cluster.live(ids[0])[0].id, |observed| observed.volumes = vec![volume]);
    assert_eq!(
        own_fate(&mut cluster, ids[0]),
        ReplicaFate::Waits(WaitCause::AnonymousVolume("/data".to_owned()))
    );
}

#[test]
fn a_replica_restarts_only_if_another_node_has_its_host_path() {
    let (mut cluster, _) = deployed([]);
    let mut spec = project("web", &[]);
    spec.container.options = None;
    let web = cluster.create(reading_certificates(spec));
    let own = node_of(&mut cluster, web).unwrap();
    cluster.add_node(skein_master_state::testing::node("n4"));
    let (state, others) = (&cluster.state, other_nodes(&cluster.state, own));
    let fate = |without: &[NodeId]| {
        let forecaster =
            LossForecaster::new(state, "shop", &[], cluster.now).with_starts(lacking(state, without));
        forecaster.forecast(state.node(own).unwrap()).replicas[&(web, FIRST)].clone()
    };
    for able in &others {
        let without: Vec<_> = others.iter().copied().filter(|id| id != able).collect();
        assert!(matches!(fate(&without), ReplicaFate::Restarts { .. }), "{:?}", fate(&without));
    }
    let waits = fate(&others);
    assert!(
        matches!(&waits, ReplicaFate::Waits(WaitCause::CannotStart(why)) if why.ends_with("lacks /srv/certs")),
        "{waits:?}"
    );
}

#[test]
fn a_replica_waits_if_no_other_node_can_take_it() {
    let mut large = reserving(project("large", &[]), 0, 5 * GIB);
    large.mode = ServiceMode::Replicated { replicas: 3 };
    let everywhere = ServiceSpec { mode: global("log").mode, ..project("log", &[]) };
    let (mut cluster, ids) = deployed([large, on("n2", project("bound", &[])), everywhere]);
    for (service, reason) in [(ids[0], "memory"), (ids[1], "== n2")] {
        let fate = own_fate(&mut cluster, service);
        assert!(
            matches!(&fate, ReplicaFate::Waits(WaitCause::NoNode(why)) if why.contains(reason)),
            "{fate:?}"
        );
    }
    let node = cluster.node("n1");
    let fate = &forecast(&cluster, node).replicas[&(ids[2], Slot::Node(node))];
    assert_eq!(*fate, ReplicaFate::Waits(WaitCause::GlobalService));
}

#[test]
fn a_replica_that_must_not_run_twice_waits() {
    let mut once = project("once", &[]);
    once.restart.condition = RestartCondition::None;
    let (mut cluster, ids) = deployed([once]);
    assert_eq!(own_fate(&mut cluster, ids[0]), ReplicaFate::Waits(WaitCause::RunsOnce));
}

#[test]
fn a_replica_in_a_crash_loop_does_not_count_as_serving() {
    let web = ServiceSpec { mode: ServiceMode::Replicated { replicas: 2 }, ..project("web", &[]) };
    let (mut cluster, ids) = deployed([web]);
    let [good, broken] = <[_; 2]>::try_from(cluster.live(ids[0])).unwrap();
    cluster.report_crash(broken.id, "exit code 1", MINUTE);
    let fates = forecast(&cluster, good.node.unwrap()).replicas;
    assert!(
        fates.values().eq([&ReplicaFate::Restarts { after: Duration::ZERO, data: RestartData::NoneNeeded }])
    );
}

#[test]
fn nothing_restarts_without_a_majority_of_the_masters() {
    let (mut cluster, ids) = deployed([project("web", &[])]);
    let node = node_of(&mut cluster, ids[0]).unwrap();
    let node = cluster.state.node(node).unwrap();
    for (others, expected) in [(0, true), (1, true), (2, false)] {
        let mut voters = vec!["elsewhere".to_owned(); others];
        voters.push(node.description.address.clone());
        let forecast = LossForecaster::new(&cluster.state, "shop", &voters, cluster.now).forecast(node);
        let waits = forecast.replicas[&(ids[0], FIRST)] == ReplicaFate::Waits(WaitCause::NoQuorum);
        assert_eq!((forecast.loses_quorum, waits), (expected, expected), "{others}");
    }
}

#[test]
fn a_host_path_of_a_stack_is_left_behind_after_the_failover_delay() {
    let mut spec = project("cache", &["/srv/cache"]);
    spec.container.change_options(|options| options.project = None);
    let after = MINUTE;
    spec.data.get_or_insert_default().failover_after = Some(after);
    let (mut cluster, ids) = deployed([spec]);
    assert_eq!(
        own_fate(&mut cluster, ids[0]),
        ReplicaFate::Restarts { after, data: RestartData::LeftBehind }
    );
}

#[test]
fn a_restore_on_node_loss_needs_a_backup_that_survives_the_node() {
    let rule = NodeLossRestore { after: MINUTE, max_age: None };
    let policy =
        BackupPolicy { cron: "@hourly".to_owned(), on_node_loss: Some(rule), ..BackupPolicy::default() };
    let db = ServiceSpec { backup: Some(Box::new(policy)), ..project("db", &["rows"]) };
    let (mut cluster, ids) = deployed([db, project("reader", &["rows"])]);
    let refused = |reason: &str| ReplicaFate::Waits(WaitCause::NotRestored(reason.to_owned()));
    assert_eq!(own_fate(&mut cluster, ids[0]), refused("the instance has no backup"));

    let at = cluster.now;
    let change = VolumeChange::BackedUp { at };
    cluster.accept(CommandKind::Volumes(VolumeCommand { service: ids[0], slot: FIRST, change }));
    assert_eq!(own_fate(&mut cluster, ids[0]), refused("no other node has its backup"));

    let mut config = ClusterConfig::clone(&cluster.state.settings().config);
    config.volume_backups.location = Some("s3://backups/shop".to_owned());
    cluster.accept(CommandKind::ConfigureCluster { expected: None, config: Arc::new(config) });
    for service in &ids {
        let restored = ReplicaFate::Restarts { after: MINUTE, data: RestartData::Backup };
        assert_eq!(own_fate(&mut cluster, *service), restored);
    }
    let node = node_of(&mut cluster, ids[0]).unwrap();
    let data = forecast(&cluster, node).data;
    assert_eq!((data[0].last_backup, data[0].backup_interval), (Some(at), Some(MINUTE * 60)));
}
