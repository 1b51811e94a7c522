//! Tests the queries that combine several stored collections.

use skein_common::service::{MountKind, MountOptions};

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
