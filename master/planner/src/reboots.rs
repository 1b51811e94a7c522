//! Decides the next step of rolling reboots.
//!
//! Invariant: pure. All progress is in the nodes' records, so any leader continues. A reboot ends one specific boot, so
//! it cannot happen twice. No timeout releases the turn of a machine that was told to reboot.
//!
//! See `gate` for whether a reboot is safe, `impact` for its effect on services, and `moves` for data that leaves first.

mod gate;
mod impact;
mod moves;

use std::time::Duration;

use skein_common::{
    Timestamp,
    instance::Instance,
    node::{
        Liveness, Node,
        maintenance::{Reboot, RebootOptions, RebootStep},
    },
};
use skein_master_state::{
    ClusterState, CommandKind,
    maintenance::{MaintenanceCommand, RebootProgress},
};

pub use self::gate::{MasterHealth, RebootAssessment, RebootVerdict};
use crate::{
    disruption::{Purpose, Ruling},
    mirrors::is_handing_over,
};

/// How long a node may be blocked, or take to drain, before it is skipped.
const WAIT_LIMIT: Duration = Duration::from_mins(30);
/// The node has this message before its moves start, so that it keeps its turn.
const MOVE_IS_DUE: &str = "preparing to move its data";

/// The inputs of all decisions about reboots.
#[derive(Debug, Clone, Copy)]
pub struct RebootPlanner<'a> {
    pub state: &'a ClusterState,
    pub masters: &'a [MasterHealth],
    pub now: Timestamp,
}

/// A step, and what it waits for or why it was entered.
type Transition = (RebootStep, String);

