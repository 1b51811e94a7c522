//! Decides which replicas are due for a volume backup.
//!
//! Invariant: the result is a pure function of the state, so a new leader catches up on missed backups.
//!
//! See `volume_tasks` for how backups are taken and how many run concurrently.

use std::collections::BTreeMap;

use skein_common::{
    NodeId, ServiceId, Timestamp,
    instance::{Instance, Slot},
    node::Liveness,
    service::BackupPolicy,
};
use skein_master_state::ClusterState;

/// A replica that is due, and the node that has its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueBackup {
    pub service: ServiceId,
    pub slot: Slot,
    pub node: NodeId,
    /// When the backup became due.
    pub since: Timestamp,
}

/// The replicas that are due, longest waiting first. A replica must be ready first, because its processes may still be
/// preparing their data.
#[must_use]
pub fn due(state: &ClusterState, now: Timestamp) -> Vec<DueBackup> {
    let mut found = BTreeMap::new();
    for service in state.services().filter(|service| !service.deleting) {
        let Some(policy) = service.spec.backup.as_deref().filter(|policy| !policy.cron.is_empty()) else {
            continue;
        };
        for instance in state.instances_of(service.id).filter(|instance| is_up(state, instance)) {
            let Some(node) = instance.node else { continue };
            let slot = instance.slot;
            if let Some(since) = due_since(state, policy, instance, now) {
                found.insert((service.id, slot), DueBackup { service: service.id, slot, node, since });
            }
        }
    }
    let mut found: Vec<_> = found.into_values().collect();
    found.sort_by_key(|due| (due.since, due.service, due.slot));
    found
}

fn is_up(state: &ClusterState, instance: &Instance) -> bool {
    let node = instance.node.and_then(|node| state.node(node));
    instance.is_live() && instance.is_ready() && node.is_some_and(|node| node.liveness == Liveness::Ready)
}

fn due_since(
    state: &ClusterState,
    policy: &BackupPolicy,
    instance: &Instance,
    now: Timestamp,
) -> Option<Timestamp> {
    let known = state.volumes().backups_of(instance.service, instance.slot);
    let (scheduled, lacks_data) = (policy.due(known.last, now)?, known.lacks_data());
    let since = known.failure.as_ref().map_or(scheduled, |failure| scheduled.max(failure.retry_at()));
    (since <= now && known.hold().is_none() && !lacks_data).then_some(since)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skein_common::service::{BackupMethod, ServiceSpec};
    use skein_master_state::{
        CommandKind,
        storage::volume_backups::{VolumeChange, VolumeCommand},
    };

    use super::*;
    use crate::testing::{Cluster, Planning as _, replicated};

    const HOUR: Duration = Duration::from_hours(1);

    fn db(cron: &str) -> ServiceSpec {
        let words = |text: &str| vec![text.to_owned()];
        let method = BackupMethod::Dump { dump: words("dump"), load: words("load") };
        let backup = BackupPolicy { cron: cron.to_owned(), method, ..BackupPolicy::default() };
        ServiceSpec { backup: Some(Box::new(backup)), ..replicated("db", 2) }
    }

    fn slots(cluster: &Cluster) -> Vec<Slot> {
        due(&cluster.state, cluster.now).into_iter().map(|due| due.slot).collect()
    }

    #[test]
    fn backup_is_due_per_replica_based_on_its_last_backup() {
        let mut cluster = Cluster::new(2);
        let service = cluster.create(db("@hourly"));
        let by_hand = cluster.create(ServiceSpec { name: "cache".to_owned(), ..db("") });
        cluster.plan_out();
        assert_eq!(slots(&cluster), [], "nothing is ready");
        cluster.settle();
        assert!(cluster.live(by_hand)[0].is_ready());
        let (first, second) = (Slot::Number(1), Slot::Number(2));
        assert_eq!(slots(&cluster), [first, second]);
        let change = |slot, change| CommandKind::Volumes(VolumeCommand { service, slot, change });
        cluster.accept(change(first, VolumeChange::BackedUp { at: cluster.now }));
        cluster.accept(change(second, VolumeChange::BackupFailed { reason: "disk full".to_owned() }));
        assert_eq!(slots(&cluster), []);
        cluster.pass(Duration::from_mins(10));
        assert_eq!(slots(&cluster), [second], "it is tried again");
        cluster.pass(HOUR);
        assert_eq!(slots(&cluster), [first, second], "the one that waits longest first");
        cluster.accept(change(first, VolumeChange::Loaded { problem: "exit code 1".to_owned() }));
        assert_eq!(slots(&cluster), [second], "its data is incomplete");
    }
}
