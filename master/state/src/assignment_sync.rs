//! Tracks which assignments each agent has received, and computes the next message to send it.
//!
//! The first message of a session contains all assignments, and later messages contain only changes. An agent that
//! misses a message requests a full resync.
//!
//! Invariant: only the [`MutableFields`] of an assignment change, because its ports and generation are chosen
//! once. Comparing them therefore finds every difference, except for anonymous volumes that the agent has reported.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    InstanceId, NodeId,
    batches::by_size,
    instance::{
        DesiredState, Instance, InstancePhase, Slot,
        assignment::{Assignment, AssignmentContent, AssignmentUpdate, ReportedFacts},
    },
    node::Availability,
    routed::InstanceNetwork,
    service::{
        ContainerSpec, Protocol, PullPolicy, ResourceRequirements, RestartCondition, RestartPolicy,
        ServiceSpec,
    },
};

use crate::{ClusterState, drain::ConnectionDrains, rollout_readiness, state::StateChange};

/// The assignments that have been sent to one node.
#[derive(Debug)]
pub struct SentAssignments {
    node: NodeId,
    term: u64,
    /// Counts messages, not revisions. The state can be ahead of the change feed that triggers a message, so two
    /// messages can result from one revision. With equal numbers, the agent would ignore the second one as a duplicate.
    generation: u64,
    desired: BTreeMap<InstanceId, MutableFields>,
}

type MutableFields = (
    DesiredState,
    Duration,
    (bool, bool),
    (usize, usize),
    Option<u8>,
    Option<Box<ResourceRequirements>>,
    Box<[u16]>,
    bool,
    (Option<u32>, bool, Option<Duration>),
    Option<Box<str>>,
);

fn mutable_fields(one: &Assignment) -> MutableFields {
    (
        one.desired,
        one.container.stop_grace,
        (one.fenced, one.replaceable),
        (one.exclusive_sources.len(), one.expected_volumes.len()),
        one.priority,
        one.resizable.then(|| Box::new(one.resources)),
        one.route_ports.as_slice().into(),
        one.may_sleep,
        (one.restart.max_attempts, one.restart.only_servers, one.restart.unhealthy_after),
        one.container_name.as_deref().map(Box::from),
    )
}

impl SentAssignments {
    #[must_use]
    pub const fn new(node: NodeId, term: u64) -> Self {
        Self { node, term, generation: 0, desired: BTreeMap::new() }
    }

    /// All assignments of the node.
    pub fn full_update(&mut self, state: &ClusterState, drains: &ConnectionDrains) -> AssignmentUpdate {
        let held = state.instances_on(self.node);
        let assignments: Vec<_> = held.filter_map(|instance| assignment(state, drains, instance)).collect();
        self.desired = assignments.iter().map(|one| (one.instance, mutable_fields(one))).collect();
        self.generation += 1;
        AssignmentUpdate {
            term: self.term,
            generation: self.generation,
            content: AssignmentContent::Full(assignments),
        }
    }

    /// The changes of these instances; `None` when there are none.
    pub fn difference(
        &mut self,
        state: &ClusterState,
        drains: &ConnectionDrains,
        instances: impl IntoIterator<Item = InstanceId>,
    ) -> Option<AssignmentUpdate> {
        let (mut upserts, mut removals) = (Vec::new(), Vec::new());
        for id in instances {
            let held = state.instance(id).filter(|instance| instance.node == Some(self.node));
            match held.and_then(|instance| assignment(state, drains, instance)) {
                Some(one) if self.desired.insert(id, mutable_fields(&one)) != Some(mutable_fields(&one)) => {
                    upserts.push(one);
                }
                None if self.desired.remove(&id).is_some() => removals.push(id),
                Some(_) | None => {}
            }
        }
        if upserts.is_empty() && removals.is_empty() {
            return None;
        }
        let from = self.generation;
        self.generation += 1;
        let content = AssignmentContent::Delta { from, upserts, removals };
        Some(AssignmentUpdate { term: self.term, generation: self.generation, content })
    }

