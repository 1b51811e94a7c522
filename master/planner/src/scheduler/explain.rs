//! Explains a placement: the nodes that each filter eliminated, and the best nodes with a breakdown of their scores.
//!
//! Invariant: the nodes come from the same ranking as real placements, in the order in which they would be selected.
//! Nothing is placed.

use std::collections::BTreeMap;

use skein_common::{NodeId, placement::PlacementStrategy};

use super::{
    PlacementGroup, PlacementItem, Scheduler, filter::FilterReason, fleet::WHOLE_BUSY, work::GroupContext,
};

/// Number of node names given for each reason.
const MAX_EXAMPLES: usize = 5;

/// How the scheduler evaluates the nodes for an instance.
#[derive(Debug, Clone, PartialEq)]
pub struct PlacementExplanation {
    pub strategy: PlacementStrategy,
    pub priority: u8,
    /// Number of all nodes.
    pub nodes: usize,
    /// Most frequent first.
    pub removed: Vec<FilteredNodes>,
    /// Best first.
    pub best: Vec<ScoredNode>,
}

/// Nodes that one filter removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilteredNodes {
    pub reason: String,
    pub nodes: usize,
    /// Names of some of these nodes.
    pub examples: Vec<String>,
}

/// A node that passed the filters, and the values by which it was compared, in this order.
#[derive(Debug, Clone, PartialEq)]
pub struct ScoredNode {
    pub node: NodeId,
    /// How often the slot failed there recently.
    pub failures: usize,
    /// The terms of the score as they enter the sum; larger is better.
    pub priority: f64,
    pub constraints: f64,
    pub resources: f64,
    /// First tie-breaker: the node is not known to have the image.
    pub cold: bool,
    /// Second tie-breaker: measured load of the scarcer resource.
    pub busy_percent: u32,
    /// Third tie-breaker: number of instances on the node, of any service.
    pub instances: u32,
    /// Why the best node is better; empty for the best.
    pub behind: String,
}

impl ScoredNode {
    #[must_use]
    pub fn score(&self) -> f64 {
        self.priority + self.constraints + self.resources
    }

    /// The first criterion that distinguishes the node from the best one.
    fn behind(&self, best: &Self) -> String {
        let (wished, room) = (best.constraints - self.constraints, best.resources - self.resources);
        if self.failures != best.failures {
            "the slot recently failed on this node".to_owned()
        } else if wished + room > 0.0 && wished >= room {
            format!("constraints: {wished:.4} lower")
        } else if wished + room > 0.0 {
            format!("resources: {room:.4} lower")
        } else if self.cold != best.cold {
            "the node may not have the image".to_owned()
        } else if self.busy_percent != best.busy_percent {
            "the node is busier".to_owned()
        } else if self.instances != best.instances {
            "the node is running more instances".to_owned()
        } else {
            "tie: the node with the lower id is chosen".to_owned()
        }
    }
}

impl<'a> Scheduler<'a> {
    /// Explains the placement of the group's first item, with at most `most` of the best nodes.
    pub fn explain(&mut self, group: &PlacementGroup<'a>, most: usize) -> PlacementExplanation {
        let work = self.work(group);
        let item = group.items.first();
        let mut removed = BTreeMap::<FilterReason, FilteredNodes>::new();
        for (position, refusal) in self.refusals(&work, item) {
            let empty = FilteredNodes { reason: refusal.to_string(), nodes: 0, examples: Vec::new() };
            let entry = removed.entry(refusal).or_insert(empty);
            entry.nodes += 1;
            entry.examples.extend((entry.nodes <= MAX_EXAMPLES).then(|| self.name(position).to_owned()));
        }
        let mut removed: Vec<_> = removed.into_values().collect();
        removed.sort_by(|a, b| b.nodes.cmp(&a.nodes).then_with(|| a.reason.cmp(&b.reason)));
        let failed_on = item.map_or(&[][..], |item| &item.failed_on);
        let order = self.order(&work, item, most);
        let mut best: Vec<_> =
            order.into_iter().map(|position| self.rate(&work, position, failed_on)).collect();
        if let Some((first, others)) = best.split_first_mut() {
            others.iter_mut().for_each(|other| other.behind = other.behind(first));
        }
        PlacementExplanation {
            strategy: work.need.strategy,
            priority: work.need.policy.priority,
            nodes: self.fleet.rooms.len(),
            removed,
            best,
        }
    }

    /// The positions of the nodes that cannot take the instance, each with the reason.
    pub(super) fn refusals(
        &self,
        work: &GroupContext<'_>,
        item: Option<&PlacementItem>,
    ) -> impl Iterator<Item = (usize, FilterReason)> {
        (0..self.fleet.rooms.len()).filter_map(move |position| {
            let elsewhere = item.and_then(|item| self.belongs_elsewhere(item, position));
            Some((position, elsewhere.or_else(|| self.refusal(work, position))?))
        })
    }

    /// Positions in the order in which they would be taken, each as if the ones before it did not exist.
    fn order(&mut self, work: &GroupContext<'a>, item: Option<&PlacementItem>, most: usize) -> Vec<usize> {
        if let Some(node) = item.and_then(|item| item.pinned) {
            let own = self.fleet.position(node);
            return own.filter(|position| self.refusal(work, *position).is_none()).into_iter().collect();
        }
        let failed_on = item.map_or(&[][..], |item| &item.failed_on);
        let mut ranking = self.rank(work, usize::MAX);
        let ranked = std::iter::from_fn(|| self.best(work, &mut ranking, failed_on));
        let may_run =
            |position: &usize| item.is_none_or(|item| self.belongs_elsewhere(item, *position).is_none());
        ranked.filter(may_run).take(most).collect()
    }

    pub(super) fn belongs_elsewhere(&self, item: &PlacementItem, position: usize) -> Option<FilterReason> {
        if item.former_copies.contains(&self.fleet.rooms[position].node.id) {
            return Some(FilterReason::FormerCopy);
        }
        let own = item.pinned.filter(|own| self.fleet.rooms[position].node.id != *own)?;
        if !item.follows_data {
            return Some(FilterReason::OtherSlot);
        }
        let holder = self.fleet.position(own).map(|position| self.name(position).to_owned());
        Some(FilterReason::AwayFromData(holder.unwrap_or_default()))
    }

    fn name(&self, position: usize) -> &str {
        &self.fleet.rooms[position].node.description.name
    }

    fn rate(&self, work: &GroupContext<'_>, position: usize, failed_on: &[NodeId]) -> ScoredNode {
        let price = self.price(work);
        let score = self.score(work, price, position);
        let wish = work.topology.node_preference_score(position)
            + work.topology.label_preference_score(&work.topology.tuple(position));
        let node = self.fleet.rooms[position].node.id;
        ScoredNode {
            node,
            failures: failed_on.iter().filter(|failed| **failed == node).count(),
            priority: self.weights.priority * f64::from(work.need.policy.priority) / 100.0,
            // Adding zero turns -0 into 0, which reads better.
            constraints: 0.0 + self.weights.constraints * wish,
            resources: 0.0 - self.resources(work, price, position),
            cold: score.cold,
            busy_percent: score.busy * 100 / WHOLE_BUSY,
            instances: score.instances,
            behind: String::new(),
        }
    }
}
