//! Asks a node whether a restore fits on its disks, so that no service stops in vain.
//!
//! Invariant: only a known shortage is an error. The restore itself checks again, and reports all other problems.

use std::time::Duration;

use skein_common::NodeId;
use skein_master_state::storage::volume_backups::BackupSource;
use skein_proto::v1::{self, volume_task::Task};
use tokio::time::timeout;

use super::{LeaderVolumes, VolumeError, locations::describe_host_path};

/// Shorter than the CLI's timeout for a request that it cannot repeat.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

impl LeaderVolumes {
    /// `targets` receive the backup's volumes, and need not exist. Other restores take `reserved_bytes` first.
    ///
    /// # Errors
    /// States the needed and the free space.
    pub async fn check_room(
        &self,
        node: NodeId,
        backup: &BackupSource,
        targets: &[String],
        path: &str,
        reserved_bytes: u64,
    ) -> Result<(), VolumeError> {
        // Volumes on a node are not in the repository yet, and need no space if the replica continues with them.
        if backup.copy.is_some() {
            return Ok(());
        }
        let state = self.store.snapshot();
        let paths = state.services().flat_map(|service| state.volumes().host_paths(service));
        let paths = paths.filter(|path| targets.contains(&path.name)).map(describe_host_path).collect();
        let restore = Some(v1::RestoreVolumes {
            backup_id: backup.id.clone(),
            volumes: backup.volumes.clone(),
            targets: targets.to_vec(),
            path: path.to_owned(),
            ..Default::default()
        });
        let task = Task::CheckSpace(v1::CheckRestoreSpace { restore, reserved_bytes });
        let checked =
            timeout(CHECK_TIMEOUT, Box::pin(self.call_with_paths(&state, node, task, paths, &|_| {}))).await;
        let Ok(Ok(done)) = checked else { return Ok(()) };
        done.backups.into_iter().flat_map(|backup| backup.warnings).next().map_or(Ok(()), |shortage| {
            Err(VolumeError::Rejected(format!(
                "the backup does not fit on {}: {shortage}",
                state.node_name(node)
            )))
        })
    }
}
