//! Applies the node descriptions that agents send in Hello, and users' changes to nodes.
//!
//! Invariant: a name belongs to one node id until that node is deleted. A Hello never lowers the incarnation. It counts
//! as a heartbeat, so it makes the node Ready.

pub(in crate::apply) mod liveness;
pub(in crate::apply) mod withdrawal;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{
    NodeId, Revision,
    event::{EventReason, EventSeverity},
    instance::Slot,
    node::{Availability, Liveness, Node, NodeDescription},
    routed::NodeNetwork,
};

use super::{maintenance, pool_nodes, pool_verification};
use crate::{
    apply::{
        ApplyCommandResult, ApplyContext,
        access::{self, node_keys},
        check_etag,
        instances::observe::progress::{self, ProgressEvent, ProgressOutcome},
        jobs::job,
        networks, node_available,
        volumes::{lost_data, mirrors, volume_tasks},
    },
    command::{CommandOutcome, ObjectKind, Precondition, Rejection, validation},
    state::{ClusterState, volumes},
    storage::volume_tasks::{VolumeEffect, VolumeUpdate},
};

pub(in crate::apply) fn register(
    step: &mut ApplyContext<'_>,
    id: NodeId,
    description: &Arc<NodeDescription>,
    incarnation: u64,
    replaces: Option<NodeId>,
) -> ApplyCommandResult {
    // For old logs, see `validation`.
    validation::refuse(validation::node_description(description))?;
    let known = step.state.nodes.get(&id).cloned();
    let predecessor =
        step.state.node_by_name(&description.name).cloned().filter(|owner| {
            known.is_none() && replaces == Some(owner.id) && owner.liveness == Liveness::Down
        });
    if let Some(predecessor) = predecessor {
        replace_node(step, &predecessor, id, description, incarnation);
        return Ok(CommandOutcome::Node(id));
    }
    check_name_is_free(step.state, id, &description.name)?;
    match known {
        None => join(step, id, description, incarnation),
        Some(node) if incarnation < node.incarnation => {
            return Precondition::NodeConflict.reject(format!(
                "node {} is already registered with incarnation {}, which is newer than {incarnation}: two agents share a data directory, or the directory was restored from a copy",
                node.description.name, node.incarnation
            ));
        }
        Some(node) if incarnation == node.incarnation && is_elsewhere(&node.description, description) => {
            return Precondition::NodeConflict.reject(format!(
                "node {} at {} is already registered with incarnation {incarnation}: two agents have copies of the same data directory; delete one of the copies",
                node.description.name, node.description.address
            ));
        }
        Some(node) => rejoin(step, &node, description, incarnation),
    }
    Ok(CommandOutcome::Node(id))
}

/// Whether the name or the address differs. An agent that restarts with a new one also has a higher incarnation, so a
/// difference at the same incarnation means two agents.
fn is_elsewhere(known: &NodeDescription, told: &NodeDescription) -> bool {
    (&known.name, &known.address) != (&told.name, &told.address)
}

fn join(step: &mut ApplyContext<'_>, id: NodeId, description: &NodeDescription, incarnation: u64) {
    let node = Node {
        id,
        description: description.clone(),
        labels: BTreeMap::new(),
        availability: pool_nodes::initial_availability(step.state, description),
        drain_by: None,
        network: NodeNetwork::default(),
        maintenance: Box::default(),
        missing_devices: [].into(),
        liveness: Liveness::Ready,
        liveness_at: step.state.time,
        liveness_reason: String::new(),
        withdrawn: None,
        incarnation,
        created_at: step.state.time,
        created_revision: step.state.revision,
        modified_revision: step.state.revision,
        user_revision: step.state.revision,
    };
    let message = format!("node {} joined at {}", description.name, description.address);
    step.put_node(node.clone());
    step.node_event(EventSeverity::Info, EventReason::NodeJoined, &node, message);
    lost_data::on_node_joined(step, &node);
    node_available::apply(step, id, "joined");
}

/// The same machine has a new id. User settings for the node and its local volumes are kept. Its instances are
/// replaced.
fn replace_node(
    step: &mut ApplyContext<'_>,
    before: &Node,
    id: NodeId,
    description: &NodeDescription,
    incarnation: u64,
) {
    forget_instances(step, before.id);
    step.state.move_pins(before.id, id);
    mirrors::rename_node(step, before.id, id);
    step.drop_node(before.id);
    node_keys::revoke_replaced(step, before.id);
    let node = Node {
        id,
        description: description.clone(),
        liveness: Liveness::Ready,
        liveness_at: step.state.time,
        liveness_reason: String::new(),
        incarnation,
        created_at: step.state.time,
        created_revision: step.state.revision,
        ..before.clone()
    };
    step.put_node(node.clone());
    // Its volumes are back, but operations know it by its previous id.
    volume_tasks::on_node_changed(step, &Node { id: before.id, ..node.clone() });
    let message = format!(
        "node {} rejoined at {} as a new node: its agent lost its data directory",
        description.name, description.address
    );
    step.node_event(EventSeverity::Warning, EventReason::NodeJoined, &node, message);
    node_available::apply(step, id, "joined");
}

