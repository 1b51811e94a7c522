//! Remembers which volumes of project files have held data.
//!
//! The masters learn of such a volume only once it has data. It must stay reported after a prune has emptied it, so
//! that they detect the loss.

use std::{fs, path::PathBuf};

use skein_common::instance::ObservedVolume;

/// A directory with an empty file for each volume.
#[derive(Debug, Clone)]
pub(super) struct WrittenVolumes(pub PathBuf);

impl WrittenVolumes {
    /// Whether the volume has data or has had any. Blocks.
    pub fn check(&self, volume: &ObservedVolume, has_data: impl FnOnce() -> bool) -> bool {
        let marker = self.0.join(&volume.name);
        if volume.anonymous || volume.name.is_empty() {
            return has_data();
        }
        if marker.exists() {
            return true;
        }
        let has_data = has_data();
        if has_data && let Err(error) = fs::create_dir_all(&self.0).and_then(|()| fs::write(marker, "")) {
            tracing::warn!(volume = volume.name, %error, "failed to record that a volume has data");
        }
        has_data
    }

    /// The volume was deleted on purpose.
    pub fn forget(&self, name: &str) {
        // Most volumes have no marker.
        let _ = fs::remove_file(self.0.join(name));
    }
}
