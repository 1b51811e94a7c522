//! A model of the replicated log. Proposals are committed in order. If the leader is replaced first, only some of them
//! are committed, and the proposer does not learn which.
//!
//! Invariant: there is one committed log, and a replaced leader commits nothing more.
//! The real Raft implementation is covered by openraft's tests and by those in `master`.

use std::collections::VecDeque;

use skein_common::Revision;
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_state::{
    AppliedCommand, ClusterState, Command, CommandKind, command::DesiredChange, state::StateChange,
};

use crate::cluster::{ProposalOrigin, SimCluster, SimEvent, leader::SimLeader, reload, trace};

#[derive(Debug)]
pub struct Proposal {
    id: u64,
    pub command: Command,
    pub origin: ProposalOrigin,
}

#[derive(Debug, Default)]
pub struct SimRaft {
    pub epoch: LeaderEpoch,
    /// The master that can currently commit.
    pub leader: Option<usize>,
    pub state: ClusterState,
    pub log: Vec<Command>,
    in_flight: VecDeque<Proposal>,
    proposed: u64,
    commits_at: u64,
    /// The fault that follows the proposal with this ID.
    planned_fault: Option<(u64, SimEvent)>,
}

impl SimRaft {
    /// Delays the commit of later proposals.
    pub fn stall(&mut self, until: u64) {
        self.commits_at = self.commits_at.max(until);
    }

    pub fn fail_after(&mut self, proposals: u64, fault: SimEvent) {
        self.planned_fault = Some((self.proposed + proposals, fault));
    }
}

/// One master process.
#[derive(Debug, Default)]
pub struct SimMaster {
    /// The node whose machine it shares.
    pub host: Option<usize>,
    /// How far its clock is ahead of real time, in milliseconds.
    pub skew: u64,
    pub up: bool,
    /// It does not start before this time.
    pub down_until: u64,
    /// Since when it cannot vote.
    pub out_since: Option<u64>,
    /// Whether it is cut off from the other masters. Agents and users may still reach it.
    pub cut: bool,
    /// Set while the master is the leader, or has not learned yet that it was replaced.
    pub leads: Option<Box<SimLeader>>,
}

impl SimCluster {
    /// Proposes a command. Returns false if this master can no longer commit, and the proposal is then lost.
    pub(in crate::cluster) fn propose(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        command: Command,
        origin: ProposalOrigin,
    ) -> bool {
        if self.raft.leader != Some(master) || self.raft.epoch != epoch {
            return false;
        }
        self.check_level(&command);
        // Some writes are slow. The state on which such a proposal was based is then out of date at its commit.
        let is_slow = self.settings.mixed && !self.calm && self.dice.percent(4);
        let latency = if is_slow { self.dice.range(50..1_500) } else { self.dice.range(1..15) };
        let raft = &mut self.raft;
        raft.proposed += 1;
        raft.commits_at = raft.commits_at.max(self.now + latency);
        let (id, at) = (raft.proposed, raft.commits_at);
        raft.in_flight.push_back(Proposal { id, command, origin });
        self.at(at, SimEvent::Commit { id });
        if let Some((_, fault)) = self.raft.planned_fault.take_if(|(last, _)| *last == id) {
            self.at(self.now, fault);
        }
        true
    }

    pub(in crate::cluster) fn commit(&mut self, id: u64) {
        let due = self.raft.in_flight.front().is_some_and(|first| first.id == id);
        if !due || self.raft.leader.is_none() {
            return;
        }
        if let Some(proposal) = self.raft.in_flight.pop_front() {
            let applied = self.apply(proposal.command);
            self.committed(proposal.origin, applied);
        }
    }

    fn apply(&mut self, command: Command) -> AppliedCommand {
        let revision = Revision(self.raft.state.revision().0 + 1);
        let before = self.raft.state.clone();
        let applied = self.raft.state.apply(revision, &command);
        self.note(format!("{revision} {}", trace::format_applied_command(&command, &applied)));
        self.count(&command, &applied);
        if self.settings.story {
            self.record_interruptions(&before, &applied);

            self.record_lost_replicas(&before);
            self.check_removed_nodes(&before);

            if applied.outcome.is_ok() {
                self.check_node_restores(&command);
                self.record_moves(&command);
                self.record_mirror_command(&command);
            }
            self.check_stack(&before, &command);
            self.check_project(&before, &command, &applied);
        }
        self.check_commit(&before, &command, &applied);
        self.raft.log.push(command);
        applied
    }

