//! Replicas do not continue with an outdated copy of their data, or without it, unnoticed.

use skein_common::placement::TopologySpread;
use skein_master_state::{
    command::RecoveryCommand,
    workloads::lifecycle::{StackAction, StackCommand, StartOptions},
};

use super::*;

fn change_volumes(cluster: &mut Cluster, service: ServiceId, change: VolumeChange) {
    cluster.accept(CommandKind::Volumes(VolumeCommand { service, slot: FIRST, change }));
}

fn back_up(cluster: &mut Cluster, service: ServiceId) {
    change_volumes(cluster, service, VolumeChange::BackedUp { at: cluster.now });
}

fn roll_back(cluster: &mut Cluster, node: NodeId) {
    let drawn_from = cluster.state.node(node).unwrap().modified_revision;
    cluster.accept(CommandKind::Recovery(RecoveryCommand::ResetIncarnation { node, drawn_from }));
}

fn reader_of(path: &str) -> ServiceSpec {
    let mut reader = project("proxy", &[]);
    reader.labels.insert(DATA_GROUP_LABEL.to_owned(), path.to_owned());
    reader
}

#[test]
fn backups_of_a_rolled_back_or_deleted_volume_still_hold_its_replica_when_the_node_is_removed() {
    for is_deleted in [false, true] {
        let (mut cluster, db, node) = running(&["data"]);
        report_volume(&mut cluster, db.service, false, "a.1");
        back_up(&mut cluster, db.service);
        if is_deleted {
            report_volume(&mut cluster, db.service, false, "b.1");
        } else {
            roll_back(&mut cluster, node);
        }
        assert_eq!(cluster.state.volumes().backups_of(db.service, FIRST).last, None);
        cluster.accept(CommandKind::DeleteNode { id: node, expected: None, force: true });
        assert_eq!(node_of(&mut cluster, db.service), None);
    }
}

#[test]
fn a_rollback_of_the_node_suspends_the_backups_of_a_removed_service() {
    let (mut cluster, db, node) = running(&["data"]);
    back_up(&mut cluster, db.service);
    remove(&mut cluster, db.service);
    roll_back(&mut cluster, node);
    let again = cluster.create(mounting("db", &["data"]));
    assert_eq!(node_of(&mut cluster, again), Some(node));
    let known = cluster.state.volumes().backups_of(again, FIRST);
    assert_eq!((known.last, known.diverged), (None, true));
    back_up(&mut cluster, again);
    assert!(!cluster.state.volumes().backups_of(again, FIRST).diverged);
}

#[test]
fn a_rollback_of_the_node_suspends_the_backups_of_a_service_that_only_reads_project_files() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let mut spec = project("web", &["shop_project.media"]);
    spec.container.mounts[0].options.files = Some(String::new());
    let web = cluster.create(spec);
    let node = node_of(&mut cluster, web).unwrap();
    assert_eq!(cluster.state.volumes().pinned_node(web, FIRST), None);
    back_up(&mut cluster, web);
    roll_back(&mut cluster, node);
    assert_eq!(cluster.state.volumes().backups_of(web, FIRST).last, None);
}

#[test]
fn no_replica_starts_on_the_stale_copy_of_another() {
    let (mut cluster, db, old) = running(&["data"]);
    let node = cluster.state.nodes().map(|node| node.id).find(|id| *id != old).unwrap();
    let (backup, volumes, problem) = ("b".to_owned(), vec!["data".to_owned()], String::new());
    let cause = StopCause::Restore { backup, volumes, node, lost: None, problem };
    for change in [VolumeChange::Stop { cause }, VolumeChange::Release { home: Some(node) }] {
        change_volumes(&mut cluster, db.service, change);
        cluster.settle();
    }
    cluster.scale(db.service, 3);
    cluster.settle();
    let nodes: Vec<_> = cluster.live(db.service).iter().filter_map(|one| one.node).collect();
    assert!(nodes.len() == 3 && !nodes.contains(&old), "{:?}", cluster.describe_instances(db.service));

    // Nor does a host path that it shares draw a service there, whose constraint excludes the current copy.
    cluster.create(on(&cluster.state.node_name(old), project("proxy", &["/shared"])));
    cluster.settle();
    let mut worker = project("worker", &["data", "/shared"]);
    let constraint = format!("node.hostname != {}", cluster.state.node_name(node));
    worker.placement.constraints.push(constraint.parse().unwrap());
    let worker = cluster.create(worker);
    assert_ne!(node_of(&mut cluster, worker), Some(old));
}

#[test]
fn a_drain_during_the_first_start_does_not_split_a_shared_volume() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let services = ["db", "worker"].map(|name| cluster.create(mounting(name, &["data"])));
    cluster.plan_out();
    let [db, worker] = services.map(|service| cluster.live(service).remove(0));
    cluster.set_availability(db.node.unwrap(), Availability::Drained);
    cluster.plan_out();
    cluster.report(db.id, InstancePhase::Stopped);
    cluster.plan_out();
    cluster.report(worker.id, InstancePhase::Running);
    assert_eq!(services.map(|service| node_of(&mut cluster, service)), [None, None]);
    cluster.set_availability(db.node.unwrap(), Availability::Active);
    assert_eq!(services.map(|service| node_of(&mut cluster, service)), [db.node, db.node]);
}

#[test]
fn a_stopped_service_follows_the_partner_that_has_moved_with_all_of_its_data() {
    let cases = [(&["/srv"][..], true), (&["/srv", "/own"], false), (&["/srv/db"], false)];
    for (sources, follows) in cases {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let [worker, tools] = [project("worker", &["/srv", "/var/logs"]), project("tools", sources)]
            .map(|one| cluster.create(failing_over(one)));
        let old = node_of(&mut cluster, tools).unwrap();
        cluster.scale(tools, 0);
        cluster.settle();
        for availability in [Availability::Drained, Availability::Active] {
            cluster.set_availability(old, availability);
            cluster.settle();
        }
        let new = node_of(&mut cluster, worker).filter(|new| *new != old).unwrap();
        cluster.scale(tools, 1);
        assert_eq!(node_of(&mut cluster, tools), Some(if follows { new } else { old }));
    }
}

