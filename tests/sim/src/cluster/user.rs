//! Simulates a user who sends one command at a time, and retries it with the same request id until it gets a response.
//!
//! Invariant: `expected` contains exactly the acknowledged writes, except for the service or node of a command that is
//! still in flight.
//! See `master/src/grpc` for the wire format and for how a real master looks up objects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    InstanceId, NodeId, PoolId, ServiceId,
    cluster::{ClusterConfig, RebalanceGoal},
    node::Availability,
    pool::{HourlyCost, PoolSpec},
    service::{OneOff, ServiceMode, ServiceSpec, rollout::RolloutControl},
};
use skein_master_state::{
    Command, CommandKind, CommandOutcome, Rejection,
    command::{Actor, PoolControl, RequestKey},
};

use super::{ProposalOrigin, SimCluster, SimEvent, engine::ABSENT_IMAGE};
use crate::story::{CRASHING_DIGEST, CRASHING_IMAGE, FAILING_COMMAND};

/// Four machines, which is below the pool's maximum.
pub const COST_LIMIT: HourlyCost = HourlyCost(25_000);

/// The command of one-off runs.
pub const LONG_COMMAND: &str = "import";

/// A command of the user.
#[derive(Debug, Clone, PartialEq)]
pub enum UserCommand {
    Create(Arc<ServiceSpec>),
    Update(Arc<ServiceSpec>),
    Scale {
        name: String,
        replicas: u32,
    },
    Delete {
        name: String,
    },
    Allow {
        node: usize,
        availability: Availability,
    },
    /// Sets the label `zone` of the node. `None` removes it.
    Label {
        node: usize,
        zone: Option<&'static str>,
    },
    /// Resumes a failed rollout that waits for the user.
    Resume {
        name: String,
    },
    /// Controls the current or the last rollout.
    Control {
        name: String,
        control: RolloutControl,
    },
    /// Drains a node with a deadline.
    DrainWithin {
        node: usize,
        seconds: u64,
    },
    Rebalance {
        consolidate: bool,
    },
    /// Switches automatic rebalancing on or off.
    Rebalancing(bool),
    /// Starts a run of a job now.
    RunJob {
        name: String,
    },
    RunCommand {
        name: String,
    },
    ApplyPool(Arc<PoolSpec>),
    ControlPool(PoolControl),
    ConfigureCluster,
    /// A command that is already complete.
    Send(Arc<CommandKind>),
    /// Restarts one instance of the service.
    RestartInstance {
        name: String,
    },
    Suspend {
        name: String,
        suspend: bool,
    },
    /// Removes a node that is down, or any node with `force`.
    Forget {
        node: usize,
        force: bool,
    },
}

#[derive(Debug, Clone)]
pub struct PendingCommand {
    sequence: u64,
    command: UserCommand,
    /// Number of attempts. Each has different random values, as in the real API.
    tries: u64,
}

#[derive(Debug, Default)]
pub struct SimUser {
    pub wants_backups_in_cluster: bool,
    /// Whether the agents report that they can take backups, so that the leader turns them on.
    pub has_default_backups: bool,
    /// Whether the user has requested or enabled rebalancing.
    pub wants_balance: bool,
    pub open: Option<PendingCommand>,
    pub asked: u64,
    pub answered: u64,
    pub expected: BTreeMap<String, Arc<ServiceSpec>>,
    pub availability: BTreeMap<NodeId, Availability>,
    /// The nodes that a retirement has taken out of traffic.
    pub out_of_traffic: BTreeSet<NodeId>,
    /// Set by scenarios that need a user without further commands.
    pub silent: bool,
}

impl UserCommand {
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::Create(spec) | Self::Update(spec) => Some(&spec.name),
            Self::Scale { name, .. }
            | Self::Delete { name }
            | Self::Resume { name }
            | Self::Control { name, .. }
            | Self::RunJob { name }
            | Self::RunCommand { name }
            | Self::RestartInstance { name }
            | Self::Suspend { name, .. } => Some(name),
            Self::Allow { .. }
            | Self::DrainWithin { .. }
            | Self::Label { .. }
            | Self::Rebalance { .. }
            | Self::Rebalancing(_)
            | Self::ApplyPool(_)
            | Self::ControlPool(_)
            | Self::ConfigureCluster
            | Self::Send(_)
            | Self::Forget { .. } => None,
        }
    }
}

