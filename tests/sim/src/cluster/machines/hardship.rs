//! Starts and ends the faults of engines, disks and masters in a story.
//!
//! Invariant: a machine has one such fault at a time. The permanent ones spare a majority of the masters, and at least
//! one machine outside the pool.

use super::hangs::CALL_TIMEOUT;
use crate::{
    cluster::{SimCluster, SimEvent, outages::FOREVER},
    story::{Fault, Hardship},
};

/// After this time, an agent reports that its engine does not respond.
const ENGINE_TIMEOUT: u64 = 20_000;
/// A node stays withdrawn for this long after its disk has room again.
const PROBATION: u64 = 15_000;

#[derive(Debug, Clone, Copy)]
pub struct MachineFault {
    pub kind: Fault,
    pub since: u64,
    pub is_permanent: bool,
}

impl MachineFault {
    /// Whether the machine is unreachable.
    pub const fn takes_machine(self) -> bool {
        matches!(self.kind, Fault::PowerLoss | Fault::LostDisk | Fault::Partition)
    }
}

impl SimCluster {
    /// Returns the line of the story, or `None` if the fault does not apply.
    pub(in crate::cluster) fn begin_hardship(
        &mut self,
        Hardship { machine, fault, seconds }: Hardship,
    ) -> Option<String> {
        let end = seconds.map_or(FOREVER, |seconds| self.now + seconds * 1_000);
        let name = match fault {
            Fault::DeadMaster => self.kill_master(machine % self.masters.len(), end)?,
            _ if end == FOREVER => self.break_machine(machine % self.settings.nodes, fault, end)?,
            _ => self.break_machine(self.select_machine(machine), fault, end)?,
        };
        let period = seconds.map_or("from now on".to_owned(), |seconds| format!("for {seconds} s"));
        let prefix = if end == FOREVER { "Permanent" } else { "" };
        self.count_event(&format!("{prefix}{fault:?}"));
        Some(if fault == Fault::LostCheckpoint {
            format!("{name} {fault}")
        } else {
            format!("{name} {fault} {period}")
        })
    }

    fn can_spare_a_master(&self) -> bool {
        self.masters.len() >= 3 && !(0..self.masters.len()).any(|master| self.is_master_abandoned(master))
    }

    fn kill_master(&mut self, master: usize, end: u64) -> Option<String> {
        if end < FOREVER {
            self.outages.end = self.outages.end.max(end);
            self.at(end, SimEvent::MasterStarts { master });
        } else if !self.can_spare_a_master() {
            return None;
        }
        self.masters[master].down_until = self.masters[master].down_until.max(end);
        self.crash_master(master);
        Some(format!("master m{master}"))
    }

    fn break_machine(&mut self, node: usize, kind: Fault, end: u64) -> Option<String> {
        let fault = MachineFault { kind, since: self.now, is_permanent: end == FOREVER };
        let has_substitute = (0..self.settings.nodes).any(|other| {
            other != node && self.nodes[other].destroyed_at.is_none() && !self.is_abandoned(other)
        });
        let costs_quorum =
            fault.takes_machine() && self.master_on(node).is_some() && !self.can_spare_a_master();
        let is_busy = self.nodes[node].fault.is_some() || !self.nodes[node].is_connected();
        if is_busy || fault.is_permanent && (!has_substitute || costs_quorum) {
            return None;
        }
        self.nodes[node].fault = Some(fault);
        let end = if kind == Fault::LostCheckpoint { self.now + 1_000 } else { end };
        let aftermath = match kind {
            Fault::FullDisk => PROBATION,
            Fault::HungContainerd | Fault::HungRunc => CALL_TIMEOUT + PROBATION,
            _ => 0,
        };
        self.disturb_until(node, end + aftermath);
        self.at(end, SimEvent::HardshipEnds { node });
        let engine = &mut self.nodes[node].engine;
        match kind {
            Fault::EngineErrors => engine.failing = if fault.is_permanent { 100 } else { 40 },
            Fault::SilentEngine => engine.unavailable = true,
            Fault::FullDisk => engine.is_full = true,
            Fault::LostCheckpoint => self.lose_checkpoint(node),
            Fault::PowerLoss => self.power_off(node, end),
            Fault::LostDisk => self.destroy(node),
            Fault::Partition => self.unplug(node, end),
            Fault::DeadMaster | Fault::HungContainerd | Fault::HungRunc => {}
        }
        Some(self.nodes[node].name.clone())
    }

    pub(in crate::cluster) fn end_hardship(&mut self, node: usize) {
        self.nodes[node].fault = None;
        self.heal_engine(node);
        self.complete_hung_calls(node);
        self.start_agent(node);
    }

    /// Whether the machine has a permanent fault.
    pub(in crate::cluster) fn is_abandoned(&self, node: usize) -> bool {
        self.nodes[node].fault.is_some_and(|fault| fault.is_permanent)
    }

    /// Whether the agent reports that its engine does not respond. It then opens no new session.
    pub(in crate::cluster) fn has_silent_engine(&self, node: usize) -> bool {
        let fault = self.nodes[node].fault;
        fault.is_some_and(|fault| {
            fault.kind == Fault::SilentEngine && fault.since + ENGINE_TIMEOUT <= self.now
        })
    }

    /// The operator returns, and repairs what can be repaired. A master that has lost its disk gets a new machine.
    pub(in crate::cluster) fn end_permanent_faults(&mut self) {
        for node in Vec::from_iter((0..self.nodes.len()).filter(|node| self.is_abandoned(*node))) {
            let is_lost = self.nodes[node].destroyed_at.is_some();
            let verb = if is_lost { "removes" } else { "repairs" };
            self.narrate(&format!("the user {verb} {}", self.nodes[node].name));
            if is_lost {
                self.await_user();
                let removal = self.forced_removal(node);
                self.ask(removal);
                self.await_user();
                self.masters.iter_mut().for_each(|master| _ = master.host.take_if(|host| *host == node));
            }
            self.end_permanent_outage(node, PROBATION);
            self.nodes[node].cut_until = 0;
            self.end_hardship(node);
        }
        self.masters.iter_mut().for_each(|master| master.down_until = 0);
    }
}
