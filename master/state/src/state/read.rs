//! Read access to the state: by id, by name and by owner. Iteration is always in id order, except for a service's
//! instances, which are in slot order.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use imbl::OrdSet;
use skein_common::{
    ClusterId, ConfigId, InstanceId, NodeId, PoolId, Resources, Revision, ServiceId, Timestamp,
    config::Config,
    event::Event,
    instance::{DesiredState, Instance, InstancePhase, Slot},
    monitoring::SamplingSettings,
    node::{Liveness, Node},
    placeholder::PlaceholderValues,
    placement::Affinity,
    pool::Pool,
    service::{AutoscaleMetric, FailureAction, Generation, JobPhase, Protocol, RouteKey, ServiceSpec},
};

use super::{
    ClusterSettings, ClusterState, DemandHistory, NodeOccupancy, RecordedRequest, Recovery, Service,
};
use crate::replay_rules::ReplayRule;
use crate::{alerts::AlertingState, feature_level::FeatureLevel};

impl ClusterState {
    /// The past demand of a service, as measured by one metric.
    #[must_use]
    pub fn demand(&self, service: ServiceId, metric: &AutoscaleMetric) -> Option<&Arc<DemandHistory>> {
        self.demand.get(&(service, metric.clone()))
    }

    /// `None` until the cluster is formed.
    #[must_use]
    pub const fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    /// The feature level of the cluster, which all masters support.
    #[must_use]
    pub const fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Whether the rule holds at the cluster's level, as all do once the state is migrated.
    pub(crate) const fn follows(&self, rule: ReplayRule) -> bool {
        self.level.follows(rule)
    }

    /// Index of the last applied log entry.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// The latest time in an applied command. It never decreases.
    #[must_use]
    pub const fn time(&self) -> Timestamp {
        self.time
    }

    /// Settings of the cluster as a whole.
    #[must_use]
    pub const fn settings(&self) -> &Arc<ClusterSettings> {
        &self.settings
    }

    /// The recovery that a restore has opened and no user has finished yet.
    #[must_use]
    pub fn recovery(&self) -> Option<Recovery> {
        self.settings.recovery
    }

