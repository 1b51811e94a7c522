//! Applies the planner's plans.
//!
//! Invariant: a part of a plan is skipped if its preconditions no longer hold, for example because its object is gone,
//! its slot is taken, its node is full or unavailable, or its predecessor may still be running. The next planner pass
//! notices this and plans again. No plan, however stale, can therefore violate these rules:
//! - A slot has one live instance, and no instance is placed while another one in the slot may be running.
//! - Reservations stay within the node's resources, and a host port is used only once.
//! - `desired` only advances, unless the instance is warm, so that its agent has never been told to stop it.
//! - If part of a gang is skipped, the whole gang is skipped.

mod devices;
mod reserves;

use std::collections::BTreeSet;

use skein_common::{
    InstanceId, NodeId,
    event::{EventReason, EventSeverity},
    instance::{DesiredState, Instance, InstanceHistory, ObservedState, PortBinding, Slot},
    node::Liveness,
    placement::DeviceShare,
    service::Generation,
    {Resources, Revision, ServiceId},
};

use super::{
    ApplyCommandResult, ApplyContext,
    instances::{
        containers, lost_instances, node_data,
        observe::progress::{self, ProgressEvent, ProgressOutcome},
    },
    jobs::{job, scheduled_jobs},
    networks, rebalance,
    workloads::{rollout, service, traffic},
};
use crate::{
    command::{CommandOutcome, DesiredChange, NewInstance, PendingExplanation, Placement, Plan},
    state::{ClusterState, Service},
};

/// Instances are stopped before new ones are created, so that one plan can both free a slot and fill it.
pub(super) fn apply(step: &mut ApplyContext<'_>, plan: &Plan) -> ApplyCommandResult {
    plan.reserves.iter().for_each(|(instance, change)| reserves::apply(step, *instance, *change));
    for change in &plan.desire {
        if !is_revived(step.state, plan, change.instance) {
            desire(step, change);
        }
    }
    plan.kept_volumes.iter().for_each(|(node, volume)| step.state.keep_volume(*node, volume));
    plan.forget.iter().for_each(|id| forget(step, *id));
    plan.released.iter().for_each(|release| scheduled_jobs::release(step, *release));
    let torn = incomplete_gangs(step, plan);
    let created = plan.create.iter().filter(|new| !torn.contains(&new.id));
    let begun = created.filter(|new| create(step, new) && new.moves_to.is_some()).count();
    rebalance::count(step, u32::try_from(begun).unwrap_or(u32::MAX));
    let placed = plan.place.iter().filter(|placement| !torn.contains(&placement.instance));
    placed.for_each(|placement| place(step, placement));
    plan.explain.iter().for_each(|explanation| explain(step, explanation));
    plan.finish.iter().for_each(|id| service::finish_deletion(step, *id));
    plan.jobs.iter().for_each(|conclusion| job::conclude(step, conclusion));
    plan.steps.iter().for_each(|launch| super::jobs::command_runs::launch_step(step, *launch));
    plan.expire.iter().for_each(|service| job::expire(step, *service));
    plan.schedules.iter().for_each(|due| scheduled_jobs::conclude(step, due));
    plan.addresses.iter().for_each(|service| address(step, *service));
    plan.traffic.iter().for_each(|judged| traffic::judge(step, judged));
    plan.rollouts.iter().for_each(|conclusion| rollout::conclude(step, conclusion));
    plan.handovers.iter().for_each(|ready| super::handover::complete(step, *ready));
    plan.rebalance.iter().for_each(|conclusion| rebalance::conclude(step, conclusion));
    Ok(CommandOutcome::Done)
}

pub(super) fn stop(step: &mut ApplyContext<'_>, instance: InstanceId, reason: String) {
    let desired = DesiredState::Stop;
    desire(step, &DesiredChange { instance, desired, lost: false, only_live: false, reason });
}

/// Whether the plan ends the instance because its service was pruned, and a deployment has since taken that back.
fn is_revived(state: &ClusterState, plan: &Plan, id: InstanceId) -> bool {
    let service = state.instance(id).and_then(|instance| state.service(instance.service));
    service.is_some_and(|service| plan.retired.contains(&service.id) && !state.is_retired(service))
}

/// Assigns an address to a service that has none. `put_service` does this for every service that it stores.
fn address(step: &mut ApplyContext<'_>, id: ServiceId) {
    let service = step.state.services.get(&id).filter(|service| service.address.is_none());
    let Some(service) = service.map(|service| Service::clone(service)) else { return };
    if step.state.address_for(&service).is_some() {
        step.put_service(service);
    }
}