impl SimUser {
    pub fn has_drained(&self, node: NodeId) -> bool {
        self.availability.get(&node) == Some(&Availability::Drained)
    }

    /// Returns whether a command in flight affects this service, so that its state is unknown.
    pub fn has_command_in_flight(&self, name: &str) -> bool {
        self.open.as_ref().is_some_and(|asked| asked.command.service() == Some(name))
    }
}

impl SimCluster {
    pub(super) fn ask(&mut self, command: UserCommand) {
        match command {
            UserCommand::DrainWithin { node, .. }
            | UserCommand::Allow { node, availability: Availability::Drained } => {
                self.nodes[node].drained_until = u64::MAX;
            }
            UserCommand::Rebalance { .. } | UserCommand::Rebalancing(true) => self.user.wants_balance = true,
            _ => {}
        }
        self.user.asked += 1;
        self.note(format!("user wants {command:?}"));
        let sequence = self.user.asked;
        self.user.open = Some(PendingCommand { sequence, command, tries: 0 });
        self.user_tries(sequence);
    }

    /// Sends the command (again) to a master that is, or believes that it is, the leader.
    pub(super) fn user_tries(&mut self, sequence: u64) {
        let Some(asked) = self.user.open.as_mut().filter(|asked| asked.sequence == sequence) else { return };
        asked.tries += 1;
        self.after(1_000, 3_000, SimEvent::UserTries { sequence });
        let claims: Vec<_> = (0..self.masters.len()).filter(|m| self.masters[*m].leads.is_some()).collect();
        let Some(master) = self.dice.pick(&claims) else { return };
        self.after(1, 20, SimEvent::UserArrives { sequence, master });
    }

    pub(super) fn user_arrives(&mut self, sequence: u64, master: usize) {
        let Some(asked) = self.user.open.clone().filter(|asked| asked.sequence == sequence) else { return };
        let Some(epoch) = self.masters[master].leads.as_ref().map(|leader| leader.epoch) else { return };
        let Some(kind) = self.translate(&asked) else { return self.record_command_outcome(sequence, None) };
        let request = Some(RequestKey { id: format!("user-{sequence}"), fingerprint: sequence });
        let actor = if self.settings.legacy { Actor::User } else { Actor::Person("admin".to_owned()) };
        let command = Command { request, at: self.master_time(master), actor, kind };
        self.propose(master, epoch, command, ProposalOrigin::User { sequence });
    }

    /// Converts the command for the core. Returns `None` if the service or node does not exist.
    fn translate(&mut self, asked: &PendingCommand) -> Option<CommandKind> {
        let state = &self.raft.state;
        let id = |name: &str| -> Option<ServiceId> { Some(state.service_by_name(name)?.id) };
        // A retry must be recognised even if its target no longer exists.
        let repeated = |id: Option<ServiceId>| id.or((asked.tries > 1).then(|| ServiceId::from_random(1)));
        Some(match &asked.command {
            UserCommand::Create(spec) => CommandKind::CreateService {
                id: ServiceId::from_random(self.dice.bits()),
                spec: spec.clone(),
            },
            UserCommand::Update(spec) => CommandKind::UpdateService {
                id: repeated(id(&spec.name))?,
                expected: None,
                spec: spec.clone(),
            },
            UserCommand::Scale { name, replicas } => {
                let id = repeated(id(name))?;
                CommandKind::ScaleService { id, expected: None, replicas: *replicas, stops: true }
            }
            UserCommand::Delete { name } => {
                CommandKind::DeleteService { id: repeated(id(name))?, expected: None }
            }
            UserCommand::RunJob { name } => CommandKind::RunJob {
                id: repeated(id(name))?,
                expected: None,
                run: ServiceId::from_random(self.dice.bits()),
            },
            UserCommand::Suspend { name, suspend } => {
                CommandKind::ControlSchedule { id: repeated(id(name))?, expected: None, suspend: *suspend }
            }
            UserCommand::RestartInstance { name } => {
                let (id, successor) = (repeated(id(name))?, InstanceId::from_random(self.dice.bits()));
                let last = state.instances_of(id).filter(|one| one.is_live()).map(|one| one.id).max();
                CommandKind::RestartInstance { id, instance: last.unwrap_or(successor), successor }
            }
            UserCommand::Resume { name } => {
                let (id, control) = (repeated(id(name))?, RolloutControl::Resume);
                CommandKind::ControlRollout { id, expected: None, control }
            }
            UserCommand::Control { name, control } => {
                let id = repeated(id(name))?;
                let control = skein_master_planner::service_rollback::control(state, id, *control);
                CommandKind::ControlRollout { id, expected: None, control }
            }
            UserCommand::RunCommand { name } => {
                let mut one_off = OneOff::default();
                one_off.process.command.push(LONG_COMMAND.to_owned());
                let run = ServiceId::from_random(self.dice.bits());
                CommandKind::RunOneOff { id: repeated(id(name))?, run, one_off: Arc::new(one_off) }
            }
            other => return self.translate_cluster_command(other),
        })
    }

