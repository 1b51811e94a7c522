//! Selects the pending instances that are worth retrying after a change.
//!
//! Most pending instances still cannot be placed, so retrying all of them in every pass would waste time. Capacity
//! becomes available only where an instance has terminated or is stopping, and on nodes that changed.
//!
//! Invariant: an instance that could be placed, or could preempt others, is retried. The next full pass catches
//! anything that this filter misses, such as a removed affinity rule.
//!
//! See `scheduler/quick_check` for whether a changed node can accept an instance.

use std::collections::BTreeSet;

use skein_common::{NodeId, ServiceId, service::ServiceSpec};
use skein_master_state::state::ClusterState;

use super::PlanScope;
use crate::data_placement::has_project_data;

pub(super) struct RetryFilter<'a> {
    /// `None` = all pending instances are tried.
    services: Option<&'a BTreeSet<ServiceId>>,
    names: BTreeSet<&'a str>,
    /// Minimum priority at which an instance may preempt one of these services, because one of their instances became
    /// Ready or was created.
    displaces_from: Option<u8>,
    /// Nodes that may have gained free capacity.
    pub(super) nodes: BTreeSet<NodeId>,
}

impl<'a> RetryFilter<'a> {
    pub(super) fn of(state: &'a ClusterState, scope: &'a PlanScope) -> Self {
        let PlanScope::Only { services, freed, nodes } = scope else {
            let (names, nodes) = (BTreeSet::new(), BTreeSet::new());
            return Self { services: None, names, displaces_from: None, nodes };
        };
        let known = || services.iter().filter_map(|id| state.service(*id));
        let gap = state.settings().config.scheduling.preemption_gap();
        let least = known().map(|service| service.spec.placement.priority).min();
        Self {
            services: Some(services),
            names: known().map(|service| service.spec.name.as_str()).collect(),
            displaces_from: least.map(|least| least.saturating_add(gap)),
            nodes: freed.iter().chain(nodes).copied().chain(state.stopping_nodes()).collect(),
        }
    }

    /// Without that, the service is retried only if one of the changed nodes can take it. `priority` is from its latest
    /// spec.
    pub(super) fn has_good_prospect(&self, service: ServiceId, spec: &ServiceSpec, priority: u8) -> bool {
        let is_looked_at = self.services.is_none_or(|services| services.contains(&service));
        let displaces = self.displaces_from.is_some_and(|least| priority >= least);
        let mut relations = spec.placement.affinities.iter().map(|affinity| affinity.service.as_str());
        // The node of a shared volume depends on other services.
        is_looked_at
            || displaces
            || spec.has_local_volumes()
            || has_project_data(spec)
            || relations.any(|other| self.names.contains(other))
    }
}
