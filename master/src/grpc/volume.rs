//! VolumeService: the volumes on all nodes, and their backups.
//!
//! Invariant: only the leader serves these calls. A backup or restore continues if its caller disconnects. A caller
//! that stops reading misses progress updates, but never a result.
//!
//! See `volumes` for the operations themselves.

mod copy;

use std::{collections::BTreeSet, pin::Pin, sync::Arc};

use futures_util::{Stream, StreamExt as _, future::join_all};
use skein_common::{
    NodeId, Violations,
    instance::Slot,
    node::{Availability, Liveness, Node},
};
use skein_master_state::{
    ClusterState, Rejection, authorization,
    command::ObjectKind,
    volume_backups::{ReplicaBackups, StopCause},
};
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{
        self, create_volume_backup_response::News as BackupNews,
        restore_volume_backup_response::News as RestoreNews, volume_service_client::VolumeServiceClient,
        volume_service_server::VolumeService,
    },
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{
    Api, RpcResult,
    forward_to_leader::{ServedBy, forwarded_stream_error},
    read,
};
use crate::{
    current_call,
    leadership::LeaderServices,
    status::CallError,
    volumes::{Replica, RestoreOrder, VolumeError},
};

/// Progress reports buffered for the caller. Further reports are dropped while the queue is full.
const QUEUE: usize = 4;

type VolumeResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Forwards the call to the leader, unless this master is the leader.
macro_rules! forward {
    ($api:expr, $forward:ident, $request:expr, $method:ident) => {
        $api.forwarder
            .$forward(&$request, |leader, request| async move {
                let client = VolumeServiceClient::new(leader);
                client.max_decoding_message_size(skein_proto::MAX_MESSAGE_BYTES).$method(request).await
            })
            .await?
    };
}

#[tonic::async_trait]
impl VolumeService for Api {
    type CopyVolumeStream = VolumeResponseStream<v1::CopyVolumeResponse>;
    type CreateVolumeBackupStream = VolumeResponseStream<v1::CreateVolumeBackupResponse>;
    type RestoreVolumeBackupStream = VolumeResponseStream<v1::RestoreVolumeBackupResponse>;

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> RpcResult<v1::ListVolumesResponse> {
        let leader = match forward!(self, forward_unless_leader, request, list_volumes) {
            ServedBy::There(answer) => return Ok(answer),
            ServedBy::Here(leader) => leader,
        };
        let state = self.present_state().await?;
        let asked = state.nodes().map(|node| {
            let (leader, name) = (&leader, node.description.name.clone());
            async move { (node.id, leader.volumes.of_node(node.id, &name).await, name) }
        });
        let mut answer = v1::ListVolumesResponse::default();
        for (id, found, node) in join_all(asked).await {
            match found {
                Ok(found) => answer.volumes.extend(volumes(&state, id, &node, found)),
                Err(error) => answer.unreached.push(v1::UnreachedNode { node, reason: reason(error) }),
            }
        }
        answer.volumes.sort_by(|a, b| (&a.node, &a.name).cmp(&(&b.node, &b.name)));
        Ok(Response::new(answer))
    }

    async fn remove_volume(
        &self,
        request: Request<v1::RemoveVolumeRequest>,
    ) -> RpcResult<v1::RemoveVolumeResponse> {
        let leader = match forward!(self, forward_unless_leader, request, remove_volume) {
            ServedBy::There(answer) => return Ok(answer),
            ServedBy::Here(leader) => leader,
        };
        let v1::RemoveVolumeRequest { node, name } = request.into_inner();
        required(&[("node", &node), ("name", &name)])?;
        let state = self.present_state().await?;
        let node = read::node(&state, &node).map_err(CallError::from)?;
        current_call::record_changed_object(|| format!("volume {name} on {}", node.description.name));
        leader.volumes.remove(node.id, name).await.map_err(CallError::from)?;
        Ok(Response::new(v1::RemoveVolumeResponse {}))
    }

    async fn copy_volume(
        &self,
        request: Request<v1::CopyVolumeRequest>,
    ) -> RpcResult<Self::CopyVolumeStream> {
        let answers: Self::CopyVolumeStream =
            match forward!(self, forward_on_new_connection, request, copy_volume) {
                ServedBy::There(answer) => {
                    Box::pin(answer.into_inner().map(|one| one.map_err(forwarded_stream_error)))
                }
                ServedBy::Here(leader) => {
                    let state = self.present_state().await?;
                    Box::pin(copy::copy(&leader, &state, request.into_inner()).await?)
                }
            };
        Ok(Response::new(answers))
    }