fn rejoin(step: &mut ApplyContext<'_>, before: &Node, description: &NodeDescription, incarnation: u64) {
    let mut node = Node { description: description.clone(), incarnation, ..before.clone() };
    if node.liveness != Liveness::Ready {
        node.liveness = Liveness::Ready;
        node.liveness_at = step.state.time;
        node.liveness_reason.clear();
    }
    if node == *before {
        return;
    }
    step.put_node(node.clone());
    if before.liveness != Liveness::Ready {
        let message = format!("node {} is ready again", node.description.name);
        step.node_event(EventSeverity::Info, EventReason::NodeReady, &node, message);
        if before.liveness == Liveness::Down {
            crate::apply::instances::lost_instances::on_node_return(step, node.id);
            node_available::apply(step, node.id, "is back");
        }
    }
}

pub(in crate::apply) fn update(
    step: &mut ApplyContext<'_>,
    id: NodeId,
    expected: Option<Revision>,
    availability: Option<Availability>,
    labels: Option<&BTreeMap<String, String>>,
    drain_within: Option<Duration>,
) -> ApplyCommandResult {
    let outcome = change(step, id, expected, availability, labels, drain_within)?;
    step.state.volume_tasks.cancel_operations(|operation| {
        let is_withdrawn =
            availability == Some(Availability::Active) && operation.kind.drained_node() == Some(id);
        is_withdrawn.then(|| format!("{} was activated", operation.target))
    });
    Ok(outcome)
}

/// The other effects of the update release replicas, so they must not depend on the success of these.
pub(in crate::apply) fn follow_operation(step: &mut ApplyContext<'_>, update: &VolumeUpdate) {
    for effect in &update.effects {
        match *effect {
            VolumeEffect::Availability { node, availability, within } => {
                let _rejected = change(step, node, None, Some(availability), None, within);
            }
            VolumeEffect::LeaveTraffic(node) => maintenance::leave_traffic(step, node),
            // Nothing keeps a vacant node from being deleted.
            VolumeEffect::NodeRetired(node) => _ = delete(step, node, None, true),
            _ => {}
        }
    }
}

fn change(
    step: &mut ApplyContext<'_>,
    id: NodeId,
    expected: Option<Revision>,
    availability: Option<Availability>,
    labels: Option<&BTreeMap<String, String>>,
    drain_within: Option<Duration>,
) -> ApplyCommandResult {
    let before = known(step.state, id, expected)?;
    let mut node = Node::clone(&before);
    if let Some(availability) = availability {
        if availability == Availability::Active {
            pool_nodes::check_activation(step.state, id)?;
        }
        node.availability = availability;
        let within = drain_within.filter(|_| availability == Availability::Drained);
        node.drain_by = within.map(|within| step.state.time + within);
        maintenance::on_availability_set(step, &mut node);
    }
    node.labels = labels.cloned().unwrap_or(node.labels);
    pool_verification::on_node_updated(step, &node);
    if node == *before {
        return Ok(CommandOutcome::Node(id));
    }
    step.put_node(node.clone());
    if node.availability != before.availability {
        let (reason, does) = match node.availability {
            Availability::Active => (EventReason::NodeActivated, "is active: it accepts new instances"),
            Availability::Paused => {
                (EventReason::NodePaused, "is paused: it keeps its instances but accepts no new ones")
            }
            Availability::Drained => {
                (EventReason::NodeDrained, "is draining: its instances are being rescheduled")
            }
        };
        let message = format!("node {} {does}", node.description.name);
        step.node_event(EventSeverity::Info, reason, &node, message);
        if node.availability == Availability::Active {
            step.state.withdraw_releases(id);
            node_available::apply(step, id, "takes instances again");
        }
    }
    if node.labels != before.labels {
        let message = format!("labels of node {} updated", node.description.name);
        step.node_event(EventSeverity::Info, EventReason::NodeLabelled, &node, message);
    }
    Ok(CommandOutcome::Node(id))
}

pub(in crate::apply) fn delete(
    step: &mut ApplyContext<'_>,
    id: NodeId,
    expected: Option<Revision>,
    force: bool,
) -> ApplyCommandResult {
    let node = known(step.state, id, expected)?;
    if !force {
        check_idle(step.state, &node)?;
    }
    mirrors::check_removal(step.state, &node)?;
    pool_verification::on_node_removed(step, &node);
    pool_nodes::on_node_removed(step, &node);
    mirrors::on_node_removed(step, id);
    lost_data::on_node_removed(step, &node);
    forget_instances(step, id);
    let volumes = step.state.volumes().pinned_to(id);
    let given_up = if volumes.is_empty() {
        String::new()
    } else {
        format!("; abandoned volumes: {}", volumes::list(&volumes))
    };
    let message = format!("node {} removed from the cluster{given_up}", node.description.name);
    step.drop_node(id);
    networks::assign_first_blocks(step);
    node_keys::revoke_removed(step, &node);
    step.node_event(EventSeverity::Info, EventReason::NodeRemoved, &node, message);
    Ok(CommandOutcome::Node(id))
}

