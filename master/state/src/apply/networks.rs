//! Applies network commands, and assigns addresses when instances are placed.
//!
//! Invariant: a block belongs to one node, and an instance's address is in a block of its node.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use skein_common::{
    NodeId, Violations, cluster::NetworkMode, event::EventReason, instance::Instance, node::Node,
    routed::NetworkStatus, service::ServiceSpec,
};

use super::{ApplyCommandResult, ApplyContext, node_available};
use crate::{
    ClusterState,
    command::{CommandOutcome, ObjectKind, Precondition, Rejection, validation},
    networks::{
        CreatedNetwork, NetworkCommand,
        addresses::{block_of, held_address},
    },
    owners::{NameKind, Owner},
    state::tunnel_facts::TunnelFact,
};

pub(super) fn apply(step: &mut ApplyContext<'_>, command: &NetworkCommand) -> ApplyCommandResult {
    match command {
        NetworkCommand::Create { name, internal, stacks } => create(step, name, *internal, stacks)?,
        NetworkCommand::Delete { name } => delete(step, name)?,
        NetworkCommand::Report { node, incarnation, status } => {
            report(step, *node, *incarnation, status.as_ref())?;
        }
    }
    Ok(CommandOutcome::Done)
}

fn create(
    step: &mut ApplyContext<'_>,
    name: &str,
    internal: bool,
    stacks: &BTreeSet<String>,
) -> Result<(), Rejection> {
    if step.state.network(name).is_some() {
        return Err(Rejection::AlreadyExists { kind: ObjectKind::Network, name: name.to_owned() });
    }
    step.state.created_networks.insert(name.to_owned(), CreatedNetwork { internal });
    let owner = Owner { stacks: stacks.clone(), retained_since: Some(step.state.revision) };
    step.state.retained_owners.0.insert((NameKind::Network, name.to_owned()), owner);
    step.inform(EventReason::NetworkCreated, format!("network {name} created"));
    Ok(())
}

fn delete(step: &mut ApplyContext<'_>, name: &str) -> Result<(), Rejection> {
    let missing = || Rejection::NotFound { kind: ObjectKind::Network, id: name.to_owned() };
    let users = step.state.network(name).ok_or_else(missing)?.services;
    if let Some(users) = some_names(users.iter().map(|service| service.spec.name.clone())) {
        let message = format!("network {name} is used by {users}: remove these services from it first");
        return Precondition::InUse.reject(message);
    }
    step.state.created_networks.remove(name);
    step.state.retained_owners.0.remove(&(NameKind::Network, name.to_owned()));
    step.inform(EventReason::NetworkDeleted, format!("network {name} deleted"));
    Ok(())
}

/// Returns `a, b, c and 4 more`, or `None` if there are no names.
pub(super) fn some_names(names: impl Iterator<Item = String>) -> Option<String> {
    const SHOWN: usize = 3;
    let names = Vec::from_iter(names.collect::<BTreeSet<_>>());
    match names.len() {
        0 => None,
        1..=SHOWN => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..SHOWN].join(", "), count - SHOWN)),
    }
}

fn report(
    step: &mut ApplyContext<'_>,
    id: NodeId,
    incarnation: u64,
    status: Option<&NetworkStatus>,
) -> Result<(), Rejection> {
    let node = step.state.node(id).filter(|node| node.incarnation == incarnation);
    let Some(node) = node.filter(|_| step.state.network_mode() != NetworkMode::HostPorts) else {
        return Ok(());
    };
    let key_of = |node: &Node| node.network.status.as_ref().map(|status| status.key);
    let mut node = Node::clone(node);
    if let Some(key) = status.map(|status| status.key).filter(|key| key_of(&node) != Some(*key)) {
        // WireGuard identifies a peer by its key, so a duplicate would take over the other node's traffic.
        if let Some(other) = step.state.first_node_with(TunnelFact::Key(key)) {
            return Precondition::NodeConflict.reject(format!(
                "node {} has the same tunnel key: do not copy data directories",
                step.state.node_name(other)
            ));
        }
        node.network.has_old_key = false;
    }
    let had_problem = node.network.problem().is_some();
    node.network.status = status.cloned();
    if node.network.blocks.is_empty() {
        node.network.blocks.extend(step.state.free_block());
    }
    let is_available = had_problem && node.network.problem().is_none() && step.state.routes_new_specs();
    step.put_node(node);
    if is_available {
        node_available::apply(step, id, "has set up its network");
    }
    Ok(())
}

