//! Decides the fate of instances that were lost with their node, but that no agent has been told to stop.
//!
//! Invariant: such an instance exists only while its node is down and its slot has no newer placed instance. The
//! command that ends either condition also decides, so an agent never sees an undecided instance in a new session.

use std::sync::Arc;

use skein_common::{
    NodeId,
    event::{EventReason, EventSeverity},
    instance::{DesiredState, Instance},
};

use crate::{ClusterState, apply::ApplyContext, replay_rules::ReplayRule};

/// Oldest first.
fn undecided<'a>(instances: impl Iterator<Item = &'a Arc<Instance>>) -> Vec<Instance> {
    let lost = instances.filter(|instance| instance.lost && instance.desired < DesiredState::Remove);
    let mut lost: Vec<_> = lost.map(|instance| Instance::clone(instance)).collect();
    lost.sort_by_key(|instance| instance.created_revision);
    lost
}

/// Gives up the lost predecessors of an instance that has been placed.
pub(in crate::apply) fn replace(step: &mut ApplyContext<'_>, successor: &Instance) {
    if step.state.follows(ReplayRule::ReturningInstances) {
        for lost in undecided(step.state.instances_in(successor.service, successor.slot)) {
            step.put_instance(Instance { desired: DesiredState::Remove, ..lost });
        }
    }
}

/// A returning node keeps each instance whose replacement is still pending.
pub(in crate::apply) fn on_node_return(step: &mut ApplyContext<'_>, node: NodeId) {
    if !step.state.follows(ReplayRule::ReturningInstances) {
        return;
    }
    for lost in undecided(step.state.instances_on(node)) {
        let live = step.state.instances_in(lost.service, lost.slot).filter(|other| other.is_live());
        let live: Vec<_> = live.map(|other| (other.id, other.node)).collect();
        let is_wanted = lost.desired == DesiredState::Run && !would_split_volume(step.state, &lost);
        let (true, &[(replacement, None)]) = (is_wanted, live.as_slice()) else {
            step.put_instance(Instance { desired: DesiredState::Remove, ..lost });
            continue;
        };
        let kept = Instance { lost: false, explanation: String::new(), ..lost };
        step.drop_instance(replacement);
        step.put_instance(kept.clone());
        super::node_data::record(step, &kept);
        let (name, node) = (step.state.instance_name(&kept), step.state.node_name(node));
        let message = format!("{name} continues on {node}, because nothing has replaced it");
        step.instance_event(EventSeverity::Info, EventReason::InstanceReturned, &kept, message);
    }
}

/// Whether the instance was lost before its first run, and a service that shares its volumes has started elsewhere.
fn would_split_volume(state: &ClusterState, lost: &Instance) -> bool {
    let Some(service) = state.service(lost.service).filter(|service| service.spec.has_local_volumes()) else {
        return false;
    };
    let own = state.volumes().volume_names(service, lost.slot);
    state.volumes().pinned_node(service.id, lost.slot).is_none()
        && state.services().any(|other| {
            state.volumes().data_node(other.id, lost.slot).is_some_and(|node| Some(node) != lost.node)
                && state.volumes().volume_names(other, lost.slot).iter().any(|name| own.contains(name))
        })
}
