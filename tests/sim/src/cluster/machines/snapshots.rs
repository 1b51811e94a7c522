//! Simulates machines that return to a snapshot, or that are lost and removed, and the revisions that reveal a snapshot.

use std::{collections::BTreeMap, sync::Arc};

use skein_agent_core::{AgentCheckpoint, SeenContainer};
use skein_common::{
    InstanceId, Revision,
    instance::{Instance, assignment::Assignment},
};
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_planner::{disruption::Purpose, liveness::restored::ReturningAgent};
use skein_master_state::{CommandKind, command::RecoveryCommand};

use crate::{
    cluster::{ProposalOrigin, SimCluster, engine::Rows},
    coverage::Excuse,
    promise::Promise,
    story::NodeAction,
};

/// How often an agent without new assignments saves the revision, and how often the leader records it.
const SAVE_EVERY: u64 = 10 * 60_000;
const MARK_EVERY: u64 = 60_000;
/// A younger snapshot may pass for a reboot.
const NOTICED_AGE: u64 = SAVE_EVERY + 2 * MARK_EVERY;

/// The masters' revision, as a node knows it.
#[derive(Debug, Default, Clone, Copy)]
pub struct SeenRevision {
    latest: Revision,
    saved: Revision,
    saved_at: u64,
    marked_at: Option<u64>,
    pub has_new_assignments: bool,
}

#[derive(Debug, Clone)]
pub struct MachineSnapshot {
    node: usize,
    taken_at: u64,
    assignments: BTreeMap<String, Arc<Assignment>>,
    containers: BTreeMap<String, SeenContainer>,
    disk: BTreeMap<String, Rows>,
    checkpoint: AgentCheckpoint,
    incarnation: u64,
    revision: SeenRevision,
}

impl SimCluster {
    /// The part of a heartbeat and its response that concerns revisions.
    pub(in crate::cluster) fn exchange_revisions(&mut self, master: usize, epoch: LeaderEpoch, node: usize) {
        // The response to a heartbeat that was in flight reaches no agent.
        if self.nodes[node].agent.is_none() {
            return;
        }
        if !self.nodes[node].revived.is_empty() && !self.is_disturbed(node) {
            self.nodes[node].revived.clear();
        }
        let (now, id, state) = (self.calendar(), self.nodes[node].id, &self.raft.state);
        let seen = &mut self.nodes[node].revision;
        let is_due = self.settings.story
            && seen.marked_at.is_none_or(|at| at + MARK_EVERY <= now)
            && state.needs_saved_revision(id, seen.saved);
        let mark = is_due.then_some(RecoveryCommand::MarkSaved { node: id, revision: seen.saved });
        seen.marked_at = if is_due { Some(now) } else { seen.marked_at };
        seen.latest = state.revision();
        if std::mem::take(&mut seen.has_new_assignments) || seen.saved_at + SAVE_EVERY <= now {
            (seen.saved, seen.saved_at) = (seen.latest, now);
        }
        if let Some(mark) = mark {
            self.propose_as(
                "sessions",
                master,
                epoch,
                CommandKind::Recovery(mark),
                ProposalOrigin::Unawaited,
            );
        }
    }

    /// Proposes what must precede the registration of a restored agent. Returns whether there is anything.
    pub(in crate::cluster) fn reset_restored_node(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        node: usize,
        incarnation: u64,
    ) -> bool {
        let machine = &self.nodes[node];
        let agent =
            ReturningAgent { description: &machine.description, incarnation, seen: machine.revision.latest };
        let reset = self.masters[master].leads.as_ref().and_then(|leader| {
            agent.reset(&leader.state, leader.state.node(machine.id)?, leader.sessions.contains_key(&node))
        });
        reset
            .map(|kind| self.propose_as("sessions", master, epoch, kind, ProposalOrigin::Unawaited))
            .is_some()
    }

    /// Whether the machine works, and runs no master.
    fn is_plain_node(&self, node: usize) -> bool {
        let machine = &self.nodes[node];
        machine.is_connected()
            && machine.fault.is_none()
            && !machine.system.has_master
            && !machine.system.is_in_maintenance()
    }

    /// Prefers the machines on which there is something to lose.
    pub(in crate::cluster) fn select_plain_node(&self, number: usize) -> Option<usize> {
        let plain = self.machines().filter(|node| self.is_plain_node(*node));
        let (empty, used): (Vec<_>, Vec<_>) =
            plain.partition(|node| self.nodes[*node].engine.disk.is_empty());
        let nodes = if used.is_empty() { empty } else { used };
        Some(nodes[number.checked_rem(nodes.len())?])
    }

