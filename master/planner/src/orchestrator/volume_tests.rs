//! Instances with local volumes follow their data.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{
    ServiceId,
    instance::{InstancePhase, Slot},
    node::{Availability, Liveness},
    service::{Mount, MountKind, MountOptions, ServiceSpec, UpdateOrder},
};
use skein_master_state::{
    CommandKind,
    state::volumes::SlotVolumes,
    storage::volume_backups::{StopCause, VolumeChange, VolumeCommand},
};

use super::explain;
use crate::testing::{Cluster, GIB, Planning, global, replicated, reserving, with_image};

fn with_volume(mut spec: ServiceSpec, options: MountOptions) -> ServiceSpec {
    spec.container.mounts.push(Mount {
        kind: MountKind::Volume,
        source: "data".to_owned(),
        target: "/data".to_owned(),
        read_only: false,
        options,
    });
    spec
}

fn db() -> ServiceSpec {
    with_volume(replicated("db", 1), MountOptions::default())
}

fn place(cluster: &Cluster, service: ServiceId) -> (String, InstancePhase, String) {
    let live = cluster.live(service);
    let one = live.last().expect("one lives");
    let node = one.node.map(|node| cluster.state.node_name(node)).unwrap_or_default();
    (node, one.observed.progress.phase, one.explanation.clone())
}

#[test]
fn slot_returns_to_the_node_with_its_volumes() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut cluster = Cluster::new(1);
        let mut spec = db();
        spec.update.order = order;
        let service = cluster.create(spec.clone());
        cluster.settle();
        // These nodes are emptier, but do not have the data.
        for name in ["n2", "n3"] {
            cluster.add_node(crate::testing::node(name));
        }
        for version in 2..5 {
            cluster.update(service, with_image(spec.clone(), &format!("skein-sample:{version}")));
            cluster.settle();
            cluster.pass(Duration::from_secs(60));
            assert_eq!(place(&cluster, service).0, "n1");
        }
        cluster.scale(service, 0);
        cluster.settle();
        cluster.scale(service, 1);
        cluster.settle();
        assert_eq!(place(&cluster, service).0, "n1", "remembered while nothing runs");
    }
}

#[test]
fn pinned_slot_waits_until_its_node_is_removed() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut cluster = Cluster::new(2);
        let mut spec = db();
        spec.update.order = order;
        let service = cluster.create(spec);
        cluster.settle();
        let origin = place(&cluster, service).0;
        let node = cluster.node(&origin);
        cluster.set_availability(node, Availability::Drained);
        cluster.settle();
        let waits = format!("its local volumes are on {origin}: drained");
        assert_eq!(place(&cluster, service), (String::new(), InstancePhase::Pending, waits));
        cluster.set_availability(node, Availability::Active);
        cluster.settle();
        assert_eq!(place(&cluster, service).0, origin);

        cluster.judge(node, Liveness::Down);
        cluster.settle();
        let waits = format!("its local volumes are on {origin}: down");
        assert_eq!(place(&cluster, service), (String::new(), InstancePhase::Pending, waits));
        cluster.accept(CommandKind::DeleteNode { id: node, expected: None, force: true });
        cluster.settle();
        let (now, phase, _) = place(&cluster, service);
        assert!(now != origin && phase == InstancePhase::Ready, "{now} {phase}");
        assert_eq!(cluster.state.volumes().pinned_node(service, Slot::Number(1)), Some(cluster.node(&now)));
    }
}

#[test]
fn only_local_volumes_pin_a_slot() {
    let nfs = MountOptions {
        driver_options: [("type".to_owned(), "nfs".to_owned())].into(),
        ..MountOptions::default()
    };
    let plugin = MountOptions { driver: "rexray".to_owned(), ..MountOptions::default() };
    for spec in [
        replicated("db", 1),
        with_volume(replicated("db", 1), nfs),
        with_volume(replicated("db", 1), plugin),
        with_volume(global("db"), MountOptions::default()),
    ] {
        let mut cluster = Cluster::new(2);
        let service = cluster.create(spec.clone());
        cluster.settle();
        assert_eq!(
            cluster.state.volumes().pinned_node(service, Slot::Number(1)),
            None,
            "{:?}",
            spec.container.mounts
        );
        cluster.set_availability(cluster.node("n1"), Availability::Drained);
        cluster.settle();
        assert_eq!(place(&cluster, service).0, "n2");
    }
}

#[test]
fn slot_that_never_ran_is_not_pinned() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(db());
    cluster.plan_out();
    let first = cluster.live(service).remove(0);
    cluster.report(first.id, InstancePhase::Rejected);
    assert_eq!(cluster.state.volumes().pinned_node(service, Slot::Number(1)), None);
    cluster.settle();
    assert_ne!(cluster.live(service).first().and_then(|i| i.node), first.node);
}

#[test]
fn pinned_instance_preempts_only_on_its_own_node() {
    let mut cluster = Cluster::new(2);
    let mut spec = reserving(db(), 0, 5 * GIB);
    spec.placement.priority = 80;
    let service = cluster.create(spec);
    cluster.settle();
    let origin = place(&cluster, service).0;
    cluster.scale(service, 0);
    cluster.settle();
    let low = cluster.create(reserving(replicated("low", 2), 0, 6 * GIB));
    cluster.settle();
    let stays =
        cluster.live(low).into_iter().find(|i| i.node != Some(cluster.node(&origin))).expect("one there");
    cluster.scale(service, 1);
    cluster.settle();
    assert_eq!(place(&cluster, service).0, origin);
    assert!(cluster.live(low).iter().any(|i| i.id == stays.id), "nobody else gave way");
}

