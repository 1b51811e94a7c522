//! Applies pool commands: user settings, and the lifecycle of each machine.
//!
//! Invariant: regardless of what a controller decides, Skein never requests machines beyond a pool's maximum or the
//! cost limit, never scales a pool below its minimum, and never deletes a responsive node that still runs instances. A
//! machine's record is created before its provider is called, and is kept until the provider no longer has the machine.
//!
//! See `master/planner` for when a pool scales up or down.

pub(in crate::apply) mod upkeep;

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    NodeId, PoolId, Revision,
    cause::recorded::FailedCall,
    event::EventReason,
    node::{Availability, Liveness, maintenance::DrainedBy},
    pool::{
        HourlyCost, ManualSize, Pool, PoolAction, PoolActionKind as Kind, PoolNode, PoolPhase, PoolSpec,
        Retirement,
    },
};

use super::{node, pool_verification};
use crate::{
    apply::{ApplyCommandResult, ApplyContext, check_etag},
    command::{CommandOutcome, ObjectKind, PoolChange, PoolStep, Precondition, Rejection},
    replay_rules::ReplayRule,
};

pub(in crate::apply) fn create(
    step: &mut ApplyContext<'_>,
    id: PoolId,
    spec: &Arc<PoolSpec>,
) -> ApplyCommandResult {
    if step.state.pool_by_name(&spec.name).is_some() || step.state.pool(id).is_some() {
        return Err(Rejection::AlreadyExists { kind: ObjectKind::Pool, name: spec.name.clone() });
    }
    let pool = Pool {
        id,
        spec: spec.clone(),
        nodes: BTreeMap::new(),
        manual: None,
        last_grown_at: None,
        last_shrunk_at: None,
        failures: 0,
        retry_at: None,
        trouble: String::new(),
        start_ms: None,
        history: Vec::new(),
        created_at: step.state.time,
        created_revision: step.state.revision,
        modified_revision: step.state.revision,
        user_revision: step.state.revision,
        quoted_cost: None,
        measured: None,
        representative_from: None,
        unusable: None,
        obstacles: BTreeMap::new(),
    };
    step.put_pool(pool);
    step.inform(EventReason::PoolCreated, format!("pool {} created", spec.name));
    Ok(CommandOutcome::Pool(id))
}

pub(in crate::apply) fn update(
    step: &mut ApplyContext<'_>,
    id: PoolId,
    expected: Option<Revision>,
    spec: &Arc<PoolSpec>,
) -> ApplyCommandResult {
    let mut pool = known(step, id)?;
    check_etag(ObjectKind::Pool, expected, pool.modified_revision)?;
    if pool.spec == *spec {
        return Ok(CommandOutcome::Pool(id));
    }
    if step.state.pool_by_name(&spec.name).is_some_and(|other| other.id != id) {
        return Err(Rejection::AlreadyExists { kind: ObjectKind::Pool, name: spec.name.clone() });
    }
    let identity = |spec: &PoolSpec| (spec.name.clone(), spec.provider.name());
    if identity(&pool.spec) != identity(spec) && !pool.nodes.is_empty() {
        return Precondition::InUse.reject(format!(
            "pool {} has {} nodes: its name and provider type cannot be changed until the pool is empty",
            pool.spec.name,
            pool.nodes.len()
        ));
    }
    if step.state.follows(ReplayRule::PoolUpkeep) {
        upkeep::on_new_spec(step, &mut pool, spec);
    }
    // After a settings change, the provider is retried immediately, so that the user sees whether the change helped.
    let pool = Pool { spec: spec.clone(), failures: 0, retry_at: None, ..pool };
    step.put_pool(pool);
    step.inform(EventReason::PoolChanged, format!("pool {} updated", spec.name));
    Ok(CommandOutcome::Pool(id))
}

