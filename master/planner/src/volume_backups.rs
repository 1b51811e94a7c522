//! Decides which replicas are due for a volume backup.
//!
//! Invariant: the result is a pure function of the state, so a new leader catches up on missed backups.
//!
//! See `volume_tasks` for how backups are taken and how many run concurrently.

pub mod protection;

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    NodeId, ServiceId, Timestamp,
    instance::{Instance, Slot},
    node::Liveness,
    service::{BackupMethod, BackupPolicy, Mount},
};
use skein_master_state::{ClusterState, state::Service, storage::volume_backups::BackupFailure};

/// How long a backup waits for a new instance to become ready.
const START_WITHIN: Duration = Duration::from_mins(10);
/// The same for data without any backup, from its last report.
const FIRST_WITHIN: Duration = Duration::from_secs(45);
const FIRST_RETRY: Duration = Duration::from_secs(20);

/// A replica that is due, and the node that has its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueBackup {
    pub service: ServiceId,
    pub slot: Slot,
    pub node: NodeId,
    /// When the backup became due.
    pub since: Timestamp,
}

/// The replicas that are due, longest waiting first.
#[must_use]
pub fn due(state: &ClusterState, now: Timestamp) -> Vec<DueBackup> {
    let mut found = BTreeMap::new();
    for service in state.services().filter(|service| !service.deleting) {
        let Some(policy) = state.backup_policy(service).filter(BackupPolicy::is_scheduled) else {
            continue;
        };
        for (slot, node) in candidates(state, service, now) {
            let is_up = state.node(node).is_some_and(|node| node.liveness == Liveness::Ready);
            if let Some(since) = due_since(state, &policy, (service, slot), now).filter(|_| is_up) {
                found.insert((service.id, slot), DueBackup { service: service.id, slot, node, since });
            }
        }
    }
    let mut found: Vec<_> = found.into_values().collect();
    found.sort_by_key(|due| (due.since, due.service, due.slot));
    found
}

/// A replica that is starting may still be preparing its data. Only a dump needs a container, so the other methods also
/// cover replicas that are stopped or unhealthy.
pub(crate) fn candidates(state: &ClusterState, service: &Service, now: Timestamp) -> Vec<(Slot, NodeId)> {
    let (volumes, mut replicas) = (state.volumes(), state.volumes().saved_replicas(service));
    replicas.retain(|&(slot, _)| {
        let mut live = state.instances_in(service.id, slot).filter(|one| one.is_live());
        if service.spec.is_dumped() {
            return live.any(|one| one.is_ready());
        }
        let is_urgent = volumes.backups_of(service.id, slot).last.is_none()
            && *service.spec.backup_method() != BackupMethod::Stop
            && volumes.data_records(service, slot).iter().all(|one| one.used_at + FIRST_WITHIN <= now);
        let is_starting = |one: &Instance| !one.is_ready() && now < one.created_at + START_WITHIN;
        is_urgent || !live.any(|one| is_starting(one))
    });
    replicas
}

fn due_since(
    state: &ClusterState,
    policy: &BackupPolicy,
    (service, slot): (&Service, Slot),
    now: Timestamp,
) -> Option<Timestamp> {
    let known = state.volumes().backups_of(service.id, slot);
    let (scheduled, lacks_data) = (policy.due(known.last, now)?, known.lacks_data());
    let location = &state.settings().config.volume_backups.location;
    let relocated = known.latest().filter(|last| last.location != *location).map(|last| last.at);
    // An anonymous volume is recorded at its first write.
    let anonymous = state.volumes().saved_anonymous_volumes(service, slot).into_iter();
    let written =
        anonymous.filter(|(name, _)| known.saved.as_ref().is_some_and(|one| !one.volumes.contains(name)));
    let gained = written.map(|(_, one)| one.used_at).chain(storage_gained_at(state, service, slot));
    let gained = gained.filter(|at| known.last.is_some_and(|last| last < *at));
    let scheduled = gained.chain(known.unsaved_since).chain(relocated).fold(scheduled, Ord::min);
    let is_daily = state.volumes().has_outgrown_pause(service, slot);
    // A backoff could skip the quietest hour.
    let failure = known.failure.as_ref().filter(|_| !(is_daily && known.exceeded_pause().is_some()));
    // The first backup often meets a container that starts to use the same volume.
    let is_first =
        known.last.is_none() && policy.method == BackupMethod::Copy && known.exceeded_pause().is_none();
    let retry_at =
        |one: &BackupFailure| if is_first && one.count == 1 { one.at + FIRST_RETRY } else { one.retry_at() };
    let since = failure.map_or(scheduled, |failure| scheduled.max(retry_at(failure)));
    let is_due = since <= now && known.hold().is_none() && !lacks_data;
    (is_due && (!is_daily || state.volumes().allows_long_pause(service, slot, now))).then_some(since)
}

/// When the service last gained a volume or a saved host path, if the replica is ready with it. Earlier backups lack
/// that data.
fn storage_gained_at(state: &ClusterState, service: &Service, slot: Slot) -> Option<Timestamp> {
    let is_saved = |mount: &Mount| {
        service.spec.saved_volumes().any(|one| one.source == mount.source)
            || state.volumes().saved_host_paths(service).iter().any(|path| path.contains(&mount.source))
    };
    let before = service.kept.iter().copied().rfind(|generation| {
        state.spec(service.id, *generation).is_some_and(|old| {
            let is_new = |mount: &Mount| old.data_mounts().all(|one| one.source != mount.source);
            service.spec.data_mounts().any(|mount| is_new(mount) && is_saved(mount))
        })
    })?;
    let origin = service.origins.iter().find(|origin| origin.generation > before)?;
    let mut instances = state.instances_in(service.id, slot);
    instances.any(|one| one.generation > before && one.is_live() && one.is_ready()).then_some(origin.at)
}

#[cfg(test)]
mod tests {
    use skein_common::service::ServiceSpec;
    use skein_master_state::{
        CommandKind, FeatureLevel,
        storage::volume_backups::{VolumeChange, VolumeCommand},
    };

    use super::*;
    use crate::{
        data_placement::tests::{cluster_at, mounting},
        testing::{Cluster, Planning as _, replicated},
    };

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
    fn only_the_first_failure_of_a_first_backup_is_retried_quickly() {
        let (mut cluster, mut spec) = (cluster_at(FeatureLevel::NEWEST), mounting("db", &["rows"]));
        spec.backup = Some(Box::new(BackupPolicy { cron: "@hourly".to_owned(), ..BackupPolicy::default() }));
        let (service, slot) = (cluster.create(spec), Slot::Number(1));
        cluster.settle();
        for is_due in [true, false] {
            let change = VolumeChange::BackupFailed { reason: "another container started".to_owned() };
            cluster.accept(CommandKind::Volumes(VolumeCommand { service, slot, change }));
            cluster.pass(FIRST_RETRY);
            assert_eq!(slots(&cluster).contains(&slot), is_due);
        }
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
