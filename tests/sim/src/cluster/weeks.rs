//! Lets days pass cheaply: whenever the cluster is quiet, all wall clocks jump together.
//!
//! Invariant: monotonic time does not jump, so no heartbeat is missed. No jump happens while the model owes Skein a
//! response, so a deadline expires only if it would have without the jump.

use skein_master_leader::controller::Signal;

use super::{SimCluster, SimEvent};
use crate::story::Fault;

pub const DAY: u64 = 24 * 60 * 60_000;
const FIRST_JUMP: u64 = 10 * 60_000;
/// Long enough for heartbeats, and for a pass of each controller that runs on a short timer.
const QUIET: u64 = 6_000;
/// A cluster that is busy for this long gets no further jump.
const BUSY_LIMIT: u64 = 20 * 60_000;

impl SimCluster {
    /// Milliseconds since the start of the run, including the jumps.
    pub(super) const fn calendar(&self) -> u64 {
        self.now + self.skipped
    }

    /// Returns the line of the story, or `None` if the cluster has not been quiet for long enough.
    pub(super) fn idle(&mut self, days: u64) -> Option<String> {
        let (end, mut jump) = (self.skipped + days * DAY, FIRST_JUMP);
        self.wait(self.outages.end.saturating_sub(self.now));
        while self.skipped < end {
            self.await_quiet()?;
            self.jump(jump.min(end - self.skipped));
            jump = (jump * 6).min((days * DAY / 5).max(DAY));
        }
        self.await_quiet()?;
        self.count_event("DaysPassed");
        Some(format!("{days} days have passed"))
    }

    fn await_quiet(&mut self) -> Option<()> {
        let deadline = self.now + BUSY_LIMIT;
        while self.now < deadline && !self.has_failed() {
            let revision = self.raft.state.revision();
            self.wait(QUIET);
            if self.raft.state.revision() == revision && !self.is_working() {
                return Some(());
            }
        }
        self.count_event("NeverQuiet");
        None
    }

    /// Whether something has begun that ends on its own.
    fn is_working(&self) -> bool {
        let is_owed = |event: &SimEvent| {
            matches!(
                event,
                SimEvent::Effect { .. }
                    | SimEvent::Answer { .. }
                    | SimEvent::Finish { .. }
                    | SimEvent::JobEnds { .. }
                    | SimEvent::CrashOnStart { .. }
                    | SimEvent::AgentStarts { .. }
                    | SimEvent::NodeBoots { .. }
                    | SimEvent::ShutDown { .. }
                    | SimEvent::NodeHeals { .. }
                    | SimEvent::HardshipEnds { .. }
                    | SimEvent::Commit { .. }
                    | SimEvent::LeaderEffect { .. }
                    | SimEvent::MachineReclaimed { .. }
                    | SimEvent::VolumeStep { .. }
            )
        };
        let is_joining = |node: usize| {
            let (waits, node) = (self.has_silent_engine(node), &self.nodes[node]);
            !waits
                && node.fault.is_none()
                && node.agent.is_some()
                && node.cut == [false; 2]
                && !node.is_connected()
        };
        // Balancers and requests can delay a stop for longer than the cluster must be quiet.
        let is_draining = |node: usize| {
            let (node, state) = (&self.nodes[node], &self.raft.state);
            let is_unwanted = |id| state.instance(id).is_some_and(|one| !one.is_live());
            node.is_connected()
                && node.fault.is_none_or(|fault| fault.kind == Fault::FullDisk)
                && node.engine.running().any(|one| is_unwanted(one.instance))
        };
        self.raft.leader.is_none()
            || self.machines().any(is_draining)
            || self.machines().any(is_joining)
            || self.queue.range(..(self.now + BUSY_LIMIT, 0)).any(|(_, event)| is_owed(event))
    }

    /// Timers count monotonic time, so their owners must reread the clock.
    fn jump(&mut self, length: u64) {
        self.skipped += length;
        self.write_routine_rows();
        self.note(format!("the clocks jump by {} minutes", length / 60_000));
        if let Some(master) = self.raft.leader {
            self.wake_controllers(master, self.raft.epoch);
            self.signal(master, self.raft.epoch, Signal::Changes, None);
        }
        for node in 0..self.nodes.len() {
            self.wake(node, self.nodes[node].life);
        }
    }
}
