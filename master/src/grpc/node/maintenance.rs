//! The calls that take nodes out of traffic and reboot them.

use std::sync::Arc;

use skein_common::node::{Node, maintenance::RebootOptions};
use skein_master_consensus::store::Store;
use skein_master_planner::reboots::{RebootAssessment, RebootPlanner, RebootVerdict};
use skein_master_state::{ClusterState, CommandKind, maintenance::MaintenanceCommand};
use skein_proto::v1::{self, Consistency};

use crate::{
    blocking,
    controllers::reboots::master_health,
    grpc::request::{read, write::RequestValidator},
    status::CallResult,
};

pub(super) async fn leave_traffic(store: &Store, request: v1::LeaveTrafficRequest) -> CallResult<()> {
    let mut checks = RequestValidator::default();
    let reference = checks.reference("node", request.node);
    let write = checks.write(request.request_id, request.validate_only, &("leave_traffic", &reference))?;
    let node = read::find(store, |state| read::node(state, &reference)).await?.id;
    write.run(store, CommandKind::Maintenance(MaintenanceCommand::LeaveTraffic { node })).await.map(drop)
}

pub(super) async fn reboot(
    store: &Store,
    request: v1::RebootNodesRequest,
) -> CallResult<Vec<v1::PlannedReboot>> {
    let v1::RebootNodesRequest { nodes, all, required, allow_interruption, force, move_data, .. } = request;
    let mut checks = RequestValidator::default();
    if u8::from(!nodes.is_empty()) + u8::from(all) + u8::from(required) != 1 {
        checks.add("nodes", "set exactly one of nodes, all and required");
    }
    let options = RebootOptions { allow_interruption, force, move_data, scheduled: false };
    let body = ("reboot_nodes", &nodes, required, options);
    let write = checks.write(request.request_id, request.validate_only, &body)?;
    let state = read::state(store, Consistency::Linearizable.into()).await?;
    let masters = master_health(store).await;
    let planner = RebootPlanner { state: &state, masters: &masters, now: store.now() };
    let mut nodes = select(&state, &nodes)?;
    nodes.retain(|node| !required || node.maintenance.machine.reboot_required);
    nodes.sort_by_cached_key(|node| planner.order_of(node, options));
    nodes.dedup_by_key(|node| node.id);
    let mut plan = Vec::new();
    for node in &nodes {
        blocking::in_place(&mut || plan.push(planned(node, planner.assess(node, options))));
        // Lets a canceled call stop.
        tokio::task::yield_now().await;
    }
    let nodes = nodes.iter().map(|node| node.id).collect();
    write.run(store, CommandKind::Maintenance(MaintenanceCommand::Queue { nodes, options })).await?;
    Ok(plan)
}

/// Returns the names of the nodes that had a reboot to cancel.
pub(super) async fn cancel(store: &Store, request: v1::CancelRebootsRequest) -> CallResult<Vec<String>> {
    let body = ("cancel_reboots", &request.nodes);
    let write = RequestValidator::default().write(request.request_id, request.validate_only, &body)?;
    let state = read::state(store, Consistency::Linearizable.into()).await?;
    let open = select(&state, &request.nodes)?.into_iter().filter(|node| node.reboot().is_some());
    let (nodes, mut names): (_, Vec<_>) = open.map(|node| (node.id, node.description.name.clone())).unzip();
    write.run(store, CommandKind::Maintenance(MaintenanceCommand::Cancel { nodes })).await?;
    names.sort();
    Ok(names)
}

/// Without references, all nodes.
fn select(state: &ClusterState, references: &[String]) -> CallResult<Vec<Arc<Node>>> {
    if references.is_empty() {
        return Ok(state.nodes().cloned().collect());
    }
    references.iter().map(|reference| Ok(read::node(state, reference)?)).collect()
}

fn planned(
    node: &Node,
    RebootAssessment { verdict, interruptions, restarts }: RebootAssessment,
) -> v1::PlannedReboot {
    let (wait_reason, skip_reason) = match verdict {
        RebootVerdict::Proceed | RebootVerdict::Move(_) => (String::new(), String::new()),
        RebootVerdict::Wait(reason) => (reason, String::new()),
        RebootVerdict::Skip(reason) => (String::new(), reason),
    };
    let (node_id, node_name) = (node.id.to_string(), node.description.name.clone());
    v1::PlannedReboot { node_id, node_name, interruptions, wait_reason, skip_reason, restarts }
}