    async fn create_volume_backup(
        &self,
        request: Request<v1::CreateVolumeBackupRequest>,
    ) -> RpcResult<Self::CreateVolumeBackupStream> {
        let answers: Self::CreateVolumeBackupStream =
            match forward!(self, forward_on_new_connection, request, create_volume_backup) {
                ServedBy::There(answer) => {
                    Box::pin(answer.into_inner().map(|one| one.map_err(forwarded_stream_error)))
                }
                ServedBy::Here(leader) => {
                    let target = request.into_inner().target;
                    required(&[("target", &target)])?;
                    let state = self.present_state().await?;
                    Box::pin(back_up(&leader, &state, replicas(&state, &target)?)?)
                }
            };
        Ok(Response::new(answers))
    }

    async fn list_volume_backups(
        &self,
        request: Request<v1::ListVolumeBackupsRequest>,
    ) -> RpcResult<v1::ListVolumeBackupsResponse> {
        let leader = match forward!(self, forward_unless_leader, request, list_volume_backups) {
            ServedBy::There(answer) => return Ok(answer),
            ServedBy::Here(leader) => leader,
        };
        let state = self.present_state().await?;
        let target = request.into_inner().target;
        let backups = if let Ok(service) = read::service(&state, &target) {
            leader.volumes.list(&service.spec.name, None, None).await
        } else if let Ok(replica) = replica(&state, &target) {
            backups_of(&leader, &state, &replica, None).await
        } else {
            // A service that was deleted still has backups.
            let replica = target.rsplit_once('.').and_then(|(name, slot)| Some((name, slot.parse().ok()?)));
            let (name, slot) = replica.map_or((&*target, None), |(name, slot)| (name, Some(slot)));
            leader.volumes.list(name, slot, None).await
        };
        let backups = backups.map_err(CallError::from)?;
        Ok(Response::new(v1::ListVolumeBackupsResponse { backups }))
    }

    async fn restore_volume_backup(
        &self,
        request: Request<v1::RestoreVolumeBackupRequest>,
    ) -> RpcResult<Self::RestoreVolumeBackupStream> {
        let answers: Self::RestoreVolumeBackupStream =
            match forward!(self, forward_on_new_connection, request, restore_volume_backup) {
                ServedBy::There(answer) => {
                    Box::pin(answer.into_inner().map(|one| one.map_err(forwarded_stream_error)))
                }
                ServedBy::Here(leader) => {
                    let request = request.into_inner();
                    required(&[("replica", &request.replica)])?;
                    let state = self.present_state().await?;
                    Box::pin(restore(&leader, &state, request).await?)
                }
            };
        Ok(Response::new(answers))
    }

    async fn release_volumes(
        &self,
        request: Request<v1::ReleaseVolumesRequest>,
    ) -> RpcResult<v1::ReleaseVolumesResponse> {
        let leader = match forward!(self, forward_unless_leader, request, release_volumes) {
            ServedBy::There(answer) => return Ok(answer),
            ServedBy::Here(leader) => leader,
        };
        let name = request.into_inner().replica;
        required(&[("replica", &name)])?;
        let state = self.present_state().await?;
        let replica = replica(&state, &name)?;
        authorize_replicas(&state, [&replica])?;
        let has_failed = |known: &ReplicaBackups| match known.stopped_for {
            Some(StopCause::Restore { .. }) => true,
            Some(StopCause::Backup) => false,
            None => known.lacks_data(),
        };
        leader.volumes.release(&replica, has_failed).await.map_err(CallError::from)?;
        Ok(Response::new(v1::ReleaseVolumesResponse {}))
    }
}

impl Api {
    async fn present_state(&self) -> Result<Arc<ClusterState>, CallError> {
        read::state(&self.store, v1::Consistency::Linearizable.into()).await
    }
}

fn required(fields: &[(&str, &String)]) -> Result<(), CallError> {
    let mut found = Violations::default();
    for (field, _) in fields.iter().filter(|(_, text)| text.is_empty()) {
        found.add(*field, "is required");
    }
    found.into_result(()).map_err(CallError::from)
}

/// Describes the error as the predicate of a sentence about the node.
fn reason(error: VolumeError) -> String {
    match error {
        VolumeError::Unreachable { why, .. } => why,
        VolumeError::Failed { reason, .. } => format!("failed: {reason}"),
        VolumeError::OldAgent { .. } => "runs an older version of the agent".to_owned(),
        _ => "did not respond".to_owned(),
    }
}

fn volumes(
    state: &ClusterState,
    node: NodeId,
    node_name: &str,
    found: Vec<v1::NodeVolume>,
) -> impl Iterator<Item = v1::Volume> {
    let users = state.volume_users(node);
    found.into_iter().map(move |volume| {
        let users = users.get(&volume.name).map(Vec::as_slice).unwrap_or_default();
        let replicas = users.iter().filter_map(|(service, slot)| {
            state.service(*service).map(|service| state.slot_name(service, *slot))
        });
        let last = users.iter().map(|(service, slot)| state.backups_of(*service, *slot).last).min().flatten();
        v1::Volume {
            replicas: replicas.collect(),
            last_backup_at: last.map(timestamp_to_wire),
            name: volume.name,
            node: node_name.to_owned(),
            created_at: volume.created_at,
            size_bytes: volume.size_bytes,
            moved_aside: volume.moved_aside,
        }
    })
}

