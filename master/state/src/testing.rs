//! Builders and a small cluster without I/O, for tests in this crate and others.
//!
//! Everything is deterministic: ids are derived from a counter, and only the test advances time. `skein-master-planner`
//! adds the planner, and the simulator adds fault injection.

mod networks;

pub use self::networks::{in_networks, tunnel};

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{
    InstanceId, NodeId, PoolId, Resources, Revision, ServiceId, Timestamp,
    instance::{AttemptProgress, DesiredState, Instance, InstancePhase, ObservedState, ReportedStatus},
    node::{Availability, Liveness, NodeDescription, Platform},
    pool::{ExecProvider, NodeTemplate, Pool, PoolLimits, PoolPace, PoolSpec, ProviderSpec},
    resources::Resources as Amount,
    service::{ContainerSpec, PortPublishing, PortSpec, Protocol, ServiceMode, ServiceSpec},
};

use crate::{
    command::{
        Actor, AgentInstanceReport, Command, CommandKind, LivenessChange, Plan, RecoveryCommand, RequestKey,
    },
    feature_level::FeatureLevel,
    state::{AppliedCommand, ClusterState},
};

#[cfg(test)]
mod planner;

/// A node of a test's pool is removed when it has not been needed for this long.
pub const POOL_QUIET: Duration = Duration::from_secs(60);
/// One gibibyte.
pub const GIB: u64 = 1 << 30;
/// The time at which tests start.
pub const EPOCH: Timestamp = Timestamp::from_unix_ms(1_700_000_000_000);

/// A replicated service of one replica that reserves nothing.
#[must_use]
pub fn spec(name: &str) -> ServiceSpec {
    ServiceSpec::new(name, ContainerSpec::new("skein-sample:1"))
}

/// [`spec`] with this many replicas.
#[must_use]
pub fn replicated(name: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..spec(name) }
}

/// [`spec`] as a global service.
#[must_use]
pub fn global(name: &str) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::Global, ..spec(name) }
}

/// `spec` with another image, which needs a new generation.
#[must_use]
pub fn with_image(mut spec: ServiceSpec, image: &str) -> ServiceSpec {
    image.clone_into(&mut spec.container.image);
    spec
}

/// `spec` with these reservations.
#[must_use]
pub fn reserving(mut spec: ServiceSpec, cpu_millis: u64, memory_bytes: u64) -> ServiceSpec {
    spec.resources.reservation = Amount { cpu_millis, memory_bytes };
    spec
}

/// `spec` with one more TCP port.
#[must_use]
pub fn publishing(mut spec: ServiceSpec, container_port: u16, publish: PortPublishing) -> ServiceSpec {
    spec.ports.push(PortSpec { container_port, protocol: Protocol::Tcp, publish });
    spec
}

/// A pool of nodes with four cores and 8 GiB. Its provider is an executable.
#[must_use]
pub fn pool(name: &str, min: u32, max: u32) -> PoolSpec {
    let words = |text: &str| vec!["provider".to_owned(), text.to_owned()];
    let provider = ExecProvider {
        create: words("create"),
        delete: words("delete"),
        list: words("list"),
        ..ExecProvider::default()
    };
    let cooldown = Some(Duration::from_secs(30));
    PoolSpec {
        name: name.to_owned(),
        provider: ProviderSpec::Exec(provider),
        min,
        max,
        template: NodeTemplate {
            capacity: Resources { cpu_millis: 4_000, memory_bytes: 8 * GIB },
            ..NodeTemplate::default()
        },
        priority: 0,
        cost_milli: 1_000,
        exact_cost: None,
        package: None,
        limits: PoolLimits::default(),
        pace: PoolPace { quiet: Some(POOL_QUIET), cooldown, ..PoolPace::default() },
    }
}

/// A machine with 4 cores and 8 GiB. Its address is its name.
#[must_use]
pub fn node(name: &str) -> NodeDescription {
    NodeDescription {
        name: name.to_owned(),
        address: name.to_owned(),
        labels: BTreeMap::new(),
        capacity: Resources { cpu_millis: 4_000, memory_bytes: 8 * GIB },
        reserved: Resources::ZERO,
        platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
        agent_version: "test".to_owned(),
        runtime_version: "fake".to_owned(),
        generic: Vec::new(),
        balances: false,
        pids: 0,
    }
}

