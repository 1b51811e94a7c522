//! Limits how many volume tasks run concurrently. The others wait in order of arrival.
//!
//! Invariant: each class of tasks has its own queue, so a backup or a prune never delays a restore.

use std::sync::Arc;

use skein_proto::v1::{back_up_volumes::Consistency, volume_task::Task};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Concurrent backups and copies. Each uses a disk at full speed.
const TRANSFERS: usize = 2;

pub(super) struct TaskQueues {
    transfers: Arc<Semaphore>,
    /// One at a time, because each may use half of the free disk space, and another would prolong its pause. Those that
    /// share a pause hold it only for their first copy.
    staged: Arc<Semaphore>,
    /// One at a time, because they share a journal.
    restores: Arc<Semaphore>,
    maintenance: Arc<Semaphore>,
}

/// Permission to run. Cleanup that outlives a canceled task keeps a clone, so that a retry waits for it.
#[derive(Clone)]
pub(super) struct TaskPermit {
    _held: Option<Arc<OwnedSemaphorePermit>>,
}

impl TaskQueues {
    pub(super) fn new() -> Self {
        let queue = |permits| Arc::new(Semaphore::new(permits));
        Self { transfers: queue(TRANSFERS), staged: queue(1), restores: queue(1), maintenance: queue(1) }
    }

    pub(super) async fn wait(&self, task: &Task) -> TaskPermit {
        let queue = match task {
            Task::BackUp(task) if matches!(task.consistency, Some(Consistency::Stage(_))) => &self.staged,
            Task::BackUp(_) | Task::SaveCopy(_) | Task::RestoreCopy(_) => &self.transfers,
            Task::Restore(_) | Task::ReceiveVolumes(_) => &self.restores,
            Task::Prune(_) | Task::Verify(_) | Task::Upload(_) => &self.maintenance,
            // The masters limit moves by their target, which must not wait for a source that is queued.
            Task::SendVolumes(_)
            | Task::Open(_)
            | Task::ListBackups(_)
            | Task::ListVolumes(_)
            | Task::Survey(_)
            | Task::CheckSpace(_)
            | Task::RemoveVolume(_)
            | Task::DeleteCopy(_) => {
                return TaskPermit { _held: None };
            }
        };
        // The semaphores are never closed.
        TaskPermit { _held: Arc::clone(queue).acquire_owned().await.ok().map(Arc::new) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use skein_proto::v1;

    use super::*;

    #[test]
    fn tasks_wait_only_for_their_own_class() {
        let (queues, backup) = (TaskQueues::new(), Task::BackUp(v1::BackUpVolumes::default()));
        let (prune, restore) =
            (Task::Prune(v1::PruneVolumeBackups::default()), Task::Restore(v1::RestoreVolumes::default()));
        let list = Task::ListBackups(v1::ListVolumeBackups::default());
        let running =
            [&backup, &backup, &prune, &restore, &list].map(|task| queues.wait(task).now_or_never().unwrap());
        let mut waiting = [&backup, &prune, &restore].map(|task| queues.wait(task).boxed());
        assert!(waiting.iter_mut().all(|task| task.now_or_never().is_none()));
        drop(running);
        assert!(waiting.iter_mut().all(|task| task.now_or_never().is_some()));
    }
}
