//! Records what outlives the instance of a project: its container, and the evidence that its service is a server.

use skein_common::instance::{Instance, InstanceCause, InstancePhase, ObservedState, PortBinding};

use crate::{
    apply::{ApplyContext, jobs::scheduled_jobs, workloads::stops},
    command::DependencyRelease,
    state::{ClusterState, Service},
};

/// Lets an instance that is being placed continue in its predecessor's container.
pub(in crate::apply) fn inherit(state: &ClusterState, instance: &mut Instance) {
    let donor = state.container_donor(instance.service, instance.slot, instance.generation);
    let donor = donor
        .filter(|one| instance.lineage.is_none() && one.node == instance.node && one.occupies().is_none());
    let Some((donor, node)) = donor.zip(instance.node.and_then(|id| state.node(id))) else { return };
    instance.lineage = donor.lineage.or(Some(donor.id));
    // A container's host ports cannot change. After a rejection, another process may have one of them.
    let is_free = |port: &PortBinding| {
        !state.host_port_in_use(&node.description.address, port.protocol, port.host_port)
    };
    if donor.observed.progress.phase != InstancePhase::Rejected && donor.ports.iter().all(is_free) {
        instance.ports.clone_from(&donor.ports);
    }
}

/// Starts a stopped service whose container a user has started. As in Docker, it does not wait for its dependencies.
pub(in crate::apply) fn follow_start(
    step: &mut ApplyContext<'_>,
    before: &ObservedState,
    instance: &Instance,
) {
    let is_started =
        |observed: &ObservedState| observed.reported_cause == Some(InstanceCause::StartedInDocker);
    if is_started(&instance.observed)
        && !is_started(before)
        && step.state.may_resume_in(instance)
        && let Some(generation) = step.state.service(instance.service).map(|one| one.generation)
        && stops::resume(step, instance.service).is_ok()
    {
        scheduled_jobs::release(step, DependencyRelease { service: instance.service, generation });
    }
}

/// Remembers a server, so that its next instance is restarted even if it fails before it listens.
pub(in crate::apply) fn record_server(step: &mut ApplyContext<'_>, instance: &Instance) {
    if instance.observed.has_served
        && let Some(service) = step.state.service(instance.service).filter(|one| !one.lifecycle.has_served)
        && step
            .state
            .spec_of(instance)
            .is_some_and(|own| own.container.has_command_of(&service.spec.container))
    {
        let mut service = Service::clone(service);
        service.lifecycle.has_served = true;
        step.put_service(service);
    }
}
