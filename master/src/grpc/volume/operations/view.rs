//! Decides which operations the caller may see, and converts them for the API.

use skein_common::{OperationId, access::Caller};
use skein_master_planner::volume_tasks::VolumePlanner;
use skein_master_state::{
    ClusterState,
    seal::CopyPurpose,
    storage::{
        copies::CopyStep,
        operations::{
            Operation, OperationKind, OperationState, OperationStep, ReplicaBackup, RetirementStep, StepWork,
        },
    },
};
use skein_proto::{convert::timestamp_to_wire, v1};

use crate::{
    current_call::{self, hide_names},
    grpc::volume::{replica::confined_stacks, tasks::consequence_for},
    volumes::LeaderVolumes,
};

/// Like their tasks, the operations that a deployer sees are also those that the deployer may cancel.
pub(super) fn visible(state: &ClusterState) -> impl Iterator<Item = &Operation> {
    let (confined, caller) = (confined_stacks(), current_call::caller());
    state.volume_tasks().operations().filter(move |operation| {
        let Some(is_own) = &confined else { return true };
        let is_author =
            matches!(&caller, Caller::User(user) if operation.deployer.as_ref() == Some(&user.name));
        let is_allowed = |step| match stacks_of(state, step)[..] {
            // Its services were removed, or it is about a whole node.
            [] => is_author,
            ref stacks => stacks.iter().all(|stack| !stack.is_empty() && is_own(stack)),
        };
        (is_author || !operation.steps.is_empty()) && operation.steps.iter().all(is_allowed)
    })
}

fn stacks_of<'a>(state: &'a ClusterState, step: &'a OperationStep) -> Vec<&'a str> {
    match step.work {
        StepWork::Replace(ref work) => {
            let own = state.service_by_name(&work.service).map(|one| one.spec.stack());
            own.into_iter().chain([work.from_stack.as_str()]).collect()
        }
        StepWork::Stop(_) | StepWork::Start { .. } | StepWork::Rehearse(_) | StepWork::Release { .. } => {
            vec![&step.target]
        }
        StepWork::Copy(CopyStep::Restore { service, .. })
        | StepWork::Restore { service, .. }
        | StepWork::BackUp(ReplicaBackup { service, .. }) => {
            Vec::from_iter(state.service(service).map(|one| one.spec.stack()))
        }
        StepWork::Move(_) => {
            let moved = state
                .services()
                .filter(|one| one.spec.name == step.target || one.spec.stack() == step.target);
            moved.map(|one| one.spec.stack()).collect()
        }
        StepWork::Copy(_) | StepWork::Drain(_) | StepWork::Retire(_) => Vec::new(),
    }
}

pub(super) fn current(volumes: &LeaderVolumes, id: OperationId) -> Option<v1::Operation> {
    let planner = volumes.planner();
    Some(describe(volumes, &planner, planner.tasks.operation(id)?))
}

pub(super) fn current_or_preview(volumes: &LeaderVolumes, operation: &Operation) -> v1::Operation {
    current(volumes, operation.id).unwrap_or_else(|| v1::Operation {
        id: String::new(),
        state: v1::OperationState::Waiting.into(),
        ..describe(volumes, &volumes.planner(), operation)
    })
}

pub(super) fn describe(
    volumes: &LeaderVolumes,
    planner: &VolumePlanner,
    operation: &Operation,
) -> v1::Operation {
    let kind = match operation.kind {
        OperationKind::RestoreNode(_) => "restore-node",
        OperationKind::BackUpStack(_) => "back-up-stack",
        OperationKind::RestoreStack => "restore-stack",
        OperationKind::MoveData => "move-data",
        OperationKind::UpdateImage => "update-image",
        OperationKind::CopyStack(CopyPurpose::Clone) => "clone-stack",
        OperationKind::CopyStack(purpose) => purpose.name(),
        OperationKind::MoveForReboot(_) => "move-for-reboot",
        OperationKind::DrainNode(_) => "drain-node",
        OperationKind::RetireNode(_) => "retire-node",
    };
    v1::Operation {
        id: operation.id.to_string(),
        kind: kind.to_owned(),
        target: operation.target.clone(),
        state: state_to_wire(operation.state()).into(),
        message: operation.canceled.clone().unwrap_or_default(),
        steps: operation.steps.iter().map(|step| describe_step(volumes, planner, operation, step)).collect(),
        created_at: Some(timestamp_to_wire(operation.created_at)),
        finished_at: operation.finished_at.map(timestamp_to_wire),
        deployer: operation.deployer.clone().unwrap_or_default(),
        copy: operation.copy_step().map(|step| step.target.clone()).unwrap_or_default(),
        image: match operation.steps.last().map(|step| &step.work) {
            Some(StepWork::Release { reference, .. }) => reference.clone(),
            _ => String::new(),
        },
        not_tested: operation.copy_step().map(|step| step.notes.clone()).unwrap_or_default(),
    }
}

