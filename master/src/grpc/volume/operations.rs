//! OperationService: previews, starts, reports and cancels operations.
//!
//! Invariant: no call waits for a step, so an operation does not depend on its caller or on this master.

mod moves;

use std::{cmp::Reverse, sync::Arc};

use skein_common::{NodeId, OperationId, node::Liveness};
use skein_master_consensus::raft::fnv1a;
use skein_master_planner::volume_tasks::{
    VolumePlanner,
    catalog::{Snapshot, unrestored},
    node_restore::NodeRestoreRequest,
};
use skein_master_state::{
    Capability, ClusterState, Rejection,
    state::DataKind,
    storage::operations::{Operation, OperationKind, OperationState, OperationStep, StepWork},
};
use skein_proto::{
    convert::{timestamp_from_wire, timestamp_to_wire},
    v1::{
        self, operation_service_client::OperationServiceClient, operation_service_server::OperationService,
    },
};
use tonic::{Request, Response};

use super::{invalid, required, tasks::consequence_for};
use crate::{
    current_call,
    grpc::{
        Api, RpcResult,
        request::{
            forward_to_leader::on_leader,
            read,
            write::{RequestValidator, fingerprint},
        },
    },
    status::CallError,
    volumes::{LeaderVolumes, VolumeError, snapshot},
};

#[tonic::async_trait]
impl OperationService for Api {
    async fn restore_node(
        &self,
        request: Request<v1::RestoreNodeRequest>,
    ) -> RpcResult<v1::RestoreNodeResponse> {
        // Before forwarding, because an older leader could not explain what is missing.
        self.store.require(Capability::Operations.level()).await.map_err(CallError::from)?;
        let leader = on_leader!(self, OperationServiceClient::restore_node(&request));
        let state = self.present_state().await?;
        Ok(Response::new(restore_node(&leader.volumes, &state, request.into_inner()).await?))
    }

    async fn move_data(&self, request: Request<v1::MoveDataRequest>) -> RpcResult<v1::MoveDataResponse> {
        self.store.require(Capability::Operations.level()).await.map_err(CallError::from)?;
        let leader = on_leader!(self, OperationServiceClient::move_data(&request));
        let state = self.present_state().await?;
        let operation = moves::move_data(&leader.volumes, &state, request.into_inner()).await?;
        Ok(Response::new(v1::MoveDataResponse { operation: Some(operation) }))
    }

    async fn drain_node(&self, request: Request<v1::DrainNodeRequest>) -> RpcResult<v1::DrainNodeResponse> {
        self.store.require(Capability::Operations.level()).await.map_err(CallError::from)?;
        let leader = on_leader!(self, OperationServiceClient::drain_node(&request));
        let state = self.present_state().await?;
        let operation = moves::drain_node(&leader.volumes, &state, request.into_inner()).await?;
        Ok(Response::new(v1::DrainNodeResponse { operation: Some(operation) }))
    }

    async fn get_operation(
        &self,
        request: Request<v1::GetOperationRequest>,
    ) -> RpcResult<v1::GetOperationResponse> {
        let leader = on_leader!(self, OperationServiceClient::get_operation(&request));
        let id = find(&*self.present_state().await?, request.into_inner().id)?;
        Ok(Response::new(v1::GetOperationResponse { operation: current(&leader.volumes, id) }))
    }

    async fn list_operations(
        &self,
        request: Request<v1::ListOperationsRequest>,
    ) -> RpcResult<v1::ListOperationsResponse> {
        let leader = on_leader!(self, OperationServiceClient::list_operations(&request));
        let planner = leader.volumes.planner();
        let mut all: Vec<_> = planner.tasks.operations().collect();
        all.sort_by_key(|operation| Reverse(operation.created_at));
        let operations =
            all.into_iter().map(|operation| describe(&leader.volumes, &planner, operation)).collect();
        Ok(Response::new(v1::ListOperationsResponse { operations }))
    }