pub(in crate::apply) fn scale(
    step: &mut ApplyContext<'_>,
    id: PoolId,
    expected: Option<Revision>,
    size: Option<ManualSize>,
) -> ApplyCommandResult {
    let mut pool = known(step, id)?;
    check_etag(ObjectKind::Pool, expected, pool.modified_revision)?;
    let (name, spec) = (pool.spec.name.clone(), pool.spec.clone());
    if let Some(size) = size {
        if spec.provider.is_static() {
            let message = format!("pool {name} is static and cannot be scaled: add or remove nodes manually");
            return Precondition::WrongMode.reject(message);
        }
        if size.nodes < spec.min || size.nodes > spec.max {
            return Precondition::OutOfBounds.reject(format!(
                "pool {name} is limited to between {} and {} nodes: change min or max to scale it to {}",
                spec.min, spec.max, size.nodes
            ));
        }
    }
    if pool.manual == size {
        return Ok(CommandOutcome::Pool(id));
    }
    let reason = match size {
        Some(size) => format!("held at {} nodes until {}", size.nodes, size.until),
        None => "held no longer".to_owned(),
    };
    pool.manual = size;
    note(step, &mut pool, Kind::Scaled, "", &reason);
    step.put_pool(pool);
    step.inform(EventReason::PoolScaled, format!("pool {name}: {reason}"));
    Ok(CommandOutcome::Pool(id))
}

pub(in crate::apply) fn delete(
    step: &mut ApplyContext<'_>,
    id: PoolId,
    expected: Option<Revision>,
    force: bool,
) -> ApplyCommandResult {
    let pool = known(step, id)?;
    check_etag(ObjectKind::Pool, expected, pool.modified_revision)?;
    let name = &pool.spec.name;
    if !force && !pool.nodes.is_empty() {
        return Precondition::InUse.reject(format!(
            "pool {name} has {} nodes: set min to 0 and wait until the pool is empty, or use force to delete the pool and keep its nodes",
            pool.nodes.len()
        ));
    }
    step.state.pools.remove(&id);
    step.inform(EventReason::PoolDeleted, format!("pool {name} deleted"));
    Ok(CommandOutcome::Done)
}

/// The steps come from a controller, so stale ones are skipped rather than rejected.
pub(in crate::apply) fn steps(step: &mut ApplyContext<'_>, steps: &[PoolStep]) -> ApplyCommandResult {
    for one in steps {
        let Some(mut pool) = step.state.pool(one.pool).map(|pool| Pool::clone(pool)) else { continue };
        if advance(step, &mut pool, one).is_some() {
            step.put_pool(pool);
        }
    }
    Ok(CommandOutcome::Done)
}

/// `None` = the step is stale, and nothing was changed.
fn advance(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    match &one.change {
        PoolChange::Ask => request_machine(step, pool, one),
        PoolChange::Adopt { provider_id } => adopt(step, pool, one, provider_id),
        PoolChange::Seen { provider_id } => seen(step, pool, one, provider_id),
        PoolChange::Join { node } => join(step, pool, one, *node),
        PoolChange::GiveUp => give_up(step, pool, one),
        PoolChange::Cordon => cordon(step, pool, one),
        PoolChange::Keep => keep(step, pool, one),
        PoolChange::Drain => drain(step, pool, one),
        PoolChange::Delete => remove(step, pool, one),
        PoolChange::Gone => gone(step, pool, one),
        PoolChange::Fail => fail(step, pool, &one.reason),
        PoolChange::Recover => recover(step, pool, &one.reason),
        PoolChange::Quote { cost } => (pool.quoted_cost.replace(*cost) != Some(*cost)).then_some(()),
        PoolChange::Measure => upkeep::measure(step, pool, one),
        PoolChange::AskSuccessor { replaces } => upkeep::request_successor(step, pool, one, replaces),
        PoolChange::Retire => upkeep::retire(step, pool, one),
        PoolChange::Reject => upkeep::reject(step, pool, one),
        PoolChange::Approve => pool.unusable.take().map(drop),
        PoolChange::Interrupt => upkeep::interrupt(step, pool, one),
        PoolChange::Repair => upkeep::repair(step, pool, one),
        PoolChange::Discard => upkeep::discard(step, pool, one),
        PoolChange::Vanish => upkeep::vanish(step, pool, one),
        PoolChange::Reappear => std::mem::take(&mut pool.nodes.get_mut(&one.node)?.vanished).then_some(()),
        PoolChange::Report { obstacle } => upkeep::report(step, pool, *obstacle, &one.reason),
    }
}

