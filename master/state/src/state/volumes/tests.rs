//! Tests the queries that combine several stored collections.

use skein_common::service::{MountKind, MountOptions, ProjectMembership, STACK_LABEL};

use super::*;
use crate::{
    FeatureLevel,
    testing::{Cluster, EPOCH, replicated},
};

#[test]
fn a_shared_volume_keeps_the_backup_of_a_removed_user() {
    let mut cluster = Cluster::new(1);
    cluster.state.level = FeatureLevel::NEWEST;
    let [db, tool] = ["db", "tool"].map(|name| {
        let mut spec = replicated(name, 1);
        spec.container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: "data".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions::default(),
        });
        (cluster.create(spec), Slot::Number(1))
    });
    cluster.settle();
    cluster.state.volumes.set_backups(db, ReplicaBackups { last: Some(EPOCH), ..ReplicaBackups::default() });
    let node = cluster.node("n1");

    let volumes = cluster.state.volumes().on_node(node);
    assert_eq!(volumes.users("data"), [db.min(tool), db.max(tool)]);
    assert_eq!(volumes.last_retained_backup("data"), None);
    assert!(!volumes.is_used("other"));

    cluster.state.drop_service(db.0);
    let volumes = cluster.state.volumes().on_node(node);
    assert_eq!(volumes.users("data"), [tool]);
    assert_eq!(volumes.last_retained_backup("data"), Some(EPOCH));
}

#[test]
fn a_location_has_the_first_reason_that_applies() {
    let mut cluster = Cluster::new(1);
    cluster.state.level = FeatureLevel::NEWEST;
    let mut spec = replicated("shop_db", 1);
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    let (source, target, options) = ("/srv/db".to_owned(), "/data".to_owned(), MountOptions::default());
    spec.container.mounts.push(Mount { kind: MountKind::Bind, source, target, read_only: false, options });
    let (db, slot) = (cluster.create(spec.clone()), Slot::Number(1));
    let locate = |state: &ClusterState| {
        [LocationQuery::Current, LocationQuery::Stored, LocationQuery::LastUsed]
            .map(|query| state.volumes().locate(db, slot, query))
    };
    assert_eq!(locate(&cluster.state), [None; 3]);

    cluster.settle();
    let (node, other) = (cluster.node("n1"), NodeId::from_random(999));
    let [running, recorded] =
        [LocationReason::Instance, LocationReason::Record].map(|reason| Some(DataLocation { node, reason }));
    assert_eq!(locate(&cluster.state), [running, None, recorded]);

    cluster.state.volumes.set_pin((db, slot), other);
    let pinned = Some(DataLocation { node: other, reason: LocationReason::Pin });
    assert_eq!(locate(&cluster.state), [running, pinned, pinned]);

    spec.backup = Some(Box::default());
    cluster.update(db, spec);
    let unpinned = Some(DataLocation { node, reason: LocationReason::UnpinnedRecord });
    assert_eq!(locate(&cluster.state), [running, unpinned, pinned]);
}
