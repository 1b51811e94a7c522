//! The backups in the repository: whose they are, which one to restore, and which ones new volumes must not supersede.

use std::time::Duration;

use skein_common::{Timestamp, instance::Slot};
use skein_master_state::{
    ClusterState,
    state::volumes::anonymous_target,
    storage::volume_backups::{BackupSource, NodeCopy},
};

use super::ReplicaKey;
pub use crate::left_copies::Obstacle;

/// A restore point: a backup as an agent lists it, or a copy on a node from `restore_points`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Snapshot {
    pub id: String,
    pub created_at: Timestamp,
    /// Empty if version 0.2 saved the backup, in which case `stack` is also unknown.
    pub cluster: String,
    pub stack: String,
    pub service: String,
    /// 0 for a global service, whose replicas are distinguished by `node`.
    pub slot: u32,
    pub node: String,
    /// Empty if the backup is the output of a command.
    pub volumes: Vec<String>,
    /// The operation that took it along with other backups of its stack; empty = none.
    pub group: String,
    /// The number of replicas in its stack, if all were captured at the same moment; otherwise 0.
    pub simultaneous_count: u32,
    /// Known only for a backup that has just been saved.
    pub pause: Duration,
    /// Likewise: the directories to which no container had written.
    pub unwritten: Vec<String>,
    /// `None` = it is a backup.
    pub copy: Option<NodeCopy>,
    pub obstacle: Option<Obstacle>,
}

impl Snapshot {
    /// Backups without a cluster ID belong to every cluster, as they did in version 0.2.
    #[must_use]
    pub fn is_local(&self, state: &ClusterState) -> bool {
        self.cluster.is_empty() || state.cluster_id().is_some_and(|id| id.to_string() == self.cluster)
    }

    /// A backup that does not record its stack belongs to the service that already had its name, or else to the stack
    /// that the name starts with.
    #[must_use]
    pub fn is_of_stack(&self, state: &ClusterState, stack: &str) -> bool {
        if !self.cluster.is_empty() {
            return self.stack == stack;
        }
        match state.service_by_name(&self.service).filter(|service| service.created_at <= self.created_at) {
            Some(service) => service.spec.stack() == stack,
            None => {
                stack.is_empty() || self.service.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
            }
        }
    }

    /// Whether it is a backup of a replica with this name and stack, in any cluster.
    #[must_use]
    pub fn is_of_replica(&self, state: &ClusterState, (service, slot): ReplicaKey) -> bool {
        let is_slot = match slot {
            Slot::Number(number) => self.slot == number,
            Slot::Node(node) => self.slot == 0 && self.node == state.node_name(node),
        };
        let spec = state.service(service).map(|service| &service.spec);
        is_slot && spec.is_some_and(|spec| spec.name == self.service && self.is_of_stack(state, spec.stack()))
    }

    #[must_use]
    pub fn source(&self) -> BackupSource {
        BackupSource {
            id: self.id.clone(),
            created_at: Some(self.created_at),
            volumes: self.volumes.clone(),
            copy: self.copy.clone(),
            is_foreign: self.copy.is_some(),
        }
    }
}

/// The latest restore point without an obstacle up to a time, or the only one whose ID has a prefix.
pub fn choose<'a>(
    snapshots: impl Iterator<Item = &'a Snapshot>,
    prefix: &str,
    at: Option<Timestamp>,
) -> Option<&'a Snapshot> {
    let all = Vec::from_iter(snapshots);
    let is_open = |obstacle| obstacle == Obstacle::New && all.iter().all(|one| one.copy.is_some());
    let found = all
        .iter()
        .copied()
        .filter(|one| one.id.starts_with(prefix) && at.is_none_or(|at| one.created_at <= at));
    let found: Vec<_> = found.filter(|one| !prefix.is_empty() || one.obstacle.is_none_or(is_open)).collect();
    let is_ambiguous = !prefix.is_empty() && found.len() > 1;
    found.into_iter().max_by_key(|one| one.created_at).filter(|_| !is_ambiguous)
}

/// Explains what to do if the replica has new volumes although backups of earlier ones exist. A backup of the new volumes
/// would become the latest one, and retention would then delete the others.
#[must_use]
pub fn unrestored(state: &ClusterState, replica: ReplicaKey, snapshots: &[Snapshot]) -> Option<String> {
    let (service, slot) = replica;
    let known = state.volumes().backups_of(service, slot);
    if known.last.is_some() {
        return None;
    }
    let own = snapshots.iter().filter(|one| one.is_of_replica(state, replica));
    let has_true_date = |one: &Snapshot| !state.is_in_future(one.created_at);
    let latest = own.max_by_key(|one| (one.is_local(state), has_true_date(one), one.created_at))?;
    // An agent may have saved these very volumes without the masters learning of it.
    let node =
        state.volumes().content_node(service, slot).filter(|node| state.node_name(*node) == latest.node);
    let mut there = state.instances_in(service, slot).filter(|one| node.is_some() && one.node == node);
    let mut records = state.volumes().data_records(state.service(service)?, slot).iter();
    let was_recreated = known.diverged
        || records.any(|record| Some(record.node) == node && record.recreated_at > Some(latest.created_at));
    let was_running = has_true_date(latest) && there.any(|one| one.created_at < latest.created_at);
    // Host paths pass no record to the next service, as volumes do after `down`.
    let has_same_paths =
        node.and_then(|id| state.node(id)).is_some_and(|node| node.created_at < latest.created_at)
            && state.service(service).is_some_and(|one| {
                let paths = state.volumes().saved_host_paths(one);
                let saved = latest.volumes.iter().filter(|name| anonymous_target(name).is_none());
                !paths.is_empty()
                    && !one.spec.has_local_volumes()
                    && saved.eq(paths.iter().map(|path| &path.name))
            });
    if latest.is_local(state) && !was_recreated && (was_running || has_same_paths) {
        return None;
    }
    let name = state.slot_name(state.service(service)?, slot);
    let flag =
        if latest.is_local(state) { String::new() } else { format!(" --from-cluster {}", latest.cluster) };
    let flag =
        if latest.volumes.len() > 1 { format!("{flag} (--volume NAME restores only one)") } else { flag };
    Some(format!(
        "{name} has a new volume, but a backup of its earlier data from {} exists. It is not backed up until you \
         restore that with skein volume restore {name}{flag}, or keep the new data with skein volume backup {name} \
         --fresh-start",
        latest.created_at
    ))
}
