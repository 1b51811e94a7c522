//! Simulates a cloud provider.
//!
//! Invariant: a machine's disk is destroyed with it.

use std::{sync::Arc, time::Duration};

use skein_common::{
    Resources, Timestamp,
    node::{Liveness, maintenance::RETURN_LIMIT},
    placement::constraint::POOL_LABEL,
    pool::{
        ExecProvider, HourlyCost, NodeTemplate, PoolLimits, PoolObstacle, PoolPace, PoolPhase, PoolSpec,
        ProviderSpec,
    },
    service::{ContainerSpec, ServiceSpec},
};
use skein_master_planner::node_pools::{Machine, MachineState, ProviderListing, log_keepers};
use skein_master_state::{ClusterState, CommandKind, FeatureLevel, command::PoolControl};

use super::node::SimNode;
use crate::{
    cluster::{
        ProposalOrigin, SimCluster, SimEvent,
        user::{COST_LIMIT, UserCommand},
    },
    coverage::Excuse,
    promise::Promise,
    story::{CloudAction, NodeAction},
};

pub const NAME: &str = "cloud";
pub const OVERSIZED: &str = "oversized";
const PRICE: HourlyCost = HourlyCost(5_600);
const INTERRUPTION_NOTICE: u64 = 120_000;
/// After this time, a hung machine must be gone, or an alert must ask for an operator.
const HUNG_LIMIT: u64 = 240_000;
const HOUR: u64 = 60 * 60_000;
const REPAIRS_PER_HOUR: usize = 3;
/// A shorter outage of an unlisted machine must not remove its node.
const SHORT_OUTAGE: u64 = 60_000;

pub fn is_precious(machine: &SimNode) -> bool {
    machine.system.has_master || !machine.stored.is_empty() || machine.holds_backups
}

pub fn spec(min: u32, capacity: Resources) -> PoolSpec {
    let program = || vec![NAME.to_owned()];
    let provider = ExecProvider {
        create: program(),
        delete: program(),
        list: program(),
        environment: Default::default(),
    };
    // As in a price list, the template promises more than a machine has.
    let capacity = Resources { memory_bytes: capacity.memory_bytes / 100 * 104, ..capacity };
    let short = Some(Duration::from_secs(20));
    PoolSpec {
        name: NAME.to_owned(),
        provider: ProviderSpec::Exec(provider),
        min,
        max: 6,
        template: NodeTemplate { capacity, ..NodeTemplate::default() },
        priority: 0,
        cost_milli: 0,
        exact_cost: None,
        package: None,
        limits: PoolLimits::default(),
        pace: PoolPace {
            cooldown: short,
            quiet: short,
            call_timeout: short,
            backoff: short,
            repair_after: Some(Duration::from_secs(60)),
            ..PoolPace::default()
        },
    }
}

impl SimCluster {
    /// The machines that the provider has.
    pub(in crate::cluster) fn pool_machines(&self) -> Vec<usize> {
        self.machines().filter(|node| *node >= self.settings.nodes).collect()
    }