    async fn cancel_operation(
        &self,
        request: Request<v1::CancelOperationRequest>,
    ) -> RpcResult<v1::CancelOperationResponse> {
        let leader = on_leader!(self, OperationServiceClient::cancel_operation(&request));
        let id = find(&*self.present_state().await?, request.into_inner().id)?;
        current_call::record_changed_object(|| format!("operation {id}"));
        leader
            .volumes
            .decide(|planner| Ok(planner.cancel_operation(id, "a user canceled the operation")))
            .await
            .map_err(CallError::from)?;
        Ok(Response::new(v1::CancelOperationResponse { operation: current(&leader.volumes, id) }))
    }
}

async fn restore_node(
    volumes: &Arc<LeaderVolumes>,
    state: &ClusterState,
    wire: v1::RestoreNodeRequest,
) -> Result<v1::RestoreNodeResponse, CallError> {
    let request = decode(state, &wire)?;
    current_call::record_changed_object(|| format!("node {}", state.node_name(request.node)));
    if state
        .volume_tasks()
        .operation(request.id)
        .is_some_and(|known| known.fingerprint != request.fingerprint)
    {
        return Err(Rejection::RequestIdReused { id: wire.request_id.clone() }.into());
    }
    let known = volumes.planner().existing_restore(&request).map(|known| (known.id, known.fingerprint));
    if let Some((id, _)) = known.filter(|(_, hash)| *hash == request.fingerprint) {
        return Ok(v1::RestoreNodeResponse { operation: current(volumes, id), warnings: Vec::new() });
    }
    let backups = backups_for(volumes, state, request.node, known.is_some()).await?;
    let mut planned = None;
    // Reading the repository takes time, in which the state can change and another call can start the operation.
    volumes
        .decide(|planner| {
            if let Some(known) = planner.repeated_restore(&request, &backups)? {
                planned = Some(known.clone());
                return Ok(None);
            }
            let operation = planned.insert(planner.plan_node_restore(&request, &backups)?);
            Ok((!wire.validate_only).then(|| planner.start_operation(operation.clone())))
        })
        .await?;
    let Some(operation) = planned else { return Err(VolumeError::Stopping.into()) };
    Ok(v1::RestoreNodeResponse {
        operation: Some(current_or_preview(volumes, &operation)),
        warnings: omitted_replicas(state, &operation, &backups),
    })
}

fn decode<'a>(
    state: &ClusterState,
    wire: &'a v1::RestoreNodeRequest,
) -> Result<NodeRestoreRequest<'a>, CallError> {
    required(&[("node", &wire.node)])?;
    let node = read::node(state, &wire.node)?.id;
    let to = read::filter(&wire.to_node, |name| read::node(state, name))?.map(|node| node.id);
    let at =
        wire.at.map(|at| timestamp_from_wire("at", at).map_err(|_| invalid("at", "is not a valid time")));
    let (at, from_cluster) = (at.transpose()?, wire.from_cluster.as_str());
    let body = (node, to, at, from_cluster);
    let options = RequestValidator::default().write(wire.request_id.clone(), wire.validate_only, &body)?;
    // A retry arrives at the same ID on any leader.
    let id =
        OperationId::from_random(options.request.map_or_else(rand::random, |key| fnv1a(key.id.as_bytes())));
    Ok(NodeRestoreRequest { id, fingerprint: fingerprint(&body), node, to, at, from_cluster })
}

/// A lost node without data needs no repository, unless the request must be compared with a restore in progress.
async fn backups_for(
    volumes: &LeaderVolumes,
    state: &ClusterState,
    node: NodeId,
    is_restoring: bool,
) -> Result<Vec<Snapshot>, VolumeError> {
    let is_lost = state.node(node).is_some_and(|node| node.liveness != Liveness::Ready);
    if is_lost
        && !is_restoring
        && state.volumes().data_on(node, state.time()).iter().all(|data| data.kind == DataKind::Image)
    {
        return Ok(Vec::new());
    }
    let listed = volumes.list("", None, None).await?;
    Ok(listed.iter().map(snapshot).collect())
}

/// A replica that has failed over without its host path has newer data, so it is restored only by name.
fn omitted_replicas(state: &ClusterState, operation: &Operation, backups: &[Snapshot]) -> Vec<String> {
    let replicas = state.services().flat_map(|service| {
        state.volumes().known_slots(service.id).into_iter().map(move |slot| (service.id, slot))
    });
    let others =
        replicas.filter(|replica| operation.steps.iter().all(|step| step.replica() != Some(*replica)));
    others.filter_map(|replica| unrestored(state, replica, backups)).collect()
}

