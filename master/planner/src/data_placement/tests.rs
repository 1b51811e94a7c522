//! Replicas stay with their data. `tests/tests/e2e/data.rs` checks the manual's table on machines.

mod copies;
mod ties;

use std::{sync::Arc, time::Duration};

use skein_common::{
    instance::{Instance, InstancePhase, ObservedState, ObservedVolume, ReportedStatus},
    placement::{Affinity, AffinityKind, TopologyKey},
    service::{
        ANONYMOUS_RETENTION, DATA_GROUP_LABEL, DataPolicy, Mount, MountKind, MountOptions, OneOff,
        PortPublishing, STACK_LABEL,
    },
};
use skein_master_state::{
    CommandKind, FeatureLevel,
    command::AgentInstanceReport,
    state::DataNeed,
    storage::volume_backups::{StopCause, VolumeChange, VolumeCommand},
};

use super::*;
use crate::{
    data_warnings::{data_warnings, split_volumes},
    testing::{Cluster, Planning as _, publishing, replicated, reserving, with_image},
};

const FIRST: Slot = Slot::Number(1);

pub fn cluster_at(level: FeatureLevel) -> Cluster {
    let mut cluster = Cluster::unformed(3);
    cluster.accept(CommandKind::RaiseLevel { level });
    cluster
}

/// Sources that start with a slash are bind mounts.
pub fn mounting(name: &str, sources: &[&str]) -> ServiceSpec {
    let mount = |source: &&str| Mount {
        kind: if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume },
        source: (*source).to_owned(),
        target: format!("/mnt/{}", source.trim_start_matches('/')),
        read_only: false,
        options: MountOptions::default(),
    };
    let mut spec = replicated(name, 1);
    spec.container.mounts = sources.iter().map(mount).collect();
    spec
}

pub fn on(node: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.placement.constraints.push(format!("node.hostname == {node}").parse().unwrap());
    spec
}

/// Allows the service to leave its host paths and anonymous volumes behind.
pub fn failing_over(mut spec: ServiceSpec) -> ServiceSpec {
    spec.data.get_or_insert_default().failover_after = Some(Duration::from_secs(45));
    spec
}

/// A service of the project `shop`.
pub fn project(name: &str, sources: &[&str]) -> ServiceSpec {
    let mut spec = mounting(name, sources);
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.container.change_options(|options| options.project = Some(Default::default()));
    spec
}

pub fn remove(cluster: &mut Cluster, id: ServiceId) {
    cluster.accept(CommandKind::DeleteService { id, expected: None });
    cluster.settle();
}

fn running(sources: &[&str]) -> (Cluster, Arc<Instance>, NodeId) {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let service = cluster.create(mounting("db", sources));
    cluster.settle();
    let instance = cluster.live(service).remove(0);
    let node = instance.node.unwrap();
    (cluster, instance, node)
}

pub fn node_of(cluster: &mut Cluster, service: ServiceId) -> Option<NodeId> {
    cluster.settle();
    cluster.live(service)[0].node
}

pub fn report_volume(cluster: &mut Cluster, service: ServiceId, anonymous: bool, origin: &str) {
    let instance = cluster.live(service).remove(0);
    let (name, target, origin) = ("data".to_owned(), "/mnt/data".to_owned(), origin.to_owned());
    let volumes = vec![ObservedVolume { name, target, anonymous, origin, conflicts: Vec::new() }];
    let news = ReportedStatus::Observed(ObservedState { volumes, ..instance.observed.clone() });
    let report = AgentInstanceReport { node: instance.node.unwrap(), instance: instance.id, news };
    cluster.accept(CommandKind::Observe { reports: vec![report] });
}

fn needs(cluster: &Cluster, node: NodeId) -> Vec<DataNeed> {
    cluster.state.volumes().data_on(node, cluster.now).iter().map(|data| data.need).collect()
}

fn events(cluster: &Cluster, reason: &str) -> usize {
    cluster.state.events().filter(|event| event.reason.as_str() == reason).count()
}