impl RebootPlanner<'_> {
    /// Returns the command to commit next, if there is anything to change.
    #[must_use]
    pub fn next_command(&self) -> Option<CommandKind> {
        self.queue_required().map(CommandKind::Maintenance).or_else(|| self.progress())
    }

    /// Nodes with data that may move go last, so that it finds a node that has rebooted, and moves only once. Otherwise,
    /// nodes without a master go first, and the leader last, so that leadership changes once.
    #[must_use]
    pub fn order_of(&self, node: &Node, options: RebootOptions) -> impl Ord + use<> {
        let leads = self.masters.iter().any(|master| master.is_leader && master.is_on(node));
        (self.has_movable_data(node, options), self.has_master(node), leads, node.description.name.clone())
    }

    /// Queues each node at most once per window, even if it is skipped, canceled or still requires a reboot.
    #[must_use]
    pub fn queue_required(&self) -> Option<MaintenanceCommand> {
        let config = &self.state.settings().config.maintenance;
        let opened = config.open_window(self.now)?;
        let due = self.state.nodes().filter(|node| {
            let last = node.maintenance.reboot.as_ref();
            node.maintenance.machine.reboot_required
                && last.is_none_or(|last| match last.step {
                    RebootStep::Done if !last.options.scheduled => true,
                    step => step.is_finished() && last.step_at < opened,
                })
        });
        let nodes: Vec<_> = due.map(|node| node.id).collect();
        let allow_interruption = config.allow_interruption.unwrap_or_default();
        let options = RebootOptions { allow_interruption, scheduled: true, ..RebootOptions::default() };
        (!nodes.is_empty()).then_some(MaintenanceCommand::Queue { nodes, options })
    }

    fn progress(&self) -> Option<CommandKind> {
        // A blocked node keeps its turn, because its timeout is running.
        let turn = |node: &&Node| {
            node.reboot().map(|one| (one.message.is_empty(), self.order_of(node, one.options)))
        };
        let queued = self.state.nodes().map(AsRef::as_ref).filter(|node| node.reboot().is_some());
        let node = self.state.rebooting_node().or_else(|| queued.min_by_key(turn))?;
        let reboot = node.reboot()?;
        let (step, message) = self.transition(node, reboot);
        let stalled = matches!(step, RebootStep::Rebooting | RebootStep::Recovering)
            && node.expected_back_by().is_some_and(|by| by <= self.now);
        if (step, &message, stalled) != (reboot.step, &reboot.message, reboot.stalled) {
            let progress =
                RebootProgress { node: node.id, drawn_from: node.modified_revision, step, message, stalled };
            return Some(CommandKind::Maintenance(MaintenanceCommand::Advance(progress)));
        }
        let verdict = (message == MOVE_IS_DUE).then(|| self.verdict(node, reboot.options))?;
        let RebootVerdict::Move(steps) = verdict else { return None };
        Some(self.start_moves(node, steps))
    }

    fn transition(&self, node: &Node, reboot: &Reboot) -> Transition {
        let machine = &node.maintenance.machine;
        // This includes a reboot that Skein did not order.
        if !machine.boot.is_empty() && !reboot.boot.is_empty() && machine.boot != reboot.boot {
            return self.after_boot(node, reboot);
        }
        let is_closed = || self.state.settings().config.maintenance.open_window(self.now).is_none();
        match reboot.step {
            RebootStep::Queued if reboot.options.scheduled && is_closed() => {
                (RebootStep::Skipped, "the maintenance window has closed".to_owned())
            }
            RebootStep::Queued if reboot.boot != machine.boot => {
                (RebootStep::Skipped, "its agent changed its version after the request".to_owned())
            }
            RebootStep::Queued => {
                self.follow_moves(node).unwrap_or_else(|| self.pass_gate(node, reboot, RebootStep::Leaving))
            }
            // A drain stops global services, which may be the targets of a load balancer.
            RebootStep::Leaving if self.state.has_left_traffic(node.id, self.now) => {
                self.pass_gate(node, reboot, RebootStep::Draining)
            }
            RebootStep::Leaving => match self.state.entry_point_problem(node) {
                Some(problem) => {
                    self.wait(node, reboot, format!("the entry point still leads to it: {problem}"))
                }
                None => (RebootStep::Leaving, String::new()),
            },
            RebootStep::Draining => match self.unfinished_drain(node) {
                Some(reason) => self.wait(node, reboot, reason),
                None => self.pass_gate(node, reboot, RebootStep::Rebooting),
            },
            _ if !machine.reboot_error.is_empty() && !machine.shutting_down => {
                (RebootStep::Skipped, machine.reboot_error.clone())
            }
            step => (step, "waiting for the machine to return".to_owned()),
        }
    }

    fn pass_gate(&self, node: &Node, reboot: &Reboot, next: RebootStep) -> Transition {
        match self.verdict(node, reboot.options) {
            RebootVerdict::Proceed => (next, String::new()),
            RebootVerdict::Move(_) => self.wait(node, reboot, MOVE_IS_DUE.to_owned()),
            RebootVerdict::Wait(reason) => self.wait(node, reboot, reason),
            RebootVerdict::Skip(reason) => (RebootStep::Skipped, reason),
        }
    }

    fn wait(&self, node: &Node, reboot: &Reboot, reason: String) -> Transition {
        let moved_at = self.moves_of(node).and_then(|operation| operation.finished_at).unwrap_or_default();
        if reboot.message.is_empty() || self.now < reboot.step_at.max(moved_at) + WAIT_LIMIT {
            return (reboot.step, reason);
        }
        (RebootStep::Skipped, format!("after {} minutes, {reason}", WAIT_LIMIT.as_secs() / 60))
    }

    /// Instances that cannot move stay until the machine shuts down.
    fn unfinished_drain(&self, node: &Node) -> Option<String> {
        let remaining = |instance: &Instance| {
            let what = if !instance.is_live() {
                "is still stopping"
            } else if let Some(found) = Purpose::Reboot.assess(self.state, self.now).hindrance(instance) {
                (found.obstacle.ruling(Purpose::Reboot) == Ruling::Block).then_some("has not finished")?
            } else {
                "has not moved yet"
            };
            Some(format!("{} {what}", self.state.instance_name(instance)))
        };
        let mut own = self.state.volumes().mirrors().filter(|one| one.record.primary == node.id);
        let handover = own
            .find(|one| is_handing_over(self.state, one))
            .map(|one| format!("handing over the {}", one.describe()));
        handover.or_else(|| {
            self.state
                .instances_on(node.id)
                .filter(|one| one.occupies().is_some())
                .find_map(|one| remaining(one))
        })
    }

    fn after_boot(&self, node: &Node, reboot: &Reboot) -> Transition {
        let problem = if node.liveness != Liveness::Ready || node.maintenance.machine.shutting_down {
            Some("the machine has gone down again".to_owned())
        } else if let Some(cause) = &node.withdrawn {
            Some(format!("containers do not work on it: {cause}"))
        } else {
            self.lagging_master().or_else(|| impact::unrecovered_service(self.state, node, reboot))
        };
        let settled_at = reboot.step_at + self.state.settings().config.maintenance.settle_time();
        match (problem, reboot.step) {
            (Some(problem), _) => (RebootStep::Recovering, problem),
            (None, RebootStep::Settling) if settled_at <= self.now => (RebootStep::Done, String::new()),
            (None, RebootStep::Recovering | RebootStep::Settling) => (RebootStep::Settling, String::new()),
            // Global services count the node only once this step has restored its availability.
            (None, _) => (RebootStep::Recovering, String::new()),
        }
    }
}

#[cfg(test)]
mod tests;
