//! Follows a node from its cordon until it is empty.
//!
//! Invariant: a drain finishes, is canceled with a reason, or is reported as overdue.

use std::time::Duration;

use skein_common::{
    Timestamp,
    cause::recorded::DRAIN_CANCELED,
    node::{Availability, Node},
    pool::{Pool, PoolNode, PoolPhase, Retirement},
};
use skein_master_state::{
    command::PoolChange,
    state::{ClusterState, NodeData},
};

use super::Change;
use crate::disruption::{Obstacle, PLACEMENT_TIMEOUT, Purpose};

/// Each attempt restarts the node's global services, and probably fails like the last one.
const RETRY_AFTER: Duration = Duration::from_hours(1);
const OVERDUE_AFTER: Duration = Duration::from_mins(30);

pub(super) fn next(state: &ClusterState, record: &PoolNode, node: &Node, now: Timestamp) -> Option<Change> {
    if record.retirement != Some(Retirement::Interrupted) && node.availability == Availability::Active {
        return Some((PoolChange::Keep, "reactivated by a user".to_owned()));
    }
    // A container may have written since the decision, or a replacement may have failed.
    let blockers = Purpose::of_removal(record).assess(state, now).node_blockers(node);
    let may_find_room = now.since(record.phase_at) < PLACEMENT_TIMEOUT;
    if let Some(found) = blockers.iter().find(|one| one.obstacle != Obstacle::NoRoom || !may_find_room) {
        return Some((PoolChange::Keep, format!("{DRAIN_CANCELED}{}", found.reason)));
    }
    if !state.has_left_traffic(node.id, now) {
        return None;
    }
    if record.phase == PoolPhase::Cordoned {
        return Some((PoolChange::Drain, String::new()));
    }
    let is_empty = node.availability == Availability::Drained
        && state.occupancy(node.id).instances == 0
        && Purpose::Deletion.assess(state, now).node_blockers(node).is_empty();
    is_empty.then(|| (PoolChange::Delete, String::new()))
}

/// Why a drain of this node must not start.
pub(super) fn obstacle(
    state: &ClusterState,
    record: &PoolNode,
    node: &Node,
    now: Timestamp,
) -> Option<String> {
    let blocker = Purpose::of_removal(record).assess(state, now).node_blockers(node).into_iter().next();
    blocker.map(|found| found.reason).or_else(|| was_canceled(record, now).then(|| record.reason.clone()))
}

pub(super) fn was_canceled(record: &PoolNode, now: Timestamp) -> bool {
    record.has_canceled_drain() && now.since(record.phase_at) < RETRY_AFTER
}

/// Describes a removal that is in progress.
pub(super) fn note(state: &ClusterState, pool: &Pool) -> Option<String> {
    oldest_removal(pool).map(|record| progress(state, pool, record))
}

pub(super) fn overdue(state: &ClusterState, pool: &Pool, now: Timestamp) -> Option<String> {
    let record = oldest_removal(pool).filter(|record| now.since(record.phase_at) >= OVERDUE_AFTER)?;
    Some(format!("after {} minutes, {}", OVERDUE_AFTER.as_secs() / 60, progress(state, pool, record)))
}

fn oldest_removal(pool: &Pool) -> Option<&PoolNode> {
    pool.nodes.values().filter(|record| !record.phase.is_staying()).min_by_key(|record| record.phase_at)
}

fn progress(state: &ClusterState, pool: &Pool, record: &PoolNode) -> String {
    let blocker = Purpose::Deletion.assess(state, state.time()).machine_blocker(pool, record);
    let is_transient = |obstacle| matches!(obstacle, Obstacle::Occupied | Obstacle::LastImage);
    if let Some(found) =
        blocker.filter(|one| record.phase == PoolPhase::Deleting || !is_transient(one.obstacle))
    {
        return format!("node {} is not deleted, because {}", record.name, found.reason);
    }
    let Some(node) = record.node.filter(|_| record.phase != PoolPhase::Deleting) else {
        return format!("node {} is waiting for the provider to delete it", record.name);
    };
    let data = state.volumes().data_on(node, state.time());
    let awaited = match state.instances_on(node).find(|one| one.occupies().is_some()) {
        _ if record.phase == PoolPhase::Cordoned => "its traffic to stop".to_owned(),
        Some(one) if one.is_live() => format!("the replacement of {}", state.instance_name(one)),
        Some(one) => format!("{} to stop", state.instance_name(one)),
        None if data.is_empty() => "its traffic to stop".to_owned(),
        None => format!("a copy of {}", NodeData::list(&data, 1)),
    };
    format!("node {} is waiting for {awaited}", state.node_name(node))
}
