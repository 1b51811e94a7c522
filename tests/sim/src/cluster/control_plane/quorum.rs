//! Simulates where the masters run and which of them can vote, and checks that maintenance leaves them a majority.
//!
//! Invariant: a master that shares a machine with a node has that node's index, clock, power and network.

use super::raft::SimMaster;
use crate::{
    cluster::{
        SKEW, SimCluster, SimEvent,
        machines::node::SimNode,
        network::{Direction, SimMessage},
        outages::FOREVER,
    },
    coverage::Excuse,
    promise::Promise,
    rng::SimRng,
};

/// The time from the leader's query of the masters until a machine receives its order to reboot.
const ORDER_DELAY: u64 = 5_000;

pub(in crate::cluster) fn place_masters(
    nodes: &mut [SimNode],
    shares_machines: bool,
    dice: &mut SimRng,
) -> Vec<SimMaster> {
    let count = if shares_machines && nodes.len() < 3 { 1 } else { 3 };
    let place = |index: usize| {
        let mut master = SimMaster { up: true, skew: dice.range(0..SKEW), ..SimMaster::default() };
        if shares_machines {
            nodes[index].system.has_master = true;
            (master.host, master.skew) = (Some(index), nodes[index].skew);
        }
        master
    };
    (0..count).map(place).collect()
}

impl SimCluster {
    /// The master that runs on the machine.
    pub(in crate::cluster) fn master_on(&self, node: usize) -> Option<usize> {
        self.masters.iter().position(|master| master.host == Some(node))
    }

    /// Whether the master's machine has no power or no network.
    fn is_host_silent(&self, master: usize) -> bool {
        let host = self.masters[master].host.map(|host| &self.nodes[host]);
        host.is_some_and(|host| !host.powered || host.cut != [false; 2])
    }

    pub(in crate::cluster) fn can_vote(&self, master: usize) -> bool {
        self.masters[master].up && !self.masters[master].cut && !self.is_host_silent(master)
    }

    pub(in crate::cluster) fn has_quorum(&self) -> bool {
        (0..self.masters.len()).filter(|master| self.can_vote(*master)).count() * 2 > self.masters.len()
    }

    /// Whether a connection of the node to the master would time out because of the master's machine.
    pub(in crate::cluster) fn is_master_silent(&self, master: usize, node: usize) -> bool {
        self.masters[master].host != Some(node) && self.is_host_silent(master)
    }

    pub(in crate::cluster) fn is_link_down(&self, node: usize, master: usize, way: Direction) -> bool {
        let is_local = self.masters[master].host == Some(node);
        !self.nodes[node].powered
            || !is_local && self.nodes[node].cut[way as usize]
            || self.is_master_silent(master, node)
    }

    /// Must follow every change that can affect a master's vote. A leader without a majority may continue to act as
    /// one for a while, without being able to commit.
    pub(in crate::cluster) fn count_votes(&mut self) {
        for master in 0..self.masters.len() {
            let since = self.masters[master].out_since.unwrap_or(self.now);
            self.masters[master].out_since = (!self.can_vote(master)).then_some(since);
        }
        let Some(leader) = self.raft.leader else { return };
        if self.can_vote(leader) && self.has_quorum() {
            return;
        }
        self.depose();
        self.after(800, 8_000, SimEvent::StepDown { master: leader, epoch: self.raft.epoch });
        // Agents probe the machine of a leader whose response is overdue.
        let abandoned = self.machines().filter(|node| self.is_master_silent(leader, *node));
        let streams = abandoned.filter_map(|node| Some(self.nodes[node].agent.as_ref()?.stream.as_ref()?.id));
        for stream in Vec::from_iter(streams) {
            let (way, message) = (Direction::ToAgent, SimMessage::Closed);
            self.after(1_500, 4_000, SimEvent::Deliver { stream, way, message });
        }
    }

    pub(in crate::cluster) fn start_master(&mut self, master: usize) {
        let has_power = self.masters[master].host.is_none_or(|host| self.nodes[host].powered);
        self.masters[master].up |= has_power && self.masters[master].down_until <= self.now;
        self.count_votes();
    }

    /// Disconnects the machine until that time. A cluster's only master keeps its own node, and loses all others.
    pub(in crate::cluster) fn unplug(&mut self, node: usize, end: u64) {
        let is_lone_master = self.masters.len() == 1 && self.master_on(node).is_some();
        let cut_off: Vec<_> = self.machines().filter(|one| (*one == node) != is_lone_master).collect();
        for node in cut_off {
            self.disturb_until(node, end);
            let machine = &mut self.nodes[node];
            (machine.cut, machine.cut_until) = ([true; 2], machine.cut_until.max(end));
            if !is_lone_master {
                machine.silence = self.now..end;
            }
            self.at(end, SimEvent::NodeHeals { node });
        }
        if is_lone_master {
            self.outages.offline_until = self.outages.offline_until.max(end);
        }
        self.count_votes();
    }

    pub(in crate::cluster) fn reconnect(&mut self, node: usize) {
        if self.nodes[node].cut_until <= self.now {
            self.nodes[node].cut = [false; 2];
            self.count_votes();
        }
    }

    /// Whether a permanent fault has hit this master.
    pub(in crate::cluster) fn is_master_abandoned(&self, master: usize) -> bool {
        let host = self.masters[master].host.and_then(|host| self.nodes[host].fault);
        self.masters[master].down_until == FOREVER || host.is_some_and(|fault| fault.takes_machine())
    }

    /// Checks a reboot that maintenance has ordered.
    pub(in crate::cluster) fn check_quorum_survives(&mut self, node: usize) {
        let Some(own) = self.master_on(node) else { return };
        self.coverage.check(Promise::RebootsKeepQuorum);
        let keeps_quorum = |ignored: u64| {
            let others = self.masters.iter().enumerate().filter(|(index, _)| *index != own);
            let votes = others.filter(|(_, other)| other.out_since.is_none_or(|at| self.now < at + ignored));
            votes.count() * 2 > self.masters.len()
        };
        let forced = self.nodes[node].system.is_forced.then_some(Excuse::Requested);
        let excuse = forced.or_else(|| keeps_quorum(ORDER_DELAY).then_some(Excuse::NodeOutage));
        if !keeps_quorum(0) && !self.coverage.excuses(Promise::RebootsKeepQuorum, excuse) {
            let message = format!("the masters have no majority while {} reboots", self.nodes[node].name);
            self.violate(Promise::RebootsKeepQuorum, message);
        }
    }
}