    /// Splits a message into several, each with about `most` bytes as measured by `size`, because agents reject
    /// messages above a size limit. `update` must be the last message that was created.
    pub fn in_parts(
        &mut self,
        update: AssignmentUpdate,
        most: usize,
        size: impl Fn(&Assignment) -> usize,
    ) -> Vec<AssignmentUpdate> {
        let AssignmentContent::Delta { from, upserts, removals } = update.content else {
            return vec![update];
        };
        let mut groups = by_size(upserts, most, size);
        if groups.is_empty() {
            groups.push(Vec::new());
        }
        let (mut from, mut removals) = (from, Some(removals));
        let parts = groups.into_iter().map(|upserts| {
            let removals = removals.take().unwrap_or_default();
            let content = AssignmentContent::Delta { from, upserts, removals };
            from += 1;
            AssignmentUpdate { term: self.term, generation: from, content }
        });
        let parts: Vec<_> = parts.collect();
        self.generation = from;
        parts
    }

    /// The changes of all instances of the node.
    pub fn difference_of_all(
        &mut self,
        state: &ClusterState,
        drains: &ConnectionDrains,
    ) -> Option<AssignmentUpdate> {
        let mut all: Vec<_> = self.desired.keys().copied().collect();
        all.extend(state.instances_on(self.node).map(|instance| instance.id));
        all.sort_unstable();
        all.dedup();
        self.difference(state, drains, all)
    }
}

/// The instances whose assignments may have changed. False positives are harmless.
pub fn affected_instances<'a>(
    state: &ClusterState,
    changes: impl Iterator<Item = &'a StateChange>,
) -> Vec<(NodeId, InstanceId)> {
    let mut affected = Vec::new();
    let mut add = |instance: &Instance| affected.extend(instance.node.map(|node| (node, instance.id)));
    for change in changes {
        match change {
            StateChange::Instance { instance, deleted } if *deleted || !is_known_to_agent(instance) => {
                add(instance);
            }
            // The backup policy, the sizing policy and the priority change without replacing the instances.
            StateChange::Service { service, .. } => {
                state.instances_of(service.id).for_each(|instance| add(instance));
            }
            _ => {}
        }
    }
    affected
}

/// Whether the agent already knows the instance and should continue to run it. The change was then caused by the
/// agent's own report.
fn is_known_to_agent(instance: &Instance) -> bool {
    instance.desired == DesiredState::Run
        && instance.observed.progress.phase > InstancePhase::Assigned
        && instance.resized.is_none()
        && !instance.history.has_returned()
}

fn assignment(state: &ClusterState, drains: &ConnectionDrains, instance: &Instance) -> Option<Assignment> {
    let (spec, service) = (state.spec_of(instance)?, state.service(instance.service));
    let resized = state.resized_resources(instance);
    let desired = effective(instance, drains);
    let mut container =
        state.names_of(instance).map_or_else(|| spec.container.clone(), |names| names.container());
    if desired > DesiredState::Run && instance.occupies().is_some() {
        container.stop_grace = state.stop_timeout(instance).unwrap_or(container.stop_grace);
    }
    state.volumes().bind_mirrors(&mut container.mounts);
    if let Some(service) = service {
        container.pull =
            pull_policy(&container, service.scheduled_for.is_some() && service.purpose.is_none());
        if let Some(node) =
            instance.node.filter(|_| spec.placement.home.is_some() || service.spec.placement.home.is_some())
        {
            state.volumes().bind_home_paths(&mut container.mounts, &service.spec, node);
        }
    }
    let slot = match instance.slot {
        Slot::Number(number) => number,
        Slot::Node(_) => 0,
    };
    let is_command = service.is_some_and(|one| one.purpose.is_some());
    let named = service.filter(|one| container.is_in_project() && one.has_container_name());
    Some(Assignment {
        instance: instance.id,
        service: instance.service,
        depends_on: spec.depends_on.iter().map(|dependency| dependency.service.clone()).collect(),
        service_name: spec.name.clone(),
        stack: spec.stack().to_owned(),
        slot,
        lineage: instance.lineage,
        never_starts: instance.never_starts,
        awaits_creation: state.awaits_creation(instance),
        container_name: named.map(|service| container_name(instance, &service.spec, slot)),
        generation: instance.generation,
        desired,
        container,
        resources: resized.unwrap_or(spec.resources),
        resizable: resized.is_some(),
        restart: restart_policy(state, instance, spec),
        ports: instance.ports.clone(),
        network: match instance.address {
            Some(address) => InstanceNetwork::Routed(address),
            None if spec.networking.uses_host() => InstanceNetwork::Host,
            None => InstanceNetwork::HostPorts,
        },
        is_named: spec.wants_address(),
        // A node that returns from a snapshot does not know that a job has finished. Backups follow the current spec,
        // even for an instance of an older generation.
        fenced: spec.mode.is_job() || service.is_some_and(|service| service.spec.is_fenced()),
        replaceable: service.is_some_and(|service| service.spec.is_replaceable()),
        exclusive_sources: service
            .into_iter()
            .flat_map(|service| service.spec.exclusive_mounts())
            .flat_map(|mount| [&mount.source].into_iter().chain(mount.home_volume().map(|home| &home.path)))
            .cloned()
            .collect(),
        awaited_ports: awaited_ports(state, instance, spec),
        must_listen: must_listen(state, instance, spec),
        route_ports: route_ports(state, instance, spec),
        declared_ports: if is_command { Vec::new() } else { declared_ports(spec) },
        may_sleep: service.is_some_and(|service| crate::sleep::wakes_on_request(&service.spec)),
        anonymous_volumes: state.volumes().anonymous_volumes_of(instance),
        expected_volumes: state.volumes().expected_volumes(instance),
        priority: service.map(|service| service.spec.placement.priority),
        devices: instance.devices.clone(),
        attempt: instance.observed.progress.attempt,
        known: known(instance),
    })
}