/// The replica that a name such as `db.1` refers to, or a service's only replica.
fn replica(state: &ClusterState, name: &str) -> Result<Replica, CallError> {
    let unknown = || Rejection::NotFound { kind: ObjectKind::Instance, id: name.to_owned() };
    if let Ok(service) = read::service(state, name) {
        let only = (service.spec.replicas() == Some(1)).then_some(Slot::Number(1)).ok_or_else(unknown)?;
        return Ok(Replica::new(state, &service, only));
    }
    let (service, slot) = name.rsplit_once('.').ok_or_else(unknown)?;
    let service = read::service(state, service)?;
    let slot = if service.spec.mode.is_per_node() {
        Slot::Node(read::node(state, slot)?.id)
    } else {
        Slot::Number(slot.parse::<u32>().ok().filter(|number| *number > 0).ok_or_else(unknown)?)
    };
    Ok(Replica::new(state, &service, slot))
}

/// All replicas of a service that are meant to run, or the named one.
fn replicas(state: &ClusterState, target: &str) -> Result<Vec<Replica>, CallError> {
    let Ok(service) = read::service(state, target) else { return Ok(vec![replica(state, target)?]) };
    let live = state.instances_of(service.id).filter(|instance| instance.is_live());
    let slots: BTreeSet<Slot> = live.map(|instance| instance.slot).collect();
    if slots.is_empty() {
        return Err(VolumeError::NoVolumes { name: target.to_owned() }.into());
    }
    Ok(slots.into_iter().map(|slot| Replica::new(state, &service, slot)).collect())
}

fn authorize_replicas<'a>(
    state: &ClusterState,
    replicas: impl IntoIterator<Item = &'a Replica>,
) -> Result<(), CallError> {
    for replica in replicas {
        current_call::record_changed_object(|| replica.name.clone());
        authorization::authorize_backup(&current_call::caller(), state, replica.service.id)?;
    }
    Ok(())
}

/// Backs up the replicas one at a time.
fn back_up(
    leader: &LeaderServices,
    state: &ClusterState,
    replicas: Vec<Replica>,
) -> Result<ReceiverStream<Result<v1::CreateVolumeBackupResponse, Status>>, CallError> {
    authorize_replicas(state, &replicas)?;
    leader.volumes.check()?;
    let node = |replica: &Replica| replica.node(state).map(|node| state.node_name(node)).unwrap_or_default();
    let work = replicas.into_iter().map(|replica| (node(&replica), replica));
    let work: Vec<_> = work.collect();
    // The channel always has capacity for the results.
    let (caller, answers) = mpsc::channel(QUEUE + work.len());
    let volumes = leader.volumes.clone();
    leader.sessions.tasks.spawn_until_end(async move {
        for (node, replica) in &work {
            let tell = |news| {
                let (replica, node, news) = (replica.name.clone(), node.clone(), Some(news));
                // The caller may have disconnected.
                let _gone = caller.try_send(Ok(v1::CreateVolumeBackupResponse { replica, node, news }));
            };
            let on_progress = |progress| {
                if caller.capacity() > work.len() {
                    tell(BackupNews::Progress(progress));
                }
            };
            let done = volumes.back_up(replica, &on_progress).await;
            tell(done.map_or_else(|error| BackupNews::Error(error.to_string()), BackupNews::Backup));
        }
    });
    Ok(ReceiverStream::new(answers))
}

/// One replica's backups, newest first. A global service's backups are distinguished by node.
async fn backups_of(
    leader: &LeaderServices,
    state: &ClusterState,
    replica: &Replica,
    near: Option<NodeId>,
) -> Result<Vec<v1::VolumeBackup>, VolumeError> {
    let near = near.or_else(|| replica.node(state));
    let mut found = leader.volumes.list(&replica.service.spec.name, Some(replica.number()), near).await?;
    if let Slot::Node(node) = replica.slot {
        let node = state.node_name(node);
        found.retain(|backup| backup.node == node);
    }
    Ok(found)
}