pub(super) fn desire(step: &mut ApplyContext<'_>, change: &DesiredChange) {
    let Some(before) = step.state.instances.get(&change.instance).cloned() else { return };
    let down =
        before.node.and_then(|node| step.state.node(node)).is_some_and(|n| n.liveness == Liveness::Down);
    let is_given_up = change.only_live && before.has_stalled_start();
    if (change.lost && !down && !is_given_up) || (change.only_live && !before.is_live()) {
        return;
    }
    let mut instance = Instance::clone(&before);
    instance.desired = before.desired.max(change.desired);
    instance.lost |= change.lost;
    if instance == *before {
        return;
    }
    if !change.reason.is_empty() {
        instance.explanation.clone_from(&change.reason);
    }
    if change.lost {
        step.state.note_loss(&before);
    }
    emit_desired_event(step, &before, change);
    let is_unwanted = instance.desired > DesiredState::Run;
    match progress::next(instance.observed.progress, instance.desired, ProgressEvent::Unwanted) {
        ProgressOutcome::Forgotten if is_unwanted => step.drop_instance(instance.id),
        ProgressOutcome::Forgotten | ProgressOutcome::Stays | ProgressOutcome::Becomes(_) => {
            step.put_instance(instance);
        }
    }
}

fn emit_desired_event(step: &mut ApplyContext<'_>, before: &Instance, change: &DesiredChange) {
    if !before.is_live() || before.node.is_none() {
        return;
    }
    let name = step.state.instance_name(before);
    if change.lost {
        let message = format!("{name} is lost: {}", change.reason);
        step.instance_event(EventSeverity::Warning, EventReason::InstanceLost, before, message);
    } else if change.desired == DesiredState::Stop && !is_stopped(step.state, before.service) {
        let message = format!("{name} is being replaced: {}", change.reason);
        step.instance_event(EventSeverity::Info, EventReason::InstanceReplaced, before, message);
    }
}

fn is_stopped(state: &ClusterState, service: ServiceId) -> bool {
    state.service(service).is_some_and(|service| service.is_stopped())
}

/// Deletes only records that no agent holds any more. An instance with a node is removed through its agent.
fn forget(step: &mut ApplyContext<'_>, id: skein_common::InstanceId) {
    let Some(instance) = step.state.instances.get(&id) else { return };
    if instance.node.is_none_or(|node| !step.state.nodes.contains_key(&node)) {
        step.drop_instance(id);
    }
}

/// Returns whether the instance was created.
pub(super) fn create(step: &mut ApplyContext<'_>, new: &NewInstance) -> bool {
    let wanted = step.state.service(new.service).is_some_and(|service| {
        step.state.creation_hold(service, new.slot).is_none()
            && (service.generation == new.generation || service.held_generation() == Some(new.generation))
            && service.spec.mode.is_per_node() == matches!(new.slot, Slot::Node(_))
    });
    wanted && insert(step, new, DesiredState::Run)
}

/// Adds the instance, unless its slot is taken or it does not fit on its node.
pub(super) fn insert(step: &mut ApplyContext<'_>, new: &NewInstance, desired: DesiredState) -> bool {
    let others = step.state.instances_in(new.service, new.slot).filter(|instance| instance.is_live());
    let taken = others.map(|instance| instance.id).any(|live| Some(live) != new.beside);
    if taken || step.state.instances.contains_key(&new.id) {
        return false;
    }
    if let Some((node, ports)) = &new.placed
        && (is_occupied(step.state, new.service, new.slot, new.beside)
            || !fits(step.state, new.service, new.generation, *node, ports, &new.devices))
    {
        return false;
    }
    let at = step.state.time;
    let observed = ObservedState::first(at);
    let mut instance = Instance {
        id: new.id,
        service: new.service,
        slot: new.slot,
        generation: new.generation,
        node: None,
        ports: Vec::new(),
        address: None,
        devices: Vec::new(),
        desired: DesiredState::Run,
        observed,
        lost: false,
        explanation: new.explanation.clone(),
        not_before: new.not_before,
        failures: new.failures,
        beside: new.beside,
        moves_to: new.moves_to,
        resized: None,
        lineage: None,
        never_starts: desired != DesiredState::Run,
        reserve: None,
        ready_since: None,
        history: InstanceHistory::default(),
        failed_revision: Revision::default(),
        created_at: at,
        created_revision: step.state.revision,
        modified_revision: step.state.revision,
    };
    if let Some((node, ports)) = &new.placed {
        assign(&mut instance, *node, ports, &new.devices);
        admit(step, &mut instance);
    }
    step.put_instance(Instance { desired, ..instance });
    true
}