/// After `up -d`, the replica's name must lead to the new version.
fn container_name(instance: &Instance, spec: &ServiceSpec, slot: u32) -> String {
    let name = spec.container_name(slot);
    if instance.reserve.is_some() { format!("{name}-previous") } else { name }
}

/// As with Docker Compose, a new container of a project does not upgrade an unpinned `latest`. Scheduled runs follow it.
pub(crate) fn pull_policy(container: &ContainerSpec, is_scheduled: bool) -> PullPolicy {
    let follows_latest = container.pull == PullPolicy::ByTag && container.is_pulled_per_instance();
    if follows_latest && container.is_in_project() && !is_scheduled {
        PullPolicy::Missing
    } else {
        container.pull
    }
}

/// The agent must know a job's `backoff_limit`, because it restarts a container before the leader can fail the job.
fn restart_policy(state: &ClusterState, instance: &Instance, spec: &ServiceSpec) -> RestartPolicy {
    let own = state.restart_policy_of(instance).unwrap_or(spec.restart);
    let is_retried = spec.mode.is_job() && own.condition != RestartCondition::None;
    let job = state.service(instance.service).filter(|_| is_retried);
    match job.map(|job| job.spec.job.backoff_limit.saturating_sub(instance.failures)) {
        Some(left) if own.max_attempts.is_none_or(|most| left <= most) => {
            RestartPolicy { max_attempts: Some(left), window: Duration::ZERO, ..own }
        }
        _ => own,
    }
}

/// Without a check, agents wait briefly for any declared TCP port. These are the ports for which they wait longer: the
/// instance starts under live traffic, for a move or for the autoscaler, or its service is known to listen.
fn awaited_ports(state: &ClusterState, instance: &Instance, spec: &ServiceSpec) -> Option<Vec<u16>> {
    if spec.container.has_readiness_check() {
        return None;
    }
    let predecessor = instance.beside.and_then(|id| state.instance(id)).filter(|old| old.is_live());
    let is_move = predecessor
        .and_then(|old| state.node(old.node?))
        .is_some_and(|from| instance.moves_to.is_some() || from.availability == Availability::Drained);
    let tcp = spec.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let ports: Vec<u16> = tcp.map(|port| port.container_port).collect();
    let is_scaled = spec.autoscale.is_some() && !ports.is_empty();
    let takes_over = predecessor.is_some() && spec.is_highly_available() && !ports.is_empty();
    if is_move || is_scaled || takes_over {
        return Some(ports);
    }
    let service = state.service(instance.service).filter(|_| instance.is_live())?;
    let is_known = service.lifecycle.has_served && !ports.is_empty();
    rollout_readiness::awaited_ports(state, service, instance).or(is_known.then_some(ports))
}

/// High availability promises that a broken release leaves the old one serving. Without it, the flag only keeps the
/// brief wait from ending without evidence. In a move, the version has already run.
fn must_listen(state: &ClusterState, instance: &Instance, spec: &ServiceSpec) -> bool {
    let predecessor = instance.beside.and_then(|id| state.instance(id));
    spec.ports.iter().any(|port| port.protocol == Protocol::Tcp)
        && predecessor.is_some_and(|old| old.is_live() && old.generation != instance.generation)
        && (spec.is_highly_available() || awaited_ports(state, instance, spec).is_none())
}

