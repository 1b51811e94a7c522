//! Decides which dead node to delete although its provider still lists the machine. Growth then replaces it.
//!
//! Invariant: a pool repairs one node at a time.

use skein_common::{
    Timestamp,
    node::Liveness,
    pool::{Pool, PoolActionKind, PoolPhase},
};
use skein_master_state::{
    command::{PoolChange, PoolStep},
    state::ClusterState,
};

use super::{follow::Delistings, step};
use crate::disruption::Purpose;

/// More failures than this have a common cause, which new machines would not remove.
const MAX_PER_HOUR: u32 = 3;

/// Returns the next repair, or why a due one is impossible. `unsure` is why no node may be removed now.
pub(super) fn next(
    state: &ClusterState,
    pool: &Pool,
    unsure: Option<&str>,
    delistings: &Delistings,
    now: Timestamp,
) -> Result<Option<PoolStep>, String> {
    let mut repairs = pool.history.iter().filter(|past| past.kind == PoolActionKind::Repaired);
    let is_repairing = repairs
        .any(|past| pool.nodes.get(&past.node).is_some_and(|record| record.phase == PoolPhase::Deleting));
    let mut outcome = Ok(None);
    for record in pool.nodes.values().filter(|record| record.phase != PoolPhase::Deleting) {
        let Some(node) = record.node.and_then(|id| state.node(id)) else { continue };
        if node.liveness == Liveness::Ready {
            continue;
        }
        let name = &node.description.name;
        let blocker =
            |purpose: Purpose| Some(purpose.assess(state, now).machine_blocker(pool, record)?.reason);
        // A mass loss holds such a node for `repair_after`, or forever if repair is off.
        let is_stuck = node.liveness == Liveness::Unknown && delistings.is_disproved(node);
        let disproof = is_stuck.then(|| "its heartbeats had contradicted that list".to_owned());
        if delistings.contains(node.id)
            && let Some(why) = blocker(Purpose::Delisting).or(disproof)
        {
            outcome = Err(format!(
                "node {name} is unresponsive and no longer listed by the provider, but is kept because {why}; if the machine is gone, run skein node rm {name} --force"
            ));
            continue;
        }
        let is_due = |after: &_| {
            node.liveness == Liveness::Down
                && now.since(node.liveness_at) >= *after
                && !node.is_under_maintenance(now)
        };
        let Some(after) = pool.spec.pace.repair_after().filter(is_due) else { continue };
        let limit = (pool.recent(PoolActionKind::Repaired, now) >= MAX_PER_HOUR)
            .then(|| format!("{MAX_PER_HOUR} nodes were repaired within an hour"));
        if let Some(why) = blocker(Purpose::Deletion).or(limit).as_deref().or(unsure) {
            outcome = Err(format!(
                "node {name} is down, but is not replaced because {why}; to give it up, run skein node rm {name} --force"
            ));
        } else if !is_repairing {
            let reason = format!("down for {} s", after.as_secs());
            return Ok(Some(step(pool, &record.name, PoolChange::Repair, reason)));
        }
    }
    outcome
}
