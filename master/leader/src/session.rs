//! What the leader sends to one agent: its assignments, and its share of the routing data.
//!
//! Invariant: every message is the difference between the current state and the earlier messages of the session.
//!
//! See `dispatch` for what wakes a session.

use std::{collections::BTreeSet, mem};

use skein_common::{
    InstanceId, NodeId, ServiceId,
    endpoint::EndpointsUpdate,
    instance::{DesiredState, InstanceReport, ReportedStatus, assignment::AssignmentUpdate},
};
use skein_master_state::{ClusterState, assignment_sync::SentAssignments, endpoints::SentEndpoints};

use crate::{
    dispatch::{DispatchBooks, SessionNews},
    routing_log::{RoutingCodec, RoutingPosition, RoutingStep},
};

/// Maximum number of changed instances that are listed individually.
const MAX_CHANGED: usize = 1024;

/// The news that a session has not handled yet. Its size is bounded.
#[derive(Debug, Default)]
pub struct PendingNews {
    instances: Vec<InstanceId>,
    all_instances: bool,
}

impl PendingNews {
    pub fn add(&mut self, news: &SessionNews) {
        match news {
            SessionNews::Instances(changed) => self.instances.extend(changed),
            SessionNews::Drained(instance) => self.instances.push(*instance),
            // A session reads the routing log whenever it wakes.
            SessionNews::Routing => {}
            SessionNews::Everything => self.all_instances = true,
        }
        if self.instances.len() > MAX_CHANGED {
            (self.instances, self.all_instances) = (Vec::new(), true);
        }
    }
}

/// What one agent has been sent, and what it has confirmed.
#[derive(Debug)]
pub struct SessionSync {
    node: NodeId,
    pub assignments: SentAssignments,
    endpoints: SentEndpoints,
    /// The entry of the endpoint book that the agent's balancer uses.
    confirmed: u64,
    /// `None` = the agent has no balancer, and receives only network updates.
    position: Option<RoutingPosition>,
    /// A routing update is due even if nothing has changed, because the agent confirms each one.
    pub wants_response: bool,
}

impl SessionSync {
    /// `position`: from the Hello of an agent that has a balancer.
    #[must_use]
    pub fn new(node: NodeId, term: u64, position: Option<RoutingPosition>) -> Self {
        Self {
            node,
            assignments: SentAssignments::new(node, term),
            endpoints: SentEndpoints::new(term),
            confirmed: 0,
            position,
            wants_response: false,
        }
    }

    #[must_use]
    pub const fn reads_routing_log(&self) -> bool {
        self.position.is_some()
    }

    /// Makes the next routing update a full one.
    pub fn restart_routing(&mut self) {
        self.position.iter_mut().for_each(RoutingPosition::restart);
    }

    pub fn full_update<C: RoutingCodec>(
        &mut self,
        state: &ClusterState,
        books: &DispatchBooks<C>,
    ) -> AssignmentUpdate {
        self.assignments.full_update(state, &books.drains.lock())
    }

    pub fn difference<C: RoutingCodec>(
        &mut self,
        state: &ClusterState,
        books: &DispatchBooks<C>,
        news: PendingNews,
    ) -> Option<AssignmentUpdate> {
        if news.all_instances {
            self.assignments.difference_of_all(state, &books.drains.lock())
        } else {
            self.assignments.difference(state, &books.drains.lock(), news.instances)
        }
    }

    /// The update from the agent's position to the end of the routing log, with its header. It counts as sent.
    pub fn routing_update<C: RoutingCodec>(
        &mut self,
        state: &ClusterState,
        books: &DispatchBooks<C>,
    ) -> Option<(EndpointsUpdate, RoutingStep<C>)> {
        let (revision, version) = books.routing.lock().clone()?;
        let (position, node) = (self.position.as_mut()?, state.node(self.node)?);
        // An earlier version may describe this node as down. The dispatcher wakes the session when it has caught up.
        if !position.has_started() && revision < node.modified_revision {
            return None;
        }
        let labels = node.all_labels();
        // A version that changes nothing for this node is also sent, because drains wait for all nodes.
        if !mem::take(&mut self.wants_response)
            && *self.endpoints.labels() == labels
            && version.is_at(position)
        {
            return None;
        }
        let step = version.step_from(position);
        Some((self.endpoints.header(step.book_number, step.is_full, &labels), step))
    }

    /// Records that the balancer has traffic for these services. Returns whether that makes a routing update due.
    pub fn record_traffic<C: RoutingCodec>(
        &mut self,
        books: &DispatchBooks<C>,
        services: impl IntoIterator<Item = ServiceId>,
    ) -> bool {
        let latest = books.routing.lock().clone().zip(self.position.as_mut());
        latest.is_some_and(|((_, version), position)| version.record_traffic(position, services))
    }

    /// Records that the balancer has applied this update, and has requests in flight to `busy`. Returns `false` for an
    /// outdated report; any other one may end a drain.
    pub fn confirm<C: RoutingCodec>(
        &mut self,
        books: &DispatchBooks<C>,
        generation: u64,
        busy: BTreeSet<InstanceId>,
    ) -> bool {
        if self.endpoints.is_late(generation) {
            return false;
        }
        self.confirmed = self.endpoints.record_confirmation(generation).unwrap_or(self.confirmed);
        books.drains.lock().record_confirmation(self.node, self.confirmed, busy);
        true
    }

    /// Completes the reports of a Hello. The agent cannot report the removal of an instance that it does not know.
    #[must_use]
    pub fn with_removals(
        &self,
        state: &ClusterState,
        mut reports: Vec<InstanceReport>,
    ) -> Vec<InstanceReport> {
        let held: BTreeSet<_> = reports.iter().map(|report| report.instance).collect();
        let gone = state
            .instances_on(self.node)
            .filter(|one| one.desired == DesiredState::Remove && !held.contains(&one.id));
        reports.extend(gone.map(|one| InstanceReport { instance: one.id, news: ReportedStatus::Gone }));
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_changes_become_a_check_of_all_instances() {
        let mut news = PendingNews::default();
        news.add(&SessionNews::Instances((1..=MAX_CHANGED as u64).map(InstanceId::from_random).collect()));
        assert!(!news.all_instances);
        news.add(&SessionNews::Drained(InstanceId::from_random(1)));
        assert!(news.all_instances && news.instances.is_empty());
    }
}