    /// The replicated state of alerting.
    #[must_use]
    pub const fn alerts(&self) -> &Arc<AlertingState> {
        &self.alerts
    }

    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.get(&id)
    }

    #[must_use]
    pub fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        self.index.services_by_name.get(name).and_then(|id| self.services.get(id))
    }

    /// Includes runs, and services that are being deleted.
    pub(crate) fn all_in_stack(&self, stack: &str) -> impl Iterator<Item = &Arc<Service>> + use<'_> {
        let [first, last] = [1, u64::MAX].map(|id| (stack.to_owned(), ServiceId::from_random(id)));
        self.index.services_by_stack.range(first..=last).filter_map(|(_, id)| self.services.get(id))
    }

    /// The service that owns this route.
    #[must_use]
    pub fn route_owner(&self, key: &RouteKey) -> Option<ServiceId> {
        self.index.routes.get(key).map(|(owner, _)| *owner)
    }

    /// Services with routes on this port, and whether they use TLS. A service can occur more than once.
    pub fn sharing(&self, listen: u16) -> impl Iterator<Item = (ServiceId, bool)> + use<'_> {
        let first = RouteKey { listen, host: String::new(), path: String::new() };
        self.index.routes.range(first..).take_while(move |(key, _)| key.listen == listen).map(|(_, of)| *of)
    }

    /// The services on this port whose `proxy_from` differs from the spec's. None is read unless one has that setting.
    pub fn sharing_with_other_proxies(
        &self,
        listen: u16,
        spec: &ServiceSpec,
    ) -> impl Iterator<Item = &Arc<Service>> {
        let own = &spec.balance.proxy_from;
        let may_differ = !(own.is_empty() && self.index.behind_proxies.is_empty());
        let sharing = may_differ.then(|| self.sharing(listen)).into_iter().flatten();
        sharing.filter_map(|(id, _)| self.service(id)).filter(|service| {
            let other = &service.spec.balance.proxy_from;
            own.iter().any(|range| !other.contains(range)) || other.iter().any(|range| !own.contains(range))
        })
    }

    /// Those of [`Self::sharing`] that do, or do not, use TLS. The others are not read.
    pub(crate) fn sharing_with_tls(&self, listen: u16, has_tls: bool) -> impl Iterator<Item = ServiceId> {
        let first = RouteKey { listen, host: String::new(), path: String::new() };
        let routes = self.index.routes_by_tls.range((has_tls, first)..);
        routes
            .take_while(move |((tls, key), _)| (*tls, key.listen) == (has_tls, listen))
            .map(|(_, owner)| *owner)
    }

    /// Runs that the schedule of this service created, in the order of ids, including those that are being deleted.
    pub fn runs_of(&self, owner: ServiceId) -> impl Iterator<Item = &Arc<Service>> {
        let first = (owner, ServiceId::from_random(1));
        let last = (owner, ServiceId::from_random(u64::MAX));
        self.index
            .runs
            .range((Bound::Included(first), Bound::Included(last)))
            .filter_map(|(_, run)| self.services.get(run))
    }

    /// Runs of the service that are in progress.
    pub fn active_runs(&self, owner: ServiceId) -> impl Iterator<Item = &Arc<Service>> {
        self.scheduled_runs_of(owner).filter(|run| !run.deleting && run.runs_now())
    }

    /// The runs of a schedule, without one-off commands.
    pub fn scheduled_runs_of(&self, owner: ServiceId) -> impl Iterator<Item = &Arc<Service>> {
        self.runs_of(owner).filter(|run| run.purpose.is_none())
    }

    /// The run of the service's next `pre_start` step. It is either running or has failed.
    #[must_use]
    pub fn step_run(&self, service: &Service) -> Option<&Arc<Service>> {
        let purpose = service.next_step()?;
        self.runs_of(service.id).find(|run| run.purpose == Some(purpose) && !run.deleting)
    }

    /// Services whose first instances wait for the service with this name.
    pub fn waiting_for(&self, name: &str) -> impl Iterator<Item = ServiceId> {
        let first = (name.to_owned(), ServiceId::from_random(1));
        let last = (name.to_owned(), ServiceId::from_random(u64::MAX));
        self.index.waiting.range((Bound::Included(first), Bound::Included(last))).map(|(_, service)| *service)
    }

    /// Whether any service waits for its dependencies.
    #[must_use]
    pub fn does_anything_wait(&self) -> bool {
        !self.index.waiting.is_empty()
    }

    /// The other services that must be kept away from this one, and the rule that requires it.
    #[must_use]
    pub fn repelled_by(&self, name: &str, service: ServiceId) -> Vec<(&Arc<Service>, &Affinity)> {
        let others = self.index.repelling.get(name).into_iter().flatten().filter(|other| **other != service);
        let others = others.filter_map(|other| self.services.get(other));
        let mut found = Vec::new();
        for other in others {
            let rules = other.spec.placement.affinities.iter();
            let rules = rules.filter(|rule| rule.service == name && rule.is_required_away());
            found.extend(rules.map(|rule| (other, rule)));
        }
        found
    }

    /// A spec that the service stores, or that one of its instances still runs.
    #[must_use]
    pub fn spec(&self, service: ServiceId, generation: Generation) -> Option<&Arc<ServiceSpec>> {
        self.specs.get(&(service, generation))
    }

    /// The spec that the instance runs. It exists as long as the instance does.
    #[must_use]
    pub fn spec_of(&self, instance: &Instance) -> Option<&Arc<ServiceSpec>> {
        self.spec(instance.service, instance.generation)
    }

    /// The values of the placeholders in the spec of an instance; `None` before it has a node.
    #[must_use]
    pub fn names_of<'a>(&'a self, instance: &Instance) -> Option<PlaceholderValues<'a>> {
        Some(PlaceholderValues {
            node: self.node(instance.node?)?,
            service: instance.service,
            spec: self.spec_of(instance)?,
            instance: instance.id,
            slot: instance.slot,
        })
    }

    /// How often agents measure the usage of nodes and containers.
    #[must_use]
    pub fn monitoring(&self) -> SamplingSettings {
        let config = &self.settings.config.monitoring;
        let usual = SamplingSettings::default();
        let own = self.services().filter_map(|service| Some((service.id, service.spec.monitoring_interval?)));
        SamplingSettings {
            interval: config.interval.unwrap_or(usual.interval),
            sampling: config.sampling.unwrap_or(usual.sampling),
            services: own.collect(),
            autoscaled: self.services().filter(|one| one.is_autoscaled()).map(|one| one.id).collect(),
            logs: Some(self.settings.config.logs),
            agent_port: config.agent_port,
        }
    }

    /// Whether the instance runs its service's current spec. Its generation is the current one, or an earlier one with
    /// an equal spec (after a rollback).
    #[must_use]
    pub fn is_current(&self, instance: &Instance) -> bool {
        self.service(instance.service).is_some_and(|service| {
            instance.generation == service.generation
                || self.spec_of(instance).is_some_and(|spec| spec.can_reuse_instances(&service.spec))
        })
    }

    /// Generations with the current spec of the service: its own, and earlier ones with an equal spec.
    pub fn current_generations<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = Generation> + 'a {
        service.stored_generations().filter(move |generation| {
            *generation == service.generation
                || self
                    .spec(service.id, *generation)
                    .is_some_and(|spec| spec.can_reuse_instances(&service.spec))
        })
    }

    /// Whether the instance may get requests: it should run, is ready, and its node is not down.
    #[must_use]
    pub fn is_serving(&self, instance: &Instance) -> bool {
        instance.desired == DesiredState::Run && instance.is_ready() && !self.is_out_of_reach(instance)
    }

    /// Whether the instance's node misses heartbeats. It still receives requests, but is not reported as ready.
    #[must_use]
    pub fn is_unconfirmed(&self, instance: &Instance) -> bool {
        instance.node.and_then(|node| self.node(node)).is_some_and(|node| node.liveness == Liveness::Unknown)
    }

    /// Whether the instance was abandoned with its node, or is pinned to a node that is down. An instance of a global
    /// service keeps its slot in that case, because the slot is the node.
    #[must_use]
    pub fn is_out_of_reach(&self, instance: &Instance) -> bool {
        let node = instance.node.and_then(|node| self.node(node));
        instance.lost || node.is_some_and(|node| node.liveness == Liveness::Down)
    }

    /// Describes the problem, if the instance's agent reports that the engine does not stop its container.
    #[must_use]
    pub fn stalled_stop(&self, instance: &Instance) -> Option<String> {
        let observed = &instance.observed;
        let is_stalled = observed.is_stalled() && observed.progress.phase == InstancePhase::Stopping;
        let node = self.node_name(instance.node.filter(|_| is_stalled)?);
        let name = self.instance_name(instance);
        Some(format!("{name} cannot be stopped: {}; check Docker on {node}", observed.message))
    }

    pub fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.instances.values()
    }

    /// The same state without this instance.
    #[must_use]
    pub fn without(&self, instance: InstanceId) -> Self {
        let mut others = self.clone();
        others.drop_instance(instance);
        others
    }

    #[must_use]
    pub fn instance_count(&self) -> usize {
        self.instances.len()
    }

    #[must_use]
    pub fn instance(&self, id: InstanceId) -> Option<&Arc<Instance>> {
        self.instances.get(&id)
    }

    /// All instances of the service in slot order, including terminated ones.
    pub fn instances_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Instance>> {
        let first = (service, Slot::Number(0), InstanceId::from_random(1));
        let last = (service, Slot::Node(NodeId::from_random(u64::MAX)), InstanceId::from_random(u64::MAX));
        self.slot_range(first, last)
    }

    /// All instances of one slot, including terminated ones.
    pub fn instances_in(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = &Arc<Instance>> {
        let first = (service, slot, InstanceId::from_random(1));
        let last = (service, slot, InstanceId::from_random(u64::MAX));
        self.slot_range(first, last)
    }

    fn slot_range(
        &self,
        first: (ServiceId, Slot, InstanceId),
        last: (ServiceId, Slot, InstanceId),
    ) -> impl Iterator<Item = &Arc<Instance>> {
        self.index
            .slots
            .range((Bound::Included(first), Bound::Included(last)))
            .filter_map(|(_, _, id)| self.instances.get(id))
    }

    /// All instances placed on the node, including terminated ones.
    pub fn instances_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Instance>> {
        let first = (node, InstanceId::from_random(1));
        let last = (node, InstanceId::from_random(u64::MAX));
        self.index
            .on_node
            .range((Bound::Included(first), Bound::Included(last)))
            .filter_map(|(_, id)| self.instances.get(id))
    }

    /// Instances that should run and have no node yet.
    pub fn pending(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.index.pending.iter().filter_map(|id| self.instances.get(id))
    }

    /// Nodes with instances that are being stopped, each node once.
    pub fn stopping_nodes(&self) -> impl Iterator<Item = NodeId> {
        let mut last = None;
        let nodes = self.index.stopping.iter().map(|(node, _)| *node);
        nodes.filter(move |node| last.replace(*node) != Some(*node))
    }

    /// Ordered by id.
    pub fn configs(&self) -> impl Iterator<Item = &Arc<Config>> {
        self.configs.values()
    }

    #[must_use]
    pub fn config(&self, id: ConfigId) -> Option<&Arc<Config>> {
        self.configs.get(&id)
    }

    #[must_use]
    pub fn config_by_name(&self, name: &str) -> Option<&Arc<Config>> {
        self.configs.get(self.index.configs_by_name.get(name)?)
    }

    /// Services with a stored spec that uses this config, for display: `service web`, `service web (generation 3)`.
    #[must_use]
    pub fn config_users(&self, id: ConfigId) -> Vec<String> {
        let holders = self.specs.iter().filter(|(_, spec)| spec.uses_config(id));
        let users = holders.map(|((service, generation), spec)| {
            let is_present = self.services.get(service).is_some_and(|one| one.generation == *generation);
            if is_present {
                format!("service {}", spec.name)
            } else {
                format!("service {} (generation {generation})", spec.name)
            }
        });
        users.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Ordered by id.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.pools.values()
    }

    #[must_use]
    pub fn pool(&self, id: PoolId) -> Option<&Arc<Pool>> {
        self.pools.get(&id)
    }

    #[must_use]
    pub fn pool_by_name(&self, name: &str) -> Option<&Arc<Pool>> {
        self.pools.values().find(|pool| pool.spec.name == name)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// All other nodes in the order of their IDs, starting after `id` and wrapping around.
    pub fn nodes_after(&self, id: NodeId) -> impl Iterator<Item = &Arc<Node>> {
        let later = self.nodes.range((Bound::Excluded(id), Bound::Unbounded)).map(|(_, node)| node);
        later.chain(self.nodes.values().take_while(move |node| node.id < id))
    }

    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id)
    }

    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<&Arc<Node>> {
        self.index.nodes_by_name.get(name).and_then(|id| self.nodes.get(id))
    }

    /// Sum of the reservations of all instances that use resources of the node.
    #[must_use]
    pub fn reserved(&self, node: NodeId) -> Resources {
        self.occupancy(node).reserved
    }

    /// The number of these instances and the sum of their reservations.
    #[must_use]
    pub fn occupancy(&self, node: NodeId) -> NodeOccupancy {
        self.index.occupancy.get(&node).copied().unwrap_or_default()
    }

    /// Host ports in use on all nodes with this address.
    pub fn host_ports(&self, address: &str) -> impl Iterator<Item = (Protocol, u16, InstanceId)> {
        self.index.host_ports.get(address).into_iter().flatten().copied()
    }

    #[must_use]
    pub fn host_port_count(&self, address: &str) -> usize {
        self.index.host_ports.get(address).map_or(0, OrdSet::len)
    }

    /// Whether an instance uses the port on any node with this address.
    #[must_use]
    pub fn host_port_in_use(&self, address: &str, protocol: Protocol, port: u16) -> bool {
        let first = (protocol, port, InstanceId::from_random(1));
        let last = (protocol, port, InstanceId::from_random(u64::MAX));
        self.index
            .host_ports
            .get(address)
            .is_some_and(|used| used.range((Bound::Included(first), Bound::Included(last))).next().is_some())
    }

    /// Oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.events.values()
    }

    /// Events after the one with this sequence number, oldest first.
    pub fn events_after(&self, sequence: u64) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.events.range((Bound::Excluded(sequence), Bound::Unbounded)).map(|(_, event)| event)
    }

    /// The stored response to a request, if it is still retained.
    #[must_use]
    pub fn request(&self, id: &str) -> Option<&RecordedRequest> {
        self.requests.get(id)
    }

    /// `web.3`, or `web.n1` for a global service.
    #[must_use]
    pub fn instance_name(&self, instance: &Instance) -> String {
        let service = self.spec_of(instance).map_or_else(|| instance.service.to_string(), |s| s.name.clone());
        self.named(&service, instance.slot)
    }

    /// The name of the instances in this slot.
    #[must_use]
    pub fn slot_name(&self, service: &Service, slot: Slot) -> String {
        self.named(&service.spec.name, slot)
    }

    pub(crate) fn named(&self, service: &str, slot: Slot) -> String {
        match slot {
            Slot::Number(number) => format!("{service}.{number}"),
            Slot::Node(node) => format!("{service}.{}", self.node_name(node)),
        }
    }

    /// The name of the node, or its id when the node is unknown.
    #[must_use]
    pub fn node_name(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.description.name.clone())
    }
}