/// Routes change without replacing the instances.
fn route_ports(state: &ClusterState, instance: &Instance, spec: &ServiceSpec) -> Vec<u16> {
    let current = state.service(instance.service).filter(|_| state.is_current(instance));
    let routes = current.map_or(&spec.routes, |service| &service.spec.routes);
    let mut ports: Vec<_> =
        routes.iter().filter(|route| route.rules.redirect_to.is_none()).map(|route| route.port).collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

fn declared_ports(spec: &ServiceSpec) -> Vec<String> {
    spec.ports.iter().map(|port| format!("{}/{}", port.container_port, port.protocol)).collect()
}

fn known(instance: &Instance) -> ReportedFacts {
    let observed = &instance.observed;
    ReportedFacts {
        was_ready: observed.progress.phase == InstancePhase::Ready,
        readiness: observed.readiness,
        restarts: observed.restarts.clone(),
        completed: Some(instance.has_completed()),
    }
}

/// The desired state that is sent to the agent.
///
/// A terminated instance is sent as stopped even if it should run, because an agent that lost its checkpoint does not
/// know that it terminated. An instance that should stop keeps running until no balancer sends it requests,
/// and while it is warm.
fn effective(instance: &Instance, drains: &ConnectionDrains) -> DesiredState {
    match instance.desired {
        DesiredState::Stop if instance.is_warm() => DesiredState::Run,
        DesiredState::Stop | DesiredState::Remove if !drains.may_stop(instance) => DesiredState::Run,
        DesiredState::Run if instance.observed.progress.phase.is_terminal() => DesiredState::Stop,
        desired => desired,
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{
        instance::{AttemptProgress, ObservedState, ReportedStatus},
        service::{BackupPolicy, Mount, MountKind, MountOptions, ServiceMode},
    };

    use super::*;
    use crate::{
        CommandKind,
        command::AgentInstanceReport,
        testing::{Cluster, replicated},
    };

    #[test]
    fn terminated_instance_is_assigned_as_stopped() {
        let mut cluster = Cluster::new(1);
        let web = cluster.create(replicated("web", 1));
        cluster.step();
        let (node, id) = (cluster.node("n1"), cluster.live(web)[0].id);
        for (phase, desired) in [
            (InstancePhase::Ready, DesiredState::Run),
            // Completed, or about to be replaced: it should run, but has terminated.
            (InstancePhase::Stopped, DesiredState::Stop),
        ] {
            let observed = ObservedState::of(AttemptProgress { attempt: 1, phase }, cluster.now);
            let report = AgentInstanceReport { node, instance: id, news: ReportedStatus::Observed(observed) };
            cluster.apply(CommandKind::Observe { reports: vec![report] });
            assert_eq!(cluster.state.instance(id).unwrap().desired, DesiredState::Run);
            let set = SentAssignments::new(node, 7).full_update(&cluster.state, &ConnectionDrains::default());
            let AssignmentContent::Full(set) = set.content else { panic!("a whole set") };
            assert_eq!(set[0].desired, desired, "{phase}");
        }
    }

    #[test]
    fn agent_restarts_a_job_only_within_its_backoff_limit() {
        let (mut cluster, mut spec) = (Cluster::new(1), replicated("bill", 1));
        spec.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
        (spec.restart.condition, spec.restart.max_attempts) = (RestartCondition::OnFailure, Some(3));
        let id = cluster.create(spec.clone());
        cluster.settle();
        let (mut sent, drains) = (SentAssignments::new(cluster.node("n1"), 1), ConnectionDrains::default());
        for (limit, restarts) in [(0, 0), (2, 2), (9, 3)] {
            spec.job.backoff_limit = limit;
            cluster.update(id, spec.clone());
            let update = sent.difference_of_all(&cluster.state, &drains);
            let AssignmentContent::Delta { upserts, .. } = update.unwrap().content else { panic!("a delta") };
            assert_eq!(upserts[0].restart.max_attempts, Some(restarts));
        }
    }

    #[test]
    fn only_a_job_waits_indefinitely_for_a_master_after_a_boot() {
        for is_job in [false, true] {
            let (mut cluster, mut spec) = (Cluster::new(1), replicated("bill", 1));
            if is_job {
                spec.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
                spec.restart.condition = RestartCondition::OnFailure;
            }
            cluster.create(spec);
            cluster.settle();
            let mut sent = SentAssignments::new(cluster.node("n1"), 1);
            let update = sent.full_update(&cluster.state, &ConnectionDrains::default());
            let AssignmentContent::Full(set) = update.content else { panic!("a whole set") };
            assert_eq!((set[0].fenced, set[0].replaceable), (is_job, true));
        }
    }

    #[test]
    fn changed_priority_reaches_running_instances() {
        let (mut cluster, mut spec) = (Cluster::new(1), replicated("db", 1));
        let id = cluster.create(spec.clone());
        cluster.settle();
        let (mut sent, drains) = (SentAssignments::new(cluster.node("n1"), 1), ConnectionDrains::default());
        sent.full_update(&cluster.state, &drains);
        spec.placement.priority = 90;
        let applied = cluster.accept(CommandKind::UpdateService { id, expected: None, spec: spec.into() });
        let affected = affected_instances(&cluster.state, applied.changes.iter());
        let update = sent.difference(&cluster.state, &drains, affected.into_iter().map(|(_, id)| id));
        let AssignmentContent::Delta { upserts, .. } = update.unwrap().content else { panic!("a delta") };
        assert_eq!(upserts[0].priority, Some(90));
    }

    #[test]
    fn changed_backup_policy_updates_the_fence_of_running_instances() {
        let (mut cluster, mut spec) = (Cluster::new(1), replicated("db", 1));
        let (source, target, options) = ("data".to_owned(), "/data".to_owned(), MountOptions::default());
        spec.container.mounts =
            vec![Mount { kind: MountKind::Volume, source, target, read_only: false, options }];
        let id = cluster.create(spec.clone());
        cluster.step();
        let (mut told, drains) = (SentAssignments::new(cluster.node("n1"), 7), ConnectionDrains::default());
        told.full_update(&cluster.state, &drains);
        for unfenced in [true, false] {
            spec.backup = Some(Box::new(BackupPolicy { unfenced, ..BackupPolicy::default() }));
            cluster.update(id, spec.clone());
            let service = cluster.state.service(id).unwrap().clone();
            let affected =
                affected_instances(&cluster.state, [StateChange::Service { service, deleted: false }].iter());
            let update = told.difference(&cluster.state, &drains, affected.into_iter().map(|(_, id)| id));
            let AssignmentContent::Delta { upserts, .. } = update.unwrap().content else { panic!("a delta") };
            assert_eq!((upserts[0].fenced, upserts[0].replaceable), (false, !unfenced));
        }
    }

    #[test]
    fn messages_from_one_revision_get_distinct_generations() {
        let mut cluster = Cluster::new(1);
        let web = cluster.create(replicated("web", 2));
        let before = cluster.state.clone();
        cluster.step();
        let ids: Vec<_> = cluster.live(web).iter().map(|instance| instance.id).collect();
        let (mut told, drains) = (SentAssignments::new(cluster.node("n1"), 7), ConnectionDrains::default());
        let mut held = told.full_update(&before, &drains).generation;
        for instance in ids.clone() {
            let update = told.difference(&cluster.state, &drains, [instance]).unwrap();
            let AssignmentContent::Delta { from, upserts, .. } = update.content else { panic!("a delta") };
            assert_eq!((from, upserts.len()), (held, 1));
            assert!(update.generation > held, "an agent takes generation {held} for a repeat");
            held = update.generation;
        }
        assert_eq!(told.difference(&cluster.state, &drains, ids), None);
        assert!(told.full_update(&cluster.state, &drains).generation > held);
    }

    #[test]
    fn large_delta_is_split_into_consecutive_messages() {
        let mut cluster = Cluster::new(1);
        cluster.create(replicated("web", 5));
        let (mut told, drains) = (SentAssignments::new(cluster.node("n1"), 7), ConnectionDrains::default());
        let mut held = told.full_update(&cluster.state, &drains).generation;
        cluster.step();
        let whole = told.difference_of_all(&cluster.state, &drains).unwrap();
        let parts = told.in_parts(whole, 20, |_| 10);
        let mut sizes = Vec::new();
        for part in parts {
            let AssignmentContent::Delta { from, upserts, .. } = part.content else { panic!("a delta") };
            assert_eq!((from, part.generation), (held, held + 1));
            held = part.generation;
            sizes.push(upserts.len());
        }
        assert_eq!(sizes, [2, 2, 1]);
        assert_eq!(told.full_update(&cluster.state, &drains).generation, held + 1);
    }
}