async fn restore(
    leader: &LeaderServices,
    state: &ClusterState,
    request: v1::RestoreVolumeBackupRequest,
) -> Result<ReceiverStream<Result<v1::RestoreVolumeBackupResponse, Status>>, CallError> {
    let replica = replica(state, &request.replica)?;
    authorize_replicas(state, [&replica])?;
    let node = match request.node.as_str() {
        "" => replica.node(state).and_then(|node| state.node(node)).cloned(),
        name => Some(read::node(state, name)?),
    };
    let node = node.ok_or_else(|| VolumeError::NoNode { name: replica.name.clone() })?;
    check_node(&replica, &node)?;
    leader.volumes.streams.check(node.id, &node.description.name)?;
    // This also verifies that the node can read the backups, before anything is stopped.
    let backups = backups_of(leader, state, &replica, Some(node.id)).await?;
    let unknown = || VolumeError::NoBackup { name: replica.name.clone() };
    let backup = choose(backups, &request).ok_or_else(unknown)?;
    authorization::authorize_restore(&current_call::caller(), state, replica.service.id, &backup.volumes)?;
    check_recovery(state, &replica, &backup)?;
    let (id, volume_names) = (backup.id.clone(), backup.volumes.clone());
    let order = RestoreOrder { replica, backup: id, volumes: volume_names, node: node.id, lost: None };
    let (caller, answers) = mpsc::channel(QUEUE + 2);
    let volumes = leader.volumes.clone();
    leader.sessions.tasks.spawn_until_end(async move {
        let tell = |news| {
            let _gone = caller.try_send(Ok(v1::RestoreVolumeBackupResponse { news: Some(news) }));
        };
        tell(RestoreNews::Backup(backup));
        let on_progress = |progress| {
            if caller.capacity() > 1 {
                tell(RestoreNews::Progress(progress));
            }
        };
        match volumes.restore(&order, &on_progress).await {
            Ok(moved_aside) => {
                let node = node.description.name.clone();
                tell(RestoreNews::Restored(v1::VolumesRestored { node, moved_aside }));
            }
            Err(error) => {
                let _gone = caller.try_send(Err(CallError::from(error).into()));
            }
        }
    });
    Ok(ReceiverStream::new(answers))
}

/// Rejects a node on which the replica could not run afterwards.
fn check_node(replica: &Replica, node: &Node) -> Result<(), VolumeError> {
    let why = match (node.liveness, node.availability) {
        _ if matches!(replica.slot, Slot::Node(own) if own != node.id) => {
            "already has its own replica of this service"
        }
        (Liveness::Unknown | Liveness::Down, _) => "is unreachable: choose another node with --to NODE",
        (Liveness::Ready, Availability::Active) => return Ok(()),
        (Liveness::Ready, _) => {
            "is not accepting instances: run skein node activate, or choose another node with --to NODE"
        }
    };
    Err(VolumeError::Unreachable { node: node.description.name.clone(), why: why.to_owned() })
}

/// No instance starts or stops while a recovery is open, so a restore that needs this would block until the user acts.
fn check_recovery(
    state: &ClusterState,
    replica: &Replica,
    backup: &v1::VolumeBackup,
) -> Result<(), VolumeError> {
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
    Err(VolumeError::RecoveryOpen { name: replica.name.clone(), why })
}

/// The latest backup up to the requested time, or the only backup whose ID has the requested prefix.
fn choose(
    mut backups: Vec<v1::VolumeBackup>,
    request: &v1::RestoreVolumeBackupRequest,
) -> Option<v1::VolumeBackup> {
    let time = |at: &prost_types::Timestamp| (at.seconds, at.nanos);
    backups.retain(|backup| {
        let is_early = |at| backup.created_at.as_ref().is_some_and(|created| time(created) <= time(at));
        backup.id.starts_with(&request.backup_id) && request.at.as_ref().is_none_or(is_early)
    });
    let is_ambiguous = !request.backup_id.is_empty() && backups.len() > 1;
    let newest = backups.into_iter().max_by_key(|backup| backup.created_at.as_ref().map(time));
    newest.filter(|_| !is_ambiguous)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_chosen_by_time_or_id() {
        let backup = |id: &str, seconds| v1::VolumeBackup {
            id: id.to_owned(),
            created_at: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            ..Default::default()
        };
        let backups = vec![backup("abc", 30), backup("abd", 20), backup("x", 10)];
        let chosen = |id: &str, at: Option<i64>| {
            let at = at.map(|seconds| prost_types::Timestamp { seconds, nanos: 0 });
            let request =
                v1::RestoreVolumeBackupRequest { backup_id: id.to_owned(), at, ..Default::default() };
            choose(backups.clone(), &request).map(|backup| backup.id)
        };
        assert_eq!(chosen("", None).as_deref(), Some("abc"));
        assert_eq!(chosen("", Some(29)).as_deref(), Some("abd"));
        assert_eq!(chosen("", Some(9)), None);
        assert_eq!(chosen("x", None).as_deref(), Some("x"));
        assert_eq!(chosen("ab", None), None, "two begin like this");
    }
}