fn describe_step(
    volumes: &LeaderVolumes,
    planner: &VolumePlanner,
    operation: &Operation,
    step: &OperationStep,
) -> v1::OperationStep {
    // Even without a task of its own, a replica stays stopped once a volume that it shares has moved.
    let consequence = match (step.state, step.replica()) {
        (OperationState::Failed | OperationState::Canceled, Some(replica)) => {
            consequence_for(planner, replica).to_owned()
        }
        (OperationState::Failed | OperationState::Canceled, None) => {
            planner.whereabouts(step).unwrap_or_default()
        }
        _ => String::new(),
    };
    let kind = match step.work {
        StepWork::Copy(CopyStep::Restore { .. }) | StepWork::Restore { .. } | StepWork::Replace(_) => {
            v1::OperationStepKind::Restore
        }
        StepWork::BackUp(_) => v1::OperationStepKind::BackUp,
        StepWork::Stop(_) => v1::OperationStepKind::Stop,
        StepWork::Start { .. } => v1::OperationStepKind::Start,
        StepWork::Copy(CopyStep::StartLoaders | CopyStep::Start(_)) => v1::OperationStepKind::DeployCopy,
        StepWork::Copy(CopyStep::Check(_)) => v1::OperationStepKind::CheckCopy,
        StepWork::Copy(CopyStep::Finish { .. }) => v1::OperationStepKind::FinishCopy,
        StepWork::Rehearse(_) => v1::OperationStepKind::Rehearse,
        StepWork::Release { .. } => v1::OperationStepKind::Release,
        StepWork::Move(_) => v1::OperationStepKind::Move,
        StepWork::Drain(_) => v1::OperationStepKind::Drain,
        StepWork::Retire(RetirementStep::LeaveTraffic) => v1::OperationStepKind::LeaveTraffic,
        StepWork::Retire(RetirementStep::AwaitDrain) => v1::OperationStepKind::AwaitDrain,
        StepWork::Retire(RetirementStep::AwaitReplicas(_)) => v1::OperationStepKind::AwaitReplicas,
        StepWork::Retire(RetirementStep::RemoveNode) => v1::OperationStepKind::RemoveNode,
        StepWork::Retire(RetirementStep::RemoveMaster) => v1::OperationStepKind::RemoveMaster,
    };
    let task = step.task.and_then(|id| planner.tasks.get(id)).filter(|task| task.is_active());
    let activity =
        task.map(|task| planner.activity(task)).or_else(|| planner.retirement_activity(operation, step));
    let activity = activity.or_else(|| planner.rehearsal_activity(step));
    v1::OperationStep {
        kind: kind.into(),
        activity: hide_names(activity.unwrap_or_default()),
        target: step.target.clone(),
        after: step.after.iter().filter_map(|position| u32::try_from(*position).ok()).collect(),
        state: state_to_wire(step.state).into(),
        message: hide_names(format!("{}{consequence}", step.message)),
        backup_id: step.backup().map(|backup| backup.id.clone()).unwrap_or_default(),
        original_on: step
            .backup()
            .and_then(|one| Some(planner.state.node_name(one.copy.as_ref()?.node)))
            .unwrap_or_default(),
        backup_created_at: step.backup().and_then(|backup| backup.created_at).map(timestamp_to_wire),
        node: step.node.map(|node| planner.state.node_name(node)).unwrap_or_default(),
        task_id: step.task.map(|id| id.to_string()).unwrap_or_default(),
        // The leader forgets the call only after its result has been committed.
        progress: task.and_then(|task| volumes.progress(task.id)),
        notes: if kind == v1::OperationStepKind::FinishCopy { Vec::new() } else { step.notes.clone() },
        log: step.log.clone(),
    }
}

const fn state_to_wire(state: OperationState) -> v1::OperationState {
    match state {
        OperationState::Waiting => v1::OperationState::Waiting,
        OperationState::Running => v1::OperationState::Running,
        OperationState::Succeeded => v1::OperationState::Succeeded,
        OperationState::Skipped => v1::OperationState::Skipped,
        OperationState::Failed => v1::OperationState::Failed,
        OperationState::Canceled => v1::OperationState::Canceled,
    }
}