#[test]
fn services_that_are_connected_by_volumes_start_on_a_node_that_suits_all() {
    for node in ["n1", "n2", "n3"] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let specs =
            [mounting("a", &["one"]), mounting("b", &["two"]), on(node, mounting("c", &["one", "two"]))];
        for service in specs.clone().map(|spec| cluster.create(spec)) {
            assert_eq!(node_of(&mut cluster, service), Some(cluster.node(node)));
        }
        assert!(specs.iter().all(|spec| data_warnings(&cluster.state, spec).is_empty()));
        assert!(split_volumes(&cluster.state).is_empty());
    }
}

#[test]
fn a_volume_that_cannot_be_shared_is_reported() {
    let spread = ServiceSpec { mode: replicated("", 3).mode, ..mounting("web", &["media"]) };
    for spec in [on("n2", mounting("web", &["media"])), spread] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        cluster.create(on("n1", mounting("worker", &["media"])));
        let web = cluster.create(spec.clone());
        assert!(data_warnings(&cluster.state, &spec)[0].contains("volume media"));
        cluster.settle();
        assert!(cluster.live(web).iter().all(|instance| instance.is_ready()));
        assert_eq!(split_volumes(&cluster.state), ["media".to_owned()].into());
    }
}

#[test]
fn data_outlives_its_replica_and_its_service() {
    for source in ["data", "/data"] {
        let (mut cluster, db, node) = running(&[source]);
        assert_eq!(needs(&cluster, node), [DataNeed::InUse]);
        cluster.scale(db.service, 0);
        cluster.settle();
        assert_eq!(needs(&cluster, node), [DataNeed::Stopped]);
        cluster.accept(CommandKind::DeleteService { id: db.service, expected: None });
        cluster.create(on(&cluster.state.node_name(node), replicated("crowd", 5)));
        cluster.settle();
        assert_eq!(needs(&cluster, node), [DataNeed::Removed]);
        let again = cluster.create(mounting("db", &[source]));
        assert_eq!(node_of(&mut cluster, again), Some(node));
    }
}

#[test]
fn a_mark_releases_the_node_without_a_restart() {
    for source in ["data", "/data"] {
        let (mut cluster, db, node) = running(&[source]);
        let policy = DataPolicy { disposable: ["/mnt/data".to_owned()].into(), ..DataPolicy::default() };
        cluster.update(db.service, ServiceSpec { data: Some(Box::new(policy)), ..mounting("db", &[source]) });
        cluster.settle();
        assert_eq!((cluster.live(db.service)[0].id, needs(&cluster, node)), (db.id, Vec::new()));
        cluster.judge(node, Liveness::Down);
        assert!(node_of(&mut cluster, db.service).is_some());
    }
}

#[test]
fn a_mistyped_mark_is_reported() {
    let (mut cluster, db, _) = running(&["data"]);
    let policy = DataPolicy { shared: ["/mnt/dtaa".to_owned()].into(), ..DataPolicy::default() };
    let spec = ServiceSpec { data: Some(Box::new(policy)), ..mounting("db", &["data"]) };
    cluster.update(db.service, spec.clone());
    assert!(data_warnings(&cluster.state, &spec)[0].contains("nothing is mounted at /mnt/dtaa"));
}

#[test]
fn a_returning_node_keeps_only_what_was_not_replaced() {
    for (sources, seconds, is_kept) in
        [(&["data"][..], 600, true), (&["/data"], 30, true), (&["/data"], 60, false), (&[], 0, false)]
    {
        let (mut cluster, db, node) = running(sources);
        cluster.update(db.service, failing_over(mounting("db", sources)));
        cluster.judge(node, Liveness::Down);
        cluster.settle();
        cluster.pass(Duration::from_secs(seconds));
        cluster.settle();
        cluster.judge(node, Liveness::Ready);
        cluster.settle();
        let instances: Vec<_> =
            cluster.state.instances().map(|one| (one.id == db.id, one.is_live())).collect();
        assert_eq!(instances, [(is_kept, true)], "{sources:?} after {seconds} s");
        assert_eq!(events(&cluster, "DataLeftBehind"), usize::from(seconds == 60));
    }
}

