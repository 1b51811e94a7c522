//! Turns a user's request for a restore into a task: it selects the backup and the volumes, and checks the node and the
//! caller's permissions.

use std::sync::Arc;

use skein_common::{
    NodeId, Timestamp,
    access::Caller,
    instance::Slot,
    node::{Availability, Liveness, Node},
};
use skein_master_state::{
    ClusterState, FeatureLevel,
    authorization::{AuthorizationDenied, authorize_backup, authorize_restore},
    state::{
        Service,
        volumes::{anonymous_target, is_derived_name, is_host_path_name},
    },
    storage::volume_tasks::{BackupSource, RestoreWork},
};

use super::{
    ReplicaKey,
    catalog::{Snapshot, choose},
    sharers, target_volumes,
};

/// One replica of a service.
#[derive(Debug, Clone)]
pub struct Replica {
    pub service: Arc<Service>,
    pub slot: Slot,
    /// The display name, such as `db.1`.
    pub name: String,
}

impl Replica {
    pub fn new(state: &ClusterState, service: &Arc<Service>, slot: Slot) -> Self {
        Self { service: service.clone(), slot, name: state.slot_name(service, slot) }
    }

    pub fn key(&self) -> ReplicaKey {
        (self.service.id, self.slot)
    }

    /// The node that has its volumes.
    pub fn node(&self, state: &ClusterState) -> Option<NodeId> {
        state.volumes().content_node(self.service.id, self.slot)
    }
}

/// Empty values select all of the latest restore point of this cluster.
#[derive(Debug, Default)]
pub struct RestoreRequest<'a> {
    pub backup_id: &'a str,
    pub at: Option<Timestamp>,
    pub from_cluster: &'a str,
    pub volume: &'a str,
    pub path: &'a str,
    pub new_volume: &'a str,
    /// A dump replaces the current data without a copy.
    pub overwrite: bool,
}

#[derive(Debug)]
pub enum RestoreError {
    Denied(AuthorizationDenied),
    NoBackup { name: String },
    OtherCluster { name: String, cluster: String },
    InvalidVolume(String),
    Unreachable { node: String, why: String },
    RecoveryOpen { name: String, why: String },
    Rejected(String),
}

impl RestoreRequest<'_> {
    /// Returns the requested part of one of the `backups` of the replica `name`.
    pub fn select(
        &self,
        state: &ClusterState,
        name: String,
        backups: &[Snapshot],
        is_deployed: bool,
    ) -> Result<Snapshot, RestoreError> {
        let of_cluster = backups.iter().filter(|one| match self.from_cluster {
            "" => one.is_local(state),
            cluster => one.cluster == cluster,
        });
        // The latest backup may lack a host path.
        let has_volume = |one: &&Snapshot| one.volumes.iter().any(|name| name == self.volume);
        let with_volume = choose(of_cluster.clone().filter(has_volume), self.backup_id, self.at)
            .filter(|one| is_host_path_name(&one.stack, self.volume) && self.backup_id.is_empty());
        let Some(whole) = with_volume.or_else(|| choose(of_cluster.clone(), self.backup_id, self.at)) else {
            return Err(
                match choose(backups.iter().filter(|one| !one.is_local(state)), self.backup_id, self.at) {
                    Some(other) => RestoreError::OtherCluster { name, cluster: other.cluster.clone() },
                    None => RestoreError::NoBackup { name },
                },
            );
        };
        let is_implied = self.backup_id.is_empty() && self.at.is_none() && of_cluster.count() > 1;
        if is_implied && state.is_in_future(whole.created_at) {
            let (id, at) = (whole.id.get(..8).unwrap_or(&whole.id), whole.created_at);
            return Err(RestoreError::Rejected(format!(
                "backup {id} of {name} is dated in the future ({at}), so the latest one is unknown: add --at 0s to \
                 ignore such backups, or select one from skein volume backups {name} with --backup ID"
            )));
        }
        let exact = whole.volumes.iter().find(|name| *name == self.volume).cloned();
        let wanted = exact.unwrap_or_else(|| format!("{}_{}", whole.stack, self.volume));
        let mut backup = whole.clone();
        backup.volumes.retain(|name| self.volume.is_empty() || *name == wanted);
        let needs_one = [self.volume, self.path, self.new_volume].iter().any(|text| !text.is_empty());
        if whole.volumes.is_empty() && (needs_one || !is_deployed) {
            return Err(RestoreError::Rejected(format!(
                "this backup is a dump, which only a running service can load as a whole: deploy one, then run skein \
                 volume restore REPLICA --from {name}"
            )));
        }
        if needs_one && backup.volumes.len() > 1 {
            backup.volumes.retain(|name| !is_derived_name(&whole.stack, name));
        }
        if needs_one && backup.volumes.len() != 1 {
            let volumes = whole.volumes.join(", ");
            return Err(RestoreError::InvalidVolume(format!(
                "must be one of the backup's volumes: {volumes}"
            )));
        }
        Ok(backup)
    }

    /// Returns the task that replaces the replica's data on `node`, and the replicas that share the data.
    pub fn replace(
        &self,
        state: &ClusterState,
        caller: &Caller,
        replica: &Replica,
        backup: &Snapshot,
        node: NodeId,
    ) -> Result<(RestoreWork, Vec<Replica>), RestoreError> {
        let (service, slot) = replica.key();
        let is_in_place = replica.node(state) == Some(node);
        let backup = &without_dropped_paths(state, replica, backup);
        let volumes =
            target_volumes(state, &replica.service, slot, backup).map_err(RestoreError::Rejected)?;
        let is_partial = !self.volume.is_empty()
            && volumes.len() < state.volumes().backup_contents(&replica.service, slot, node).len();
        if is_partial && (!is_in_place || state.volumes().lacks_data(service, slot)) {
            return Err(RestoreError::InvalidVolume(format!(
                "{} needs all of its volumes restored",
                replica.name
            )));
        }
        let path = self.path.to_owned();
        let saves_first = backup.volumes.is_empty()
            && is_in_place
            && !self.overwrite
            && !state.volumes().lacks_data(service, slot);
        let is_foreign = backup.copy.is_some()
            || (state.level() >= FeatureLevel::EIGHTH && !backup.is_of_replica(state, replica.key()));
        let work = RestoreWork {
            service,
            slot,
            backup: Some(BackupSource { is_foreign, ..backup.source() }),
            volumes,
            path,
            lost: None,
            saves_first,
        };
        let others =
            sharers(state, &work, node).into_iter().filter(|_| !(is_in_place && backup.volumes.is_empty()));
        let others: Vec<_> =
            others.filter_map(|(id, slot)| Some(Replica::new(state, state.service(id)?, slot))).collect();
        for other in &others {
            authorize_backup(caller, state, other.service.id).map_err(RestoreError::Denied)?;
        }
        let written = if backup.volumes.is_empty() { &[][..] } else { &work.volumes };
        authorize_restore(caller, state, service, written).map_err(RestoreError::Denied)?;
        others.iter().chain([replica]).try_for_each(|one| check_recovery(state, one, backup))?;
        Ok((work, others))
    }
}

