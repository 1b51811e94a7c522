//! Checks that a restore fits on this node, before the masters stop anything for it.
//!
//! Invariant: nothing is created or changed. The restore repeats the check before it writes.

use skein_proto::v1;
use skein_volumes_protocol::{RepositoryOperation, VolumeDirectory};

use super::{VolumeTaskContext, restore::relative_path, volumes::list_all};

pub(super) async fn operation(
    node: &VolumeTaskContext,
    v1::CheckRestoreSpace { restore, reserved_bytes }: v1::CheckRestoreSpace,
) -> Result<RepositoryOperation, String> {
    let v1::RestoreVolumes { backup_id, mut volumes, targets, path, .. } = restore.unwrap_or_default();
    if volumes.is_empty() {
        // A dump is stored temporarily in one of the volumes.
        volumes.push(String::new());
    }
    let (known, engine) = (list_all(node).await?, node.runtime.profile().await);
    let new = engine.map_err(|error| error.to_string())?.data_directory.join("volumes");
    let directory = |(name, target): (String, &String)| {
        let existing = known.iter().find(|volume| volume.name == *target);
        VolumeDirectory { name, folder: existing.map_or(&new, |volume| &volume.folder).clone() }
    };
    let volumes = volumes.into_iter().zip(&targets).map(directory).collect();
    Ok(RepositoryOperation::CheckSpace {
        backup: backup_id,
        volumes,
        path: relative_path(&path)?,
        reserved_bytes,
    })
}
