//! `MoveData` and `DrainNode`: plan an operation, and start it unless the caller wants a preview.
//!
//! Invariant: a request that cannot succeed as planned is rejected before anything is stopped.

use std::sync::Arc;

use skein_common::OperationId;
use skein_master_consensus::raft::fnv1a;
use skein_master_planner::{
    volume_move::MoveRequest,
    volume_tasks::{VolumePlanner, moves::requests::OperationKey},
};
use skein_master_state::{
    ClusterState, Rejection,
    storage::operations::{NodeDrain, Operation, StepWork},
};
use skein_proto::{convert::duration_from_wire, v1};

use super::{current_or_preview, invalid, required};
use crate::{
    current_call,
    grpc::request::{
        read,
        write::{RequestValidator, fingerprint},
    },
    status::CallError,
    volumes::{LeaderVolumes, VolumeError},
};

pub(super) async fn move_data(
    volumes: &Arc<LeaderVolumes>,
    state: &ClusterState,
    wire: v1::MoveDataRequest,
) -> Result<v1::Operation, CallError> {
    required(&[("target", &wire.target), ("to_node", &wire.to_node)])?;
    let from = read::filter(&wire.node, |name| read::node(state, name))?.map(|node| node.id);
    let (to, accepts_change) = (read::node(state, &wire.to_node)?.id, wire.accept_storage_change);
    current_call::record_changed_object(|| format!("volumes of {}", wire.target));
    let body = ("move", &wire.target, from, to, accepts_change, wire.live);
    let key = key(state, &wire.request_id, wire.validate_only, &body)?;
    let request = MoveRequest { target: &wire.target, from, to, accepts_change };
    start(volumes, key, wire.validate_only, |planner| planner.plan_data_move(key, request, wire.live)).await
}

pub(super) async fn drain_node(
    volumes: &Arc<LeaderVolumes>,
    state: &ClusterState,
    wire: v1::DrainNodeRequest,
) -> Result<v1::Operation, CallError> {
    required(&[("node", &wire.node)])?;
    let within = wire.drain_within.map(|within| duration_from_wire("drain_within", within)).transpose();
    let within = within.map_err(|_| invalid("drain_within", "is not a valid duration"))?;
    let drain = NodeDrain { node: read::node(state, &wire.node)?.id, moves_all: wire.move_data, within };
    let avoid = wire.avoid_nodes.iter().map(|name| read::node(state, name).map(|node| node.id));
    let avoid = avoid.collect::<Result<Vec<_>, _>>()?;
    current_call::record_changed_object(|| format!("node {}", state.node_name(drain.node)));
    let key = key(
        state,
        &wire.request_id,
        wire.validate_only,
        &("drain", drain, &avoid, wire.accept_storage_change),
    )?;
    start(volumes, key, wire.validate_only, |planner| {
        planner.plan_drain(key, drain, wire.accept_storage_change, &avoid)
    })
    .await
}

pub(super) fn key(
    state: &ClusterState,
    request_id: &str,
    validate_only: bool,
    body: &impl serde::Serialize,
) -> Result<OperationKey, CallError> {
    let options = RequestValidator::default().write(request_id.to_owned(), validate_only, body)?;
    // A retry arrives at the same ID on any leader.
    let id =
        OperationId::from_random(options.request.map_or_else(rand::random, |key| fnv1a(key.id.as_bytes())));
    let key = OperationKey { id, fingerprint: fingerprint(body) };
    if state.volume_tasks().operation(id).is_some_and(|known| known.fingerprint != key.fingerprint) {
        return Err(Rejection::RequestIdReused { id: request_id.to_owned() }.into());
    }
    Ok(key)
}

async fn start(
    volumes: &Arc<LeaderVolumes>,
    key: OperationKey,
    is_preview: bool,
    plan: impl Fn(&VolumePlanner) -> Result<Operation, String> + Send + Sync,
) -> Result<v1::Operation, CallError> {
    let planner = volumes.planner();
    if let Some(known) = planner.repeated_move(key) {
        return Ok(current_or_preview(volumes, known));
    }
    let mut operation = plan(&planner).map_err(VolumeError::Rejected)?;
    for step in &operation.steps {
        if let (StepWork::Move(work), Some(to)) = (&step.work, step.node) {
            volumes.check_mover(work.from).await?;
            volumes.check_mover(to).await?;
        }
    }
    if !is_preview {
        // Another call may have started it in the meantime.
        let decision = volumes.decide(|planner| {
            let known = planner.repeated_move(key);
            operation = known.cloned().map_or_else(|| plan(planner), Ok)?;
            Ok(known.is_none().then(|| planner.start_operation(operation.clone())))
        });
        decision.await?;
    }
    Ok(current_or_preview(volumes, &operation))
}
