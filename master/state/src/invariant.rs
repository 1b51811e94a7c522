//! Checks the invariants that every state must satisfy, using only the objects.
//!
//! The checks serve tests, the simulator and diagnostics. The masters do not need them to make decisions.
//!
//! Invariant: nothing here uses the code that maintains the indexes.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    InstanceId, NodeId, Resources, ServiceId,
    instance::{DesiredState, Instance, InstancePhase, Slot},
    placement::WHOLE_MILLIS,
    service::{PortPublishing, Protocol, Route, ScheduleState},
};

use crate::{
    apply::MAX_EVENTS,
    state::{ClusterState, Service, StateIndexes, tunnel_facts::tunnel_facts},
};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvariantViolation {
    #[error("index {name} is inconsistent with the objects")]
    Index { name: &'static str },
    #[error("{kind} {name:?} belongs to two objects")]
    SharedName { kind: &'static str, name: String },
    #[error("slot {slot} of service {service} has live instances {first} and {second}")]
    TwoLive { service: ServiceId, slot: Slot, first: InstanceId, second: InstanceId },
    #[error("instance {instance} is on node {node}, which does not exist")]
    UnknownNode { instance: InstanceId, node: NodeId },
    #[error("the address of instance {instance} is in no block of its node")]
    UnroutedAddress { instance: InstanceId },
    #[error("instance {instance} runs a spec that is not stored")]
    UnknownSpec { instance: InstanceId },
    #[error("instance {instance} outlives its service without having been lost")]
    Orphan { instance: InstanceId },
    #[error("instance {instance} is {phase} and its node is {node:?}")]
    PhaseWithoutNode { instance: InstanceId, phase: InstancePhase, node: Option<NodeId> },
    #[error("instance {instance} was never placed and is no longer desired, but is still stored")]
    Useless { instance: InstanceId },
    #[error("unused specs are still stored: {count}")]
    UnusedSpecs { count: usize },
    #[error("events {first}..={last} are not a contiguous sequence of {count}")]
    Events { first: u64, last: u64, count: usize },
    #[error("node {node}: {reserved:?} reserved of {allocatable:?}")]
    Overcommitted { node: NodeId, reserved: Resources, allocatable: Resources },
    #[error("{address}: port {port}/{protocol} is used by {first} and {second}")]
    PortShared { address: String, protocol: Protocol, port: u16, first: InstanceId, second: InstanceId },
    #[error("node {node}: {millis} thousandths of {name} {device} are allocated")]
    DeviceShared { node: NodeId, name: String, device: u16, millis: u32 },
    #[error("instance {placed} was placed while {before} in the same slot may still be running")]
    PlacedTooEarly { placed: InstanceId, before: InstanceId },
    #[error("run {run} outlives its parent service")]
    RunWithoutOwner { run: ServiceId },
    #[error("service {service} must have either a schedule or its own run, but not both")]
    ScheduleAndRun { service: ServiceId },
    #[error("service {service} is released, but is blocked or has pending steps")]
    ReleasedTooEarly { service: ServiceId },
    #[error("{what} of {object} went backward")]
    WentBack { what: &'static str, object: String },
}

/// Checks the invariants that apply to every state.
#[must_use]
pub fn check(state: &ClusterState) -> Vec<InvariantViolation> {
    let mut broken = Vec::new();
    check_index(state, &mut broken);
    check_names(state, &mut broken);
    check_addresses(state, &mut broken);
    check_slots(state, &mut broken);
    check_instances(state, &mut broken);
    check_specs(state, &mut broken);
    check_runs(state, &mut broken);
    check_waits(state, &mut broken);
    check_events(state, &mut broken);
    broken
}

/// Checks that no node is overcommitted, because the planner never places more than a node can run. The rule does not
/// apply after a node has shrunk or moved to the address of another node.
#[must_use]
pub fn check_capacity(state: &ClusterState) -> Vec<InvariantViolation> {
    let mut broken = Vec::new();
    for node in state.nodes() {
        let (reserved, allocatable) = (state.reserved(node.id), node.allocatable());
        if allocatable.lacking(reserved).is_some() {
            broken.push(InvariantViolation::Overcommitted { node: node.id, reserved, allocatable });
        }
        let mut shares: BTreeMap<(&str, u16), u32> = BTreeMap::new();
        let there = state.instances_on(node.id).filter(|instance| instance.occupies().is_some());
        for share in there.flat_map(|instance| &instance.devices) {
            *shares.entry((&share.name, share.device)).or_default() += u32::from(share.millis);
        }
        let over = shares.into_iter().filter(|(_, millis)| *millis > u32::from(WHOLE_MILLIS));
        broken.extend(over.map(|((name, device), millis)| InvariantViolation::DeviceShared {
            node: node.id,
            name: name.to_owned(),
            device,
            millis,
        }));
    }
    for &((protocol, port), id) in &state.index.ingress_ports {
        let runs = state.service(id).is_some_and(|one| !one.is_stopped() && !one.has_closed_ports());
        if runs && state.ingress_owner(protocol, port) != Some(id) {
            broken.push(InvariantViolation::SharedName { kind: "port", name: format!("{port}/{protocol}") });
        }
    }
    for (address, used) in &state.index.host_ports {
        let used: Vec<_> = used.iter().copied().collect();
        for pair in used.windows(2) {
            let ((protocol, port, first), (protocol2, port2, second)) = (pair[0], pair[1]);
            if (protocol, port) == (protocol2, port2) {
                broken.push(InvariantViolation::PortShared {
                    address: address.clone(),
                    protocol,
                    port,
                    first,
                    second,
                });
            }
        }
    }
    broken
}

/// Checks the invariants that apply between a state and a later one.
#[must_use]
pub fn check_step(before: &ClusterState, after: &ClusterState) -> Vec<InvariantViolation> {
    let mut broken = Vec::new();
    let mut forward = |holds: bool, what: &'static str, object: &dyn std::fmt::Display| {
        if !holds {
            broken.push(InvariantViolation::WentBack { what, object: object.to_string() });
        }
    };
    forward(before.revision <= after.revision, "revision", &"the cluster");
    forward(before.time <= after.time, "time", &"the cluster");
    forward(before.last_event <= after.last_event, "last event", &"the cluster");
    for (old, new) in before.instances().filter_map(|old| Some((old, after.instance(old.id)?))) {
        forward(old.observed.clock() <= new.observed.clock(), "progress", &old.id);
        forward(old.desired <= new.desired || old.is_warm(), "desired", &old.id);
        forward(!old.lost || new.lost || new.desired == DesiredState::Run, "lost", &old.id);
        forward(old.node.is_none() || old.node == new.node, "node", &old.id);
        forward(
            (old.service, old.slot, old.generation) == (new.service, new.slot, new.generation),
            "slot",
            &old.id,
        );
        let revived =
            old.observed.progress.phase.is_terminal() && old.observed.progress != new.observed.progress;
        forward(!revived, "terminal phase", &old.id);
    }
    broken.extend(after.instances().filter_map(|new| placed_too_early(before, after, new)));
    let mut forward = |holds: bool, what: &'static str, object: &dyn std::fmt::Display| {
        if !holds {
            broken.push(InvariantViolation::WentBack { what, object: object.to_string() });
        }
    };
    for (old, new) in before.services().filter_map(|old| Some((old, after.service(old.id)?))) {
        forward(old.generation <= new.generation, "generation", &old.id);
        forward(!old.deleting || new.deleting || old.pruned, "deleting", &old.id);
        let decided = |service: &Service| service.schedule.map(ScheduleState::decided);
        forward(new.schedule.is_none() || decided(old) <= decided(new), "schedule", &old.id);
        // A start waits for the dependencies again, unless the service still runs. Version 0.4 stops a service by
        // scaling it to zero.
        let is_start = !new.is_stopped()
            && !after.instances_of(new.id).any(|one| one.is_live() && one.node.is_some())
            && (old.is_stopped() || (old.spec.replicas() == Some(0) && new.spec.replicas() > Some(0)));
        let waits_again =
            !old.is_waiting() && new.is_waiting() && old.generation == new.generation && !is_start;
        forward(!waits_again, "release", &old.id);
    }
    for (old, new) in before.nodes().filter_map(|old| Some((old, after.node(old.id)?))) {
        forward(old.incarnation <= new.incarnation, "incarnation", &old.id);
    }
    broken
}

/// Stop-first: an instance may be placed only when all others in its slot have terminated or were lost with their node.
fn placed_too_early(
    before: &ClusterState,
    after: &ClusterState,
    new: &Instance,
) -> Option<InvariantViolation> {
    let was_placed = before.instance(new.id).is_some_and(|old| old.node.is_some());
    if was_placed || new.node.is_none() {
        return None;
    }
    let other = after
        .instances()
        .filter(|other| (other.service, other.slot) == (new.service, new.slot) && other.id != new.id)
        .filter(|other| Some(other.id) != new.beside)
        .find(|other| other.occupies().is_some() && !other.lost)?;
    Some(InvariantViolation::PlacedTooEarly { placed: new.id, before: other.id })
}

fn check_addresses(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let (mut blocks, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for block in state.nodes().flat_map(|node| &node.network.blocks).filter(|block| !blocks.insert(**block)) {
        broken.push(InvariantViolation::SharedName { kind: "block", name: block.to_string() });
    }
    for instance in state.instances() {
        let Some((node, address)) = instance.occupies().zip(instance.address) else { continue };
        if !addresses.insert(address) {
            broken.push(InvariantViolation::SharedName { kind: "address", name: address.to_string() });
        }
        if !state
            .node(node)
            .is_some_and(|node| node.network.blocks.iter().any(|block| block.contains(address)))
        {
            broken.push(InvariantViolation::UnroutedAddress { instance: instance.id });
        }
    }
}

fn check_index(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let (kept, told) = (&state.index, recompute(state));
    for (name, equal) in [
        ("services_by_name", kept.services_by_name == told.services_by_name),
        ("services_by_stack", kept.services_by_stack == told.services_by_stack),
        ("nodes_by_name", kept.nodes_by_name == told.nodes_by_name),
        ("blocks", kept.blocks == told.blocks),
        ("blocks_before_gaps", kept.blocks_before_gaps == told.blocks_before_gaps),
        ("tunnel_facts", kept.tunnel_facts == told.tunnel_facts),
        ("balancers", kept.balancers == told.balancers),
        ("ingress_ports", kept.ingress_ports == told.ingress_ports),
        ("routes", kept.routes == told.routes),
        ("repelling", kept.repelling == told.repelling),
        ("runs", kept.runs == told.runs),
        ("waiting", kept.waiting == told.waiting),
        ("spec_users", kept.spec_users == told.spec_users),
        ("slots", kept.slots == told.slots),
        ("on_node", kept.on_node == told.on_node),
        ("stopping", kept.stopping == told.stopping),
        ("stopping_services", kept.stopping_services == told.stopping_services),
        ("pending", kept.pending == told.pending),
        ("occupancy", kept.occupancy == told.occupancy),
        ("host_ports", kept.host_ports == told.host_ports),
        ("requests_by_time", kept.requests_by_time == told.requests_by_time),
    ] {
        if !equal {
            broken.push(InvariantViolation::Index { name });
        }
    }
}

fn recompute(state: &ClusterState) -> StateIndexes {
    let mut index = StateIndexes {
        services_by_name: state.services().map(|service| (service.spec.name.clone(), service.id)).collect(),
        services_by_stack: state.services().map(|one| (one.spec.stack().to_owned(), one.id)).collect(),
        nodes_by_name: state.nodes().map(|node| (node.description.name.clone(), node.id)).collect(),
        blocks: state.nodes().flat_map(|node| node.network.blocks.iter().copied()).collect(),
        slots: state.instances().map(|i| (i.service, i.slot, i.id)).collect(),
        on_node: state.instances().filter_map(|i| Some((i.node?, i.id))).collect(),
        requests_by_time: state.requests.iter().map(|(id, request)| (request.at, id.clone())).collect(),
        tunnel_facts: state.nodes().flat_map(|node| tunnel_facts(node)).collect(),
        balancers: state.nodes().filter(|node| node.has_live_balancer()).map(|node| node.id).collect(),
        ..StateIndexes::default()
    };
    index.blocks_before_gaps =
        index.blocks.iter().copied().filter(|block| !index.blocks.contains(&block.neighbor(1))).collect();
    for service in state.services() {
        index.stopping_services.extend(service.is_stopping().then_some(service.id));
        index.runs.extend(service.owner.map(|owner| (owner, service.id)));
        let awaited = service.spec.depends_on.iter().filter(|_| service.is_waiting());
        index.waiting.extend(awaited.map(|dependency| (dependency.service.clone(), service.id)));
        for rule in service.spec.placement.affinities.iter().filter(|rule| rule.is_required_away()) {
            index.repelling.entry(rule.service.clone()).or_default().insert(service.id);
        }
        if service.pruned {
            continue;
        }
        for port in &service.spec.ports {
            if let PortPublishing::Ingress { port: Some(number) } = port.publish {
                index.ingress_ports.insert(((port.protocol, number), service.id));
            }
        }
        for (key, has_tls) in service.spec.routes.iter().flat_map(Route::claimed_keys) {
            index.routes.insert(key, (service.id, has_tls));
        }
    }
    for instance in state.instances() {
        *index.spec_users.entry((instance.service, instance.generation)).or_default() += 1;
        if instance.node.is_none() && instance.desired == DesiredState::Run {
            index.pending.insert(instance.id);
        }
        let Some(node) = instance.occupies() else { continue };
        if instance.desired > DesiredState::Run {
            index.stopping.insert((node, instance.id));
        }
        let occupancy = index.occupancy.entry(node).or_default();
        occupancy.reserved = occupancy.reserved.saturating_add(state.reservation(instance));
        occupancy.expected = occupancy.expected.saturating_add(state.expected_size(instance));
        occupancy.instances += 1;
        occupancy.pids += state.spec_of(instance).and_then(|spec| spec.resources.pids).map_or(0, u64::from);
        let Some(node) = state.node(node) else { continue };
        for port in &instance.ports {
            let used = index.host_ports.entry(node.description.address.clone()).or_default();
            used.insert((port.protocol, port.host_port, instance.id));
        }
    }
    index
}

fn check_names(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let mut seen = BTreeSet::new();
    for service in state.services().filter(|service| !seen.insert(service.spec.name.clone())) {
        broken.push(InvariantViolation::SharedName { kind: "service name", name: service.spec.name.clone() });
    }
    let mut seen = BTreeSet::new();
    for node in state.nodes().filter(|node| !seen.insert(node.description.name.clone())) {
        broken
            .push(InvariantViolation::SharedName { kind: "node name", name: node.description.name.clone() });
    }
}

/// A slot has at most one live instance, plus one that was started alongside it.
fn check_slots(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let mut live: BTreeMap<_, Vec<&Instance>> = BTreeMap::new();
    for instance in state.instances().filter(|instance| instance.is_live()) {
        live.entry((instance.service, instance.slot)).or_default().push(instance);
    }
    for ((service, slot), sharing) in live {
        for pair in sharing.windows(2) {
            let related = pair[0].beside == Some(pair[1].id) || pair[1].beside == Some(pair[0].id);
            if sharing.len() > 2 || !related {
                broken.push(InvariantViolation::TwoLive {
                    service,
                    slot,
                    first: pair[0].id,
                    second: pair[1].id,
                });
            }
        }
    }
}

fn check_instances(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    for instance in state.instances() {
        let (id, phase) = (instance.id, instance.observed.progress.phase);
        if let Some(node) = instance.node.filter(|node| state.node(*node).is_none()) {
            broken.push(InvariantViolation::UnknownNode { instance: id, node });
        }
        if state.spec_of(instance).is_none() {
            broken.push(InvariantViolation::UnknownSpec { instance: id });
        }
        if state.service(instance.service).is_none() && !instance.lost {
            broken.push(InvariantViolation::Orphan { instance: id });
        }
        if (phase == InstancePhase::Pending) != instance.node.is_none() {
            broken.push(InvariantViolation::PhaseWithoutNode { instance: id, phase, node: instance.node });
        }
        if instance.node.is_none() && instance.desired != DesiredState::Run {
            broken.push(InvariantViolation::Useless { instance: id });
        }
    }
}

fn check_specs(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let held =
        state.services().flat_map(|service| service.stored_generations().map(|kept| (service.id, kept)));
    let run = state.instances().map(|instance| (instance.service, instance.generation));
    let used: BTreeSet<_> = held.chain(run).collect();
    let count = state.specs.keys().filter(|key| !used.contains(key)).count();
    if count > 0 {
        broken.push(InvariantViolation::UnusedSpecs { count });
    }
}

/// A job has either a run or a schedule that creates runs. A run of a schedule has an owner.
fn check_runs(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    for service in state.services() {
        if service.owner.is_some_and(|owner| state.service(owner).is_none()) {
            broken.push(InvariantViolation::RunWithoutOwner { run: service.id });
        }
        let has_schedule = service.schedule.is_some();
        let expected = (service.spec.schedule.is_some(), service.spec.mode.is_job() && !has_schedule);
        if (has_schedule, service.job.is_some()) != expected {
            broken.push(InvariantViolation::ScheduleAndRun { service: service.id });
        }
    }
}

fn check_waits(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let released = state.services().filter(|service| !service.is_waiting() && service.wait().is_some());
    broken.extend(released.map(|service| InvariantViolation::ReleasedTooEarly { service: service.id }));
}

fn check_events(state: &ClusterState, broken: &mut Vec<InvariantViolation>) {
    let count = state.events.len();
    let first = state.events.get_min().map_or(state.last_event + 1, |(sequence, _)| *sequence);
    let last = state.last_event;
    let whole = u64::try_from(count).is_ok_and(|count| first + count == last + 1);
    if !whole || count > MAX_EVENTS {
        broken.push(InvariantViolation::Events { first, last, count });
    }
}
