//! Plans the operations that move data: for one stack or service, or before a node is drained.
//!
//! Invariant: a node is drained only after its data has moved. It stays schedulable until then, so the services of a
//! move that fails can resume on it.

use std::collections::BTreeSet;

use skein_common::{
    NodeId, VolumeTaskId,
    node::{Availability, Liveness, maintenance::RebootStep},
};
use skein_master_state::{
    ClusterState,
    state::Service,
    storage::{
        operations::{DataMove, NodeDrain, Operation, OperationKind, OperationStep, StepWork},
        volume_tasks::{TaskStep, VolumeEffect, VolumeTask, VolumeWork},
    },
};

use super::destination::PlannedMove;
use crate::{
    volume_move::{self, MoveRequest},
    volume_tasks::{OperationKey, Transition, VolumePlanner, operations::StepStart},
};

/// The services whose data a drain of the node moves. Unless that was requested, a node that is down keeps its data.
pub fn services_to_move(
    state: &ClusterState,
    node: NodeId,
    moves_all: bool,
) -> impl Iterator<Item = &Service> {
    let is_up = state.node(node).is_some_and(|node| node.liveness != Liveness::Down);
    volume_move::services_with_data(state, node)
        .filter(move |one| moves_all || (is_up && one.spec.is_highly_available()))
}

/// Data that is moving to a node counts as data on it.
///
/// # Errors
/// Why the node cannot be drained or removed yet.
pub fn check_no_arrival(state: &ClusterState, node: NodeId) -> Result<(), String> {
    let is_arriving = |task: &VolumeTask| {
        task.node == node && matches!(&task.work, VolumeWork::Move(work) if work.conversion.is_none())
    };
    state.volume_tasks().active().find(|task| is_arriving(task)).map_or(Ok(()), |task| {
        let (target, name, id) = (&task.target, state.node_name(node), task.id);
        Err(format!("the data of {target} is moving to {name}: wait, or run skein volume cancel {id}"))
    })
}

/// A stack moves as a whole, so that its services are interrupted only once.
pub(crate) fn target_of(service: &Service) -> &str {
    Some(service.spec.stack()).filter(|stack| !stack.is_empty()).unwrap_or(&service.spec.name)
}

fn waiting(target: String, work: StepWork, after: Vec<usize>, node: NodeId) -> OperationStep {
    OperationStep { after, node: Some(node), ..OperationStep::new(target, work) }
}

impl VolumePlanner {
    /// The operation that this request has started, or an active one that was requested with the same options.
    #[must_use]
    pub fn repeated_move(&self, key: OperationKey) -> Option<&Operation> {
        let mut active = self.tasks.active_operations().filter(|one| one.canceled.is_none());
        self.tasks.operation(key.id).or_else(|| active.find(|one| one.fingerprint == key.fingerprint))
    }

    /// # Errors
    /// Why the data cannot move, and what the user can do.
    pub fn plan_data_move(
        &self,
        key: OperationKey,
        request: MoveRequest<'_>,
        may_stop: bool,
    ) -> Result<Operation, String> {
        let (work, MoveRequest { target, to, accepts_change, .. }) =
            (self.plan_move(request, may_stop, &[])?, request);
        self.check_not_restoring(&work.replicas, None)?;
        let work = StepWork::Move(DataMove {
            from: work.from,
            to: Some(to),
            avoid: Vec::new(),
            accepts_change,
            may_stop,
        });
        let steps = vec![waiting(target.to_owned(), work, Vec::new(), to)];
        Ok(self.new_operation(key, OperationKind::MoveData, target.to_owned(), steps))
    }

    /// One stack moves at a time, so each finds the capacity that the earlier ones have left.
    ///
    /// # Errors
    /// Why some of the data cannot move, and what the user can do.
    pub fn plan_drain(
        &self,
        key: OperationKey,
        drain: NodeDrain,
        accepts_change: bool,
        avoid: &[NodeId],
    ) -> Result<Operation, String> {
        let (state, NodeDrain { node: from, moves_all, .. }) = (&*self.state, drain);
        check_no_arrival(state, from)?;
        self.check_departures(drain)?;
        let (name, mut steps, mut planned) = (state.node_name(from), Vec::new(), Vec::new());
        for target in BTreeSet::from_iter(services_to_move(state, from, moves_all).map(target_of)) {
            let step = DataMove { from, to: None, avoid: avoid.to_vec(), accepts_change, may_stop: true };
            let mut own = services_to_move(state, from, moves_all).filter(|one| target_of(one) == target);
            // It shares a volume with an earlier stack.
            if own.all(|service| planned.iter().any(|((id, _), _)| *id == service.id)) {
                continue;
            }
            let (step, _) = self.plan_departure(target, step, moves_all, &mut planned)?;
            steps.push(OperationStep { after: Vec::from_iter(steps.len().checked_sub(1)), ..step });
        }
        self.check_replacements(drain, avoid)?;
        steps.push(waiting(name.clone(), StepWork::Drain(drain), (0..steps.len()).collect(), from));
        Ok(self.new_operation(key, OperationKind::DrainNode(from), name, steps))
    }

