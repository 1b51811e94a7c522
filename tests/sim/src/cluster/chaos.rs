//! Draws faults by weight, and repairs each of them. At the end of a run it heals all faults.
//!
//! Invariant: after [`SimCluster::heal`] there are no more faults, so the cluster must converge.

use skein_agent_core::ContainerStatus;
use skein_common::{node::Availability, service::rollout::RolloutPhase};
use skein_master_state::state::Service;

use super::{
    SimCluster, SimEvent,
    network::{Direction, SimMessage},
    user::UserCommand,
};
use crate::story::Fault;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimFault {
    KillContainer,
    /// The agent crashes and is restarted slowly. The node may be declared down in the meantime.
    CrashAgent,
    /// The agent restarts immediately, as in an upgrade.
    RestartAgent,
    Reboot,
    Cut,
    CutOneWay,
    ResetStream,
    CrashLeader,
    StallLeader,
    CutLeader,
    CrashFollower,
    EngineAway,
    EngineFails,
    EngineSlow,
    DiskFull,
    RegistryAway,
    LoseCheckpoint,
    CrashEverything,
}

/// All faults, with their weights.
pub const ALL: &[(u64, SimFault)] = &[
    (14, SimFault::KillContainer),
    (5, SimFault::CrashAgent),
    (3, SimFault::RestartAgent),
    (3, SimFault::Reboot),
    (6, SimFault::Cut),
    (3, SimFault::CutOneWay),
    (8, SimFault::ResetStream),
    (4, SimFault::CrashLeader),
    (2, SimFault::StallLeader),
    (4, SimFault::CutLeader),
    (2, SimFault::CrashFollower),
    (3, SimFault::EngineAway),
    (3, SimFault::EngineFails),
    (2, SimFault::EngineSlow),
    (3, SimFault::DiskFull),
    (2, SimFault::RegistryAway),
    (1, SimFault::LoseCheckpoint),
    (1, SimFault::CrashEverything),
];

/// Faults that must not affect any container: masters and agents die, and streams break.
pub const CONTROL_PLANE: &[(u64, SimFault)] = &[
    (5, SimFault::RestartAgent),
    (5, SimFault::ResetStream),
    (3, SimFault::CrashLeader),
    (2, SimFault::StallLeader),
    (4, SimFault::CutLeader),
    (2, SimFault::CrashFollower),
];

impl SimCluster {
    pub(super) fn fault_turn(&mut self) {
        if self.calm {
            return;
        }
        let faults = self.settings.faults;
        if let Some(fault) = self.dice.weighted(faults) {
            self.inject_sim_fault(fault);
        }
        let mean = self.settings.fault_every;
        self.after(mean / 4, 2 * mean, SimEvent::Fault);
    }

    pub(super) fn inject_sim_fault(&mut self, fault: SimFault) {
        let node = self.dice.index(self.nodes.len());
        let name = self.nodes[node].name.clone();
        self.note(format!("FAULT {fault:?} ({name} if it is a node's)"));
        match fault {
            SimFault::KillContainer => self.kill_container(node),
            SimFault::CrashAgent => {
                self.crash_agent(node);
                self.after(100, 9_000, SimEvent::AgentStarts { node });
            }
            SimFault::RestartAgent => {
                self.crash_agent(node);
                self.after(100, 1_000, SimEvent::AgentStarts { node });
            }
            SimFault::Reboot => {
                let until = self.now + self.dice.range(500..40_000);
                self.power_off(node, until);
            }
            SimFault::Cut | SimFault::CutOneWay => self.cut(node, fault),
            SimFault::ResetStream => self.reset_stream(node),
            SimFault::CrashLeader => {
                if let Some(leader) = self.raft.leader {
                    self.crash_master(leader);
                }
            }
            SimFault::StallLeader => self.stall_leader(),
            SimFault::CutLeader => {
                if let Some(leader) = self.raft.leader {
                    self.cut_master(leader);
                    // Agents alternate between the real leader and a master that still believes it is the leader.
                    for _ in 0..4 {
                        self.after(500, 7_000, SimEvent::StreamResets);
                    }
                }
            }
            SimFault::CrashFollower => {
                let master = self.any_master();
                if self.raft.leader != Some(master) {
                    self.crash_master(master);
                }
            }
            SimFault::EngineAway | SimFault::EngineFails | SimFault::EngineSlow | SimFault::RegistryAway => {
                self.inject_engine_fault(node, fault);
            }
            SimFault::DiskFull => {
                self.nodes[node].engine.is_full = true;
                self.after(5_000, 60_000, SimEvent::EngineHeals { node });
            }
            SimFault::LoseCheckpoint => {
                self.lose_checkpoint(node);
                self.after(100, 5_000, SimEvent::AgentStarts { node });
            }
            SimFault::CrashEverything => {
                (0..self.masters.len()).for_each(|master| self.crash_master(master));
                for node in 0..self.nodes.len() {
                    self.crash_agent(node);
                    self.after(100, 9_000, SimEvent::AgentStarts { node });
                }
            }
        }
    }

    pub(super) fn lose_checkpoint(&mut self, node: usize) {
        self.crash_agent(node);
        self.nodes[node].checkpoint = Default::default();
        self.nodes[node].obeyed = 0;
    }