    pub(in crate::cluster) fn perform_in_cloud(&mut self, action: CloudAction) -> Option<String> {
        let pool = self.raft.state.pool_by_name(NAME)?.clone();
        let is_node =
            |node: &usize| pool.nodes.values().any(|record| record.node == Some(self.nodes[*node].id));
        let victim =
            self.pool_machines().into_iter().filter(is_node).find(|node| self.nodes[*node].is_connected());
        Some(match action {
            CloudAction::Hang => {
                // Repair leaves a rebooting machine alone until it is overdue.
                let system = &self.nodes[victim?].system;
                let reboot = system.is_in_maintenance().then_some(self.now).or(system.rebooted_at);
                let end = reboot.map_or(0, |at| at + RETURN_LIMIT.as_secs() * 1_000).max(self.now);
                self.disturb(victim?, 0);
                self.outages.end = self.outages.end.max(end + HUNG_LIMIT);
                self.power_off(victim?, u64::MAX);
                (self.nodes[victim?].hung_at, self.nodes[victim?].repairable_since) = (Some(self.now), end);
                format!("{} hangs", self.nodes[victim?].name)
            }
            CloudAction::Interrupt => {
                self.nodes[victim?].is_interrupted = true;
                let end = self.now + INTERRUPTION_NOTICE;
                self.outages.end = self.outages.end.max(end);
                self.at(end, SimEvent::MachineReclaimed { node: victim? });
                format!("the provider will reclaim {}", self.nodes[victim?].name)
            }
            CloudAction::AddMaster => self.add_master(victim?)?,
            CloudAction::Omit => {
                let seconds = if self.dice.percent(50) { 25 } else { 90 };
                self.nodes[victim?].omitted_until = self.now + (seconds + 35) * 1_000;
                // If the pool removes the machine, it joins again after the next list that contains it.
                self.disturb(victim?, seconds + 55);
                *self.happened.entry("MachineOmitted".to_owned()).or_default() += 1;
                format!(
                    "{}, and the provider omits it",
                    self.perform_on_node(victim?, NodeAction::Unplug { seconds })?
                )
            }
            CloudAction::RestoreState(age) => self.restore_state(age).and(None)?,
            CloudAction::Replace => {
                self.pool_machines().into_iter().for_each(|node| self.nodes[node].is_outdated = true);
                self.ask(UserCommand::ControlPool(PoolControl::Replace));
                "replace the pool's machines".to_owned()
            }
            CloudAction::Check => {
                let node = PoolSpec::node_name(NAME, self.dice.bits());
                self.ask(UserCommand::ControlPool(PoolControl::Check { node }));
                "check the pool".to_owned()
            }
            CloudAction::DeployOversized => {
                let mut spec = ServiceSpec::new(OVERSIZED, ContainerSpec::new("oversized:1"));
                spec.resources.reservation.memory_bytes = self.settings.capacity.memory_bytes / 100 * 102;
                self.ask(UserCommand::Create(Arc::new(spec)));
                "deploy a service that fits only the pool's template".to_owned()
            }
        })
    }

    fn add_master(&mut self, node: usize) -> Option<String> {
        let record = self.raft.state.pool_record(self.nodes[node].id);
        record.filter(|record| record.phase == PoolPhase::Joined && !self.is_disturbed(node))?;
        self.nodes[node].agent.as_mut()?.machine.facts.has_master = true;
        self.nodes[node].system.has_master = true;
        // Joining takes a few heartbeats.
        self.wait(10_000);
        *self.happened.entry("MasterAdded".to_owned()).or_default() += 1;
        Some(format!("{} becomes a master", self.nodes[node].name))
    }

    /// An operator who is alerted confirms that a machine with data, a master or work that must run once is gone.
    pub(in crate::cluster) fn confirm_lost_machine(&mut self) -> Option<()> {
        let state = &self.raft.state;
        state.pool_by_name(NAME)?.obstacles.get(&PoolObstacle::Repair)?;
        let mut destroyed = self.nodes[self.settings.nodes..]
            .iter()
            .filter(|node| node.destroyed_at.is_some_and(|at| at + 30_000 <= self.now));
        let leader = self.raft.leader?;
        let lost = destroyed.find(|node| {
            state.node(node.id).is_some()
                && (self.has_awaited_run(node)
                    || is_precious(node)
                        && (node.system.has_master
                            || !state.volumes().data_on(node.id, state.time()).is_empty()))
        })?;
        let (removal, line) = match state.level() < FeatureLevel::NEWEST {
            true => (
                CommandKind::RaiseLevel { level: FeatureLevel::NEWEST },
                "the user finishes the upgrade".to_owned(),
            ),
            false => (state.node_removal(lost.id, None, true), format!("the user removes {}", lost.name)),
        };
        self.narrate(&line);
        self.propose_as("operator", leader, self.raft.epoch, removal, ProposalOrigin::Unawaited);
        Some(())
    }

    fn has_awaited_run(&self, machine: &SimNode) -> bool {
        let state = &self.raft.state;
        state.pending().any(|one| {
            crate::cluster::rules::node_of_lost_run(state, one.service, one.slot, one.generation)
                .is_some_and(|node| node.id == machine.id)
        })
    }

