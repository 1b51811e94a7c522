//! Decides in which existing container the next attempt of a project's instance runs, and follows a user's
//! `docker stop`, `start` and `restart`.
//!
//! Invariant: a container passes to an attempt only through [`crate::EngineAction::Create`], and only from an instance that
//! has terminated. It is removed only with the last instance that had it.

use std::time::Duration;

use skein_common::{
    InstanceId, Timestamp,
    instance::{DesiredState, assignment::Assignment},
    service::RestartCondition,
};

use super::{InstanceGoal, LifecycleInput, current};
use crate::{
    Assignments, ContainerStatus, Interruption, SeenContainer, engine_view::EngineView,
    record::InstanceRecord,
};

/// The time from the exit to the start within one `docker restart`.
const RESTARTED_WITHIN: Duration = Duration::from_secs(5);

/// The container in which the instance continues: its own latest one, or else the latest one of its lineage.
pub(crate) fn kept<'a>(
    own: &Assignment,
    assignments: &Assignments,
    seen: &'a EngineView,
) -> Option<&'a SeenContainer> {
    if !own.container.is_kept() {
        return None;
    }
    let latest = |instance: InstanceId| seen.containers(instance).last();
    latest(own.instance).or_else(|| {
        let lineage = own.lineage.filter(|_| own.desired == DesiredState::Run)?;
        let donors =
            assignments.iter().filter(|one| one.lineage() == lineage && one.desired != DesiredState::Remove);
        donors.filter_map(|one| latest(one.instance)).max_by_key(|container| match container.status {
            ContainerStatus::Exited { finished_at, .. } => (false, finished_at),
            ContainerStatus::Created | ContainerStatus::Running { .. } => (true, Timestamp::default()),
        })
    })
}

/// Offers a stopped instance's running container to a successor, unless another one on this node has taken its place.
pub(crate) fn notice_start(
    record: &mut InstanceRecord,
    situation: &LifecycleInput<'_>,
    instance: InstanceId,
    assignments: &Assignments,
) {
    let Some(own) = assignments.get(instance).filter(|own| own.desired > DesiredState::Run) else { return };
    let is_replacement = |other: &Assignment| {
        (other.service, other.slot, other.desired) == (own.service, own.slot, DesiredState::Run)
            && other.lineage() != own.lineage()
    };
    let runs = own.desired == DesiredState::Stop
        && own.container_name.is_some()
        && !situation.is_alone
        && situation.shutdown.is_none()
        && situation.kept.is_some_and(|kept| kept.status.is_running())
        && !assignments.iter().any(|other| is_replacement(other));
    record.follow_start(runs, situation.now);
}

/// Begins the next attempt if the container has stopped and started between two inspections.
pub(super) fn notice_restart(record: &mut InstanceRecord, situation: &LifecycleInput<'_>) {
    if let (InstanceGoal::Run(_), Some(kept)) = (situation.goal, situation.kept)
        && let ContainerStatus::Running { started_at, .. } = kept.status
        && current(record, situation) == Some(kept)
    {
        record.follow_restart(started_at, situation.now);
    }
}

/// Whether a container that was started outside Skein may become the current attempt's without another restart. It is
/// tried once, so the container is stopped if it fails a check.
pub(super) fn tries_adoption(
    record: &mut InstanceRecord,
    situation: &LifecycleInput<'_>,
    running: &SeenContainer,
) -> bool {
    let may_start = !situation.is_fenced && !situation.has_rival && situation.shutdown.is_none();
    may_start && situation.kept == Some(running) && !std::mem::replace(&mut record.has_tried_adoption, true)
}

/// Until when a stop may be the first half of `docker restart`. It would otherwise terminate an instance that is never
/// restarted.
pub(super) fn awaited_restart(
    record: &InstanceRecord,
    situation: &LifecycleInput<'_>,
    own: &Assignment,
) -> Option<Timestamp> {
    let container = current(record, situation)
        .filter(|_| own.container.is_kept() && own.restart.condition == RestartCondition::None)?;
    let ContainerStatus::Exited { interruption: Some(Interruption::Stopped), finished_at, .. } =
        container.status
    else {
        return None;
    };
    let period = finished_at - RESTARTED_WITHIN..finished_at + RESTARTED_WITHIN;
    period.contains(&situation.now).then_some(period.end)
}

/// Whether a clean exit after any signal counts as `docker stop`. Under other policies, the work is complete.
pub(super) fn may_retire(situation: &LifecycleInput<'_>) -> bool {
    matches!(situation.goal, InstanceGoal::Run(own)
        if own.container_name.is_some() && own.restart.condition == RestartCondition::Any)
}

/// Whether a user has stopped the container, for example to copy its data. A restart of the engine ends that, because its
/// shutdown sends the same signal.
pub(super) fn is_left_stopped(
    record: &InstanceRecord,
    situation: &LifecycleInput<'_>,
    own: &Assignment,
) -> bool {
    record.follows_stop
        && current(record, situation).is_none()
        && !record.phase().is_terminal()
        && own.container_name.is_some()
        && situation.kept.is_some_and(|kept| {
            matches!(
                kept.status,
                ContainerStatus::Exited {
                    interruption: None | Some(Interruption::Stopped | Interruption::Signalled),
                    ..
                }
            )
        })
}

/// Whether the container awaits its start, but this run of the agent has not checked that it may start.
pub(crate) fn is_unchecked(record: &InstanceRecord, container: &SeenContainer) -> bool {
    container.is_reused && container.status == ContainerStatus::Created && !record.is_own(&container.id)
}