#[test]
fn an_instance_that_never_ran_does_not_return_to_split_a_volume() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let large = |spec| reserving(spec, 3_000, 0);
    let [web, worker] =
        [large(mounting("web", &["media"])), mounting("worker", &["media"])].map(|spec| cluster.create(spec));
    cluster.plan_out();
    let node = cluster.live(web)[0].node.unwrap();
    let crowd = cluster.create(large(replicated("crowd", 2)));
    cluster.plan_out();
    for liveness in [Liveness::Down, Liveness::Ready] {
        cluster.judge(node, liveness);
        cluster.plan_out();
    }
    cluster.scale(crowd, 0);
    assert_eq!(node_of(&mut cluster, web), node_of(&mut cluster, worker));
}

#[test]
fn the_data_of_a_project_stays_together() {
    let mut reader = project("proxy", &[]);
    reader.labels.insert(DATA_GROUP_LABEL.to_owned(), "/srv".to_owned());
    let scaled = ServiceSpec { mode: replicated("", 3).mode, ..project("web", &["uploads"]) };
    for specs in [
        vec![project("web", &["/srv/media"]), reader, on("n2", project("worker", &["/srv"]))],
        vec![project("db", &["rows"]), project("cache", &["/cache"]), scaled],
    ] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        specs.into_iter().for_each(|spec| _ = cluster.create(spec));
        cluster.settle();
        let nodes: BTreeSet<_> = cluster.state.instances().map(|one| one.node.unwrap()).collect();
        assert_eq!(nodes.len(), 1);
    }
}

#[test]
fn replicas_that_a_node_rejects_stay_together() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let web = cluster.create(ServiceSpec { mode: replicated("", 2).mode, ..project("web", &["uploads"]) });
    cluster.plan_out();
    cluster.live(web).iter().for_each(|one| cluster.report(one.id, InstancePhase::Rejected));
    cluster.settle();
    cluster.pass(Duration::from_mins(1));
    cluster.settle();
    let nodes: Vec<_> = cluster.live(web).iter().map(|one| one.node.unwrap()).collect();
    assert_eq!(nodes, [nodes[0]; 2]);
}

#[test]
fn a_reader_finds_the_host_path_of_a_writer_that_was_removed() {
    for node in ["n1", "n2", "n3"] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let mut unrelated = on("n2", project("shop_2_worker", &["/srv"]));
        unrelated.labels.insert(STACK_LABEL.to_owned(), "shop_2".to_owned());
        for writer in [unrelated, on(node, project("shop_worker", &["/srv"]))] {
            let writer = cluster.create(writer);
            cluster.settle();
            remove(&mut cluster, writer);
        }
        let mut reader = project("proxy", &[]);
        reader.labels.insert(DATA_GROUP_LABEL.to_owned(), "/srv".to_owned());
        let reader = cluster.create(reader);
        assert_eq!(node_of(&mut cluster, reader), Some(cluster.node(node)));
    }
}

#[test]
fn capacity_and_placement_rules_separate_what_a_project_does_not_share() {
    let large = |name| reserving(project(name, &[name]), 3_000, 0);
    let mut members = ServiceSpec { mode: replicated("", 2).mode, ..project("etcd", &["data"]) };
    members.placement.max_replicas_per_node = Some(1);
    for specs in [vec![large("db"), large("search")], vec![members]] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        specs.into_iter().for_each(|spec| _ = cluster.create(spec));
        cluster.settle();
        assert_eq!(cluster.state.instances().filter_map(|one| one.node).collect::<BTreeSet<_>>().len(), 2);
    }
}