    /// The step that moves a stack's data off a node, and its predicted destination, which `planned` also receives.
    pub(crate) fn plan_departure(
        &self,
        target: &str,
        mut step: DataMove,
        moves_all: bool,
        planned: &mut Vec<PlannedMove>,
    ) -> Result<(OperationStep, NodeId), String> {
        let (volumes, name) = (self.state.volumes(), self.state.node_name(step.from));
        let (work, to) = self.choose_destination(target, &step, planned)?;
        self.check_not_restoring(&work.replicas, None)?;
        let mut homes = volumes.home_mounts().filter(|(_, mount, _)| work.volumes.contains(&mount.source));
        if let Some((.., home)) =
            homes.find(|(.., home)| !moves_all && volumes.node_of(&home.project) == Some(step.from))
        {
            return Err(format!(
                "{target} has data at its home, in {}, which would become stale: to move it anyway, run skein node \
                 drain {name} --move-data",
                home.path
            ));
        }
        // The step chooses again when it starts, perhaps on a leader that has not asked the nodes.
        step.avoid.extend(self.unable_nodes(&work.replicas));
        planned.extend(work.replicas.into_iter().map(|replica| (replica, to)));
        Ok((waiting(target.to_owned(), StepWork::Move(step), Vec::new(), to), to))
    }

    /// Data stays where it is once the reboot that it makes way for will not happen.
    pub(in crate::volume_tasks) fn cancel_needless_moves(&self) -> Option<Transition> {
        self.tasks.active_operations().find_map(|operation| {
            let OperationKind::MoveForReboot(node) = operation.kind else { return None };
            let reboot = self.state.node(node).and_then(|node| node.reboot());
            let is_needless = reboot.is_none_or(|reboot| reboot.step != RebootStep::Queued)
                || operation.steps.iter().any(OperationStep::is_unsuccessful);
            is_needless.then(|| self.cancel_operation(operation.id, "the reboot was canceled or skipped"))?
        })
    }

    pub(in crate::volume_tasks) fn start_move_step(
        &self,
        target: &str,
        step: &DataMove,
        id: VolumeTaskId,
    ) -> Result<StepStart, String> {
        let mut left = volume_move::services_with_data(&self.state, step.from);
        let Some(service) = left.find(|one| one.spec.name == target || one.spec.stack() == target) else {
            let reason = format!("it no longer has data on {}", self.state.node_name(step.from));
            return Ok(StepStart::Skip { reason, effects: Vec::new() });
        };
        // A backup with the method `stop` ends soon, and would be mistaken for an obstacle.
        let is_held = |task: &VolumeTask| task.node == step.from && !self.held_by(task).is_empty();
        if self.tasks.active().any(|task| matches!(task.work, VolumeWork::Backup { .. }) && is_held(task)) {
            return Ok(StepStart::Wait);
        }
        let (work, to) = self.choose_destination(target, step, &[])?;
        self.check_not_restoring(&work.replicas, None)?;
        let (target, stack) = (target.to_owned(), service.spec.stack().to_owned());
        let task = VolumeTask { target, stack, ..self.new_task(id, VolumeWork::Move(work), to) };
        Ok(StepStart::Run(self.enter(&task, TaskStep::Queued)))
    }

    pub(in crate::volume_tasks) fn start_drain_step(&self, drain: NodeDrain) -> Result<StepStart, String> {
        let NodeDrain { node, moves_all, within } = drain;
        check_no_arrival(&self.state, node)?;
        // This also covers data that has arrived during the moves.
        if let Some(service) = services_to_move(&self.state, node, moves_all).next() {
            return Err(format!("it still has the data of {}", service.spec.name));
        }
        Ok(StepStart::Done(vec![VolumeEffect::Availability {
            node,
            availability: Availability::Drained,
            within,
        }]))
    }
}
