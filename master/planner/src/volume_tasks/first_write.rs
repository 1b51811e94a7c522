//! Backs up a volume as soon as it receives its first data, if its replica's last backup found it empty.
//!
//! The engine has no event for a write, so the leader surveys those directories.

use skein_common::{NodeId, VolumeTaskId};
use skein_master_state::storage::volume_tasks::VolumeWork;

use super::{ReplicaKey, Transition, VolumePlanner};

impl VolumePlanner {
    /// The directories that await their first write, of the replicas that can be backed up now.
    #[must_use]
    pub fn unwritten_directories(&self) -> Vec<(ReplicaKey, NodeId, String)> {
        let (state, mut found) = (&*self.state, Vec::new());
        let is_scheduled =
            |id| state.recovery().is_none() && self.policy(id).is_some_and(|one| one.is_scheduled());
        for service in state.services().filter(|one| !one.deleting && is_scheduled(one.id)) {
            for (slot, node) in state.volumes().saved_replicas(service) {
                let (replica, known) = ((service.id, slot), state.volumes().backups_of(service.id, slot));
                // After a failure, the retry is due anyway.
                if known.failure.is_none()
                    && known.hold().is_none()
                    && !known.lacks_data()
                    && self.agents.contains(&node)
                    && self.tasks.active().all(|task| task.work.replica() != Some(replica))
                {
                    let directories = known.latest().into_iter().flat_map(|last| &last.unwritten);
                    found.extend(directories.map(|directory| (replica, node, directory.clone())));
                }
            }
        }
        found
    }

    /// Starts a backup for a directory in which a survey has found data, unless one has started since.
    #[must_use]
    pub fn save_first_write(&self, id: VolumeTaskId, node: NodeId, directory: &str) -> Option<Transition> {
        let mut waiting = self.unwritten_directories().into_iter();
        let ((service, slot), ..) = waiting.find(|(_, on, path)| *on == node && path == directory)?;
        let work = VolumeWork::Backup { service, slot, fresh_start: false, omits_host_paths: false };
        self.submit(id, work, node).ok()
    }
}
