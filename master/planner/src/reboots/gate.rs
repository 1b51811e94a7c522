//! Decides whether a node can be rebooted now, later, or not at all.
//!
//! Invariant: options accept the consequences of rebooting a healthy cluster. None of them overrides the wait for
//! another machine or replica that is out.

use skein_common::{
    node::{Availability, Liveness, Node, maintenance::RebootOptions},
    pool::PoolPhase,
};
use skein_master_state::storage::{operations::OperationStep, volume_tasks::VolumeWork};

use super::{RebootPlanner, impact::RebootImpact};

/// A voting master, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterHealth {
    pub name: String,
    /// The host of its API address.
    pub host: String,
    pub is_leader: bool,
    /// It responds, and has the committed log.
    pub is_caught_up: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RebootVerdict {
    Proceed,
    /// These steps first move data off the node.
    Move(Vec<OperationStep>),
    Wait(String),
    Skip(String),
}

/// What rebooting a node now would do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebootAssessment {
    pub verdict: RebootVerdict,
    pub interruptions: Vec<String>,
    pub restarts: Vec<String>,
}

impl MasterHealth {
    pub(super) fn is_on(&self, node: &Node) -> bool {
        self.host == node.description.address
    }
}

impl RebootPlanner<'_> {
    #[must_use]
    pub fn assess(&self, node: &Node, options: RebootOptions) -> RebootAssessment {
        let impact = self.impact(node, options);
        let verdict = self.check_machines(node, options).unwrap_or_else(|| check_services(&impact, options));
        RebootAssessment { verdict, interruptions: impact.interruptions, restarts: impact.restarts }
    }

    /// Like [`Self::assess`], but runs the planner only if the verdict depends on it.
    pub(super) fn verdict(&self, node: &Node, options: RebootOptions) -> RebootVerdict {
        self.check_machines(node, options)
            .unwrap_or_else(|| check_services(&self.impact(node, options), options))
    }

    fn check_machines(&self, node: &Node, options: RebootOptions) -> Option<RebootVerdict> {
        let blocker = || {
            self.lagging_master()
                .or_else(|| self.absent_node(node))
                .or_else(|| self.volume_task(node))
                .or_else(|| self.single_copy(node))
        };
        self.refusal(node, options).map(RebootVerdict::Skip).or_else(|| blocker().map(RebootVerdict::Wait))
    }

    fn refusal(&self, node: &Node, options: RebootOptions) -> Option<String> {
        let machine = &node.maintenance.machine;
        let guards_master = self.has_master(node) && !options.force;
        let reason = if node.liveness == Liveness::Down && !machine.shutting_down {
            "it is down"
        } else if machine.boot.is_empty() {
            "its agent does not support reboots; upgrade it"
        } else if !machine.reboot_error.is_empty() {
            &machine.reboot_error
        } else if self.state.pool_record(node.id).is_some_and(|record| record.phase != PoolPhase::Joined) {
            "its pool is removing it"
        } else if guards_master && self.state.access().unlock_key.is_some() {
            "its master is locked, and may not start unattended; use skein node reboot --force"
        } else if guards_master
            && self.masters.len() < 3
            && !(options.scheduled && options.allow_interruption)
        {
            "the cluster has no quorum without its master; use skein node reboot --force"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    pub(super) fn has_master(&self, node: &Node) -> bool {
        node.maintenance.machine.has_master || self.masters.iter().any(|master| master.is_on(node))
    }

    pub(super) fn lagging_master(&self) -> Option<String> {
        let master = self.masters.iter().find(|master| !master.is_caught_up)?;
        Some(format!("master {} is unreachable or has not caught up", master.name))
    }

    /// A user takes a machine out of service by draining it.
    fn absent_node(&self, own: &Node) -> Option<String> {
        let mut needed =
            self.state.nodes().filter(|node| node.id == own.id || node.availability != Availability::Drained);
        needed.find_map(|node| {
            let name = &node.description.name;
            match node.liveness {
                Liveness::Down => Some(format!("node {name} is down; start, drain or remove it")),
                Liveness::Unknown => Some(format!("node {name} is not responding")),
                Liveness::Ready if node.id != own.id && node.withdrawn.is_some() => {
                    Some(format!("node {name} is degraded; repair or drain it"))
                }
                Liveness::Ready => {
                    node.maintenance.machine.shutting_down.then(|| format!("node {name} is shutting down"))
                }
            }
        })
    }

    /// A standby's reboot would start its resynchronization over, and a primary's would stop the services.
    fn single_copy(&self, node: &Node) -> Option<String> {
        let volumes = self.state.volumes();
        let mut own =
            volumes.mirrors().filter(|one| one.is_member(node.id) && !one.definition.volumes.is_empty());
        own.find(|one| !volumes.is_in_sync(one))
            .map(|one| format!("the copies of the {} are not in sync", one.describe()))
    }

    fn volume_task(&self, node: &Node) -> Option<String> {
        let task = self.state.volume_tasks().active().find(|task| {
            task.node == node.id
                || matches!(&task.work, VolumeWork::Move(work) if work.from == node.id)
                || matches!(&task.work, VolumeWork::Copy(copy) if copy.to == node.id)
        })?;
        Some(format!("a volume task is running: {} {}", task.work.name(), task.target))
    }
}

fn check_services(impact: &RebootImpact, options: RebootOptions) -> RebootVerdict {
    if !impact.interruptions.is_empty() && !options.allow_interruption {
        let remedy = match (options.scheduled, options.move_data || impact.tied.is_empty()) {
            (true, _) => "set maintenance.allow_interruption",
            (false, true) => "use --allow-interruption",
            (false, false) => "use --move-data or --allow-interruption",
        };
        let reasons = [&impact.interruptions[..], &impact.obstacles].concat();
        return RebootVerdict::Skip(format!("{}; {remedy}", reasons.join("; ")));
    }
    match &impact.unready {
        Some(reason) => RebootVerdict::Wait(reason.clone()),
        None if impact.moves.is_empty() => RebootVerdict::Proceed,
        None => RebootVerdict::Move(impact.moves.clone()),
    }
}