/// Gives a first block to the nodes that have none.
pub(super) fn assign_first_blocks(step: &mut ApplyContext<'_>) {
    let waiting =
        step.state.nodes().filter(|node| node.network.status.is_some() && node.network.blocks.is_empty());
    for node in waiting.map(|node| node.id).collect::<Vec<_>>() {
        let Some(block) = step.state.free_block() else { return };
        claim_block(step, node, block.base());
    }
}

/// Makes all nodes replace their tunnel keys.
pub(super) fn expire_keys(step: &mut ApplyContext<'_>) {
    for node in step.state.nodes.clone().values().filter(|node| node.network.status.is_some()) {
        let mut node = Node::clone(node);
        node.network.has_old_key = true;
        step.put_node(node);
    }
}

/// Fills in the parts of a spec that come from the cluster's mode and from external networks.
pub(super) fn resolve(state: &ClusterState, spec: &Arc<ServiceSpec>) -> Result<Arc<ServiceSpec>, Rejection> {
    let (mut networking, mut found) = (spec.networking.clone(), Violations::default());
    networking.routed = state.routes_new_specs();
    for (position, attachment) in networking.networks.iter_mut().enumerate().filter(|(_, one)| one.external) {
        let name = &attachment.name;
        match state.network(name) {
            Some(network) => attachment.internal = network.internal,
            None if state.network_mode() == NetworkMode::HostPorts => {}
            None => found.add(
                format!("spec.networking.networks[{position}].name"),
                format!(
                    "the external network {name} does not exist: check the name with skein network ls, or create it with skein network create {name}"
                ),
            ),
        }
    }
    validation::refuse(found)?;
    let mut spec = spec.clone();
    if spec.networking != networking {
        Arc::make_mut(&mut spec).networking = networking;
    }
    Ok(spec)
}

/// Gives an instance that was just placed an address instead of dynamic host ports, if its spec is routed.
pub(super) fn assign_address(step: &mut ApplyContext<'_>, instance: &mut Instance) {
    let is_routed = step.state.spec_of(instance).is_some_and(|spec| spec.networking.needs_addresses());
    let Some(node) = instance.node.filter(|_| is_routed).and_then(|node| step.state.node(node)) else {
        return;
    };
    let (node, Some(address)) = (node.id, step.state.choose_address(node, instance)) else { return };
    instance.address = Some(address);
    instance.ports.retain(|port| port.public);
    claim_block(step, node, address);
}

/// Reserves the address of an adopted instance. A restored record with the same address has ended since the backup.
pub(super) fn adopt_address(step: &mut ApplyContext<'_>, instance: &Instance) {
    let Some((node, address)) = instance.node.zip(instance.address) else { return };
    let ended = step
        .state
        .instances_on(node)
        .find(|other| held_address(other) == Some(address))
        .map(|other| other.id);
    if let Some(ended) = ended {
        step.drop_instance(ended);
    }
    claim_block(step, node, address);
}

fn claim_block(step: &mut ApplyContext<'_>, node: NodeId, address: Ipv4Addr) {
    let block = block_of(address);
    if let Some(node) = step.state.node(node).filter(|node| !node.network.blocks.contains(&block)) {
        let mut node = Node::clone(node);
        node.network.blocks.push(block);
        step.put_node(node);
    }
}
