//! Decides which replicas may have been replaced while their node was away, and would then be a second writer.

use super::{Mount, ServiceSpec, Storage};

impl ServiceSpec {
    /// The mounts through which its containers on different nodes would write to the same files.
    pub fn shared_writes(&self) -> impl Iterator<Item = &Mount> {
        let is_shared = |mount: &&Mount| {
            matches!(mount.storage(), Storage::NetworkVolume) || !self.protects(&mount.target)
        };
        self.kept_writes().filter(is_shared)
    }

    /// Whether a replica with data waits a limited time for a master after its node boots.
    #[must_use]
    pub fn is_replaceable(&self) -> bool {
        !self.mode.is_per_node()
            && self.backup.as_ref().is_none_or(|policy| !policy.unfenced)
            && (self.accepts_backups() || self.shared_writes().next().is_some())
    }

    /// Whether that wait has no limit. Before an automatic restore, no user has checked that the machine is dead.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.is_replaceable() && self.backup.as_ref().is_some_and(|policy| policy.on_node_loss.is_some())
    }
}
