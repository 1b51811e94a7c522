//! Responds to the phases that backups report, so that the pauses of a stack overlap.
//!
//! Invariant: nothing here is replicated. After a change of the leader, the remaining backups start over and meet again.
//!
//! See `volume_tasks::stack_backup` in `master/planner` for which backups share a pause.

use skein_common::VolumeTaskId;
use skein_master_leader::volumes::TICK;
use skein_master_planner::volume_tasks::{Transition, VolumePlanner, stack_backup::stack_replicas};
use skein_proto::v1::{self, BackupPhase};
use tokio::time::timeout;

use super::LeaderVolumes;

impl LeaderVolumes {
    /// Returns once the task may continue after this phase.
    pub(super) async fn reach_phase(&self, task: VolumeTaskId, phase: BackupPhase) -> v1::BackupPoint {
        // Before the phase is recorded, because that lets a release proceed.
        let mut point = describe(&self.planner(), task).unwrap_or_default();
        self.tasks.lock().handle(task).into_iter().for_each(|call| call.phase = phase);
        self.phase_reached.notify_waiters();
        if phase == BackupPhase::Captured {
            self.wake.notify_one();
            return point;
        }
        let all_reached = async {
            loop {
                let (reached, phases) = (self.phase_reached.notified(), self.phases_of_partners(task));
                if !phases.iter().any(|other| awaits(phase, *other)) {
                    return phases;
                }
                // A partner may also fail.
                let _ = timeout(TICK, reached).await;
            }
        };
        let patience = self.planner().wait_for_partners(task);
        let phases = timeout(patience, all_reached).await.unwrap_or_default();
        point.simultaneous =
            u32::try_from(phases.len()) == Ok(point.replicas) && phases.iter().all(|other| *other == phase);
        point
    }

    fn phases_of_partners(&self, task: VolumeTaskId) -> Vec<BackupPhase> {
        let planner = self.planner();
        let phase = |task| Some(self.tasks.lock().handle(task)?.phase);
        planner
            .pause_partners(task)
            .iter()
            .map(|step| step.task.and_then(phase).unwrap_or_default())
            .collect()
    }

    /// Lets a release proceed while its backup is still being uploaded.
    pub(super) fn next_capture(&self, planner: &VolumePlanner) -> Option<Transition> {
        let is_captured =
            |id| self.tasks.lock().handle(id).is_some_and(|call| call.phase == BackupPhase::Captured);
        planner.calls.iter().filter(|id| is_captured(**id)).find_map(|id| planner.record_capture(*id))
    }
}

/// Writers do not stay frozen for a partner that was too slow to be staged.
fn awaits(own: BackupPhase, partner: BackupPhase) -> bool {
    partner < own && (own == BackupPhase::Staged || partner == BackupPhase::Staged)
}

fn describe(planner: &VolumePlanner, task: VolumeTaskId) -> Option<v1::BackupPoint> {
    let stack = &planner.tasks.get(task)?.stack;
    let deployment = planner.state.deployments(stack).last();
    Some(v1::BackupPoint {
        id: planner.step_of(task).map(|(operation, _)| operation.id.to_string()).unwrap_or_default(),
        replicas: stack_replicas(&planner.state, stack).len().try_into().ok()?,
        deployment: deployment.map_or(0, |one| one.number),
        commit: deployment.map(|one| one.info.commit.clone()).unwrap_or_default(),
        simultaneous: false,
    })
}

#[cfg(test)]
mod tests {
    use super::{
        BackupPhase::{Captured, Frozen, Staged, Unspecified},
        awaits,
    };

    #[test]
    fn frozen_writers_wait_only_for_partners_that_are_about_to_freeze() {
        let partners = [Unspecified, Staged, Frozen, Captured];
        assert_eq!(partners.map(|one| awaits(Staged, one)), [true, false, false, false]);
        assert_eq!(partners.map(|one| awaits(Frozen, one)), [false, true, false, false]);
    }
}