fn new_record(step: &ApplyContext<'_>, pool: &Pool, one: &PoolStep) -> PoolNode {
    let cost = pool.price().filter(|_| step.state.follows(ReplayRule::PoolUpkeep));
    PoolNode { cost, ..PoolNode::asked(one.node.clone(), step.state.time, one.reason.clone()) }
}

fn request_machine(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let now = step.state.time;
    let taken = pool.nodes.contains_key(&one.node) || step.state.node_by_name(&one.node).is_some();
    if one.node.is_empty()
        || taken
        || step.state.room_to_grow(pool, now) == 0
        || pool.spec.provider.is_static()
    {
        return None;
    }
    step.state.affordable_machines(pool, HourlyCost::default()).ok()?;
    let node = new_record(step, pool, one);
    pool.nodes.insert(one.node.clone(), node);
    pool.last_grown_at = Some(now);
    note(step, pool, Kind::Asked, &one.node, &one.reason);
    let message = format!("pool {}: requested node {}: {}", pool.spec.name, one.node, one.reason);
    step.inform(EventReason::PoolGrows, message);
    Some(())
}

/// Adds a machine that the provider has and no record describes. It counts, even if Skein did not request it.
fn adopt(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep, provider_id: &str) -> Option<()> {
    let told = |node: &PoolNode| node.provider_id.as_deref() == Some(provider_id);
    if one.node.is_empty() || pool.nodes.contains_key(&one.node) || pool.nodes.values().any(told) {
        return None;
    }
    let node = PoolNode {
        provider_id: Some(provider_id.to_owned()),
        phase: PoolPhase::Arriving,
        unverified: pool_verification::is_needed_for_adopted(step.state, pool, &one.node),
        ..new_record(step, pool, one)
    };
    pool.nodes.insert(one.node.clone(), node);
    note(step, pool, Kind::Adopted, &one.node, &one.reason);
    Some(())
}

fn seen(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep, provider_id: &str) -> Option<()> {
    let taken = pool
        .nodes
        .values()
        .any(|other| other.name != one.node && other.provider_id.as_deref() == Some(provider_id));
    let now = step.state.time;
    let node = pool.nodes.get_mut(&one.node).filter(|node| !taken && node.provider_id.is_none())?;
    node.provider_id = Some(provider_id.to_owned());
    if node.phase == PoolPhase::Asked {
        (node.phase, node.phase_at) = (PoolPhase::Arriving, now);
    }
    Some(())
}

fn join(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep, id: NodeId) -> Option<()> {
    let is_verified = pool_verification::has_label(step.state.node(id)?);
    let now = step.state.time;
    let record = pool.nodes.get_mut(&one.node)?;
    let (took, again) = (now.since(record.asked_at), record.phase == PoolPhase::Joined);
    // If the node was deleted by a user and has come back, the machine has a new node.
    let has_lost = again && record.node.is_none_or(|known| step.state.node(known).is_none());
    // The machine was abandoned but has joined after all. If it may already run instances, it is kept.
    let is_late = step.state.is_abandoned(record);
    if !record.phase.is_provisioning() && !has_lost && !is_late {
        return None;
    }
    // It started paused, because the provider may already have accepted the deletion.
    if is_late
        && step.state.follows(ReplayRule::PoolVerification)
        && step.state.node(id)?.availability == Availability::Paused
    {
        record.node = Some(id);
        return Some(());
    }
    let was_asked = pool.history.iter().any(|past| past.kind == Kind::Asked && past.node == one.node);
    // A node that joins proves that the provider works again, but not if it was requested before the last failure. A
    // late node is the exception, because it is the one that was reported as a failure.
    let is_proof = is_late || pool.retry_at.is_none_or(|at| record.asked_at >= at);
    let is_first = !again && record.node.is_none();
    (record.phase, record.phase_at, record.node) = (PoolPhase::Joined, now, Some(id));
    // Joining proves nothing, because agents report only the data of the instances that they are assigned.
    record.unverified &= !is_verified;
    // The start time of an adopted machine is unknown.
    if was_asked && is_first {
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        pool.start_ms = Some(pool.start_ms.map_or(took, |known| (known / 4).saturating_mul(3) + took / 4));
    }
    if is_proof {
        clear_failures(pool);
    }
    let tenths = took.as_millis() / 100;
    let reason = format!("{}.{} s after it was asked for", tenths / 10, tenths % 10);
    note(step, pool, Kind::Joined, &one.node, &reason);
    if step.state.follows(ReplayRule::PoolUpkeep) {
        upkeep::on_join(step, pool, &one.node, id)?;
    }
    Some(())
}