    fn translate_cluster_command(&mut self, command: &UserCommand) -> Option<CommandKind> {
        let state = &self.raft.state;
        Some(match command {
            UserCommand::ApplyPool(spec) => match state.pool_by_name(&spec.name) {
                Some(pool) => CommandKind::UpdatePool { id: pool.id, expected: None, spec: spec.clone() },
                None => {
                    CommandKind::CreatePool { id: PoolId::from_random(self.dice.bits()), spec: spec.clone() }
                }
            },
            UserCommand::Send(kind) => CommandKind::clone(kind),
            UserCommand::ControlPool(control) => {
                CommandKind::ControlPool { id: state.pools().next()?.id, control: control.clone() }
            }
            UserCommand::ConfigureCluster => {
                let mut config = ClusterConfig::clone(&state.settings().config);
                let location = if self.user.wants_backups_in_cluster { "cluster" } else { "/backups" };
                config.volume_backups.location = Some(location.to_owned());
                config.pools.max_hourly_cost = Some(COST_LIMIT);
                config.entry_point = self.entry_point.config();
                CommandKind::ConfigureCluster { expected: None, config: Arc::new(config) }
            }
            UserCommand::DrainWithin { node, seconds } => CommandKind::UpdateNode {
                id: self.nodes[*node].id,
                expected: None,
                availability: Some(Availability::Drained),
                labels: None,
                drain_within: Some(Duration::from_secs(*seconds)),
            },
            UserCommand::Allow { node, availability } => CommandKind::UpdateNode {
                id: self.nodes[*node].id,
                expected: None,
                availability: Some(*availability),
                labels: None,
                drain_within: None,
            },
            UserCommand::Label { node, zone } => CommandKind::UpdateNode {
                id: self.nodes[*node].id,
                expected: None,
                availability: None,
                labels: Some(zone.iter().map(|zone| ("zone".to_owned(), (*zone).to_owned())).collect()),
                drain_within: None,
            },
            UserCommand::Rebalance { consolidate } => CommandKind::Rebalance {
                goal: if *consolidate { RebalanceGoal::Consolidate } else { RebalanceGoal::Even },
                service: None,
            },
            UserCommand::Rebalancing(enabled) => {
                let mut config = ClusterConfig::clone(&state.settings().config);
                config.scheduling.rebalance.enabled = Some(*enabled);
                config.scheduling.rebalance.max_moves = Some(3);
                CommandKind::ConfigureCluster { expected: None, config: Arc::new(config) }
            }
            UserCommand::Forget { node, force } => state.node_removal(self.nodes[*node].id, None, *force),
            _ => return None,
        })
    }

    pub(super) fn user_answered(&mut self, sequence: u64, outcome: Result<CommandOutcome, Rejection>) {
        // The response may be lost, but not forever.
        if self.calm || !self.dice.percent(8) {
            self.record_command_outcome(sequence, Some(outcome));
        }
    }