#[test]
fn global_service_can_preempt() {
    let mut cluster = Cluster::new(2);
    let low = cluster.create(reserving(replicated("low", 2), 0, 6 * GIB));
    cluster.settle();
    let mut spec = reserving(global("log"), 0, 4 * GIB);
    spec.placement.priority = 90;
    let log = cluster.create(spec);
    cluster.settle();
    // The other service's disruption limit allows one instance at a time. That instance is rescheduled as soon as there
    // is capacity.
    assert!(cluster.live(log).iter().any(|i| i.is_ready()), "{:?}", cluster.describe_instances(log));
    assert!(cluster.live(low).iter().any(|i| i.node.is_none()), "{:?}", cluster.describe_instances(low));
}

/// A database that starts empty on another node looks as if its data were lost.
#[test]
fn node_removal_reports_the_lost_volumes() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(db());
    cluster.create(replicated("web", 4));
    cluster.settle();
    let origin = cluster.node(&place(&cluster, service).0);
    let tied = |cluster: &Cluster| cluster.state.volumes().pinned_to(origin);
    let volumes = |is_waiting| {
        let (instance, volumes) = ("db.1".to_owned(), vec!["data".to_owned()]);
        vec![SlotVolumes { instance, volumes, is_waiting }]
    };
    assert_eq!(tied(&cluster), volumes(false));
    cluster.judge(origin, Liveness::Down);
    cluster.settle();
    assert_eq!(tied(&cluster), volumes(true), "it can run nowhere else");
    let name = cluster.state.node_name(origin);
    cluster.accept(CommandKind::DeleteNode { id: origin, expected: None, force: true });
    let told = cluster.state.events().next_back().map(|event| event.message.clone());
    assert_eq!(told, Some(format!("node {name} removed from the cluster; abandoned volumes: data of db.1")));
    assert_eq!(tied(&cluster), []);
}

/// After a restore on another node, the old node still has the volumes, with old content.
#[test]
fn stale_volume_copy_is_never_reused() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(db());
    cluster.settle();
    let first = cluster.node(&place(&cluster, service).0);
    let second = cluster.state.nodes().map(|node| node.id).find(|node| *node != first).expect("another");
    let slot = Slot::Number(1);
    let change = |change| CommandKind::Volumes(VolumeCommand { service, slot, change });
    let remove = |id| CommandKind::DeleteNode { id, expected: None, force: true };
    cluster.accept(change(VolumeChange::Stop { cause: StopCause::Backup }));
    cluster.settle();
    cluster.accept(change(VolumeChange::Release { home: Some(second) }));
    cluster.settle();
    assert_eq!(place(&cluster, service).0, cluster.state.node_name(second));

    cluster.accept(remove(second));
    cluster.settle();
    assert_eq!(place(&cluster, service).2, "1 node: 1 with a stale copy of its volumes");
    // Both removed nodes come back, with their volumes.
    cluster.accept(remove(first));
    for (id, name) in [(first, "n1"), (second, "n2")] {
        let description = Arc::new(crate::testing::node(name));
        cluster.accept(CommandKind::RegisterNode { id, description, incarnation: 2, replaces: None });
    }
    cluster.settle();
    assert_eq!(place(&cluster, service).2, "2 nodes: 2 with a stale copy of its volumes");
    let waiting = cluster.live(service).remove(0);
    let explained = explain(&cluster.state, &waiting, &BTreeMap::new(), 5).expect("it has a spec");
    assert_eq!((explained.removed[0].nodes, explained.best.len()), (2, 0));

    cluster.accept(change(VolumeChange::FormerCopyDeleted { node: first }));
    cluster.settle();
    assert_eq!(cluster.live(service)[0].node, Some(first));
    assert_eq!(cluster.state.volumes().former_copies(service, slot), [second].into());
}

/// The masters stop a replica while its volumes are written, and it follows them to another node.
#[test]
fn a_replica_waits_for_its_restore_and_follows_it() {
    let mut cluster = Cluster::new(3);
    let service = cluster
        .create(ServiceSpec { mode: skein_common::service::ServiceMode::Replicated { replicas: 2 }, ..db() });
    cluster.settle();
    let slot = Slot::Number(1);
    let of_slot = |cluster: &Cluster| {
        let live = cluster.live(service);
        let one = live.iter().find(|instance| instance.slot == slot).expect("it exists");
        (one.node, one.observed.progress.phase, one.explanation.clone())
    };
    let (before, _, _) = of_slot(&cluster);
    let target =
        cluster.state.nodes().map(|node| node.id).find(|node| Some(*node) != before).expect("another");
    let change = |change| CommandKind::Volumes(VolumeCommand { service, slot, change });
    let (backup, volumes, problem) = ("b".to_owned(), vec!["data".to_owned()], String::new());
    let cause = StopCause::Restore { backup, volumes, node: target, lost: None, problem };
    cluster.accept(change(VolumeChange::Stop { cause }));
    cluster.settle();
    let waits = "waiting for its volumes to be restored".to_owned();
    assert_eq!(of_slot(&cluster), (None, InstancePhase::Pending, waits));
    assert_eq!(
        cluster.live(service).iter().filter(|instance| instance.is_ready()).count(),
        1,
        "the other one"
    );
    cluster.accept(change(VolumeChange::Release { home: Some(target) }));
    cluster.settle();
    assert_eq!(of_slot(&cluster), (Some(target), InstancePhase::Ready, String::new()));
    assert_eq!(
        cluster.state.volumes().pinned_to(target).len(),
        1 + usize::from(cluster.live(service)[1].node == Some(target))
    );
}
