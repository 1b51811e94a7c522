//! Starts and ends the handovers of routes and published ports between the services of a stack.
//!
//! Invariant: after every command, each handover leads to the owner of the frontend, and its old service is held or has
//! a live instance.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    ServiceId,
    event::{EventReason, EventSeverity},
    service::{PortPublishing, RouteKey, RouteRules, ServiceMode, ServiceSpec, rollout::Rollout},
};

use crate::{
    apply::{ApplyContext, workloads::service},
    command::{Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
    workloads::{
        deployments::DeployedService,
        handovers::{self, Frontend, Handover, HandoverStep, HeldVersion},
    },
};

fn owner(state: &ClusterState, frontend: &Frontend) -> Option<ServiceId> {
    match frontend {
        Frontend::Route(key) => state.route_owner(key),
        Frontend::Port(protocol, port) => state.ingress_owner(*protocol, *port),
    }
}

/// The service that receives the traffic of a frontend, and its container port.
fn server(state: &ClusterState, frontend: &Frontend) -> Option<(ServiceId, u16)> {
    if let Some(handover) = state.handovers.get(frontend) {
        return Some((handover.from, handover.port));
    }
    let service = state.service(owner(state, frontend)?)?;
    Some((service.id, handovers::container_port(&service.spec, frontend)?))
}

/// The route of the same stack that has received the requests of a new route with a longer path, if its service would
/// see them unchanged through the new one.
fn split_from(state: &ClusterState, new: &ServiceSpec, frontend: &Frontend) -> Option<Frontend> {
    let Frontend::Route(key) = frontend else { return None };
    let has_served = |one: &Service| state.instances_of(one.id).any(|instance| state.is_serving(instance));
    if !state.follows(ReplayRule::RouteHandovers)
        || state.service_by_name(&new.name).is_some_and(|one| has_served(one))
    {
        return None;
    }
    let parents = key.path.rmatch_indices('/').flat_map(|(at, _)| [&key.path[..=at], &key.path[..at]]);
    let parent = parents
        .filter(|path| *path != key.path)
        .map(|path| Frontend::Route(RouteKey { path: path.to_owned(), ..key.clone() }))
        .find(|parent| owner(state, parent).is_some())?;
    let rules = rules_of(state, &parent)?;
    let is_own = state.service(owner(state, &parent)?)?.spec.stack() == new.stack();
    (is_own && !rules.strip_path && rules.redirect_to.is_none() && !rules.tls_passthrough).then_some(parent)
}

/// The rules with which a route is served. An update in place leaves no spec that has them.
fn rules_of(state: &ClusterState, frontend: &Frontend) -> Option<Arc<RouteRules>> {
    if let Some(handover) = state.handovers.get(frontend) {
        return handover.rules.clone();
    }
    let routes = &state.service(owner(state, frontend)?)?.spec.routes;
    let route = routes.iter().find(|route| Frontend::of_route(route) == *frontend)?;
    Some(Arc::new(route.rules.clone()))
}

/// Whether the new service can only start once the old one has stopped.
fn excludes(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let mut host_ports = old.ports.iter().filter(|port| matches!(port.publish, PortPublishing::Host { .. }));
    host_ports
        .any(|own| new.ports.iter().any(|port| (port.publish, port.protocol) == (own.publish, own.protocol)))
}

/// Whether the new service, or one that it depends on, waits for the old one to release its data.
fn needs_data_of(state: &ClusterState, old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let is_dependency =
        |name: &str| new.depends_on.iter().any(|one| service::reaches(state, &one.service, name));
    let mut waiting = state.services().filter(|one| one.is_waiting() && state.shares_data(old, &one.spec));
    state.shares_data(old, new)
        || (state.follows(ReplayRule::SharedHostPaths) && waiting.any(|one| is_dependency(&one.spec.name)))
}

pub(super) fn begin(step: &mut ApplyContext<'_>, before: &ClusterState, services: &[DeployedService]) {
    let mut moved = Vec::new();
    // A stopped service would never take over, so the old one would be held forever.
    for new in services.iter().filter(|new| step.state.service(new.id).is_some_and(|one| !one.is_stopped())) {
        for (frontend, _) in handovers::frontends(&new.spec) {
            let is_new = server(before, &frontend).is_none();
            let may_be_split = is_new || before.handovers.get(&frontend).is_some_and(|one| !one.holds);
            let parent = may_be_split.then(|| split_from(before, &new.spec, &frontend)).flatten();
            let source = parent.as_ref().filter(|_| is_new).unwrap_or(&frontend);
            let rules = rules_of(before, source).filter(|_| before.follows(ReplayRule::RouteHandovers));
            let old = server(before, source).filter(|(from, _)| *from != new.id);
            let old = old.and_then(|(from, port)| Some((step.state.service(from)?.clone(), port)));
            if let Some((old, port)) =
                old.filter(|(old, _)| before.instances_of(old.id).any(|one| before.is_serving(one)))
            {
                moved.push((frontend, old, new, (port, rules, parent.is_some())));
            }
        }
    }
    let receivers: BTreeSet<_> = moved.iter().map(|(_, _, new, _)| new.id).collect();
    for (frontend, old, new, (port, rules, is_split)) in moved {
        // A service that keeps its own route must not wait for the new one.
        let waits_for_old = is_split
            || receivers.contains(&old.id)
            || excludes(&old.spec, &new.spec)
            || (old.pruned && needs_data_of(step.state, &old.spec, &new.spec))
            || new
                .spec
                .depends_on
                .iter()
                .any(|one| service::reaches(step.state, &one.service, &old.spec.name));
        if !(old.pruned && waits_for_old) {
            let handover = Handover { from: old.id, to: new.id, port, holds: !waits_for_old, rules };
            step.state.handovers.insert(frontend, handover);
            let held = before.service(old.id).map(|old| HeldVersion {
                generation: old.generation_after(None),
                replicas: if let ServiceMode::Replicated { replicas } = old.spec.mode { replicas } else { 0 },
            });
            // An unchanged service has new endpoints too.
            touch(step, old.id, held);
            touch(step, new.id, None);
        }
    }
}

/// Gives a service its frontends.
pub(super) fn complete(step: &mut ApplyContext<'_>, ready: HandoverStep) {
    if step.state.service(ready.service).is_some_and(|service| service.generation == ready.generation) {
        end(step, |_, _, handover| handover.to == ready.service);
    }
}

/// Rejects the removal of a service if that would also stop the service that still serves its clients.
pub(super) fn check_removal(state: &ClusterState, id: ServiceId) -> Result<(), Rejection> {
    let mut held = state.handovers_to(id).filter(|(_, handover)| handover.holds);
    let Some((frontend, old)) =
        held.find_map(|(frontend, one)| Some((frontend, &state.service(one.from)?.spec)))
    else {
        return Ok(());
    };
    let (name, stack) = (&old.name, old.stack());
    Precondition::InUse.reject(format!(
        "{name} still serves its {frontend}, and would stop too: run skein stack rollback {stack}, or remove {name} first"
    ))
}

/// Ends the handovers from a service that a user removes.
pub(super) fn cancel(step: &mut ApplyContext<'_>, from: ServiceId) {
    end(step, |_, _, handover| handover.from == from);
}

/// Ends the handovers that a command has made pointless.
pub(super) fn end_stale(step: &mut ApplyContext<'_>) {
    end(step, |state, frontend, handover| {
        let receiver = state.service(handover.to).filter(|service| !service.deleting);
        let Some(receiver) = receiver.filter(|one| handovers::container_port(&one.spec, frontend).is_some())
        else {
            return true;
        };
        // A held service gets new instances, unless it is stopped. Until then, a new service that has not failed is the
        // better target.
        let is_refilled = handover.holds && state.service(handover.from).is_none_or(|one| !one.is_stopped());
        let is_better = || {
            state.instances_of(receiver.id).any(|one| state.is_serving(one))
                && state.deployments(receiver.spec.stack()).last().is_some_and(|one| one.is_in_progress())
        };
        !state.instances_of(handover.from).any(|one| one.is_live() && !state.is_out_of_reach(one))
            && (!is_refilled || is_better())
    });
}

fn end(step: &mut ApplyContext<'_>, is_over: impl Fn(&ClusterState, &Frontend, &Handover) -> bool) {
    if step.state.handovers.is_empty() {
        return;
    }
    for (frontend, handover) in step.state.handovers.clone() {
        if !is_over(step.state, &frontend, &handover) {
            continue;
        }
        step.state.handovers.remove(&frontend);
        touch(step, handover.from, None);
        touch(step, handover.to, None);
        let served_by = owner(step.state, &frontend).and_then(|id| step.state.service(id)).cloned();
        if let Some(service) = served_by.filter(|service| service.id == handover.to && !service.deleting) {
            let message = format!("service {} has taken over {frontend}", service.spec.name);
            step.service_event(EventSeverity::Info, EventReason::TrafficMoved, &service, message);
        }
    }
}

/// Stores the service again, which updates its endpoints and wakes the planner. The time for which its rollout was held
/// does not count toward the progress deadline.
fn touch(step: &mut ApplyContext<'_>, id: ServiceId, held: Option<HeldVersion>) {
    let Some(service) = step.state.service(id).cloned() else { return };
    let changed_at = step.state.time;
    let renew =
        |rollout: Rollout| if rollout.is_in_progress() { Rollout { changed_at, ..rollout } } else { rollout };
    let held_as = service.handover_version().or(held).filter(|_| step.state.is_held_for_handover(id));
    step.put_service(Service {
        rollout: service.rollout.clone().map(renew),
        held_as,
        ..Service::clone(&service)
    });
}
