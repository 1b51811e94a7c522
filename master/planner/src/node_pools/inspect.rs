//! Compares new machines with what the pool expected, so that it does not keep buying machines that do not help.
//!
//! A machine that is merely different is measured, and later trials use its properties. One that takes no instances
//! although a simulated machine with those properties would is unusable, whatever the cause.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    NodeId, PoolId, Timestamp,
    cluster::NetworkMode,
    instance::Instance,
    node::{Availability, Liveness, Node},
    pool::{MeasuredMachine, NodeTemplate, Pool, PoolNode, PoolPhase, Retirement},
};
use skein_master_state::{
    ClusterState,
    command::{PoolChange, PoolStep},
};

use super::{
    PoolFacts, drain, step,
    trial::{self, PlacementTrial, SETTLE_TIME},
};

/// Machines by pool and name.
pub(super) type Suspects = BTreeSet<(PoolId, String)>;

/// Records the price and the properties of new machines, and concludes `skein pool check`.
pub(super) fn steps(facts: PoolFacts<'_>, pool: &Pool) -> Vec<PoolStep> {
    let PoolFacts { state, now, .. } = facts;
    let mut steps = Vec::new();
    if let Some(cost) = facts.fresh(pool).and_then(|one| one.cost.filter(|_| pool.quoted_cost != one.cost)) {
        steps.push(step(pool, "", PoolChange::Quote { cost }, ""));
    }
    let latest = joined(state, pool).filter(|(record, _)| pool.is_representative(record));
    if let Some((record, node)) =
        latest.max_by_key(|(record, node)| (record.asked_at, node.allocatable().memory_bytes))
        && !is_measured(pool, node)
    {
        steps.push(step(pool, &record.name, PoolChange::Measure, ""));
    }
    for (record, node) in joined(state, pool) {
        if record.retirement == Some(Retirement::Check) {
            steps.extend(match fault(state, node) {
                None => Some(step(pool, &record.name, PoolChange::Retire, "the check has passed")),
                Some(why) => reject_if_settled(pool, record, why, now),
            });
        } else if pool.unusable.as_ref().is_some_and(|last| record.asked_at > last.at)
            && replicas_on(state, node.id) > 0
        {
            steps.push(step(pool, &record.name, PoolChange::Approve, ""));
        }
    }
    steps
}

/// The labels that a user sets on one node say nothing about future machines.
fn is_measured(pool: &Pool, node: &Node) -> bool {
    let own = |mut machine: MeasuredMachine| {
        machine.labels.retain(|name, _| !node.labels.contains_key(name));
        machine
    };
    pool.measured.clone().map(own) == Some(own(MeasuredMachine::of(node)))
}

pub(super) fn joined<'a>(
    state: &'a ClusterState,
    pool: &'a Pool,
) -> impl Iterator<Item = (&'a PoolNode, &'a Node)> {
    let records = pool.nodes.values().filter(|record| record.phase == PoolPhase::Joined);
    records.filter_map(|record| Some((record, state.node(record.node?)?.as_ref())))
}

/// The number of instances on the node, other than those that every node has.
pub(super) fn replicas_on(state: &ClusterState, node: NodeId) -> usize {
    let is_per_node = |one: &Instance| state.spec_of(one).is_some_and(|spec| spec.mode.is_per_node());
    state.instances_on(node).filter(|one| one.occupies().is_some() && !is_per_node(one)).count()
}

/// A known reason why the node cannot run instances.
pub(super) fn fault<'a>(state: &ClusterState, node: &'a Node) -> Option<&'a str> {
    if node.liveness != Liveness::Ready {
        return Some("its agent is not responding");
    }
    node.network
        .problem()
        .filter(|_| state.network_mode() == NetworkMode::Routed)
        .or(node.withdrawn.as_deref())
}

/// Whether a new node is empty only because it has not finished its setup.
pub(super) fn is_settling(state: &ClusterState, pool: &Pool, now: Timestamp) -> bool {
    joined(state, pool)
        .any(|(_, node)| now.since(node.created_at) < SETTLE_TIME && fault(state, node).is_some())
}

pub(super) fn reject_if_settled(
    pool: &Pool,
    record: &PoolNode,
    why: &str,
    now: Timestamp,
) -> Option<PoolStep> {
    (now.since(record.phase_at) >= SETTLE_TIME).then(|| step(pool, &record.name, PoolChange::Reject, why))
}

/// The empty nodes in whose place a new machine would take pending instances.
pub(super) fn suspects(facts: PoolFacts<'_>, trial: &PlacementTrial) -> Suspects {
    let PoolFacts { state, now, .. } = facts;
    let (mut found, unplaced) = (Suspects::new(), trial.unplaced().len());
    for pool in state.pools() {
        let Some(template) = trial::template(facts, pool) else { continue };
        for (record, node) in joined(state, pool) {
            let is_unused = (node.liveness, node.availability) == (Liveness::Ready, Availability::Active)
                && replicas_on(&trial.dry_run.state, node.id) == 0
                && (pool.is_representative(record) || fault(state, node).is_some());
            if !is_unused || drain::obstacle(state, record, node, now).is_some() {
                continue;
            }
            let mut swapped = trial.clone();
            swapped.leave(node.id);
            swapped.join(pool, &template, 1);
            swapped.place();
            if swapped.unplaced().len() < unplaced {
                found.insert((pool.id, record.name.clone()));
            }
        }
    }
    found
}

/// Rejects the machines that have been suspects for [`SETTLE_TIME`].
pub(super) fn rejections(
    state: &ClusterState,
    suspects: &Suspects,
    since: &mut BTreeMap<(PoolId, String), Timestamp>,
    now: Timestamp,
) -> Vec<PoolStep> {
    since.retain(|key, _| suspects.contains(key));
    let due =
        suspects.iter().filter(|&key| now.since(*since.entry(key.clone()).or_insert(now)) >= SETTLE_TIME);
    let reject = |(pool, name): &(PoolId, String)| {
        let pool = state.pool(*pool)?;
        let why = fault(state, state.node(pool.nodes.get(name)?.node?)?);
        Some(step(pool, name, PoolChange::Reject, why.unwrap_or("it does not take the pending instances")))
    };
    due.filter_map(reject).collect()
}

/// Why the pool does not request machines after unusable ones.
pub(super) fn suspension(pool: &Pool, now: Timestamp) -> Option<String> {
    let last = pool.unusable.as_ref().filter(|last| last.attempts > 1 && last.retry_at() > now)?;
    Some(format!(
        "new machines are unusable: {}; fix that and run skein pool check {}, or wait until {}",
        last.reason,
        pool.spec.name,
        last.retry_at()
    ))
}

/// Explains why instances that fit the declared template do not fit the real machines.
pub(super) fn mismatch(pool: &Pool, declared: &NodeTemplate, real: &NodeTemplate) -> String {
    let free = real.capacity.saturating_sub(real.reserved);
    let mut facts = vec![
        format!("{} cores", free.cpu_millis as f64 / 1e3),
        format!("{} MiB", free.memory_bytes >> 20),
        real.platform.arch.clone(),
    ];
    let labels = declared.labels.iter().filter(|(name, _)| !real.labels.contains_key(*name));
    facts.extend(labels.map(|(name, value)| format!("no label {name}={value}")));
    let resources = declared.generic.iter().filter(|one| !real.generic.contains(one));
    facts.extend(resources.map(|one| format!("no resource {one}")));
    format!(
        "pending instances fit the template, but not the real machines ({}); change the service or the pool, or \
         measure again with skein pool check {}",
        facts.join(", "),
        pool.spec.name
    )
}