pub(in crate::apply) fn abandon(
    step: &mut ApplyContext<'_>,
    id: NodeId,
    expected: Option<Revision>,
) -> ApplyCommandResult {
    let node = known(step.state, id, expected)?;
    mirrors::check_removal(step.state, &node)?;
    lost_data::hold_tied_replicas(step, &node);
    delete(step, id, None, true)
}

/// Deletes the records of a node's instances before the node is deleted.
fn forget_instances(step: &mut ApplyContext<'_>, node: NodeId) {
    let records: Vec<_> = step.state.instances_on(node).cloned().collect();
    for instance in records {
        job::keep_result(step, instance.id);
        step.state.note_loss(&instance);
        if progress::next(instance.observed.progress, instance.desired, ProgressEvent::NodeRemoved)
            == ProgressOutcome::Forgotten
        {
            step.drop_instance(instance.id);
        }
    }
    // An instance of a global service that waits for this node cannot run anywhere else.
    let waiting: Vec<_> = step.state.pending().filter(|i| i.slot == Slot::Node(node)).map(|i| i.id).collect();
    for instance in waiting {
        step.drop_instance(instance);
    }
}

/// A node can be deleted when it is Down and has no live instances. Instances of global services do not count, because
/// they are removed with the node.
fn check_idle(state: &ClusterState, node: &Node) -> Result<(), Rejection> {
    let name = &node.description.name;
    if node.liveness != Liveness::Down {
        return Precondition::InUse.reject(format!(
            "node {name} is {:?}: stop its agent and wait until the node is Down, or use force",
            node.liveness
        ));
    }
    let live = state
        .instances_on(node.id)
        .filter(|instance| instance.is_live())
        .filter(|i| !state.service(i.service).is_some_and(|s| s.spec.mode.is_per_node()))
        .count();
    if live > 0 {
        return Precondition::InUse.reject(format!(
            "node {name} still has {live} instances: wait until they have been replaced, or use force"
        ));
    }
    Ok(())
}

fn check_name_is_free(state: &ClusterState, id: NodeId, name: &str) -> Result<(), Rejection> {
    let Some(owner) = state.node_by_name(name).filter(|owner| owner.id != id) else { return Ok(()) };
    let idle = owner.liveness == Liveness::Down && !state.instances_on(owner.id).any(|i| i.is_live());
    Precondition::NodeConflict.reject(if idle {
            format!(
                "the name {name} belongs to node {}, which is down and has no active instances: remove that node first (skein node rm {name})",
                owner.id
            )
        } else {
            format!(
                "the name {name} belongs to node {}, which is in use: start this agent with a different name",
                owner.id
            )
        })
}

fn known(state: &ClusterState, id: NodeId, expected: Option<Revision>) -> Result<Arc<Node>, Rejection> {
    let node = state.node(id).ok_or_else(|| access::missing(ObjectKind::Node, id))?;
    check_etag(ObjectKind::Node, expected, node.modified_revision).map(|()| node.clone())
}

#[cfg(test)]
mod tests {
    use skein_common::instance::Slot;

    use super::*;
    use crate::{
        CommandKind,
        testing::{Cluster, global, node},
    };

    #[test]
    fn agent_that_lost_its_data_directory_replaces_its_node() {
        let mut cluster = Cluster::new(2);
        let service = cluster.create(global("proxy"));
        cluster.settle();
        let (old, new) = (cluster.node("n1"), NodeId::from_random(77));
        let labels = BTreeMap::from([("disk".to_owned(), "fast".to_owned())]);
        let update = CommandKind::UpdateNode {
            id: old,
            expected: None,
            availability: None,
            labels: Some(labels.clone()),
            drain_within: None,
        };
        cluster.accept(update);
        let register = |replaces| CommandKind::RegisterNode {
            id: new,
            description: Arc::new(node("n1")),
            incarnation: 1,
            replaces,
        };
        assert!(cluster.apply(register(Some(old))).outcome.is_err(), "it may be alive");
        cluster.judge(old, Liveness::Down);
        assert!(cluster.apply(register(None)).outcome.is_err(), "perhaps another machine");
        cluster.state.volumes.set_pin((service, Slot::Number(1)), old);
        cluster.accept(register(Some(old)));
        cluster.settle();
        assert_eq!((cluster.state.node(old), &cluster.state.node(new).unwrap().labels), (None, &labels));
        assert_eq!(cluster.state.volumes().pinned_node(service, Slot::Number(1)), Some(new));
        let nodes: Vec<_> =
            cluster.state.instances_of(service).filter_map(|instance| instance.node).collect();
        assert_eq!(nodes.len(), 2, "one on each node");
        assert!(nodes.contains(&new));
    }
}
