//! Schedules the upkeep of the repository in the cluster.
//!
//! Invariant: a prune runs alone, because it deletes data immediately. Nothing writes during a replication, so a new
//! holder misses nothing.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{
    NodeId,
    node::{Liveness, Node},
};
use skein_master_state::storage::volume_tasks::{TaskStep, VolumeTask, VolumeWork};

use super::{
    VolumePlanner,
    catalog::Snapshot,
    holders::{is_staying, required_copies, write_targets},
};

/// A holder that reboots is not replaced, unless a task needs it.
const REPLACE_AFTER: Duration = Duration::from_mins(10);
/// How long a task waits for a holder that is neither connected nor down.
const CONNECTED_WITHIN: Duration = Duration::from_mins(2);
/// The intervals between replications: normally, while a holder can be replaced, and after that has failed.
const COMPARE_EVERY: Duration = Duration::from_hours(1);
const REFILL_EVERY: Duration = Duration::from_mins(1);
const RETRY_EVERY: Duration = Duration::from_mins(10);

pub(super) const fn adds_data(task: &VolumeTask) -> bool {
    match &task.work {
        VolumeWork::Restore(restore) => restore.saves_first,
        work => matches!(work, VolumeWork::Backup { .. } | VolumeWork::Copy(_)),
    }
}

const fn is_prune(task: &VolumeTask) -> bool {
    matches!(task.work, VolumeWork::Prune { .. } | VolumeWork::Forget { .. })
}

/// The warning about backups that a prune has deleted to stay within the budget.
pub(super) fn early_deletion(deleted: &[Snapshot]) -> String {
    let services: BTreeSet<_> = deleted.iter().map(|one| one.service.as_str()).collect();
    format!(
        "deleted {} of the oldest backups of {} for lack of space: free disk space, raise \
         volume_backups.disk_percent, or run skein volume forget for removed services",
        deleted.len(),
        Vec::from_iter(services).join(", ")
    )
}

impl VolumePlanner {
    pub(super) fn is_in_cluster(&self) -> bool {
        self.state.settings().config.volume_backups.saves_in_cluster()
    }

    /// The nodes that are connected and not down.
    pub fn possible_holders(&self) -> impl Iterator<Item = &Node> {
        let connected = self.agents.iter().filter_map(|id| self.state.node(*id));
        connected.map(AsRef::as_ref).filter(|node| node.liveness != Liveness::Down)
    }

    /// Whether the tasks must not use the repository concurrently.
    pub(super) fn are_exclusive(&self, one: &VolumeTask, other: &VolumeTask) -> bool {
        let excludes =
            |a: &VolumeTask, b: &VolumeTask| is_prune(a) || (a.work == VolumeWork::Replicate && adds_data(b));
        let is_move = [one, other].iter().any(|task| matches!(task.work, VolumeWork::Move(_)));
        self.is_in_cluster() && !is_move && (excludes(one, other) || excludes(other, one))
    }

    /// Whether a queued task would fail now for lack of holders, but probably not later.
    pub(super) fn awaits_holders(&self, task: &VolumeTask) -> bool {
        let may_connect =
            |node: &Node| node.liveness != Liveness::Down && self.now < task.created_at + CONNECTED_WITHIN;
        // A replication waits for an upload, which may take hours. A backup then goes outside.
        let is_uploading =
            self.tasks.active().any(|one| one.work == VolumeWork::Upload && one.step != TaskStep::Queued);
        self.is_in_cluster()
            && !is_uploading
            && (adds_data(task) || is_prune(task))
            && (self.absent_holders().any(may_connect) || (self.lacks_holders() && self.is_replicating()))
    }

    /// The node for a replication that is due.
    pub(super) fn due_replication(&self) -> Option<NodeId> {
        if !self.is_in_cluster() || self.is_replicating() || self.state.recovery().is_some() {
            return None;
        }
        let last = self.latest_finished(|task| task.work == VolumeWork::Replicate);
        let is_news = |at| at <= self.now && last.is_none_or(|last| last.deadline < at);
        let is_awaited = self.lacks_holders()
            && self.tasks.active().any(|task| adds_data(task) && is_news(task.created_at));
        let is_lost = |node: &Node| {
            node.liveness == Liveness::Down && (is_awaited || node.liveness_at + REPLACE_AFTER <= self.now)
        };
        // A failed write may have reached only one holder, or have found one full or empty.
        let failed = self.latest_finished(|task| {
            task.step == TaskStep::Failed && !matches!(task.work, VolumeWork::Replicate | VolumeWork::Upload)
        });
        let is_due = is_awaited
            || failed.is_some_and(|task| is_news(task.deadline))
            || last.is_none_or(|last| last.deadline + self.interval_after(last) <= self.now);
        let copies = required_copies(&self.state);
        if !is_due
            || !self.absent_holders().all(is_lost)
            || self.possible_holders().take(copies).count() < copies
        {
            return None;
        }
        self.possible_holders().min_by_key(|node| !self.holds(node)).map(|node| node.id)
    }

    /// Enforces the budget after every backup and copy, including those that failed or have no schedule.
    pub(super) fn due_prune_for_space(&self) -> Option<(VolumeWork, NodeId)> {
        let added = self.latest_finished(adds_data).filter(|_| self.is_in_cluster())?;
        let is_done = self.latest_finished(is_prune).is_some_and(|prune| added.deadline <= prune.deadline);
        let holder = self.possible_holders().find(|node| !is_done && self.holds(node))?;
        Some((VolumeWork::Prune { service: None }, holder.id))
    }

    /// Whether a failed backup may have filled the budget, so that scheduled ones would fail until the next prune.
    pub(super) fn awaits_cleanup(&self) -> bool {
        self.due_prune_for_space().is_some()
            && !self.state.settings().config.volume_backups.uploads()
            && write_targets(&self.state).is_ok()
            && self.latest_finished(adds_data).is_some_and(|task| task.step == TaskStep::Failed)
            // The prune could wait for hours.
            && self.tasks.active().all(|task| task.work.is_maintenance())
    }

    fn interval_after(&self, last: &VolumeTask) -> Duration {
        let can_refill = self.lacks_holders()
            && self.possible_holders().any(|node| node.is_durable() && !self.holds(node));
        match last.step {
            _ if !can_refill => COMPARE_EVERY,
            TaskStep::Succeeded => REFILL_EVERY,
            _ => RETRY_EVERY,
        }
    }

    /// Ignores tasks that a wrong clock has dated in the future.
    pub(super) fn latest_finished(&self, is_wanted: impl Fn(&VolumeTask) -> bool) -> Option<&VolumeTask> {
        let finished = self.tasks.all().filter(|task| !task.is_active() && task.deadline <= self.now);
        finished.map(AsRef::as_ref).filter(|task| is_wanted(task)).max_by_key(|task| task.deadline)
    }

    fn is_replicating(&self) -> bool {
        self.tasks.active().any(|task| task.work == VolumeWork::Replicate)
    }

    fn holds(&self, node: &Node) -> bool {
        self.state.settings().backup_holders.nodes.contains(&node.id)
    }

    fn lacks_holders(&self) -> bool {
        self.state.backup_holders().filter(|node| is_staying(node)).count() < required_copies(&self.state)
    }

    fn absent_holders(&self) -> impl Iterator<Item = &Node> {
        self.state.backup_holders().filter(|node| !self.agents.contains(&node.id))
    }
}