#[test]
fn a_service_that_has_run_after_its_partner_left_stays_with_its_data() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let [db, sidecar] =
        [project("db", &["/srv"]), on("n1", project("sidecar", &["/srv"]))].map(|one| cluster.create(one));
    let node = node_of(&mut cluster, db);
    cluster.update(sidecar, on("n2", project("sidecar", &["/srv"])));
    assert_ne!(node_of(&mut cluster, sidecar), node);
    cluster.pass(Duration::from_mins(1));
    let service = cluster.state.service(db).unwrap();
    let replica = Replica { state: &cluster.state, service, slot: FIRST };
    let pin = replica.pin(service.generation, &PlannedNodes::new(), cluster.now);
    assert_eq!(pin.map(|pin| pin.node), node, "a successor that starts first");
    cluster.update(db, with_image(project("db", &["/srv"]), "skein-sample:2"));
    cluster.plan_out();
    let old = cluster.state.instances_of(db).find(|one| !one.is_live()).unwrap().id;
    cluster.report_exit(old, InstancePhase::Stopped, Some(0), "");
    assert_eq!(node_of(&mut cluster, db), node);
}

#[test]
fn a_reader_waits_for_the_node_of_a_removed_writer_and_leaves_with_a_warning() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let worker = cluster.create(project("shop_worker", &["/srv"]));
    let node = node_of(&mut cluster, worker).unwrap();
    let reader = cluster.create(failing_over(reader_of("/srv")));
    remove(&mut cluster, worker);
    cluster.judge(node, Liveness::Down);
    cluster.settle();
    let is_elsewhere =
        |cluster: &Cluster| cluster.live(reader).iter().any(|one| one.node.is_some_and(|id| id != node));
    assert_eq!((is_elsewhere(&cluster), events(&cluster, "DataLeftBehind")), (false, 0));
    cluster.pass(Duration::from_mins(2));
    cluster.settle();
    assert_eq!((is_elsewhere(&cluster), events(&cluster, "DataLeftBehind")), (true, 1));
}

#[test]
fn the_replica_that_survived_a_scale_down_is_not_replaced_by_one_with_older_data() {
    for is_stopped in [true, false] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let mut spec = ServiceSpec { mode: replicated("", 2).mode, ..project("db", &["data"]) };
        spec.placement.max_replicas_per_node = Some(1);
        let db = cluster.create(spec);
        cluster.settle();
        let [first, second] =
            [1, 2].map(|slot| cluster.state.volumes().pinned_node(db, Slot::Number(slot)).unwrap());
        cluster.set_availability(first, Availability::Drained);
        cluster.settle();
        cluster.scale(db, 1);
        cluster.settle();
        cluster.set_availability(first, Availability::Active);
        if is_stopped {
            for action in [StackAction::Stop, StackAction::Start(StartOptions::default())] {
                cluster.accept(CommandKind::ControlStack(Arc::new(StackCommand::new("shop", action))));
                cluster.settle();
            }
        } else {
            cluster.judge(second, Liveness::Down);
            cluster.settle();
        }
        assert_eq!(Vec::from_iter(cluster.live(db).iter().map(|one| one.slot)), [Slot::Number(2)]);
    }
}

#[test]
fn a_removed_service_returns_to_the_replica_that_ran_last() {
    for (is_scaled_down, slot) in [(true, 2), (false, 1)] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let mut spec = project("db", &["data"]);
        spec.placement.max_replicas_per_node = Some(1);
        let db = cluster.create(ServiceSpec { mode: replicated("", 2).mode, ..spec.clone() });
        cluster.settle();
        let first = cluster.state.volumes().pinned_node(db, FIRST).unwrap();
        if is_scaled_down {
            cluster.set_availability(first, Availability::Drained);
            cluster.settle();
            cluster.scale(db, 1);
            cluster.settle();
            cluster.set_availability(first, Availability::Active);
        }
        cluster.pass(Duration::from_mins(5));
        remove(&mut cluster, db);
        let db = cluster.create(spec);
        cluster.settle();
        assert_eq!(Vec::from_iter(cluster.live(db).iter().map(|one| one.slot)), [Slot::Number(slot)]);
    }
}

#[test]
fn a_preference_does_not_give_replicas_separate_copies() {
    let mut spec = ServiceSpec { mode: replicated("", 3).mode, ..project("web", &["uploads"]) };
    spec.placement.preferences.push("node.labels.zone".parse().unwrap());
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let web = cluster.create(spec);
    cluster.settle();
    let nodes: BTreeSet<_> = cluster.live(web).iter().map(|one| one.node.unwrap()).collect();
    assert_eq!(nodes.len(), 1);
}

#[test]
fn a_rule_that_gives_replicas_separate_copies_is_reported() {
    let mut spec = ServiceSpec { mode: replicated("", 2).mode, ..project("web", &["uploads"]) };
    let key = "node.labels.zone".parse().unwrap();
    spec.placement.spread.push(TopologySpread { key, max_skew: 1, min_domains: 0 });
    let mut confirmed = spec.clone();
    confirmed.placement.max_replicas_per_node = Some(1);
    for (spec, warns) in [(spec.clone(), true), (on("n1", spec), false), (confirmed, false)] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        cluster.create(spec.clone());
        assert_eq!(data_warnings(&cluster.state, &spec).concat().contains("own copy of /mnt/uploads"), warns);
    }
}
