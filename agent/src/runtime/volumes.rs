//! The container engine operations that volume tasks need.
//!
//! Invariant: `Owner` determines which containers and volumes are ours. Other volumes are listed but never modified.
//!
//! See `volume_tasks` for backups.

use std::path::PathBuf;

use async_trait::async_trait;
use skein_agent_core::storage::foreign_writers::ForeignContainer;
use skein_common::{Timestamp, service::Mount};

use super::{ContainerConfig, ContainerIdentity, Owner, RuntimeError};

/// A named volume, regardless of who created it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeView {
    pub name: String,
    /// The directory with its content, on the engine's machine.
    pub folder: PathBuf,
    pub created_at: Option<Timestamp>,
    /// What is mounted on the directory while a container uses the volume; `None` = the content is always there.
    pub mounts: Option<String>,
    /// The agent that created the volume, directly or for a container.
    pub owner: Option<Owner>,
    /// See [`skein_common::instance::ObservedVolume::origin`].
    pub origin: String,
    /// The volume whose previous content this one holds.
    pub moved_from: Option<String>,
    pub users: Vec<VolumeUser>,
}

/// A container that uses a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeUser {
    pub id: String,
    /// Its name.
    pub container: String,
    pub can_write: bool,
    /// `None` = the container does not belong to the owner.
    pub instance: Option<ContainerIdentity>,
    /// Also true for a paused container.
    pub is_running: bool,
}

/// Manages an engine's volumes, and pauses containers while a volume is copied.
#[async_trait]
pub trait VolumeRuntime: Send + Sync + 'static {
    /// Returns all volumes, with their users.
    async fn volumes(&self, owner: Owner) -> Result<Vec<VolumeView>, RuntimeError>;

    /// Returns the source of each bind mount, with its container.
    async fn path_users(&self, _owner: Owner) -> Result<Vec<(PathBuf, VolumeUser)>, RuntimeError> {
        Ok(Vec::new())
    }

    /// Returns the owner of each volume that an agent has created.
    async fn volume_owners(&self) -> Result<Vec<Owner>, RuntimeError>;

    /// Returns the containers outside the owner's cluster that have a writable volume or host path.
    async fn foreign_writers(&self, owner: Owner) -> Result<Vec<ForeignContainer>, RuntimeError>;

    /// Creates an empty volume for `owner`, and returns its directory. `moved_from` is the volume whose previous
    /// content it will hold.
    async fn create_volume(
        &self,
        owner: Owner,
        name: &str,
        moved_from: Option<&str>,
    ) -> Result<PathBuf, RuntimeError>;

    /// Returns the directory of a volume. A missing one is created as the engine would create it for this container.
    async fn create_volume_for(
        &self,
        owner: Owner,
        name: &str,
        _user: &ContainerIdentity,
    ) -> Result<PathBuf, RuntimeError> {
        self.create_volume(owner, name, None).await
    }

    /// Gives the empty source of a bind mount the image's files at its target, as if it were a new volume.
    async fn fill_directory(&self, _config: &ContainerConfig, _mount: &Mount) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Removes a volume and its content. Fails if a container uses the volume. A missing volume is not an error.
    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError>;

    /// Freezes all processes of a container. Execs are rejected until [`Self::unpause`], even if this fails.
    async fn pause(&self, container: &str) -> Result<(), RuntimeError>;

    /// Resumes the processes. It is not an error if the container is not paused or no longer exists.
    async fn unpause(&self, container: &str) -> Result<(), RuntimeError>;

    /// Like [`Self::pause`] for a few seconds: the engine is not involved, and execs wait. The caller must call
    /// [`Self::thaw`], even after an error or a cancellation.
    async fn freeze(&self, container: &str) -> Result<(), RuntimeError>;

    fn thaw(&self, container: &str);

    /// Whether the container was paused or frozen through this runtime. It then does not respond to probes.
    fn is_paused(&self, container: &str) -> bool;
}