    fn kill_container(&mut self, node: usize) {
        let running: Vec<_> =
            self.nodes[node].engine.running().map(|each| (each.id.clone(), each.instance)).collect();
        let Some((id, instance)) = self.dice.pick(&running) else { return };
        let code = if self.dice.percent(25) { 0 } else { 137 };
        let now = self.node_time(node);
        self.nodes[node].engine.exit(&id, code, now);
        self.record_failure(instance);
        self.notify(node, instance, id);
    }

    pub(super) fn power_off(&mut self, node: usize, until: u64) {
        let now = self.node_time(node);
        self.nodes[node].powered = false;
        self.crash_agent(node);
        let killed: Vec<_> = self.nodes[node].engine.running().map(|each| each.instance).collect();
        killed.into_iter().for_each(|instance| self.record_failure(instance));
        self.nodes[node].engine.power_cut(now);
        self.power_off_copy(node);
        self.nodes[node].silence = self.now..until;
        self.at(until, SimEvent::NodeBoots { node });
        if let Some(master) = self.master_on(node) {
            self.crash_master(master);
        }
    }

    pub(super) fn boot(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let stays_off = machine.fault.is_some_and(|fault| fault.kind == Fault::PowerLoss);
        if machine.destroyed_at.or(machine.hung_at).is_some() || stays_off {
            return;
        }
        if !std::mem::replace(&mut machine.powered, true) {
            machine.system.boot();
            self.disturb(node, 0);
        }
        self.nodes[node].silence.end = self.nodes[node].silence.end.min(self.now);
        self.start_agent(node);
        if let Some(master) = self.master_on(node) {
            self.after(100, 3_000, SimEvent::MasterStarts { master });
        }
    }

    fn cut(&mut self, node: usize, fault: SimFault) {
        let one_way = self.dice.index(2);
        for way in 0..2 {
            self.nodes[node].cut[way] |= fault == SimFault::Cut || way == one_way;
        }
        let most = if self.dice.percent(60) { 5_000 } else { 45_000 };
        self.after(100, most, SimEvent::NodeHeals { node });
    }

    pub(super) fn reset_any_stream(&mut self) {
        let node = self.dice.index(self.nodes.len());
        self.reset_stream(node);
    }

    fn reset_stream(&mut self, node: usize) {
        let Some(stream) =
            self.nodes[node].agent.as_ref().and_then(|agent| agent.stream.as_ref()).map(|s| s.id)
        else {
            return;
        };
        self.send(stream, Direction::ToMaster, SimMessage::Closed);
        self.send(stream, Direction::ToAgent, SimMessage::Closed);
        self.network.break_lane(stream, Direction::ToMaster);
        self.network.break_lane(stream, Direction::ToAgent);
    }

    fn inject_engine_fault(&mut self, node: usize, fault: SimFault) {
        let engine = &mut self.nodes[node].engine;
        match fault {
            SimFault::EngineAway => engine.unavailable = true,
            SimFault::EngineFails => engine.failing = 40,
            SimFault::EngineSlow => engine.slow = true,
            _ => engine.registry_away = true,
        }
        self.after(200, 20_000, SimEvent::EngineHeals { node });
    }

    pub(super) fn heal_engine(&mut self, node: usize) {
        let engine = &mut self.nodes[node].engine;
        (engine.failing, engine.slow, engine.registry_away) = (0, false, false);
        engine.is_full = false;
        if engine.unavailable {
            self.engine_returns(node);
        }
    }

    /// Heals all faults.
    pub(super) fn heal(&mut self) {
        self.note("HEAL".to_owned());
        self.calm = true;
        self.user.silent = true;
        self.network.hostile = false;
        for master in 0..self.masters.len() {
            self.masters[master].cut = false;
            self.masters[master].up = true;
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].cut = [false; 2];
            self.heal_engine(node);
            self.boot(node);
        }
        self.count_votes();
        self.after(0, 1, SimEvent::Activate);
    }

    /// The user activates drained and paused nodes, one at a time.
    pub(super) fn activate(&mut self) {
        let closed = self.machines().find(|node| {
            let id = self.nodes[*node].id;
            self.user.availability.get(&id).is_some_and(|known| *known != Availability::Active)
                || (self.user.out_of_traffic.contains(&id) && self.raft.state.node(id).is_some())
        });
        if self.user.open.is_none()
            && let Some(node) = closed
        {
            self.ask(UserCommand::Allow { node, availability: Availability::Active });
        }
        let due = self.suspend_one();
        let bad = self.repair_one();
        if closed.is_some() || due || bad || self.user.open.is_some() {
            self.after(200, 201, SimEvent::Activate);
        }
    }

    /// The user resumes rollouts. `failures` has checked that each was paused for a cause.
    pub(super) fn resume_rollouts(&mut self) {
        let is_paused = |service: &Service| {
            service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Paused)
                || self.raft.state.step_run(service).is_some_and(|run| !run.runs_now())
        };
        let paused =
            self.raft.state.services().find(|service| is_paused(service) && service.spec.stack().is_empty());
        let name = paused.map(|service| service.spec.name.clone());
        if let Some(name) = name.filter(|_| self.user.open.is_none()) {
            self.ask(UserCommand::Resume { name });
        }
    }

    /// Returns the running containers, to check that they were not affected.
    pub fn running(&self) -> Vec<String> {
        let running = |status: &ContainerStatus| status.is_running();
        let all = self.nodes.iter().flat_map(|node| node.engine.containers.values());
        all.filter(|each| running(&each.status)).map(|each| each.id.clone()).collect()
    }
}