fn give_up(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let now = step.state.time;
    let is_refused = FailedCall::read(&one.reason).is_some();
    let possible_node = pool_verification::possible_node(step.state, pool, &one.node)
        .filter(|_| !is_refused)
        .map(str::to_owned);
    let record = pool.nodes.get_mut(&one.node)?;
    let has_none = record.node.is_none_or(|id| step.state.node(id).is_none());
    if !has_none || record.phase == PoolPhase::Deleting {
        return None;
    }
    let reason = if let Some(node) = possible_node {
        record.unverified = true;
        format!(
            "machine {} is kept, because it may be node {node}, whose --name and --provider-id match no machine",
            one.node
        )
    } else {
        (record.phase, record.phase_at) = (PoolPhase::Deleting, now);
        record.reason.clone_from(&one.reason);
        note(step, pool, Kind::GivenUp, &one.node, &one.reason);
        one.reason.clone()
    };
    // While the backoff lasts, no machines are requested. One that fails now was requested together with the failed
    // one, so both count as one failure.
    if step.state.is_growth_held(pool, now) { Some(()) } else { fail(step, pool, &reason) }
}

fn cordon(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let now = step.state.time;
    if pool.room_to_shrink(now) == 0 || pool.spec.provider.is_static() {
        return None;
    }
    pool.last_shrunk_at = Some(now);
    start_removal(step, pool, one, Kind::Cordoned)
}

fn start_removal(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep, kind: Kind) -> Option<()> {
    let now = step.state.time;
    let record = pool.nodes.get_mut(&one.node).filter(|node| node.phase == PoolPhase::Joined)?;
    let id = record.node?;
    (record.phase, record.phase_at) = (PoolPhase::Cordoned, now);
    record.reason.clone_from(&one.reason);
    set_availability(step, id, Availability::Paused)?;
    super::maintenance::leave_traffic(step, id);
    note(step, pool, kind, &one.node, &one.reason);
    let message = format!("pool {}: removing node {}: {}", pool.spec.name, one.node, one.reason);
    step.inform(EventReason::PoolShrinks, message);
    Some(())
}

/// A pool never undoes a user's drain.
fn set_availability(step: &mut ApplyContext<'_>, id: NodeId, availability: Availability) -> Option<()> {
    if step.state.node(id)?.maintenance.drained_by != Some(DrainedBy::User) {
        node::update(step, id, None, Some(availability), None, None).ok()?;
        super::maintenance::attribute_to_pool(step, id);
    }
    Some(())
}

fn keep(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let now = step.state.time;
    let leaving = [PoolPhase::Cordoned, PoolPhase::Draining];
    let record = pool.nodes.get_mut(&one.node).filter(|node| leaving.contains(&node.phase))?;
    let id = record.node?;
    (record.phase, record.phase_at) = (PoolPhase::Joined, now);
    record.retirement.take_if(|why| *why != Retirement::Outdated);
    record.reason.clone_from(&one.reason);
    set_availability(step, id, Availability::Active)?;
    note(step, pool, Kind::Kept, &one.node, &one.reason);
    let message = format!("pool {}: keeping node {}: {}", pool.spec.name, one.node, one.reason);
    step.inform(EventReason::PoolKeeps, message);
    Some(())
}

