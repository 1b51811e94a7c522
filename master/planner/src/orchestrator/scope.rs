//! Limits a planner pass to what a change can affect. This saves time and never changes a decision.
//!
//! An instance that could not be placed is retried only after a change that could help (`retry_pending`). The
//! explanations of other pending instances may therefore be stale until the next full pass.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    NodeId, ServiceId,
    instance::{Instance, InstancePhase},
};
use skein_master_state::{
    state::{ClusterState, Service, StateChange},
    storage::mirrors::Mirror,
};

/// Maximum number of parts of one kind in a plan. About 4,000 creations take less than one megabyte in the log.
pub const MAX_PARTS: usize = 4_096;

/// The services to plan for, and the nodes that may have gained free capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanScope {
    All,
    Only {
        services: BTreeSet<ServiceId>,
        /// Nodes on which an instance terminated.
        freed: BTreeSet<NodeId>,
        /// These nodes joined, left or changed.
        nodes: BTreeSet<NodeId>,
    },
}

impl Default for PlanScope {
    fn default() -> Self {
        Self::NOTHING
    }
}

impl PlanScope {
    /// The empty scope.
    pub const NOTHING: Self =
        Self::Only { services: BTreeSet::new(), freed: BTreeSet::new(), nodes: BTreeSet::new() };

    /// The scope that these changes can affect.
    pub fn of<'a>(changes: impl IntoIterator<Item = &'a StateChange>) -> Self {
        changes.into_iter().fold(Self::NOTHING, |mut scope, change| {
            scope.add(change);
            scope
        })
    }

    /// Widens the scope by one change.
    pub fn add(&mut self, change: &StateChange) {
        let Self::Only { services, freed, nodes } = self else { return };
        match change {
            StateChange::Node { node, .. } => _ = nodes.insert(node.id),
            StateChange::Service { service, .. } => {
                services.insert(service.id);
                // A schedule reacts to changes of its runs.
                services.extend(service.owner);
            }
            StateChange::Instance { instance, deleted } if *deleted || matters(instance) => {
                services.insert(instance.service);
                let has_ended = *deleted || instance.observed.progress.phase.is_terminal();
                freed.extend(instance.node.filter(|_| has_ended));
            }
            StateChange::Instance { .. } => {}
            StateChange::Event(_) => {}
            // The configuration changed or a rebalancing started. Both affect everything.
            StateChange::Settings(_) => *self = Self::All,
        }
    }

    /// Adds services from the backlog until they fill one plan. Examining the whole backlog in every pass would make a
    /// large deployment take quadratic time.
    pub fn take_from(&mut self, backlog: &mut BTreeMap<ServiceId, usize>) {
        let Self::Only { services, .. } = self else { return backlog.clear() };
        let mut parts: usize = services.iter().filter_map(|service| backlog.remove(service)).sum();
        while parts < MAX_PARTS
            && let Some((service, omitted)) = backlog.pop_first()
        {
            services.insert(service);
            parts += omitted;
        }
    }

    #[must_use]
    pub fn is_nothing(&self) -> bool {
        *self == Self::NOTHING
    }

    /// Adds the services that changed nodes affect, the services whose first instances wait for one of these, and the
    /// other runs of the same schedule, because one run may wait for another to stop.
    pub(super) fn complete(&self, state: &ClusterState) -> Cow<'_, Self> {
        let Self::Only { services, freed, nodes } = self else { return Cow::Borrowed(self) };
        let known = || services.iter().filter_map(|id| state.service(*id));
        let schedules = known().filter_map(|s| s.owner.or_else(|| s.spec.schedule.as_ref().map(|_| s.id)));
        let mut runs: Vec<_> = schedules.flat_map(|owner| state.runs_of(owner)).map(|run| run.id).collect();
        let has_pruned = known().any(|service| service.is_releasing_data());
        // A handover depends on both nodes of a mirror, and on all of its users.
        let volumes = state.volumes();
        let is_affected = |mirror: &&Mirror| {
            !nodes.is_empty() || volumes.users_of(mirror).any(|one| services.contains(&one.id))
        };
        runs.extend(
            volumes.mirrors().filter(is_affected).flat_map(|one| volumes.users_of(one)).map(|one| one.id),
        );
        if nodes.is_empty() && runs.is_empty() && !has_pruned && !state.does_anything_wait() {
            return Cow::Borrowed(self);
        }
        let mut wider = services.clone();
        wider.extend(runs);
        // A service can wait for the data of a pruned one.
        let all = has_pruned.then(|| state.services()).into_iter().flatten();
        wider.extend(all.filter(|service| service.is_waiting()).map(|service| service.id));
        // The next `pre_start` step waits until the instances of the previous one have stopped.
        wider.extend(known().filter_map(|run| run.purpose.and(run.owner)));
        if !nodes.is_empty() {
            let there = nodes.iter().flat_map(|node| state.instances_on(*node));
            wider.extend(there.map(|instance| instance.service));
            wider.extend(state.services().filter(|s| s.spec.mode.is_per_node()).map(|service| service.id));
        }
        for service in known() {
            wider.extend(state.waiting_for(&service.spec.name));
            let owner = service.owner.and_then(|owner| state.service(owner));
            wider.extend(owner.into_iter().flat_map(|owner| state.waiting_for(&owner.spec.name)));
        }
        Cow::Owned(Self::Only { services: wider, freed: freed.clone(), nodes: nodes.clone() })
    }

    pub(super) fn services<'a>(&self, state: &'a ClusterState) -> Vec<&'a Arc<Service>> {
        match self {
            Self::All => state.services().collect(),
            Self::Only { services, .. } => services.iter().filter_map(|id| state.service(*id)).collect(),
        }
    }
}

/// Whether the planner has to react to this instance's phase. It ignores intermediate startup and shutdown phases
/// unless the instance was restarted, because a restart may fail a rollout, or its start has stalled.
fn matters(instance: &Instance) -> bool {
    use InstancePhase::{Assigned, Creating, Draining, Failed, Pending, Pulling, Ready, Rejected};
    use InstancePhase::{Running, Starting, Stopped, Stopping};
    match instance.observed.progress.phase {
        Pulling | Creating | Starting | Draining | Stopping => {
            instance.observed.progress.attempt > 1 || instance.has_stalled_start()
        }
        // Other services may wait until it has started.
        Pending | Assigned | Running | Ready | Stopped | Failed | Rejected => true,
    }
}
