//! Applies changes to the network settings, including the steps of the switch to routed networks and back.
//!
//! Invariant: a step is accepted only when the previous one has taken effect, so every reachable instance is of a kind
//! that the mode supports.

use std::sync::Arc;

use skein_common::{
    cluster::{NetworkMode, NetworkingConfig},
    event::EventReason,
    instance::Instance,
    node::{Liveness, Node},
    routed::NodeNetwork,
    service::rollout::Rollout,
};

use crate::{
    ClusterState,
    apply::{
        ApplyContext,
        networks::{assign_first_blocks, some_names},
        precondition,
        workloads::generation,
    },
    command::{Precondition, Rejection},
    networks::addresses::held_address,
    state::Service,
};

/// Rejects settings that would cut off running instances. [`Precondition::Busy`] means that waiting can help.
pub(super) fn check(state: &ClusterState, new: &NetworkingConfig) -> Result<(), Rejection> {
    check_ranges(state, new)?;
    let (from, to) = (state.network_mode(), new.mode());
    if let Some(mirror) = state.volumes().mirrors().next().filter(|_| to < from || !new.encryption()) {
        let message = format!("the replicated {} must stay in the encrypted tunnel", mirror.describe());
        return Precondition::InUse.reject(message);
    }
    if from == to {
        return Ok(());
    }
    let refuse = |kind, reason: String| Err(precondition(kind, format!("cannot switch to {to}: {reason}")));
    if let Some(seal) = state.seals().next() {
        let reason = format!("only routed networks isolate the copy {0}: run skein stack rm {0}", seal.stack);
        return refuse(Precondition::InUse, reason);
    }
    if (from as u8).abs_diff(to as u8) > 1 && !state.services.is_empty() {
        return refuse(
            Precondition::WrongMode,
            format!("the mode is {from}; use skein network switch, which takes the steps in between"),
        );
    }
    if (from, to) == (NetworkMode::Prepared, NetworkMode::Shared) {
        let mut nodes = state.nodes().filter(|node| node.liveness != Liveness::Down);
        if let Some((node, problem)) = nodes.find_map(|node| Some((node, node.network.problem()?))) {
            return refuse(Precondition::Busy, format!("node {}: {problem}", node.description.name));
        }
        // A new generation would spread a version that the user has held back.
        if let Some(names) = names(state.services().filter(|service| is_held(service))) {
            return refuse(Precondition::InUse, format!("finish or roll back the rollouts of {names}"));
        }
    }
    if matches!(to, NetworkMode::HostPorts | NetworkMode::Routed) {
        let routed = to == NetworkMode::Routed;
        let behind: Vec<_> =
            state.services().filter(|service| !has_switched(state, service, routed)).collect();
        let stuck = behind
            .iter()
            .copied()
            .filter(|one| !one.deleting && (is_held(one) || one.spec.networking.routed != routed));
        if let Some(names) = names(stuck) {
            return refuse(
                Precondition::InUse,
                format!(
                    "the rollouts of {names} have stopped: resume or promote them, or deploy these services again"
                ),
            );
        }
        if let Some(names) = names(behind.into_iter()) {
            return refuse(
                Precondition::Busy,
                format!("the instances of {names} have not all been replaced"),
            );
        }
    }
    Ok(())
}

fn names<'a>(services: impl Iterator<Item = &'a Arc<Service>>) -> Option<String> {
    some_names(services.map(|service| service.spec.name.clone()))
}

fn is_held(service: &Service) -> bool {
    service.rollout.as_ref().is_some_and(Rollout::is_waiting_for_user)
}

/// Whether all instances that the service has or can still create are of the wanted kind. Those on a node that is down
/// are replaced when it returns.
fn has_switched(state: &ClusterState, service: &Service, routed: bool) -> bool {
    let differs = |instance: &Arc<Instance>| {
        state.spec_of(instance).is_some_and(|spec| match instance.node {
            None => spec.networking.routed != routed,
            Some(_) => {
                instance.occupies().is_some()
                    && (instance.address.is_some() || spec.networking.uses_host()) != routed
            }
        })
    };
    // A rollout that is paused later creates instances of the generation that it replaces.
    let held = service
        .rolls_out_from()
        .or_else(|| service.held_generation())
        .and_then(|generation| state.spec(service.id, generation));
    held.into_iter().chain([&service.spec]).all(|spec| spec.networking.routed == routed)
        && !state.instances_of(service.id).filter(|instance| !state.is_out_of_reach(instance)).any(differs)
}

fn check_ranges(state: &ClusterState, new: &NetworkingConfig) -> Result<(), Rejection> {
    if new.mode() == NetworkMode::HostPorts {
        return Ok(());
    }
    let services = new.service_addresses();
    if let Some(range) = new.instance_addresses().iter().find(|range| range.overlaps(services)) {
        return Precondition::InUse.reject(format!(
            "networking.instance_addresses ({range}) overlaps networking.service_addresses ({services})"
        ));
    }
    let current = state.settings.config.networking.instance_addresses();
    if !new.instance_addresses().starts_with(current)
        && state.instances().any(|one| held_address(one).is_some())
    {
        let current: Vec<_> = current.iter().map(ToString::to_string).collect();
        return Precondition::InUse.reject(format!(
            "networking.instance_addresses must begin with {} while instances have addresses",
            current.join(",")
        ));
    }
    Ok(())
}

/// Brings nodes and services in line with the settings that have just replaced `before`.
pub(super) fn follow(step: &mut ApplyContext<'_>, before: &NetworkingConfig) {
    let mode = step.state.network_mode();
    let ranges = step.state.settings.config.networking.instance_addresses();
    if mode == NetworkMode::HostPorts || !ranges.starts_with(before.instance_addresses()) {
        release_addresses(step);
    }
    assign_first_blocks(step);
    if mode == before.mode() {
        return;
    }
    let routed = step.state.routes_new_specs();
    for service in step.state.services.clone().values().filter(|one| one.spec.networking.routed != routed) {
        let mut spec = service.spec.clone();
        Arc::make_mut(&mut spec).networking.routed = routed;
        // A new generation would run a job again. Its running instances finish as they are.
        let switched = if spec.mode.is_job() || service.deleting {
            Service { spec, ..Service::clone(service) }
        } else {
            // Dependencies and `pre_start` steps that are already satisfied are not repeated.
            generation::begin(step, service, spec, false).with_wait_of(service)
        };
        step.put_service(switched);
    }
    step.inform(EventReason::NetworkModeChanged, format!("the network mode is {mode}"));
}

fn release_addresses(step: &mut ApplyContext<'_>) {
    for node in step.state.nodes.clone().values().filter(|node| !node.network.is_unused()) {
        let network = match step.state.network_mode() {
            NetworkMode::HostPorts => NodeNetwork::default(),
            _ => NodeNetwork { blocks: Vec::new(), ..node.network.clone() },
        };
        step.put_node(Node { network, ..Node::clone(node) });
    }
    for instance in step.state.instances.clone().values().filter(|instance| instance.address.is_some()) {
        step.put_instance(Instance { address: None, ..Instance::clone(instance) });
    }
}
