//! `skein cluster rotate-key`, `lock` and `unlock`: manage the cluster key that all masters share.
//!
//! Invariant: the unlock key is the only text on standard output, so that scripts can capture it. It is shown only
//! once.

use std::path::Path;

use skein_common::cluster::VolumeBackupConfig;
use skein_proto::v1::ReplaceClusterKeyResponse;

use crate::{app::App, command::resources::secret::read_secret_input, failure::Result};

/// Length of the pin prefix that identifies a key.
const SHORT: usize = 12;
/// Longer than any unlock key.
const MAX_KEY_BYTES: u64 = 4096;

pub async fn rotate(app: &App) -> Result<()> {
    app.on_interrupt("the key rotation may still complete; check skein events".to_owned());
    let replaced = app.api.replace_cluster_key().await?;
    app.report(&rotation_summary(&replaced))?;
    app.terminal.note(
        "next: if you keep a copy of cluster.key, replace it; the new key can also decrypt old backups",
    );
    let config = app.api.cluster_config().await.ok().and_then(|known| known.effective?.volume_backups);
    let is_outside = |location: &String| !location.is_empty() && location != VolumeBackupConfig::IN_CLUSTER;
    if let Some(location) = config.map(|backups| backups.location).filter(is_outside) {
        app.terminal.note(&format!(
            "next: give the volume backups in {location} a new password and location, because the old key can \
             read their password from earlier backups of the state; see docs/recover/keys.md"
        ));
    }
    Ok(())
}

fn rotation_summary(replaced: &ReplaceClusterKeyResponse) -> String {
    let id: String = replaced.cluster_pin.chars().take(SHORT).collect();
    let mut text = format!("the cluster has a new key, {id}; the old key is no longer accepted\n");
    for file in &replaced.outdated_files {
        text.push_str(&format!(
            "{}: {} still contains the old key; replace the file with {}\n",
            file.master, file.path, file.new_path
        ));
    }
    text
}

pub async fn lock(app: &App, off: bool) -> Result<()> {
    let unlock_key = app.api.lock_masters(off).await?;
    if off {
        return app.report("masters now start without an unlock key\n");
    }
    app.terminal
        .note("masters need this unlock key to start; it is shown only once, so keep it in a safe place:");
    Ok(app.terminal.print_line(&unlock_key)?)
}

pub async fn unlock(app: &App) -> Result<()> {
    app.api.unlock_master(read_unlock_key(app).await?).await?;
    app.report("the master is unlocked and is starting\n")
}

pub async fn read_unlock_key(app: &App) -> Result<String> {
    let typed = read_secret_input(app, Path::new("-"), "the unlock key", MAX_KEY_BYTES).await?;
    Ok(String::from_utf8_lossy(&typed).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::OutdatedKeyFile;

    use super::*;

    #[test]
    fn rotation_lists_outdated_key_files() {
        let file = OutdatedKeyFile {
            master: "m2".to_owned(),
            path: "/etc/skein/cluster.key".to_owned(),
            new_path: "/var/lib/skein/master/cluster.key".to_owned(),
        };
        let replaced = ReplaceClusterKeyResponse {
            cluster_pin: "0123456789abcdef".to_owned(),
            outdated_files: vec![file],
        };
        assert_eq!(
            rotation_summary(&replaced),
            "the cluster has a new key, 0123456789ab; the old key is no longer accepted\n\
             m2: /etc/skein/cluster.key still contains the old key; replace the file with /var/lib/skein/master/cluster.key\n"
        );
    }
}