impl Service {
    /// The generation that an unfinished rollout replaces.
    #[must_use]
    pub fn rolls_out_from(&self) -> Option<Generation> {
        self.rollout.as_ref().filter(|rollout| rollout.is_in_progress()).map(|rollout| rollout.from)
    }

    /// The image update itself decides whether the previous image may return.
    #[must_use]
    pub fn failure_action(&self) -> FailureAction {
        let is_update = self.rollout.as_ref().is_some_and(|rollout| rollout.is_update);
        if is_update { FailureAction::Pause } else { self.spec.update.failure_action }
    }

    /// The latest earlier generation that has not failed.
    #[must_use]
    pub fn last_good_generation(&self) -> Option<Generation> {
        self.kept.iter().copied().rfind(|generation| !self.failed.contains(generation))
    }

    /// Whether the current generation is not known to work: it has failed, or has not been rolled out completely.
    #[must_use]
    pub fn has_failed(&self, state: &ClusterState) -> bool {
        let instances = || state.instances_of(self.id);
        self.pending_steps().is_some()
            || match (&self.job, &self.rollout) {
                (Some(run), _) => run.phase == JobPhase::Failed,
                (None, Some(rollout)) => rollout.is_in_progress() && !rollout.is_rollback,
                // The first generation has no rollout that would judge it.
                (None, None) => {
                    instances().any(|one| one.failed_revision > Revision(0))
                        && !instances().any(|one| one.is_ready())
                }
            }
    }

    /// Whether this is a job with a run in progress.
    #[must_use]
    pub fn runs_now(&self) -> bool {
        self.job.as_ref().is_some_and(|run| run.phase == JobPhase::Running)
    }

    /// Generations whose specs must be kept.
    pub fn stored_generations(&self) -> impl Iterator<Item = Generation> {
        self.kept.iter().copied().chain(std::iter::once(self.generation))
    }
}