fn find(state: &ClusterState, prefix: String) -> Result<OperationId, CallError> {
    required(&[("id", &prefix)])?;
    let ids = state.volume_tasks().operations().map(|operation| operation.id);
    let ids: Vec<_> = ids.filter(|id| id.to_string().starts_with(&prefix)).collect();
    let [id] = ids[..] else { return Err(VolumeError::NoOperation(prefix).into()) };
    Ok(id)
}

fn current(volumes: &LeaderVolumes, id: OperationId) -> Option<v1::Operation> {
    let planner = volumes.planner();
    Some(describe(volumes, &planner, planner.tasks.operation(id)?))
}

fn current_or_preview(volumes: &LeaderVolumes, operation: &Operation) -> v1::Operation {
    current(volumes, operation.id).unwrap_or_else(|| v1::Operation {
        id: String::new(),
        state: v1::OperationState::Waiting.into(),
        ..describe(volumes, &volumes.planner(), operation)
    })
}

fn describe(volumes: &LeaderVolumes, planner: &VolumePlanner, operation: &Operation) -> v1::Operation {
    let kind = match operation.kind {
        OperationKind::RestoreNode(_) => "restore-node",
        OperationKind::MoveData => "move-data",
        OperationKind::DrainNode(_) => "drain-node",
    };
    v1::Operation {
        id: operation.id.to_string(),
        kind: kind.to_owned(),
        target: operation.target.clone(),
        state: state_to_wire(operation.state()).into(),
        message: operation.canceled.clone().unwrap_or_default(),
        steps: operation.steps.iter().map(|step| describe_step(volumes, planner, step)).collect(),
        created_at: Some(timestamp_to_wire(operation.created_at)),
        finished_at: operation.finished_at.map(timestamp_to_wire),
    }
}

fn describe_step(
    volumes: &LeaderVolumes,
    planner: &VolumePlanner,
    step: &OperationStep,
) -> v1::OperationStep {
    // Even without a task of its own, a replica stays stopped once a volume that it shares has moved.
    let consequence = match (step.state, step.replica()) {
        (OperationState::Failed | OperationState::Canceled, Some(replica)) => {
            consequence_for(planner, replica)
        }
        _ => "",
    };
    let kind = match step.work {
        StepWork::Restore { .. } => v1::OperationStepKind::Restore,
        StepWork::Move(_) => v1::OperationStepKind::Move,
        StepWork::Drain(_) => v1::OperationStepKind::Drain,
    };
    let task = step.task.and_then(|id| planner.tasks.get(id)).filter(|task| task.is_active());
    v1::OperationStep {
        kind: kind.into(),
        activity: task.map(|task| planner.activity(task)).unwrap_or_default(),
        target: step.target.clone(),
        after: step.after.iter().filter_map(|position| u32::try_from(*position).ok()).collect(),
        state: state_to_wire(step.state).into(),
        message: format!("{}{consequence}", step.message),
        backup_id: step.backup().map(|backup| backup.id.clone()).unwrap_or_default(),
        backup_created_at: step.backup().and_then(|backup| backup.created_at).map(timestamp_to_wire),
        node: step.node.map(|node| planner.state.node_name(node)).unwrap_or_default(),
        task_id: step.task.map(|id| id.to_string()).unwrap_or_default(),
        // The leader forgets the call only after its result has been committed.
        progress: task.and_then(|task| volumes.progress(task.id)),
        notes: step.notes.clone(),
    }
}

const fn state_to_wire(state: OperationState) -> v1::OperationState {
    match state {
        OperationState::Waiting => v1::OperationState::Waiting,
        OperationState::Running => v1::OperationState::Running,
        OperationState::Succeeded => v1::OperationState::Succeeded,
        OperationState::Skipped => v1::OperationState::Skipped,
        OperationState::Failed => v1::OperationState::Failed,
        OperationState::Canceled => v1::OperationState::Canceled,
    }
}
