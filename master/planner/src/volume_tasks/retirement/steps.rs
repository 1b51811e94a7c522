//! Decides whether a step of a retirement has reached its result, still waits for it, or has failed.

use std::time::Duration;

use skein_common::{
    NodeId,
    instance::DesiredState,
    node::{Availability, Liveness, Node},
};
use skein_master_state::{
    state::DataKind,
    storage::{
        operations::{
            NodeRetirement, Operation, OperationKind, OperationState, OperationStep, RetirementStep, StepWork,
        },
        volume_tasks::VolumeEffect,
    },
};

use crate::{
    disruption::{Purpose, delays_drain},
    mirrors::condition,
    volume_tasks::{ReplicaKey, VolumePlanner, operations::StepStart, restore_points::best_copy_on},
};

/// How long the planner and the agents may take to react to the previous step. After that, waiting helps only where
/// something is known to be in progress.
const SETTLED_WITHIN: Duration = Duration::from_secs(5);
/// A client that is connected only to the retired master has this long to learn that the node is removed.
pub(super) const MASTER_NOTICE: Duration = Duration::from_secs(2);
/// A user's shorter timeout would report a failure while the members are still changing.
const MASTER_REMOVED_WITHIN: Duration = Duration::from_mins(10);
const MAX_LISTED: usize = 5;

/// The state of a step that has begun.
enum Progress {
    /// What it waits for, as a clause.
    Awaits(String),
    Reached(StepStart),
    Blocked(String),
}

impl VolumePlanner {
    pub(in crate::volume_tasks) fn continue_retirement(
        &self,
        retirement: NodeRetirement,
        step: &OperationStep,
        work: &RetirementStep,
    ) -> Result<StepStart, String> {
        let Some(started_at) = step.started_at else {
            let leaves = *work == RetirementStep::LeaveTraffic;
            return Ok(StepStart::Begin(Vec::from_iter(
                leaves.then_some(VolumeEffect::LeaveTraffic(retirement.node)),
            )));
        };
        let entry_point = &self.state.settings().config.entry_point;
        let limit = match work {
            RetirementStep::LeaveTraffic if entry_point.provider.is_some() => {
                retirement.step_timeout.saturating_add(entry_point.ttl())
            }
            RetirementStep::RemoveMaster => MASTER_REMOVED_WITHIN,
            _ => retirement.step_timeout,
        };
        match self.progress_of(retirement.node, step, work) {
            Progress::Awaits(_) if self.now < started_at + limit => Ok(StepStart::Wait),
            Progress::Awaits(reason) | Progress::Blocked(reason) => Err(reason),
            Progress::Reached(result) => Ok(result),
        }
    }

    /// What a running step of a retirement waits for, for users.
    #[must_use]
    pub fn retirement_activity(&self, operation: &Operation, step: &OperationStep) -> Option<String> {
        let (OperationKind::RetireNode(retirement), StepWork::Retire(work), OperationState::Running) =
            (operation.kind, &step.work, step.state)
        else {
            return None;
        };
        let Progress::Awaits(reason) = self.progress_of(retirement.node, step, work) else { return None };
        Some(reason)
    }

    fn progress_of(&self, node: NodeId, step: &OperationStep, work: &RetirementStep) -> Progress {
        let is_settled = step.started_at.is_some_and(|at| at + SETTLED_WITHIN <= self.now);
        let unless = |obstacle: Option<_>| {
            obstacle.map_or(Progress::Reached(StepStart::Done(Vec::new())), Progress::Awaits)
        };
        match (work, self.state.node(node)) {
            (RetirementStep::RemoveMaster, _) => {
                Progress::Awaits(format!("{} is still a master", step.target))
            }
            (_, None) => Progress::Blocked("the node was removed".to_owned()),
            (RetirementStep::LeaveTraffic, Some(node)) => unless(self.remaining_traffic(node)),
            (RetirementStep::AwaitDrain, Some(node)) => unless(self.remaining_work_on(node)),
            (RetirementStep::AwaitReplicas(replicas), _) => unless(self.missing_replacement(node, replicas)),
            (RetirementStep::RemoveNode, Some(node)) => match self.removal(node) {
                Progress::Blocked(reason) if !is_settled => Progress::Awaits(reason),
                other => other,
            },
        }
    }

    fn remaining_traffic(&self, node: &Node) -> Option<String> {
        let problem = self.state.entry_point_problem(node);
        let cause = problem.map(|problem| format!(", because the entry point's provider fails: {problem}"));
        (!self.state.has_left_traffic(node.id, self.now)).then(|| {
            format!("{} is still leaving traffic{}", node.description.name, cause.unwrap_or_default())
        })
    }

    fn remaining_work_on(&self, node: &Node) -> Option<String> {
        let (state, name) = (&*self.state, &node.description.name);
        if let Some(mirror) = state.volumes().mirrors().find(|one| one.record.primary == node.id) {
            return Some(format!(
                "{name} still has the {}: {}",
                mirror.describe(),
                condition::handover(state, mirror)
            ));
        }
        if let Some(wait) = state.instances_on(node.id).find_map(|one| delays_drain(state, one, self.now)) {
            return Some(wait);
        }
        let left = state.instances_on(node.id).filter(|one| one.occupies().is_some());
        let names: Vec<_> = left.map(|one| state.instance_name(one)).collect();
        let more = if names.len() > MAX_LISTED { ", ..." } else { "" };
        let listed = names[..names.len().min(MAX_LISTED)].join(", ");
        (!names.is_empty())
            .then(|| format!("{name} is still draining ({} left: {listed}{more})", names.len()))
    }

    /// A script that has ended on the node has no replacement, whatever its result was.
    fn missing_replacement(&self, node: NodeId, replicas: &[ReplicaKey]) -> Option<String> {
        let has_ended = |(id, slot): &ReplicaKey| {
            let mut own = self.state.instances_in(*id, *slot).filter(|one| one.node == Some(node));
            own.any(|one| one.desired == DesiredState::Run && one.occupies().is_none())
        };
        self.first_unready(&Vec::from_iter(replicas.iter().copied().filter(|one| !has_ended(one))))
    }

    /// The masters copy backups and pushed images off a drained node. Nothing else leaves it by waiting.
    fn removal(&self, node: &Node) -> Progress {
        let (state, name) = (&*self.state, &node.description.name);
        let is_candidate =
            |one: &Node| one.liveness == Liveness::Ready && one.availability != Availability::Drained;
        // With fewer, the node would have no successor for its copy of the backups.
        let can_refill = state.nodes().filter(|one| is_candidate(one)).count() >= 2;
        let data = state.volumes().data_on(node.id, state.time());
        if (can_refill && state.backup_holders().any(|holder| holder.id == node.id))
            || data.iter().any(|one| matches!(one.kind, DataKind::Image | DataKind::Backups))
        {
            return Progress::Awaits(format!(
                "other nodes have not copied the backups and images of {name} yet"
            ));
        }
        if let Some(copy) = best_copy_on(state, node.id) {
            return Progress::Blocked(format!("{name} {copy}"));
        }
        match Purpose::Removal.assess(state, state.time()).node_blockers(node).first() {
            Some(blocker) => Progress::Blocked(format!("{name} is still needed, because {}", blocker.reason)),
            None if !state.is_vacant(node.id) => Progress::Blocked(format!("{name} is no longer drained")),
            None => Progress::Reached(StepStart::Done(vec![VolumeEffect::NodeRetired(node.id)])),
        }
    }
}