    pub(in crate::cluster) fn take_snapshot(
        &mut self,
        number: usize,
        restarts_agent: bool,
    ) -> Option<String> {
        let node = self.select_plain_node(number)?;
        let machine = &self.nodes[node];
        self.snapshot = Some(MachineSnapshot {
            node,
            taken_at: self.calendar(),
            assignments: machine.engine.assignments.clone(),
            containers: machine.engine.containers.clone(),
            disk: machine.engine.disk.clone(),
            checkpoint: machine.checkpoint.clone(),
            incarnation: machine.incarnation(),
            revision: SeenRevision { latest: machine.revision.saved, marked_at: None, ..machine.revision },
        });
        let restart = restarts_agent.then(|| self.perform_on_node(node, NodeAction::RestartAgent)).flatten();
        let restart = restart.map(|line| format!(", and {line}")).unwrap_or_default();
        Some(format!("take a snapshot of {}{restart}", self.nodes[node].name))
    }

    pub(in crate::cluster) fn revert_machine(&mut self) -> Option<String> {
        let snapshot = self.snapshot.clone().filter(|one| self.is_plain_node(one.node))?;
        let (node, seconds) = (snapshot.node, self.dice.range(1..30));
        let end = self.disturb(node, seconds);
        self.power_off(node, end);
        let (now, machine) = (self.node_time(node), &mut self.nodes[node]);
        machine.revived.extend(snapshot.checkpoint.records.keys());
        (machine.engine.assignments, machine.engine.containers) = (snapshot.assignments, snapshot.containers);
        (machine.engine.disk, machine.checkpoint) = (snapshot.disk, snapshot.checkpoint);
        (machine.revision, machine.obeyed) = (snapshot.revision, 0);
        machine.forgotten_lives = machine.life - snapshot.incarnation;
        machine.engine.power_cut(now);
        self.record_reverted_disk(node, self.calendar() < snapshot.taken_at + NOTICED_AGE);
        self.count_event("MachineReverted");
        Some(format!("{} returns to its snapshot", self.nodes[node].name))
    }

    fn is_revived(&self, node: usize, instance: InstanceId) -> bool {
        self.nodes[node].revived.contains(&instance) && self.is_disturbed(node)
    }

    /// An agent counts restarts from its snapshot on, and may report that before it learns the masters' count.
    pub(in crate::cluster) fn has_count_of_snapshot(&self, instance: &Instance) -> bool {
        let is_revived = (0..self.nodes.len()).any(|node| self.is_revived(node, instance.id));
        self.coverage.excuses(Promise::Invariants, is_revived.then_some(Excuse::DiskReverted))
    }

    /// Whether a snapshot has brought back a user of the volume that the masters have no record of, and so cannot wait
    /// for. The agent then refuses to restore or move the volume.
    pub(in crate::cluster) fn has_revived_user(&self, node: usize, volume: &str) -> bool {
        let engine = &self.nodes[node].engine;
        engine.processes().any(|(id, process)| {
            self.is_revived(node, process.instance)
                && self.raft.state.instance(process.instance).is_none()
                && engine.directory(id).is_some_and(|one| one.name == volume)
        })
    }

    /// Why two instances may overlap: a node that has just returned from a snapshot still runs one of them. The other
    /// must not start next to it with the same data.
    pub(in crate::cluster) fn revival(
        &self,
        starting: (usize, &Assignment),
        running: (usize, InstanceId),
    ) -> Option<Excuse> {
        let (node, process) = starting;
        let shares_data = node == running.0 && process.container.mounts.iter().any(|mount| !mount.read_only);
        (self.is_revived(node, process.instance) || self.is_revived(running.0, running.1) && !shares_data)
            .then_some(Excuse::DiskReverted)
    }

    /// The machine burns down, and the user removes its node. One permanent machine always remains.
    pub(in crate::cluster) fn remove_machine(&mut self, number: usize) -> Option<String> {
        let node = self.select_plain_node(number)?;
        let works = |other: usize| self.nodes[other].is_connected() && !self.is_abandoned(other);
        (0..self.settings.nodes).find(|other| *other != node && works(*other))?;
        self.narrate(&format!("{} burns down", self.nodes[node].name));
        self.destroy(node);
        self.wait(20_000);
        let state = &self.raft.state;
        let known = state.node(self.nodes[node].id)?;
        if Purpose::Removal.assess(state, state.time()).node_blockers(known).is_empty() {
            self.check_node_has_only_stale_data(node);
        }
        let removal = self.forced_removal(node);
        self.ask_and_wait(removal);
        self.count_event("MachineRemoved");
        Some(format!("remove {} by force", self.nodes[node].name))
    }
}
