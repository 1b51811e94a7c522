//! The reports that wait for a commit.
//!
//! Invariant: the queue is bounded by the number of instances in the state, so it needs no backpressure. The reports of
//! one instance keep their order, and the latest one is dropped only if the state already has it.

use std::{collections::BTreeMap, mem};

use skein_common::{
    InstanceId, NodeId, Timestamp,
    instance::{Instance, ReportedStatus},
};
use skein_master_state::{ClusterState, command::AgentInstanceReport};

/// Maximum number of reports per instance. Each contains the whole status, and agents also skip intermediate ones.
const PER_INSTANCE: usize = 8;

#[derive(Debug, Default)]
pub struct ReportQueue {
    waiting: BTreeMap<InstanceId, Vec<AgentInstanceReport>>,
    /// The instances of the batch that is being committed, sorted. Their status in the state is about to change.
    committing: Vec<InstanceId>,
    /// The time up to which each connected node has reported.
    pub reported_until: BTreeMap<NodeId, Timestamp>,
}

impl ReportQueue {
    /// Ignores a report that changes nothing. After a leader change, agents resend all their reports.
    pub fn push(&mut self, state: &ClusterState, report: AgentInstanceReport) {
        let id = report.instance;
        let Some(instance) = state.instance(id).filter(|instance| instance.node == Some(report.node)) else {
            return;
        };
        if let Some(earlier) = self.waiting.get_mut(&id) {
            if earlier.last() != Some(&report) {
                earlier.push(report);
                earlier.drain(..earlier.len().saturating_sub(PER_INSTANCE));
            }
            return;
        }
        let is_stored =
            matches!(&report.news, ReportedStatus::Observed(observed) if *observed == instance.observed);
        if !is_stored || self.committing.binary_search(&id).is_ok() {
            self.waiting.insert(id, vec![report]);
        }
    }

    /// Whether the instance's node has responded since `at`, without reporting a change.
    #[must_use]
    pub fn confirms(&self, state: &ClusterState, instance: &Instance, at: Timestamp) -> bool {
        let id = instance.id;
        instance.node.and_then(|node| self.reported_until.get(&node)).is_some_and(|until| *until >= at)
            && instance.observed.stayed_up != Some(false)
            && !self.waiting.contains_key(&id)
            && self.committing.binary_search(&id).is_err()
            && state.instance(id).is_some_and(|stored| stored.observed == instance.observed)
    }

    /// Takes all reports in the order of instance ids, which are consecutive within a large service.
    pub(crate) fn take_batch(&mut self) -> Vec<AgentInstanceReport> {
        self.committing = self.waiting.keys().copied().collect();
        mem::take(&mut self.waiting).into_values().flatten().collect()
    }

    pub(crate) fn batch_applied(&mut self) {
        self.committing = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::*;

    use super::*;

    /// Returns a state with one running instance, and a function that reports it with a message.
    fn running() -> (ClusterState, impl Fn(&str) -> AgentInstanceReport) {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(spec("web"));
        cluster.settle();
        let (node, instance) = (cluster.node("n1"), cluster.live(service).remove(0));
        let report = move |message: &str| {
            let mut observed = instance.observed.clone();
            observed.message.push_str(message);
            AgentInstanceReport { node, instance: instance.id, news: ReportedStatus::Observed(observed) }
        };
        (cluster.state, report)
    }

    #[test]
    fn known_foreign_and_repeated_reports_are_ignored() {
        let ((state, report), mut queue) = (running(), ReportQueue::default());
        queue.push(&state, report(""));
        queue.push(&state, AgentInstanceReport { node: NodeId::from_random(7), ..report("other node") });
        queue.push(&state, AgentInstanceReport { instance: InstanceId::from_random(7), ..report("unknown") });
        queue.push(&state, report("new"));
        queue.push(&state, report("new"));
        assert_eq!(queue.take_batch(), [report("new")]);
    }

    #[test]
    fn return_to_the_stored_status_is_kept_while_a_change_is_pending() {
        let ((state, report), mut queue) = (running(), ReportQueue::default());
        for message in ["failing", "", "failing"] {
            queue.push(&state, report(message));
        }
        assert_eq!(queue.take_batch(), [report("failing"), report(""), report("failing")]);
        queue.push(&state, report(""));
        assert_eq!(queue.take_batch(), [report("")]);
        queue.batch_applied();
        queue.push(&state, report(""));
        assert_eq!(queue.take_batch(), []);
    }

    #[test]
    fn a_status_is_confirmed_by_a_later_message_without_a_change() {
        let ((state, report), mut queue) = (running(), ReportQueue::default());
        let instance = state.instances().next().unwrap();
        let confirms =
            |queue: &ReportQueue, at| queue.confirms(&state, instance, Timestamp::from_unix_ms(at));
        assert!(!confirms(&queue, 5));
        queue.reported_until.insert(instance.node.unwrap(), Timestamp::from_unix_ms(5));
        assert_eq!([confirms(&queue, 5), confirms(&queue, 6)], [true, false]);
        queue.push(&state, report("crashed"));
        assert!(!confirms(&queue, 5));
        queue.take_batch();
        assert!(!confirms(&queue, 5));
    }

    #[test]
    fn only_the_latest_reports_of_an_instance_are_kept() {
        let ((state, report), mut queue) = (running(), ReportQueue::default());
        let reports: Vec<_> = (0..100).map(|number| report(&number.to_string())).collect();
        for report in &reports {
            queue.push(&state, report.clone());
        }
        assert_eq!(queue.take_batch(), reports[100 - PER_INSTANCE..]);
    }
}
