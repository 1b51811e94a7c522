//! Moves data off a node before its reboot, with the steps of a drain.
//!
//! Invariant: the node stays queued, and therefore schedulable, until its data has moved, so the services of a move
//! that fails resume on it. A reboot starts at most one operation.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    NodeId, OperationId,
    node::{Node, maintenance::RebootOptions},
    random::mix,
    service::ServiceSpec,
};
use skein_master_state::storage::operations::{DataMove, Operation, OperationKind, OperationStep};
use skein_master_state::{CommandKind, FeatureLevel, storage::data_locations::DataCommand};

use super::{RebootPlanner, RebootStep, Transition, impact::RebootImpact};
use crate::{
    orchestrator::dry_run::DryRun,
    volume_move::{MoveRequest, services_with_data, survey},
    volume_tasks::{OperationKey, VolumePlanner, moves::requests::target_of},
};

impl RebootPlanner<'_> {
    /// Each move leaves a stale copy that only a user deletes, so a schedule would fill the disks.
    fn may_move(&self, spec: &ServiceSpec, options: RebootOptions) -> bool {
        let is_default = !options.allow_interruption && !options.scheduled;
        options.move_data
            || is_default && spec.is_highly_available() && self.state.level() >= FeatureLevel::EIGHTH
    }

    pub(super) fn has_movable_data(&self, node: &Node, options: RebootOptions) -> bool {
        let volumes = self.state.volumes();
        self.state.instances_on(node.id).any(|one| {
            let spec = self.state.spec_of(one).filter(|spec| self.may_move(spec, options));
            spec.is_some_and(|spec| volumes.mirror_of(spec).is_none() && !volumes.data_of(one).is_empty())
        })
    }

    /// The impact that remains once the data of the services that would be interrupted has moved, as far as it may.
    pub(super) fn impact(&self, node: &Node, options: RebootOptions) -> RebootImpact {
        let before = RebootImpact::of(self.state, node, self.now);
        if node.reboot().is_some_and(|one| one.step != RebootStep::Queued) || self.moves_of(node).is_some() {
            return before;
        }
        let (mut run, mut moves, mut obstacles) = (DryRun::new(self.state, self.now), Vec::new(), Vec::new());
        let tied = before.tied.iter().filter_map(|id| self.state.service(*id));
        let targets = tied.filter(|one| self.may_move(&one.spec, options)).map(|one| target_of(one));
        for target in BTreeSet::from_iter(targets) {
            // It has shared a volume with an earlier stack.
            if !services_with_data(&run.state, node.id).any(|one| target_of(one) == target) {
                continue;
            }
            let after = Vec::from_iter(moves.len().checked_sub(1));
            match try_move(&mut run, node.id, target, options.move_data) {
                Ok(step) => moves.push(OperationStep { after, ..step }),
                Err(reason) => obstacles.push(format!("a drain could not move its data either: {reason}")),
            }
        }
        if moves.is_empty() {
            return RebootImpact { obstacles, ..before };
        }
        let mut after = RebootImpact::of(&run.state, node, self.now);
        after.restarts.extend(moves.iter().map(|step| format!("{} moves away with its data", step.target)));
        // In the trial, every instance has become ready.
        RebootImpact { moves, obstacles, unready: before.unready, ..after }
    }

    pub(super) fn start_moves(&self, node: &Node, steps: Vec<OperationStep>) -> CommandKind {
        let planner = volume_planner(&DryRun::new(self.state, self.now));
        let id = OperationId::from_random(mix(node.id.get() ^ self.state.revision().0));
        let (key, kind) = (OperationKey { id, fingerprint: 0 }, OperationKind::MoveForReboot(node.id));
        let operation = planner.new_operation(key, kind, node.description.name.clone(), steps);
        CommandKind::VolumeTask(planner.start_operation(operation).update)
    }

    /// The operation of the node's current reboot, or one of an earlier reboot that has not finished.
    pub(super) fn moves_of(&self, node: &Node) -> Option<&Operation> {
        let (since, kind) = (node.reboot()?.requested_at, OperationKind::MoveForReboot(node.id));
        let mut own = self.state.volume_tasks().operations().filter(|one| one.kind == kind);
        own.find(|one| one.is_active() || one.created_at >= since)
    }

    /// `None` = no move holds up the reboot. The steps of a move have their own deadlines.
    pub(super) fn follow_moves(&self, node: &Node) -> Option<Transition> {
        let operation = self.moves_of(node)?;
        let planner = volume_planner(&DryRun::new(self.state, self.now));
        if let Some(step) = operation.steps.iter().find(|step| !step.is_finished()) {
            let activity = step.task.and_then(|id| planner.tasks.get(id)).map(|task| planner.activity(task));
            let activity = activity.as_deref().unwrap_or("queued");
            return Some((RebootStep::Queued, format!("moving the data of {} ({activity})", step.target)));
        }
        let step = operation.steps.iter().find(|step| step.is_unsuccessful())?;
        let place = planner.whereabouts(step).unwrap_or_default();
        Some((RebootStep::Skipped, format!("failed to move {}: {}{place}", step.target, step.message)))
    }
}

/// Plans the move of a stack, and performs it in the trial.
fn try_move(run: &mut DryRun, from: NodeId, target: &str, moves_all: bool) -> Result<OperationStep, String> {
    let step = DataMove { from, to: None, avoid: Vec::new(), accepts_change: false, may_stop: true };
    let planner = volume_planner(run);
    let (step, to) = planner.plan_departure(target, step, moves_all, &mut Vec::new())?;
    let request = MoveRequest { target, from: Some(from), to, accepts_change: false };
    let (moved, users) = survey(&planner.state, request)?;
    users.iter().for_each(|user| run.state = run.state.without(user.id));
    let switched = run.command(CommandKind::Data(DataCommand::Move(moved)));
    run.settle();
    switched.map(|()| step).map_err(|rejection| rejection.to_string())
}

fn volume_planner(run: &DryRun) -> VolumePlanner {
    let (tasks, (agents, calls, starts)) = (run.state.volume_tasks().clone(), Default::default());
    VolumePlanner { state: Arc::new(run.state.clone()), tasks, agents, calls, starts, now: run.now() }
}