    fn record_command_outcome(&mut self, sequence: u64, outcome: Option<Result<CommandOutcome, Rejection>>) {
        let Some(asked) = self.user.open.take_if(|asked| asked.sequence == sequence) else { return };
        self.user.answered += 1;
        if !matches!(outcome, Some(Ok(_))) {
            return self.note(format!("user is refused: {outcome:?}"));
        }
        let expected = &mut self.user.expected;
        match asked.command {
            UserCommand::Create(spec) | UserCommand::Update(spec) => {
                expected.insert(spec.name.clone(), spec);
            }
            UserCommand::Scale { name, replicas } => {
                if let Some(spec) = expected.get_mut(&name) {
                    Arc::make_mut(spec).mode = ServiceMode::Replicated { replicas };
                }
            }
            UserCommand::Suspend { name, suspend } => {
                let spec = expected.get_mut(&name).map(Arc::make_mut);
                if let Some(schedule) = spec.and_then(|spec| spec.schedule.as_mut()) {
                    schedule.suspend = suspend;
                }
            }
            UserCommand::RunJob { .. }
            | UserCommand::RunCommand { .. }
            | UserCommand::ApplyPool(_)
            | UserCommand::ControlPool(_)
            | UserCommand::Send(_)
            | UserCommand::ConfigureCluster => {}
            UserCommand::Delete { name } => {
                expected.remove(&name);
            }
            UserCommand::Allow { node, availability } => {
                self.user.availability.insert(self.nodes[node].id, availability);
                if availability == Availability::Active {
                    self.user.out_of_traffic.remove(&self.nodes[node].id);
                }
                if availability != Availability::Drained {
                    // A plan may still be based on the state before the response.
                    self.nodes[node].drained_until = self.nodes[node].drained_until.min(self.now + 10_000);
                }
            }
            UserCommand::DrainWithin { node, .. } => {
                self.user.availability.insert(self.nodes[node].id, Availability::Drained);
            }
            UserCommand::Label { .. }
            | UserCommand::Resume { .. }
            | UserCommand::RestartInstance { .. }
            | UserCommand::Control { .. }
            | UserCommand::Rebalance { .. }
            | UserCommand::Rebalancing(_) => {}
            UserCommand::Forget { node, .. } => {
                self.user.availability.remove(&self.nodes[node].id);
            }
        }
    }

    /// Repairs a service whose image or migration can never run. Returns whether there was one.
    pub(super) fn repair_one(&mut self) -> bool {
        // A service whose dependency was rolled back waits for its next version.
        let is_blocked = |name: &str| {
            self.raft.state.service_by_name(name).is_some_and(|one| one.is_blocked() && !one.deleting)
        };
        // A version that can never run is retried for as long as its successor waits for a dependency.
        let holds_bad_version = |name: &str| {
            let state = &self.raft.state;
            let service = state.service_by_name(name).filter(|one| one.is_waiting() && !one.deleting);
            let service = service.filter(|one| super::rules::missing(state, one).is_some());
            let held = service.and_then(|one| state.spec(one.id, one.held_generation()?));
            held.is_some_and(|spec| is_bad(&spec.container.image))
        };
        let is_bad = |spec: &&Arc<ServiceSpec>| {
            is_bad(&spec.container.image)
                || holds_bad_version(&spec.name)
                || is_blocked(&spec.name)
                || spec.pre_start.iter().any(|step| step.process.command == [FAILING_COMMAND])
        };
        // The user may have rolled back to such an image.
        let kept = self
            .raft
            .state
            .services()
            .filter(|service| {
                !service.deleting && service.purpose.is_none() && service.spec.stack().is_empty()
            })
            .map(|service| &service.spec);
        let Some(bad) = self.user.expected.values().chain(kept).find(is_bad).cloned() else { return false };
        if self.user.open.is_none() {
            let mut spec = ServiceSpec::clone(&bad);
            if is_blocked(&spec.name) {
                spec.container.command = vec![format!("retry{}", self.now)];
            }
            if holds_bad_version(&spec.name) {
                spec.depends_on.clear();
            }
            spec.pre_start.clear();
            "plain:1".clone_into(&mut spec.container.image);
            self.ask(UserCommand::Update(Arc::new(spec)));
        }
        true
    }
}

pub(super) fn is_bad(image: &str) -> bool {
    matches!(image, ABSENT_IMAGE | CRASHING_IMAGE | CRASHING_DIGEST)
}
