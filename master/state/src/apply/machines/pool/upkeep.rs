//! Applies the steps that keep a pool's machines usable: measuring, checking, repairing and replacing them.
//!
//! Invariant: a repair never removes a node that has returned or that has data.

use std::time::Duration;

use skein_common::{
    NodeId, PoolId,
    event::EventReason,
    node::{Availability, Liveness, maintenance::DrainedBy},
    placement::constraint::POOL_LABEL,
    pool::{
        HourlyCost, MeasuredMachine, Pool, PoolActionKind as Kind, PoolObstacle, PoolPhase, PoolSpec,
        Retirement, UnusableMachines,
    },
};

use super::{clear_failures, known, note, request_machine, start_removal};
use crate::{
    apply::{
        ApplyCommandResult, ApplyContext,
        machines::{maintenance, node, pool_verification},
        precondition,
    },
    command::{CommandOutcome, LivenessChange, PoolChange, PoolControl, PoolStep, Precondition},
};

/// AWS gives two minutes' notice, part of which passes before the next listing.
const INTERRUPTION_DEADLINE: Duration = Duration::from_secs(90);

pub(in crate::apply) fn control(
    step: &mut ApplyContext<'_>,
    id: PoolId,
    control: &PoolControl,
) -> ApplyCommandResult {
    let mut pool = known(step, id)?;
    let name = pool.spec.name.clone();
    if pool.spec.provider.is_static() {
        let text = format!("pool {name} is static and cannot create machines: add or remove nodes manually");
        return Precondition::WrongMode.reject(text);
    }
    match control {
        // A repeated command must not replace the successors as well.
        PoolControl::Replace if is_replacing(&pool) => {
            pool.obstacles.remove(&PoolObstacle::Replacement);
        }
        PoolControl::Replace => mark(&mut pool, None, Some(Retirement::Outdated)),
        PoolControl::CancelReplacement => mark(&mut pool, Some(Retirement::Outdated), None),
        PoolControl::Check { node } => start_check(step, &mut pool, node).map_err(|why| {
            precondition(Precondition::OutOfBounds, format!("pool {name} cannot add a machine: {why}"))
        })?,
    }
    step.put_pool(pool);
    Ok(CommandOutcome::Pool(id))
}

fn is_replacing(pool: &Pool) -> bool {
    pool.nodes.values().any(|record| record.retirement == Some(Retirement::Outdated))
}

/// A machine that boots with wrong settings would count as capacity until its provisioning times out.
fn abandon_booting_machines(step: &ApplyContext<'_>, pool: &mut Pool) {
    let reason = "its provider or package was changed before it joined";
    let asked = pool.history.iter().filter(|past| past.kind == Kind::Asked);
    for name in asked.map(|past| past.node.clone()).collect::<Vec<_>>() {
        let has_registered = step.state.node_by_name(&name).is_some()
            || pool_verification::possible_node(step.state, pool, &name).is_some();
        if let Some(record) = pool
            .nodes
            .get_mut(&name)
            .filter(|record| record.phase.is_provisioning() && !has_registered && !record.unverified)
        {
            (record.phase, record.phase_at, record.reason) =
                (PoolPhase::Deleting, step.state.time, reason.to_owned());
            note(step, pool, Kind::GivenUp, &name, reason);
        }
    }
}

fn mark(pool: &mut Pool, from: Option<Retirement>, to: Option<Retirement>) {
    pool.obstacles.remove(&PoolObstacle::Replacement);
    for record in
        pool.nodes.values_mut().filter(|record| record.phase.is_staying() && record.retirement == from)
    {
        // An unverified machine would never be replaced.
        record.retirement = to.filter(|_| !record.unverified);
    }
}

fn start_check(step: &mut ApplyContext<'_>, pool: &mut Pool, name: &str) -> Result<(), String> {
    let check = Some(Retirement::Check);
    if pool.nodes.values().any(|record| record.retirement == check && record.phase.is_staying()) {
        return Ok(());
    }
    step.state.affordable_machines(pool, HourlyCost::default())?;
    let reason = "requested by skein pool check".to_owned();
    let ask = PoolStep { pool: pool.id, node: name.to_owned(), change: PoolChange::Ask, reason };
    let record = request_machine(step, pool, &ask).and_then(|()| pool.nodes.get_mut(name));
    record.ok_or("it has reached its max or limits; raise them with skein pool apply")?.retirement = check;
    clear_failures(pool);
    Ok(())
}

/// Forgets what the new spec invalidates.
pub(super) fn on_new_spec(step: &ApplyContext<'_>, pool: &mut Pool, new: &PoolSpec) {
    let (old, now) = (pool.spec.clone(), step.state.time);
    if new.provider.takes_names() && (&old.provider, &old.package) != (&new.provider, &new.package) {
        abandon_booting_machines(step, pool);
    }
    if old.provider != new.provider {
        pool.quoted_cost = None;
    }
    if (&old.provider, &old.template, &old.package) != (&new.provider, &new.template, &new.package) {
        (pool.measured, pool.unusable, pool.representative_from) = (None, None, Some(now));
        if is_replacing(pool) {
            mark(pool, None, Some(Retirement::Outdated));
        }
    } else if old.cost() != new.cost() {
        // The machines are the same, so the user has corrected their price.
        let (before, after) = (pool.price(), new.cost().or(pool.quoted_cost));
        pool.nodes.values_mut().filter(|record| record.cost == before).for_each(|record| record.cost = after);
    }
}