    /// Counts events and planned actions, because a seed tests only what happens in it.
    fn count(&mut self, command: &Command, applied: &AppliedCommand) {
        let events = applied.changes.iter().filter_map(|change| match change {
            StateChange::Event(event) => Some(event.reason.as_str()),
            _ => None,
        });
        let changes = match &command.kind {
            CommandKind::Plan(plan) => plan.desire.as_slice(),
            _ => &[],
        };
        let of_plans = |change: &DesiredChange| match change.reason.as_str() {
            reason if reason.starts_with("gives way to ") => Some("gives way"),
            reason if reason.starts_with("moves to node ") => Some("moves"),
            _ => None,
        };
        for what in events.chain(changes.iter().filter_map(of_plans)) {
            *self.happened.entry(what.to_owned()).or_default() += 1;
        }
    }

    /// Removes the leader. Some of its proposals in flight have reached a majority and are committed.
    pub(in crate::cluster) fn depose(&mut self) {
        let Some(master) = self.raft.leader.take() else { return };
        self.record_lost_leader();
        let survive = self.dice.index(self.raft.in_flight.len() + 1);
        let lost = self.raft.in_flight.split_off(survive);
        self.note(format!("m{master} deposed: {survive} proposals survive, {} do not", lost.len()));
        self.after(600, 1_800, SimEvent::Elect { epoch: self.raft.epoch });
    }

    pub(in crate::cluster) fn elect(&mut self, epoch: LeaderEpoch) {
        if self.raft.leader.is_some() || self.raft.epoch != epoch {
            return;
        }
        let able: Vec<_> = (0..self.masters.len()).filter(|master| self.can_vote(*master)).collect();
        let winner = self.dice.pick(&able).filter(|_| able.len() * 2 > self.masters.len());
        let Some(winner) = winner else {
            return self.after(300, 900, SimEvent::Elect { epoch });
        };
        self.raft.epoch = epoch.next(epoch.term + self.dice.range(1..3));
        for proposal in std::mem::take(&mut self.raft.in_flight) {
            self.apply(proposal.command);
        }
        // Restores the state from its stored form, as a member does that receives a snapshot.
        let loaded = reload::state(&self.raft.state);
        if loaded != self.raft.state {
            self.fail("a snapshot differs from the state it was made of".to_owned());
        }
        self.check_digest(&loaded);
        self.raft.state = loaded;
        self.raft.leader = Some(winner);
        self.record_election();
        self.note(format!("m{winner} leads in term {}", self.raft.epoch.term));
        self.lead(winner);
    }

    /// The leader misses its quorum for less than an election timeout. It loses its memory and its sessions, but its
    /// proposals stay in the log.
    pub(in crate::cluster) fn stall_leader(&mut self) {
        let Some(master) = self.raft.leader.take_if(|_| !self.calm) else { return };
        self.narrate("the leader stalls");
        self.record_lost_leader();
        self.step_down(master, self.raft.epoch);
        self.raft.in_flight.iter_mut().for_each(|proposal| proposal.origin = ProposalOrigin::Unawaited);
        // No master restarts this quickly, so it is the same process that resumes.
        self.after(50, 500, SimEvent::LeaderResumes { master });
    }

    /// Starts another epoch in the same term. A new term would first commit the earlier proposals; here, the new tasks
    /// can start without having seen them.
    pub(in crate::cluster) fn resume_leader(&mut self, master: usize) {
        let epoch = self.raft.epoch;
        self.raft.leader = Some(master);
        self.record_election();
        self.count_votes();
        if self.raft.leader.is_none() {
            return;
        }
        self.raft.epoch = epoch.next(epoch.term);
        self.raft.stall(self.now + self.dice.range(1..100));
        for id in Vec::from_iter(self.raft.in_flight.iter().map(|proposal| proposal.id)) {
            self.count_event("ProposalOutlivedEpoch");
            self.at(self.raft.commits_at, SimEvent::Commit { id });
        }
        self.count_event("LeaderResumed");
        self.note(format!("m{master} leads again in term {}", epoch.term));
        self.lead(master);
    }

    /// Kills a master process, which restarts as a follower.
    pub(in crate::cluster) fn crash_master(&mut self, master: usize) {
        if !self.masters[master].up {
            return;
        }
        (self.masters[master].up, self.masters[master].leads) = (false, None);
        self.count_votes();
        self.close_streams_of(master);
        self.after(500, 8_000, SimEvent::MasterStarts { master });
    }

    /// Cuts a master off from the other masters.
    pub(in crate::cluster) fn cut_master(&mut self, master: usize) {
        self.masters[master].cut = true;
        self.count_votes();
        self.after(1_000, 12_000, SimEvent::MasterHeals { master });
    }

    pub(in crate::cluster) fn reconnect_master(&mut self, master: usize) {
        self.masters[master].cut = false;
        self.count_votes();
    }

    pub(in crate::cluster) fn step_down(&mut self, master: usize, epoch: LeaderEpoch) {
        if self.masters[master].leads.as_ref().is_some_and(|leader| leader.epoch == epoch) {
            self.masters[master].leads = None;
            self.note(format!("m{master} knows that it no longer leads"));
            self.close_streams_of(master);
        }
    }
}