/// A host path or anonymous volume that the service no longer has as data, such as one that is now marked as shared,
/// must not keep the rest of the backup from being restored.
fn without_dropped_paths(state: &ClusterState, replica: &Replica, backup: &Snapshot) -> Snapshot {
    let mut own = state.volumes().volume_names(&replica.service, replica.slot);
    own.extend(state.volumes().host_paths(&replica.service).into_iter().map(|path| path.name));
    let mut rest = backup.clone();
    let has_counterpart =
        |name: &str| super::restore::corresponding_path(state, &replica.service, backup, name).is_some();
    rest.volumes.retain(|name| {
        own.contains(name) || !is_host_path_name(&backup.stack, name) || has_counterpart(name)
    });
    rest.volumes
        .retain(|name| anonymous_target(name).is_none_or(|path| replica.service.spec.protects(&path)));
    if rest.volumes.is_empty() { backup.clone() } else { rest }
}

/// Rejects a node on which the replica could not run afterwards.
pub fn check_node(replica: &Replica, node: &Node) -> Result<(), RestoreError> {
    let why = match (node.liveness, node.availability) {
        _ if matches!(replica.slot, Slot::Node(own) if own != node.id) => {
            "already has its own replica of this service"
        }
        (Liveness::Down, _) => "is unreachable: choose another node with --to NODE",
        _ if node.withdrawn.is_some() => {
            "is degraded: see skein node ls, or choose another node with --to NODE"
        }
        (_, Availability::Active) => return Ok(()),
        _ => "is not accepting instances: run skein node activate, or choose another node with --to NODE",
    };
    Err(RestoreError::Unreachable { node: node.description.name.clone(), why: why.to_owned() })
}

/// No instance starts or stops while a recovery is open, so a restore that needs this would block until the user acts.
fn check_recovery(state: &ClusterState, replica: &Replica, backup: &Snapshot) -> Result<(), RestoreError> {
    if state.recovery().is_none() {
        return Ok(());
    }
    let holders = state.instances_in(replica.service.id, replica.slot).filter(|one| !one.lost);
    let holder = holders.filter_map(|one| one.occupies()).next();
    let why = match holder.map(|node| state.node_name(node)) {
        Some(node) => format!(
            "it ran on {node} when the cluster backup was taken. If that machine is lost, run skein node rm \
             {node} --force. Otherwise, run skein recovery finish first"
        ),
        None if backup.volumes.is_empty() => {
            let id = backup.id.get(..8).unwrap_or(&backup.id);
            format!(
                "this backup must be loaded by a command in the replica's container. Run skein recovery \
                 finish, then retry with --backup {id}"
            )
        }
        None => return Ok(()),
    };
    Err(RestoreError::RecoveryOpen { name: replica.name.clone(), why })
}