/// Derives well-distributed bits from a counter (SplitMix64).
#[must_use]
pub const fn mix(counter: u64) -> u64 {
    skein_common::random::mix(counter.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// A state, a clock, and agents that execute their assignments on demand.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub state: ClusterState,
    pub now: Timestamp,
    /// Number of ids generated so far.
    pub counter: u64,
}

impl Cluster {
    /// Creates the nodes `n1` … `n<count>`, all Ready. The state has the lowest level at which masters run.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self::at(FeatureLevel::FLOOR, count)
    }

    /// Like [`Self::new`] before any level is reached, for tests of replay and migration.
    #[must_use]
    pub fn unformed(count: usize) -> Self {
        Self::at(FeatureLevel::FIRST, count)
    }

    fn at(level: FeatureLevel, count: usize) -> Self {
        let mut cluster = Self { now: EPOCH, ..Self::default() };
        cluster.state.level = level;
        for number in 1..=count {
            cluster.add_node(node(&format!("n{number}")));
        }
        cluster
    }

    /// Bits that were not returned before.
    pub fn bits(&mut self) -> u64 {
        self.counter += 1;
        mix(self.counter)
    }

    pub fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    /// Applies a command at the next revision.
    pub fn apply(&mut self, kind: CommandKind) -> AppliedCommand {
        self.apply_as(None, kind)
    }

    /// Validates the command first, like a master that proposes it.
    pub fn apply_as(&mut self, request: Option<RequestKey>, kind: CommandKind) -> AppliedCommand {
        if let Err(refused) = kind.check() {
            return AppliedCommand { outcome: Err(refused), changes: Vec::new() };
        }
        let revision = Revision(self.state.revision().0 + 1);
        self.state.apply(revision, &Command { request, at: self.now, actor: Actor::User, kind })
    }

    /// Applies a command that must succeed.
    ///
    /// # Panics
    /// The command is rejected.
    pub fn accept(&mut self, kind: CommandKind) -> AppliedCommand {
        let applied = self.apply(kind);
        assert!(applied.outcome.is_ok(), "rejected: {:?}", applied.outcome);
        applied
    }

    pub fn add_node(&mut self, description: NodeDescription) -> NodeId {
        let id = NodeId::from_random(self.bits());
        self.accept(CommandKind::RegisterNode {
            id,
            description: Arc::new(description),
            incarnation: 1,
            replaces: None,
        });
        id
    }

    pub fn create(&mut self, spec: ServiceSpec) -> ServiceId {
        let id = ServiceId::from_random(self.bits());
        self.accept(CommandKind::CreateService { id, spec: Arc::new(spec) });
        id
    }

    pub fn update(&mut self, id: ServiceId, spec: ServiceSpec) {
        self.accept(CommandKind::UpdateService { id, expected: None, spec: Arc::new(spec) });
    }

    pub fn scale(&mut self, id: ServiceId, replicas: u32) {
        self.accept(CommandKind::ScaleService { id, expected: None, replicas, stops: true });
    }

    pub fn judge(&mut self, node: NodeId, liveness: Liveness) {
        let reason =
            if liveness == Liveness::Ready { String::new() } else { "no heartbeat for 10 s".to_owned() };
        self.accept(self.verdict(node, liveness, &reason));
    }

    /// A verdict that is based on the node's current record.
    #[must_use]
    pub fn verdict(&self, node: NodeId, liveness: Liveness, reason: &str) -> CommandKind {
        let drawn_from = self.state.node(node).map(|node| node.modified_revision).unwrap_or_default();
        let verdict = LivenessChange { node, liveness, reason: reason.to_owned(), drawn_from };
        CommandKind::JudgeNodes { verdicts: vec![verdict] }
    }

    pub fn set_availability(&mut self, id: NodeId, availability: Availability) {
        self.update_node(id, availability, None);
    }

    /// Drains the node. Instances that are left after `within` are stopped.
    pub fn drain(&mut self, id: NodeId, within: Duration) {
        self.update_node(id, Availability::Drained, Some(within));
    }

    fn update_node(&mut self, id: NodeId, availability: Availability, drain_within: Option<Duration>) {
        let availability = Some(availability);
        self.accept(CommandKind::UpdateNode { id, expected: None, availability, labels: None, drain_within });
    }

    /// Treats the state as restored from a backup, with no differences to what runs.
    pub fn finish_restore(&mut self) {
        self.accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: self.now }));
        self.accept(CommandKind::Recovery(crate::recovery::RecoveryComparison::default().finish()));
    }

    /// Changes the record of a pool without a command.
    pub fn change_pool(&mut self, id: PoolId, change: impl FnOnce(&mut Pool)) {
        if let Some(pool) = self.state.pools.get_mut(&id) {
            change(Arc::make_mut(pool));
        }
    }

    /// The id of the node with this name, or an arbitrary id when there is none.
    #[must_use]
    pub fn node(&self, name: &str) -> NodeId {
        self.state.node_by_name(name).map_or(NodeId::from_random(u64::MAX), |node| node.id)
    }

    /// Applies a plan. Returns whether it contained anything.
    pub fn apply_plan(&mut self, plan: Plan) -> bool {
        let changes = !plan.is_empty();
        if changes {
            self.accept(CommandKind::Plan(plan));
        }
        changes
    }

    /// Applies plans until there is nothing left to do.
    ///
    /// # Panics
    /// The planner never finishes.
    pub fn plan_out_with(&mut self, mut plan: impl FnMut(&mut Self) -> Plan) {
        for _ in 0..100 {
            let next = plan(self);
            if !self.apply_plan(next) {
                return;
            }
        }
        assert!(plan(self).is_empty(), "the planner finds no rest");
    }

    /// Alternates between planner and agents until neither has anything left to do.
    ///
    /// # Panics
    /// They never finish.
    pub fn settle_with(&mut self, mut plan: impl FnMut(&mut Self) -> Plan) {
        for _ in 0..1_000 {
            self.plan_out_with(&mut plan);
            if !self.run_agents() {
                return;
            }
        }
        assert!(!self.run_agents(), "planner and agents find no rest");
    }

    /// All agents on Ready nodes carry out their assignments. Returns whether there was anything to do.
    pub fn run_agents(&mut self) -> bool {
        let reports: Vec<_> = self.state.instances().filter_map(|i| self.simulated_report(i)).collect();
        let any = !reports.is_empty();
        if any {
            self.accept(CommandKind::Observe { reports });
        }
        any
    }

    fn simulated_report(&self, instance: &Instance) -> Option<AgentInstanceReport> {
        let node = instance.node?;
        self.state.node(node).filter(|node| node.liveness == Liveness::Ready)?;
        let phase = instance.observed.progress.phase;
        let attempt = instance.observed.progress.attempt;
        let news = match instance.desired {
            DesiredState::Remove => ReportedStatus::Gone,
            DesiredState::Run | DesiredState::Stop if phase.is_terminal() => return None,
            DesiredState::Stop => self.observed(instance, attempt, InstancePhase::Stopped),
            DesiredState::Run if phase == InstancePhase::Ready => return None,
            DesiredState::Run if phase < InstancePhase::Ready => {
                self.observed(instance, attempt, InstancePhase::Ready)
            }
            // The current attempt was already ending, so the next attempt becomes ready.
            DesiredState::Run => self.observed(instance, attempt + 1, InstancePhase::Ready),
        };
        Some(AgentInstanceReport { node, instance: instance.id, news })
    }

    fn observed(&self, instance: &Instance, attempt: u32, phase: InstancePhase) -> ReportedStatus {
        let progress = AttemptProgress { attempt, phase };
        ReportedStatus::Observed(ObservedState { progress, at: self.now, ..instance.observed.clone() })
    }

    /// Reports this phase from the instance's node.
    pub fn report(&mut self, id: InstanceId, phase: InstancePhase) {
        self.report_exit(id, phase, None, "");
    }

    pub fn report_exit(
        &mut self,
        id: InstanceId,
        phase: InstancePhase,
        exit_code: Option<i64>,
        message: &str,
    ) {
        let Some(instance) = self.state.instance(id).cloned() else { return };
        let Some(node) = instance.node else { return };
        let progress = AttemptProgress { phase, ..instance.observed.progress };
        let message = message.to_owned();
        let observed = ObservedState { exit_code, message, ..ObservedState::of(progress, self.now) };
        let report = AgentInstanceReport { node, instance: id, news: ReportedStatus::Observed(observed) };
        self.accept(CommandKind::Observe { reports: vec![report] });
    }

    /// Repeats the instance's last report with a change.
    pub fn report_change(&mut self, id: InstanceId, change: impl FnOnce(&mut ObservedState)) {
        let Some(instance) = self.state.instance(id) else { return };
        let Some(node) = instance.node else { return };
        let mut observed = ObservedState { at: self.now, ..instance.observed.clone() };
        change(&mut observed);
        let report = AgentInstanceReport { node, instance: id, news: ReportedStatus::Observed(observed) };
        self.accept(CommandKind::Observe { reports: vec![report] });
    }

    /// Reports that the container has crashed, and that its agent restarts it after the backoff.
    pub fn report_crash(&mut self, id: InstanceId, cause: &str, backoff: Duration) {
        self.report_change(id, |observed| {
            observed.progress =
                AttemptProgress { attempt: observed.progress.attempt + 1, phase: InstancePhase::Assigned };
            observed.restarts.total += 1;
            observed.restarts.streak += 1;
            observed.restarts.not_before = observed.at + backoff;
            cause.clone_into(&mut observed.message);
        });
    }

    /// The live instances of a service.
    #[must_use]
    pub fn live(&self, service: ServiceId) -> Vec<Arc<Instance>> {
        self.state.instances_of(service).filter(|instance| instance.is_live()).cloned().collect()
    }

    /// `web.1@n2 Ready` for each live instance of the service.
    #[must_use]
    pub fn describe_instances(&self, service: ServiceId) -> Vec<String> {
        self.live(service).iter().map(|instance| self.describe(instance)).collect()
    }

    fn describe(&self, instance: &Instance) -> String {
        let name = self.state.instance_name(instance);
        let node = instance.node.map_or_else(|| "nowhere".to_owned(), |node| self.state.node_name(node));
        format!("{name}@{node} {}", instance.observed.progress.phase)
    }
}