fn drain(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let now = step.state.time;
    let record = pool.nodes.get_mut(&one.node).filter(|node| node.phase == PoolPhase::Cordoned)?;
    let id = record.node?;
    (record.phase, record.phase_at) = (PoolPhase::Draining, now);
    set_availability(step, id, Availability::Drained)?;
    Some(())
}

fn remove(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let now = step.state.time;
    let record = pool.nodes.get_mut(&one.node).filter(|node| node.phase == PoolPhase::Draining)?;
    let id = record.node?;
    let gone_already = step.state.node(id).is_none();
    let drained = step.state.node(id).is_some_and(|node| node.availability == Availability::Drained);
    let empty = step.state.occupancy(id).instances == 0;
    if !(gone_already || drained && empty) {
        return None;
    }
    (record.phase, record.phase_at) = (PoolPhase::Deleting, now);
    // The cooldown must not delay the replacement of a retired machine.
    if record.retirement.is_none() {
        pool.last_shrunk_at = Some(now);
    }
    let reason = pool.nodes.get(&one.node).map(|record| record.reason.clone()).unwrap_or_default();
    note(step, pool, Kind::Deleted, &one.node, &reason);
    Some(())
}

/// The provider no longer has the machine, and its agent is not connected either.
fn gone(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let record = pool.nodes.get(&one.node)?;
    let node = record.node.and_then(|id| step.state.node(id)).cloned();
    if node.as_ref().is_some_and(|node| node.liveness == Liveness::Ready) {
        return None;
    }
    let expected = record.phase == PoolPhase::Deleting;
    pool.nodes.remove(&one.node);
    if pool.failed_call() == Some(FailedCall::Delete) {
        clear_failures(pool);
    }
    note(step, pool, Kind::Gone, &one.node, &one.reason);
    if let Some(node) = node {
        // The node is down and the provider no longer lists it. Its instances are replaced, and its name can be used
        // again.
        node::delete(step, node.id, None, true).ok()?;
    }
    let message = format!("pool {}: node {} is gone: {}", pool.spec.name, one.node, one.reason);
    if expected {
        step.inform(EventReason::PoolNodeGone, message);
    } else {
        step.warn(EventReason::PoolNodeLost, message);
    }
    Some(())
}

fn fail(step: &mut ApplyContext<'_>, pool: &mut Pool, reason: &str) -> Option<()> {
    pool.failures = pool.failures.saturating_add(1);
    pool.retry_at = Some(step.state.time + pool.spec.pace.backoff(pool.failures));
    // Reported only when the reason changes, because a provider can fail for days.
    if pool.trouble != reason {
        reason.clone_into(&mut pool.trouble);
        note(step, pool, Kind::Failed, "", reason);
        let message = format!("scaling of pool {} suspended: {reason}", pool.spec.name);
        step.warn(EventReason::PoolProviderFailed, message);
    }
    Some(())
}

fn recover(step: &mut ApplyContext<'_>, pool: &mut Pool, reason: &str) -> Option<()> {
    if pool.failures == 0 && pool.trouble.is_empty() {
        return None;
    }
    clear_failures(pool);
    note(step, pool, Kind::Recovered, "", reason);
    let message = format!("scaling of pool {} resumed: {reason}", pool.spec.name);
    step.inform(EventReason::PoolProviderRecovered, message);
    Some(())
}

fn clear_failures(pool: &mut Pool) {
    (pool.failures, pool.retry_at) = (0, None);
    pool.trouble.clear();
}

fn known(step: &ApplyContext<'_>, id: PoolId) -> Result<Pool, Rejection> {
    let pool = step.state.pool(id).map(|pool| Pool::clone(pool));
    pool.ok_or_else(|| Rejection::NotFound { kind: ObjectKind::Pool, id: id.to_string() })
}

fn note(step: &ApplyContext<'_>, pool: &mut Pool, kind: Kind, node: &str, reason: &str) {
    let (node, reason) = (node.to_owned(), reason.to_owned());
    pool.record(PoolAction { at: step.state.time, kind, node, reason });
}
