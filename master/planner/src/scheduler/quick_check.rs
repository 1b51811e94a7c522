//! Checks whether a changed node could accept a pending instance, before the scheduler retries the placement.
//!
//! Invariant: the check fails only if a full attempt would not place, preempt or reserve anything.
//!
//! See `orchestrator/retry_pending` for which nodes count as changed.

use std::collections::BTreeSet;

use skein_common::{NodeId, ServiceId, instance::DesiredState, service::ServiceSpec};

use super::{Scheduler, filter, node_requirements::NodeRequirements, preempt::priority};

impl<'a> Scheduler<'a> {
    /// Positions of these nodes, and of all nodes that share an address with them.
    pub fn near(&self, nodes: &BTreeSet<NodeId>) -> Vec<usize> {
        let known = nodes.iter().filter_map(|node| self.state.node(*node));
        let addresses: BTreeSet<&str> = known.map(|node| node.description.address.as_str()).collect();
        let rooms = self.fleet.rooms.iter().enumerate();
        let near = rooms.filter(|(_, room)| addresses.contains(room.node.description.address.as_str()));
        near.map(|(position, _)| position).collect()
    }

    /// Whether one of these nodes may be able to take an instance, now or once others have left.
    pub fn may_take(&mut self, service: ServiceId, spec: &'a ServiceSpec, near: &[usize]) -> bool {
        let policy = &spec.placement;
        let is_plain =
            policy.spread.is_empty() && policy.preferences.is_empty() && policy.affinities.is_empty();
        if !is_plain || !self.state.repelled_by(&spec.name, service).is_empty() {
            // A change on these nodes may allow a placement on another one.
            return true;
        }
        let need = NodeRequirements::of(spec, self.strategy, &mut self.fleet.names);
        let yielding = self.max_victim_priority(policy.priority);
        // Whether it would fit without the instances that are stopping or have a priority of at most `most`.
        let would_take = |position, most| {
            let (freed, devices) = self.freed_by(position, |one, spec| {
                one.desired > DesiredState::Run || priority(self.state, one, spec) <= most
            });
            self.would_fit(&need, position, freed, devices.into_iter())
        };
        near.iter().any(|position| {
            filter::static_filters(&self.fleet.rooms[*position], &need).is_none()
                && (self.lack_of_capacity(&need, *position).is_none()
                    || yielding.is_some_and(|most| would_take(*position, most)))
        })
    }
}
