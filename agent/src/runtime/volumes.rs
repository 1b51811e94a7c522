//! The container engine operations that volume tasks need.
//!
//! Invariant: `Owner` determines which containers and volumes are ours. Other volumes are listed but never modified.
//!
//! See `volume_tasks` for backups.

use std::path::PathBuf;

use async_trait::async_trait;
use skein_common::Timestamp;

use super::{Identity, Owner, RuntimeError};

/// A named volume, regardless of who created it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeView {
    pub name: String,
    /// The directory with its content, on the engine's machine.
    pub folder: PathBuf,
    pub created_at: Option<Timestamp>,
    /// What is mounted on the directory while a container uses the volume; `None` = the content is always there.
    pub mounts: Option<String>,
    /// The agent that created it, or had it created for a container.
    pub owner: Option<Owner>,
    /// The volume whose earlier content it has.
    pub moved_from: Option<String>,
    pub users: Vec<VolumeUser>,
}

/// A container that uses a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeUser {
    pub container: String,
    /// `None` = it is not the owner's.
    pub instance: Option<Identity>,
    /// Also true for a paused container.
    pub is_running: bool,
}

/// Volumes of a container engine, and containers that stand still while a volume is copied.
#[async_trait]
pub trait VolumeRuntime: Send + Sync + 'static {
    /// Returns all volumes, with their users.
    async fn volumes(&self, owner: Owner) -> Result<Vec<VolumeView>, RuntimeError>;

    /// Creates an empty volume of `owner`, which may take the earlier content of another one. Returns its folder.
    async fn create_volume(
        &self,
        owner: Owner,
        name: &str,
        moved_from: Option<&str>,
    ) -> Result<PathBuf, RuntimeError>;

    /// Removes a volume and its content. Fails if a container uses the volume. A missing volume is not an error.
    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError>;

    /// Freezes all processes of a container.
    async fn pause(&self, container: &str) -> Result<(), RuntimeError>;

    /// Lets the processes continue. A container that is not paused, or is gone, is no error.
    async fn unpause(&self, container: &str) -> Result<(), RuntimeError>;

    /// Whether the container was paused through this runtime. A paused container does not respond to probes.
    fn is_paused(&self, container: &str) -> bool;
}