    /// Restarts the count toward [`HUNG_LIMIT`] while the pool has a reason to keep a hung machine, and shows it.
    pub(in crate::cluster) fn watch_dead_machines(&mut self) {
        for node in self.settings.nodes..self.nodes.len() {
            let machine = &self.nodes[node];
            if machine.destroyed_at.or(machine.hung_at).is_none()
                || self.raft.state.node(machine.id).is_none()
            {
                continue;
            }
            self.coverage.check(Promise::LostMachinesAreReplaced);
            let outage = (self.outages.masters_out_at == self.now).then_some(Excuse::MastersOut);
            if self.coverage.excuses(Promise::LostMachinesAreReplaced, outage.or(self.needs_operator(node))) {
                self.nodes[node].repairable_since = self.nodes[node].repairable_since.max(self.now);
            }
        }
    }

    /// A machine that has hung for long, without a reason to keep it.
    pub(in crate::cluster) fn unrepaired_machine(&self) -> Option<usize> {
        self.pool_machines().into_iter().find(|node| {
            self.nodes[*node].hung_at.is_some() && self.nodes[*node].repairable_since + HUNG_LIMIT <= self.now
        })
    }

    /// Why the pool may keep this hung machine. `PoolRepairBlocked` or `NodesHeld` must also call the operator.
    fn needs_operator(&self, node: usize) -> Option<Excuse> {
        let (state, machine) = (&self.raft.state, &self.nodes[node]);
        machine.hung_at.filter(|_| machine.destroyed_at.is_none())?;
        let is_blocked = state.pool_by_name(NAME)?.obstacles.contains_key(&PoolObstacle::Repair);
        if is_blocked && is_precious(machine) {
            return Some(Excuse::PreciousMachine);
        }
        if is_blocked && self.has_awaited_run(machine) {
            return Some(Excuse::RunsOnce);
        }
        if is_blocked && machine.was_delisted {
            return Some(Excuse::Unlisted);
        }
        let recent = self.outages.lost_machines.iter().filter(|at| self.calendar() < *at + HOUR);
        if is_blocked && recent.count() >= REPAIRS_PER_HOUR {
            return Some(Excuse::RepairLimit);
        }
        let is_held = state.node(machine.id)?.liveness == Liveness::Unknown;
        (is_held && self.is_mass_outage()).then_some(Excuse::MassOutage)
    }

    /// An operator who is alerted deletes the machines at the provider.
    pub(in crate::cluster) fn give_up_hung_machines(&mut self) {
        for node in self.pool_machines() {
            if self.needs_operator(node).is_some() {
                self.narrate(&format!("the user deletes {}", self.nodes[node].name));
                self.destroy(node);
            }
        }
    }

    /// Checks the nodes whose machines exist, but are missing from the provider's list.
    pub(in crate::cluster) fn check_removed_nodes(&mut self, before: &ClusterState) {
        for node in self.pool_machines() {
            let machine = &self.nodes[node];
            let is_staying = before.pool_record(machine.id).is_some_and(|record| record.phase.is_staying());
            if machine.omitted_until <= self.now || before.node(machine.id).is_none() || !is_staying {
                continue;
            }
            self.coverage.check(Promise::LivingNodesStay);
            let is_long = machine.silence.start + SHORT_OUTAGE <= self.now.min(machine.silence.end);
            if self.raft.state.node(machine.id).is_some() {
                continue;
            }
            if !self.coverage.excuses(Promise::LivingNodesStay, is_long.then_some(Excuse::Unlisted)) {
                let message =
                    format!("{} is removed after {} ms", machine.name, self.now - machine.silence.start);
                self.violate(Promise::LivingNodesStay, message);
            }
            self.nodes[node].was_delisted = true;
        }
    }

    pub(in crate::cluster) fn check_for_leaks(&mut self) {
        let records = self.raft.state.pools().flat_map(|pool| pool.nodes.values());
        let joined: Vec<_> =
            records.filter(|one| one.phase.is_staying()).filter_map(|one| one.node).collect();
        self.pool_machines().iter().for_each(|_| self.coverage.check(Promise::NoMachineLeaks));
        let leaked = self.pool_machines().into_iter().find(|node| !joined.contains(&self.nodes[*node].id));
        if let Some(node) = leaked.filter(|_| !self.has_failed()) {
            self.violate(
                Promise::NoMachineLeaks,
                format!("{} is paid for, but not used", self.nodes[node].name),
            );
        }
    }