/// Labels a node that joined without `--pool`, and keeps instances off a machine that is only being checked.
pub(super) fn on_join(step: &mut ApplyContext<'_>, pool: &Pool, name: &str, id: NodeId) -> Option<()> {
    let joined = step.state.node(id)?;
    let mut labels = joined.labels.clone();
    if joined.label(POOL_LABEL).is_none() {
        labels.insert(POOL_LABEL.to_owned(), pool.spec.name.clone());
    }
    let paused =
        (pool.nodes.get(name)?.retirement == Some(Retirement::Check)).then_some(Availability::Paused);
    node::update(step, id, None, paused, Some(&labels), None).ok().map(drop)
}

pub(super) fn measure(step: &ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let record = pool.nodes.get(&one.node).filter(|record| pool.is_representative(record))?;
    pool.measured = Some(MeasuredMachine::of(step.state.node(record.node?)?));
    pool.representative_from = Some(record.asked_at);
    Some(())
}

pub(super) fn request_successor(
    step: &mut ApplyContext<'_>,
    pool: &mut Pool,
    one: &PoolStep,
    replaces: &str,
) -> Option<()> {
    pool.nodes.get(replaces).filter(|old| old.retirement == Some(Retirement::Outdated))?;
    request_machine(step, pool, one)?;
    pool.nodes.get_mut(&one.node)?.replaces = Some(replaces.to_owned());
    Some(())
}

pub(super) fn retire(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    if pool.nodes.get(&one.node)?.retirement? == Retirement::Check {
        pool.unusable = None;
    }
    start_removal(step, pool, one, Kind::Retired)
}

pub(super) fn reject(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let record = pool.nodes.get_mut(&one.node)?;
    record.retirement = Some(Retirement::Unusable);
    // Machines that were requested together count as one attempt.
    let attempts =
        pool.unusable.as_ref().map_or(1, |last| last.attempts + u32::from(record.asked_at > last.at));
    pool.unusable = Some(UnusableMachines { attempts, at: step.state.time, reason: one.reason.clone() });
    start_removal(step, pool, one, Kind::Unusable)
}

pub(super) fn interrupt(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let interrupted = Some(Retirement::Interrupted);
    let record = pool.nodes.get_mut(&one.node).filter(|record| record.retirement != interrupted)?;
    let id = record.node.filter(|_| record.phase != PoolPhase::Deleting)?;
    record.retirement = interrupted;
    if record.phase == PoolPhase::Joined {
        start_removal(step, pool, one, Kind::Interrupted)?;
    }
    pool.nodes.get_mut(&one.node)?.phase = PoolPhase::Draining;
    let is_drained_by_user = step.state.node(id)?.maintenance.drained_by == Some(DrainedBy::User);
    node::update(step, id, None, Some(Availability::Drained), None, Some(INTERRUPTION_DEADLINE)).ok()?;
    if !is_drained_by_user {
        maintenance::attribute_to_pool(step, id);
    }
    Some(())
}

pub(super) fn repair(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let node = step.state.node(pool.nodes.get(&one.node)?.node?)?;
    if node.liveness != Liveness::Down || !step.state.volumes().data_on(node.id, step.state.time).is_empty() {
        return None;
    }
    discard(step, pool, one)?;
    note(step, pool, Kind::Repaired, &one.node, &one.reason);
    Some(())
}

pub(super) fn discard(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let record = pool.nodes.get_mut(&one.node)?;
    let id = record.node?;
    match step.state.node(id).map(|node| node.liveness) {
        Some(Liveness::Ready) => return None,
        // This revokes its key, so that it cannot return and receive instances before the machine is gone.
        Some(_) => node::delete(step, id, None, true).ok().map(drop)?,
        None => {}
    }
    if record.phase != PoolPhase::Deleting {
        (record.phase, record.phase_at) = (PoolPhase::Deleting, step.state.time);
        record.reason.clone_from(&one.reason);
        let message = format!("pool {}: node {} is lost: {}", pool.spec.name, one.node, one.reason);
        step.warn(EventReason::PoolNodeLost, message);
    }
    Some(())
}

/// The node keeps its key and its data, so it returns like any other node that was down.
pub(super) fn vanish(step: &mut ApplyContext<'_>, pool: &mut Pool, one: &PoolStep) -> Option<()> {
    let record = pool.nodes.get_mut(&one.node).filter(|record| !record.vanished)?;
    let silent = step.state.node(record.node?).filter(|node| node.liveness != Liveness::Ready)?;
    let verdict = (silent.liveness == Liveness::Unknown).then(|| LivenessChange {
        node: silent.id,
        liveness: Liveness::Down,
        reason: one.reason.clone(),
        drawn_from: silent.modified_revision,
    });
    node::liveness::judge(step, verdict.as_slice()).ok()?;
    record.vanished = true;
    let message = format!("pool {}: node {} is lost, but is kept: {}", pool.spec.name, one.node, one.reason);
    step.warn(EventReason::PoolNodeLost, message);
    Some(())
}

pub(super) fn report(
    step: &mut ApplyContext<'_>,
    pool: &mut Pool,
    obstacle: PoolObstacle,
    reason: &str,
) -> Option<()> {
    if reason.is_empty() {
        return pool.obstacles.remove(&obstacle).map(drop);
    }
    if pool.obstacles.insert(obstacle, reason.to_owned()).is_none() {
        note(step, pool, Kind::Blocked, "", reason);
        step.warn(EventReason::PoolBlocked, format!("pool {}: {reason}", pool.spec.name));
    }
    Some(())
}
