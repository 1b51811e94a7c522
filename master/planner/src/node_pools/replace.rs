//! Renews the machines that `skein pool replace` has marked, one at a time.
//!
//! Invariant: an old node drains only when its instances fit elsewhere. Its successor joins first, unless the pool's
//! maximum or the cost limit leaves no room for both.

use skein_common::{
    node::Node,
    pool::{Pool, PoolNode, PoolSpec, Retirement},
};
use skein_master_state::command::{PoolChange, PoolStep};

use super::{NodeOperation, PoolFacts, RandomBits, booting, drain, grow, inspect, is_held, shrink, step};
use crate::disruption::overfilled_node;

/// Returns the next step, or why none of the outdated machines can be replaced.
pub(super) fn next(
    facts: PoolFacts<'_>,
    pool: &Pool,
    bits: RandomBits<'_>,
) -> Result<Option<PoolStep>, String> {
    let PoolFacts { state, now, .. } = facts;
    let mut outdated: Vec<_> =
        inspect::joined(state, pool).filter(|(record, _)| is_outdated(record)).collect();
    if outdated.is_empty()
        || state.nodes().any(|node| node.is_under_maintenance(now))
        || inspect::is_settling(state, pool, now)
        || pool.staying() < pool.machines()
        || booting(pool, now).next().is_some()
        || is_held(state, pool, NodeOperation::Create, now)
    {
        return Ok(None);
    }
    if let Some(why) = inspect::suspension(pool, now) {
        return Err(why);
    }
    let can_grow = grow::room(facts, pool, &[]) > 0;
    if pool.staying() < pool.manual_size_at(now).unwrap_or(0).max(pool.spec.min) {
        return if can_grow {
            Ok(None)
        } else {
            Err("the replacement waits until the pool can reach its minimum".to_owned())
        };
    }
    // A faulty image must not replace one working machine after another.
    let latest = inspect::joined(state, pool)
        .filter(|(record, _)| !is_outdated(record))
        .max_by_key(|(record, _)| record.asked_at);
    if let Some((record, node)) = latest
        && let Some(why) = inspect::fault(state, node)
    {
        if inspect::replicas_on(state, node.id) > 0 || drain::obstacle(state, record, node, now).is_some() {
            return Err(format!("the replacement waits for the new node {}: {why}", record.name));
        }
        return Ok(inspect::reject_if_settled(pool, record, why, now));
    }
    outdated.sort_by_key(|(record, _)| (!has_successor(pool, record), record.asked_at));
    let mut outcome = Ok(None);
    for (record, node) in outdated {
        match renew(facts, pool, record, node, can_grow, bits) {
            Ok(step) => return Ok(Some(step)),
            Err(why) => outcome = Err(format!("node {} cannot be replaced: {why}", node.description.name)),
        }
        if has_successor(pool, record) {
            break;
        }
    }
    outcome
}

fn renew(
    PoolFacts { state, now, .. }: PoolFacts<'_>,
    pool: &Pool,
    record: &PoolNode,
    node: &Node,
    can_grow: bool,
    bits: RandomBits<'_>,
) -> Result<PoolStep, String> {
    if let Some(why) = drain::obstacle(state, record, node, now) {
        return Err(why);
    }
    let has_successor = has_successor(pool, record);
    if !has_successor && can_grow {
        let change = PoolChange::AskSuccessor { replaces: record.name.clone() };
        let name = PoolSpec::node_name(&pool.spec.name, bits());
        return Ok(step(pool, &name, change, format!("replaces {}", record.name)));
    }
    let mut trial = shrink::trial(state, now);
    let before = trial.unplaced().len();
    trial.leave(node.id);
    trial.place();
    if trial.unplaced().len() <= before && overfilled_node(state, &trial.dry_run.state).is_none() {
        let reason = if has_successor {
            "its successor has joined"
        } else {
            "the limits leave no room for a successor; one follows if demand or min requires it"
        };
        return Ok(step(pool, &record.name, PoolChange::Retire, reason));
    }
    let remedy = if has_successor {
        "add capacity with skein pool scale"
    } else {
        "raise max, limits or pools.max_hourly_cost by one machine"
    };
    Err(format!("its instances do not fit on the other nodes; {remedy}"))
}

fn is_outdated(record: &PoolNode) -> bool {
    record.retirement == Some(Retirement::Outdated)
}

fn has_successor(pool: &Pool, record: &PoolNode) -> bool {
    pool.nodes.values().any(|other| other.replaces.as_ref() == Some(&record.name))
}
