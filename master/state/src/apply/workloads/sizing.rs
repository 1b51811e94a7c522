//! Applies learned sizes, and resizes instances.
//!
//! Invariant: a resize never overcommits a node's reservations, and never lowers a limit.

use std::sync::Arc;

use skein_common::{
    NodeId, ServiceId,
    event::{EventReason, EventSeverity},
    instance::Instance,
    service::ServiceSpec,
};

use crate::{
    apply::{ApplyCommandResult, ApplyContext},
    command::CommandOutcome,
    replay_rules::ReplayRule,
    scaling::sizing::{NodePressure, RaisedLimit, SizingChange, UsageHistory},
    state::{Service, StateChange},
};

pub(in crate::apply) fn apply(step: &mut ApplyContext<'_>, changes: &[SizingChange]) -> ApplyCommandResult {
    for change in changes {
        match change {
            SizingChange::Load { service, load } => step.state.put_load(*service, load),
            SizingChange::History { service, history } => set_history(step, *service, history),
            SizingChange::Limit { service, limit } => raise_limit(step, *service, *limit),
            SizingChange::Pressure { node, pressure } => set_pressure(step, *node, *pressure),
            SizingChange::Resize { instance, reservation } => {
                let known = step.state.instance(*instance);
                if let Some(known) = known.filter(|known| step.state.can_resize(known, *reservation)) {
                    step.put_instance(Instance { resized: Some(*reservation), ..Instance::clone(known) });
                }
            }
        }
    }
    Ok(CommandOutcome::Done)
}

fn set_history(step: &mut ApplyContext<'_>, id: ServiceId, history: &Arc<UsageHistory>) {
    let before = step.state.steady_memory(id);
    step.state.change_sizing(id, |sizing| sizing.history = Arc::clone(history));
    // The agents need the new value to choose the victim of a shortage.
    if step.state.steady_memory(id) != before
        && let Some(service) = step.state.service(id).cloned()
    {
        step.put_service(Arc::unwrap_or_clone(service));
    }
}

fn raise_limit(step: &mut ApplyContext<'_>, id: ServiceId, limit: RaisedLimit) {
    let Some(service) = step.state.service(id).cloned() else { return };
    let before = step.state.memory_limit(id, limit.declared);
    let is_current =
        service.spec.sizing.is_some() && service.spec.resources.limit.memory_bytes == limit.declared;
    if !is_current || limit.bytes <= before {
        return;
    }
    step.state.change_sizing(id, |sizing| sizing.raised_limit = Some(limit));
    let (name, from, to) = (&service.spec.name, before >> 20, limit.bytes >> 20);
    let message =
        format!("service {name} ran out of memory; its limit was raised from {from} MiB to {to} MiB");
    step.service_event(EventSeverity::Warning, EventReason::MemoryLimitRaised, &service, message);
    step.put_service(Arc::unwrap_or_clone(service));
}

/// Forgets a raise when the user returns to the limit that it replaced. Until then, a rollback still needs it, and so
/// does any container that has it.
pub(in crate::apply) fn reset_raised_limit(
    step: &mut ApplyContext<'_>,
    service: &Service,
    spec: &ServiceSpec,
) {
    let (state, declared) = (&*step.state, spec.resources.limit.memory_bytes);
    let has_limit = |spec: &ServiceSpec| spec.resources.limit.memory_bytes == declared;
    if state.follows(ReplayRule::SizingMemory)
        && state.memory_limit(service.id, declared) != declared
        && !has_limit(&service.spec)
        && !state
            .instances_of(service.id)
            .any(|one| one.occupies().is_some() && state.spec_of(one).is_some_and(|own| has_limit(own)))
    {
        step.state.change_sizing(service.id, |sizing| sizing.raised_limit = None);
    }
}

fn set_pressure(step: &mut ApplyContext<'_>, id: NodeId, pressure: NodePressure) {
    let Some(node) = step.state.node(id).cloned() else { return };
    let before = step.state.pressures.insert(id, pressure).unwrap_or_default();
    if before.shortage == pressure.shortage {
        return;
    }
    let name = &node.description.name;
    let Some((kind, _)) = pressure.shortage else {
        let message = format!("node {name} is no longer overloaded");
        return step.node_event(EventSeverity::Info, EventReason::NodeRelieved, &node, message);
    };
    let running = step.state.instances_on(id).filter(|instance| instance.occupies().is_some());
    let load = |one: &Instance| Some(step.state.sizing(one.service)?.load.of(one.slot).get(kind));
    let largest =
        running.max_by_key(|one| load(one)).filter(|one| load(one) > Some(pressure.overhead.get(kind)));
    let user =
        largest.map_or_else(|| "processes outside of Skein".to_owned(), |one| step.state.instance_name(one));
    let message = format!("node {name} is short of {kind}; the largest share is used by {user}");
    step.node_event(EventSeverity::Warning, EventReason::NodeOverloaded, &node, message);
    // Relief may involve any service, so the planner needs a full pass.
    step.changes.push(StateChange::Settings(Arc::clone(&step.state.settings)));
}
