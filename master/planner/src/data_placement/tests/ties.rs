//! Recorded data ties its replica, whatever its mount, until the user releases it.

use skein_common::service::UpdateOrder;
use skein_master_state::storage::data_locations::DataCommand;

use super::*;

/// Each kind of unnamed data in each dialect, with one and with two replicas.
fn with_unnamed_data() -> impl Iterator<Item = (Cluster, ServiceId, NodeId)> {
    let paths = [&["/srv/db"][..], &["/var/log/db"], &[]];
    let specs = paths.into_iter().flat_map(|paths| [mounting("db", paths), project("db", paths)]);
    specs.flat_map(|spec| [(spec.clone(), 1), (spec, 2)]).map(|(mut spec, replicas)| {
        (spec.mode, spec.update.order) = (replicated("", replicas).mode, UpdateOrder::StartFirst);
        let (mut cluster, is_anonymous) =
            (cluster_at(FeatureLevel::NEWEST), spec.container.mounts.is_empty());
        let db = cluster.create(spec);
        let node = node_of(&mut cluster, db).unwrap();
        if is_anonymous {
            report_volume(&mut cluster, db, true, "");
        }
        (cluster, db, node)
    })
}

/// The replicas that have no node after a day.
fn waiting(cluster: &mut Cluster) -> usize {
    cluster.settle();
    cluster.pass(Duration::from_hours(24));
    cluster.settle();
    cluster.state.pending().count()
}

#[test]
fn neither_an_outage_nor_a_drain_separates_a_replica_from_its_data() {
    for (mut cluster, _, node) in with_unnamed_data() {
        cluster.judge(node, Liveness::Down);
        assert!(waiting(&mut cluster) > 0);
        cluster.judge(node, Liveness::Ready);
        assert_eq!(waiting(&mut cluster), 0);
        cluster.set_availability(node, Availability::Drained);
        assert!(waiting(&mut cluster) > 0);
        assert!(cluster.state.pending().all(|one| one.beside.is_none()), "the drain would never end");
        assert_eq!(events(&cluster, "DataLeftBehind"), 0);
    }
}

#[test]
fn a_release_applies_to_a_drain_but_not_to_a_later_outage() {
    for (mut cluster, _, node) in with_unnamed_data() {
        cluster.accept(CommandKind::Data(DataCommand::Release(vec![("db".to_owned(), node)])));
        cluster.judge(node, Liveness::Down);
        assert!(waiting(&mut cluster) > 0);
        cluster.set_availability(node, Availability::Drained);
        assert_eq!(waiting(&mut cluster), 0);
    }
}

#[test]
fn a_release_ends_with_its_drain() {
    let (mut cluster, _, node) = running(&["/srv/db"]);
    cluster.accept(CommandKind::Data(DataCommand::Release(vec![("db".to_owned(), node)])));
    for availability in [Availability::Drained, Availability::Active, Availability::Drained] {
        cluster.set_availability(node, availability);
    }
    assert_eq!(waiting(&mut cluster), 1);
}

#[test]
fn the_removal_of_a_node_starts_nothing_empty() {
    let (cluster, db, node) = running(&["data"]);
    for (mut cluster, db, node) in with_unnamed_data().chain([(cluster, db.service, node)]) {
        let slot = cluster.live(db)[0].slot;
        cluster.accept(cluster.state.node_removal(node, None, true));
        assert!(waiting(&mut cluster) > 0);
        assert!(cluster.state.volumes().lacks_data(db, slot));
    }
}

#[test]
fn a_changed_label_does_not_release_a_host_path() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let label = |cluster: &mut Cluster, node: &str, value: &str| {
        let (id, labels) = (cluster.node(node), Some([("disk".to_owned(), value.to_owned())].into()));
        cluster.accept(CommandKind::UpdateNode {
            id,
            expected: None,
            availability: None,
            labels,
            drain_within: None,
        });
    };
    let mut spec = mounting("db", &["/srv/db"]);
    spec.placement.constraints.push("node.labels.disk == ssd".parse().unwrap());
    label(&mut cluster, "n1", "ssd");
    cluster.create(spec);
    cluster.settle();
    label(&mut cluster, "n2", "ssd");
    label(&mut cluster, "n1", "hdd");
    assert_eq!(waiting(&mut cluster), 1);
}

#[test]
fn a_writable_copy_counts_until_its_container_has_exited_without_a_write() {
    for is_lost in [true, false] {
        let (mut cluster, mut spec) =
            (cluster_at(FeatureLevel::NEWEST), project("web", &["shop_project.data"]));
        spec.container.mounts[0].options.files = Some(String::new());
        let web = cluster.create(spec);
        let node = node_of(&mut cluster, web).unwrap();
        match is_lost {
            true => cluster.judge(node, Liveness::Down),
            false => cluster.set_availability(node, Availability::Drained),
        }
        assert_eq!(waiting(&mut cluster), usize::from(is_lost));
        cluster.accept(cluster.state.node_removal(node, None, true));
        assert_eq!(waiting(&mut cluster), usize::from(is_lost));
    }
}

#[test]
fn an_update_of_a_stack_keeps_a_written_anonymous_volume() {
    let (mut cluster, db, node) = running(&[]);
    // The planner sees the report and the update in one pass.
    report_volume(&mut cluster, db.service, true, "");
    for image in ["db:2", "db:3"] {
        let mut spec = with_image(mounting("db", &[]), image);
        spec.update.order = UpdateOrder::StartFirst;
        cluster.update(db.service, spec);
        cluster.plan_out();
        assert!(cluster.state.instances().all(|one| one.beside.is_none()), "it would have two writers");
        assert_eq!(node_of(&mut cluster, db.service), Some(node));
        assert_eq!((needs(&cluster, node), events(&cluster, "DataLeftBehind")), (vec![DataNeed::Stopped], 0));
    }
}

#[test]
fn the_anonymous_volume_of_a_removed_service_never_expires() {
    let (mut cluster, db, node) = running(&[]);
    report_volume(&mut cluster, db.service, true, "");
    remove(&mut cluster, db.service);
    cluster.pass(ANONYMOUS_RETENTION * 2);
    assert_eq!(cluster.state.volumes().expired_volumes(cluster.now), []);
    assert_eq!(needs(&cluster, node), [DataNeed::LeftBehind]);
}
