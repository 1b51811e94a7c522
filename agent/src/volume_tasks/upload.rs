//! Copies the backups in the cluster to the outside location, and the cluster's state too if that is a directory.

use std::{fs, path::Path};

use skein_common::cluster::VolumeBackupConfig;
use skein_os::durable_file;
use skein_proto::v1;
use skein_volumes_protocol::RepositoryOperation;

use super::{VolumeTaskContext, open, process};
use crate::host::blocking;

/// Returns the work that remains for `skein-volumes`.
pub(super) async fn prepare(
    node: &VolumeTaskContext,
    v1::UploadVolumeBackups { to, scope, state }: v1::UploadVolumeBackups,
) -> Result<RepositoryOperation, String> {
    let (to, scope) = (process::repository(to.unwrap_or_default(), None)?, node.scope(scope)?);
    open::open(node, to.clone()).await?;
    if !state.is_empty() {
        let directory = Path::new(&to.location).join(VolumeBackupConfig::STATE_DIRECTORY);
        let file = format!("{}.backup", scope.cluster);
        let write = move || {
            fs::create_dir_all(&directory).and_then(|()| durable_file::replace(&directory, &file, &state))
        };
        blocking(write)
            .await
            .map_err(|error| format!("cannot save the state in {}: {error}", to.location))?;
    }
    Ok(RepositoryOperation::Upload { to: Box::new(to), scope })
}
