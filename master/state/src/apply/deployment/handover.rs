//! Starts and ends the handovers of routes and published ports between the services of a stack.
//!
//! Invariant: after every command, each handover leads from a service with a live instance to the owner of the
//! frontend.

use std::collections::BTreeSet;

use skein_common::{
    ServiceId,
    event::EventSeverity,
    service::{PortPublishing, ServiceSpec, rollout::Rollout},
};

use crate::{
    apply::{ApplyContext, service},
    deployments::DeployedService,
    handovers::{self, Frontend, Handover, HandoverStep},
    state::{ClusterState, Service},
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

/// Whether the new service can only start once the old one has stopped.
fn excludes(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let mut host_ports = old.ports.iter().filter(|port| matches!(port.publish, PortPublishing::Host { .. }));
    host_ports
        .any(|own| new.ports.iter().any(|port| (port.publish, port.protocol) == (own.publish, own.protocol)))
}

pub(super) fn begin(step: &mut ApplyContext<'_>, before: &ClusterState, services: &[DeployedService]) {
    let mut moved = Vec::new();
    for new in services {
        for (frontend, _) in handovers::frontends(&new.spec) {
            let old = server(before, &frontend).filter(|(from, _)| *from != new.id);
            let old = old.and_then(|(from, port)| Some((step.state.service(from)?.clone(), port)));
            if let Some((old, port)) =
                old.filter(|(old, _)| before.instances_of(old.id).any(|one| before.is_serving(one)))
            {
                moved.push((frontend, old, new, port));
            }
        }
    }
    let receivers: BTreeSet<_> = moved.iter().map(|(_, _, new, _)| new.id).collect();
    for (frontend, old, new, port) in moved {
        let waits_for_old = receivers.contains(&old.id)
            || excludes(&old.spec, &new.spec)
            || (old.pruned && old.spec.shares_volume_with(&new.spec))
            || new
                .spec
                .depends_on
                .iter()
                .any(|one| service::reaches(step.state, &one.service, &old.spec.name));
        if !(old.pruned && waits_for_old) {
            step.state
                .handovers
                .insert(frontend, Handover { from: old.id, to: new.id, port, holds: !waits_for_old });
            // An unchanged service has new endpoints too.
            touch(step, old.id);
            touch(step, new.id);
        }
    }
}

/// Gives a service its frontends.
pub(in crate::apply) fn complete(step: &mut ApplyContext<'_>, ready: HandoverStep) {
    if step.state.service(ready.service).is_some_and(|service| service.generation == ready.generation) {
        end(step, |_, _, handover| handover.to == ready.service);
    }
}

/// Ends the handovers from a service that a user removes.
pub(in crate::apply) fn cancel(step: &mut ApplyContext<'_>, from: ServiceId) {
    end(step, |_, _, handover| handover.from == from);
}

/// Ends the handovers that a command has made pointless.
pub(in crate::apply) fn end_stale(step: &mut ApplyContext<'_>) {
    end(step, |state, frontend, handover| {
        let receiver = state.service(handover.to).filter(|service| !service.deleting);
        receiver.is_none_or(|service| handovers::container_port(&service.spec, frontend).is_none())
            || !state.instances_of(handover.from).any(|one| one.is_live() && !state.is_out_of_reach(one))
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
        touch(step, handover.from);
        touch(step, handover.to);
        let served_by = owner(step.state, &frontend).and_then(|id| step.state.service(id)).cloned();
        if let Some(service) = served_by.filter(|service| service.id == handover.to && !service.deleting) {
            let message = format!("service {} has taken over {frontend}", service.spec.name);
            step.service_event(EventSeverity::Info, "TrafficMoved", &service, message);
        }
    }
}

/// Stores the service again, which updates its endpoints and wakes the planner. The time for which its rollout was held
/// does not count toward the progress deadline.
fn touch(step: &mut ApplyContext<'_>, id: ServiceId) {
    let Some(service) = step.state.service(id).cloned() else { return };
    let changed_at = step.state.time;
    let renew =
        |rollout: Rollout| if rollout.is_in_progress() { Rollout { changed_at, ..rollout } } else { rollout };
    step.put_service(Service { rollout: service.rollout.clone().map(renew), ..Service::clone(&service) });
}