#[test]
fn a_volume_with_a_new_origin_does_not_descend_from_its_backups() {
    let (mut cluster, db, _) = running(&["data"]);
    let change = VolumeChange::BackedUp { at: cluster.now };
    cluster.accept(CommandKind::Volumes(VolumeCommand { service: db.service, slot: FIRST, change }));
    for (origin, is_new) in [("a.1", false), ("a.1", false), ("b.1", true)] {
        for replicas in [0, 1] {
            cluster.scale(db.service, replicas);
            cluster.settle();
        }
        report_volume(&mut cluster, db.service, false, origin);
        assert_eq!(cluster.state.volumes().backups_of(db.service, FIRST).last.is_none(), is_new);
        assert_eq!(events(&cluster, "VolumeRecreated"), usize::from(is_new));
    }
}

#[test]
fn a_restore_ends_a_command_instead_of_repeating_it() {
    let (mut cluster, db, node) = running(&["data"]);
    let run = ServiceId::from_random(7);
    cluster.accept(CommandKind::RunOneOff { id: db.service, run, one_off: Arc::new(OneOff::default()) });
    cluster.plan_out();
    cluster.report(cluster.live(run)[0].id, InstancePhase::Ready);
    let (backup, volumes, problem) = ("b".to_owned(), vec!["data".to_owned()], String::new());
    let cause = StopCause::Restore { backup, volumes, node, lost: None, problem };
    for change in [VolumeChange::Stop { cause }, VolumeChange::Release { home: Some(node) }] {
        cluster.accept(CommandKind::Volumes(VolumeCommand { service: run, slot: FIRST, change }));
        cluster.plan_out();
    }
    assert_eq!((cluster.live(run), events(&cluster, "JobFailed")), (Vec::new(), 1));
}

#[test]
fn an_upgrade_records_existing_data_and_moves_nothing() {
    let mut cluster = cluster_at(FeatureLevel::THIRD);
    let db = cluster.create(mounting("db", &["/data"]));
    for node in ["n1", "n2"] {
        cluster.create(on(node, mounting(node, &["media"])));
    }
    let node = node_of(&mut cluster, db);
    let service = cluster.state.service(db).unwrap().clone();
    assert_eq!(cluster.state.volumes().data_records(&service, FIRST), []);
    cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::FOURTH });
    assert!(cluster.plan().plan.is_empty());
    assert_eq!(
        cluster.state.volumes().latest_data(&service, service.generation, FIRST).map(|data| data.node),
        node
    );
}

#[test]
fn a_disposable_volume_expires_unless_the_mark_is_withdrawn() {
    let (mut cluster, db, _) = running(&[]);
    report_volume(&mut cluster, db.service, true, "");
    cluster.scale(db.service, 0);
    cluster.settle();
    for (path, expired) in [("/mnt/data", 1), ("/other", 0)] {
        let policy = DataPolicy { disposable: [path.to_owned()].into(), ..DataPolicy::default() };
        cluster.update(db.service, ServiceSpec { data: Some(Box::new(policy)), ..replicated("db", 0) });
        assert_eq!(
            cluster.state.volumes().expired_volumes(cluster.now + ANONYMOUS_RETENTION * 2).len(),
            expired
        );
    }
}

#[test]
fn a_required_anti_affinity_of_either_service_or_a_common_host_port_is_a_conflict() {
    let avoiding = |weight| {
        let (service, key, direction) = ("db".to_owned(), TopologyKey::Node, AffinityKind::Away);
        let mut spec = replicated("web", 1);
        spec.placement.affinities.push(Affinity { service, key, direction, weight });
        spec
    };
    let on_port = |name, port| publishing(replicated(name, 1), 80, PortPublishing::Host { port });
    for (case, web, expected) in [
        ("a required anti-affinity", avoiding(None), true),
        ("a preferred anti-affinity", avoiding(Some(100)), false),
        ("the same host port", on_port("web", 80), true),
        ("another host port", on_port("web", 81), false),
    ] {
        let db = on_port("db", 80);
        assert_eq!([conflict(&web, &db), conflict(&db, &web)], [expected; 2], "{case}");
    }
}
