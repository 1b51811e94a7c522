//! Lists and cancels volume tasks. Deployers and restricted viewers see only the tasks of their stacks.

use std::{cmp::Reverse, sync::Arc};

use skein_master_planner::volume_tasks::{ReplicaKey, VolumePlanner};
use skein_master_state::storage::volume_tasks::{TaskStep, VolumeTask, VolumeWork};
use skein_proto::{convert::timestamp_to_wire, v1};

use super::{replica::confined_stacks, required};
use crate::{
    current_call,
    status::CallError,
    volumes::{LeaderVolumes, VolumeError},
};

fn visible(planner: &VolumePlanner) -> impl Iterator<Item = &Arc<VolumeTask>> {
    let confined = confined_stacks();
    planner.tasks.all().filter(move |task| confined.as_ref().is_none_or(|is_own| is_own(&task.stack)))
}

pub(super) fn list(volumes: &LeaderVolumes) -> v1::ListVolumeTasksResponse {
    let planner = volumes.planner();
    let mut tasks: Vec<_> = visible(&planner).collect();
    tasks.sort_by_key(|task| Reverse(task.created_at));
    v1::ListVolumeTasksResponse {
        tasks: tasks.into_iter().map(|task| status(volumes, &planner, task)).collect(),
    }
}

pub(super) async fn cancel(
    volumes: &Arc<LeaderVolumes>,
    prefix: String,
) -> Result<v1::CancelVolumeTaskResponse, CallError> {
    required(&[("id", &prefix)])?;
    let ids: Vec<_> = visible(&volumes.planner())
        .map(|task| task.id)
        .filter(|id| id.to_string().starts_with(&prefix))
        .collect();
    let [id] = ids[..] else { return Err(VolumeError::NoTask(prefix).into()) };
    current_call::record_changed_object(|| format!("volume task {id}"));
    volumes.decide(|planner| Ok(planner.cancel(id, "a user canceled the task"))).await?;
    let planner = volumes.planner();
    Ok(v1::CancelVolumeTaskResponse {
        task: planner.tasks.get(id).map(|task| status(volumes, &planner, task)),
    })
}

fn status(volumes: &LeaderVolumes, planner: &VolumePlanner, task: &VolumeTask) -> v1::VolumeTaskStatus {
    let (node, time) = (planner.state.node_name(task.node), timestamp_to_wire(task.deadline));
    let message = match task.step {
        TaskStep::Queued => {
            planner.blocker(task).map(|other| format!("waiting for task {}", other.id)).unwrap_or_default()
        }
        step if step.needs_agent() && !planner.agents.contains(&task.node) => {
            format!("waiting for {node} to connect")
        }
        TaskStep::Failed | TaskStep::Canceled => {
            format!("{}{}", task.problem, consequence(planner, &task.work))
        }
        _ => task.problem.clone(),
    };
    v1::VolumeTaskStatus {
        id: task.id.to_string(),
        kind: task.work.name().to_owned(),
        target: task.target.clone(),
        node,
        state: task.step.name().to_owned(),
        created_at: Some(timestamp_to_wire(task.created_at)),
        deadline: task.is_active().then_some(time),
        finished_at: (!task.is_active()).then_some(time),
        progress: volumes.progress(task.id).filter(|_| task.is_active()),
        message: current_call::hide_names(message),
    }
}

/// The end of the error message of a restore that has left its replica out of service.
pub(super) fn consequence(planner: &VolumePlanner, work: &VolumeWork) -> &'static str {
    match work {
        VolumeWork::Restore(restore) => consequence_for(planner, (restore.service, restore.slot)),
        _ => "",
    }
}

pub(super) fn consequence_for(planner: &VolumePlanner, (service, slot): ReplicaKey) -> &'static str {
    if planner.state.volumes().backups_of(service, slot).incomplete {
        "; the replica is out of service until you run skein volume restore again, or add --cancel"
    } else {
        ""
    }
}