fn place(step: &mut ApplyContext<'_>, placement: &Placement) {
    let Some(before) = step.state.instances.get(&placement.instance).cloned() else { return };
    let waits = before.node.is_none()
        && before.desired == DesiredState::Run
        && !is_stopped(step.state, before.service)
        && !is_occupied(step.state, before.service, before.slot, before.beside);
    let Placement { node, ports, devices, .. } = placement;
    if !waits || !fits(step.state, before.service, before.generation, *node, ports, devices) {
        return;
    }
    let mut instance = Instance::clone(&before);
    instance.observed.at = step.state.time;
    assign(&mut instance, *node, ports, devices);
    admit(step, &mut instance);
    step.put_instance(instance);
}

/// Completes the placement of an instance that has been assigned a node.
fn admit(step: &mut ApplyContext<'_>, instance: &mut Instance) {
    containers::inherit(step.state, instance);
    networks::assign_address(step, instance);
    lost_instances::replace(step, instance);
    node_data::warn_of_data_left_behind(step, instance);
}

fn assign(instance: &mut Instance, node: NodeId, ports: &[PortBinding], devices: &[DeviceShare]) {
    instance.node = Some(node);
    instance.ports = ports.to_vec();
    instance.devices = devices.to_vec();
    instance.explanation.clear();
    let progress = &mut instance.observed.progress;
    if let ProgressOutcome::Becomes(placed) =
        progress::next(*progress, instance.desired, ProgressEvent::Placed)
    {
        *progress = placed;
    }
}

/// Whether an instance of the slot may still be running, or its volumes are being written. This happens when the plan
/// was computed while the node was down and the node has since returned, or before the masters stopped the slot.
fn is_occupied(state: &ClusterState, service: ServiceId, slot: Slot, beside: Option<InstanceId>) -> bool {
    let mut others = state.instances_in(service, slot).filter(|other| Some(other.id) != beside);
    others.any(|other| other.occupies().is_some() && !other.lost)
        || state.volumes().stopped_for(service, slot).is_some()
}

fn fits(
    state: &ClusterState,
    service: ServiceId,
    generation: Generation,
    node: NodeId,
    ports: &[PortBinding],
    devices: &[DeviceShare],
) -> bool {
    let Some(node) = state.node(node) else { return false };
    let accepts = node.takes_instances();
    let free = node.allocatable().saturating_sub(state.reserved(node.id));
    let spec = state.spec(service, generation);
    let wanted = spec.map_or(Resources::ZERO, |spec| spec.resources.reservation);
    let pids = spec.and_then(|spec| spec.resources.pids).map_or(0, u64::from);
    let generic = spec.map_or(&[][..], |spec| &spec.placement.generic);
    let address = &node.description.address;
    accepts
        && free.lacking(wanted).is_none()
        && (pids == 0
            || node.description.pids == 0
            || state.occupancy(node.id).pids.saturating_add(pids) <= node.description.pids)
        && (spec.is_none_or(|spec| !spec.networking.routed) || state.can_route_another(node))
        && devices::suit(state, node, generic, devices)
        && ports.iter().all(|port| !state.host_port_in_use(address, port.protocol, port.host_port))
}

/// The instances of gangs that can no longer be placed completely. The plan is applied to a copy of the state to find
/// them.
fn incomplete_gangs(step: &ApplyContext<'_>, plan: &Plan) -> BTreeSet<InstanceId> {
    if plan.gangs.is_empty() {
        return BTreeSet::new();
    }
    let mut state = step.state.clone();
    let mut trial = ApplyContext { state: &mut state, actor: step.actor, changes: Vec::new() };
    plan.create.iter().for_each(|new| _ = create(&mut trial, new));
    plan.place.iter().for_each(|placement| place(&mut trial, placement));
    let is_placed = |id: &InstanceId| state.instance(*id).is_some_and(|instance| instance.node.is_some());
    let torn = plan.gangs.iter().filter(|gang| !gang.iter().all(is_placed));
    torn.flatten().copied().collect()
}

fn explain(step: &mut ApplyContext<'_>, explanation: &PendingExplanation) {
    let Some(before) = step.state.instances.get(&explanation.instance).cloned() else { return };
    if before.node.is_none() && before.explanation != explanation.text {
        step.put_instance(Instance { explanation: explanation.text.clone(), ..Instance::clone(&before) });
    }
}