    pub(in crate::cluster) fn listing(&self, at: Timestamp) -> ProviderListing {
        let machines = self
            .pool_machines()
            .into_iter()
            .filter(|node| self.nodes[*node].omitted_until <= self.now)
            .map(|node| {
                let SimNode { name, is_interrupted, .. } = &self.nodes[node];
                let state = if *is_interrupted { MachineState::Interrupted } else { MachineState::Running };
                Machine { provider_id: name.clone(), name: name.clone(), state }
            })
            .collect();
        ProviderListing { at, machines, cost: Some(PRICE), ..ProviderListing::default() }
    }

    pub(in crate::cluster) fn create_machine(&mut self, name: String) {
        // Like most providers, this one does not reuse a name.
        if self.nodes.iter().any(|node| node.name == name) {
            return;
        }
        self.narrate(&format!("  the pool creates {name}"));
        let node = self.nodes.len();
        let mut machine = SimNode::new(name, node, &self.settings, &mut self.dice);
        Arc::make_mut(&mut machine.description).labels.insert(POOL_LABEL.to_owned(), NAME.to_owned());
        self.nodes.push(SimNode { powered: false, ..machine });
        self.after(5_000, 25_000, SimEvent::NodeBoots { node });
        // A machine that is neither listed nor a node cannot be counted.
        let is_visible = |node: &&SimNode| {
            node.omitted_until <= self.now || self.raft.state.pool_record(node.id).is_some()
        };
        let cost: HourlyCost = self
            .pool_machines()
            .iter()
            .map(|node| &self.nodes[*node])
            .filter(is_visible)
            .map(|_| PRICE)
            .sum();
        self.coverage.check(Promise::CostIsLimited);
        if cost > COST_LIMIT {
            self.violate(
                Promise::CostIsLimited,
                format!("the machines cost {cost}, above the limit of {COST_LIMIT}"),
            );
        }
    }

    /// Returns the machine, if it exists.
    pub(in crate::cluster) fn check_deletion(&mut self, name: &str) -> Option<usize> {
        let node = self.pool_machines().into_iter().find(|node| self.nodes[*node].name == name)?;
        self.narrate(&format!("  the pool deletes {name}"));
        self.check_disk_is_unused(node);
        self.coverage.check(Promise::MastersAreKept);
        if self.nodes[node].system.has_master {
            self.violate(Promise::MastersAreKept, format!("{name} ran a master"));
        }
        Some(node)
    }

    pub(in crate::cluster) fn delete_machine(&mut self, name: &str) {
        if let Some(node) = self.check_deletion(name) {
            self.check_logs_move(node);
            let has_worked = self.nodes[node].is_connected() && !self.has_silent_engine(node);
            self.destroy(node);
            if has_worked {
                self.outages.lost_machines.pop();
            }
        }
    }

    fn check_logs_move(&mut self, from: usize) {
        let (state, permanent) = (&self.raft.state, &self.nodes[..self.settings.nodes]);
        let works = |machine: &SimNode| {
            machine.is_connected() && state.node(machine.id).is_some_and(|node| node.takes_instances())
        };
        let connected = |id| self.nodes.iter().position(|machine| machine.id == id && machine.is_connected());
        let keeper = log_keepers(state).into_iter().find_map(connected);
        let is_released = state.released_nodes().contains(&self.nodes[from].id);
        let is_lost = keeper == Some(from)
            || permanent.iter().any(works) && keeper.is_none_or(|node| node >= permanent.len());
        if is_released {
            self.coverage.check(Promise::LogsOutliveMachines);
        }
        if is_released && is_lost {
            let to = keeper.map_or("no node", |node| self.nodes[node].name.as_str());
            self.violate(
                Promise::LogsOutliveMachines,
                format!("the logs of {} move to {to}", self.nodes[from].name),
            );
        }
    }

    pub(in crate::cluster) fn destroy(&mut self, node: usize) {
        self.disturb(node, 0);
        self.power_off(node, u64::MAX);
        let is_new = node >= self.settings.nodes && self.nodes[node].destroyed_at.is_none();
        let at = self.calendar();
        self.outages.lost_machines.extend(is_new.then_some(at));
        self.nodes[node].destroyed_at.get_or_insert(self.now);
        self.nodes[node].engine = Default::default();
    }
}
