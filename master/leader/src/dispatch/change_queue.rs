//! Changed assignments whose sessions have not been woken yet.
//!
//! Invariant: nodes leave the queue in the order of their oldest change, each with all of its changes.

use std::collections::{BTreeMap, VecDeque};

use skein_common::{InstanceId, NodeId};

#[derive(Debug, Default)]
pub(super) struct ChangeQueue {
    order: VecDeque<NodeId>,
    by_node: BTreeMap<NodeId, Vec<InstanceId>>,
}

impl ChangeQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn extend(&mut self, changes: Vec<(NodeId, InstanceId)>) {
        for (node, instance) in changes {
            let queued = self.by_node.entry(node).or_default();
            if queued.is_empty() {
                self.order.push_back(node);
            }
            queued.push(instance);
        }
    }

    pub(super) fn pop(&mut self) -> Option<(NodeId, Vec<InstanceId>)> {
        self.by_node.remove_entry(&self.order.pop_front()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_gets_one_turn_with_all_of_its_changes() {
        let change = |node, instance| (NodeId::from_random(node), InstanceId::from_random(instance));
        let turn = |node, all: &[u64]| {
            Some((
                NodeId::from_random(node),
                all.iter().copied().map(InstanceId::from_random).collect::<Vec<_>>(),
            ))
        };
        let mut queue = ChangeQueue::default();
        queue.extend(vec![change(2, 1), change(1, 2), change(2, 3)]);
        assert_eq!(queue.pop(), turn(2, &[1, 3]));
        queue.extend(vec![change(2, 4)]);
        assert_eq!(queue.pop(), turn(1, &[2]));
        assert_eq!(queue.pop(), turn(2, &[4]));
        assert!(queue.is_empty());
    }
}
