//! Volumes of the fake engine: real directories under a root that the test specifies.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use skein_agent_core::storage::foreign_writers::{ForeignContainer, ForeignMount};

use super::{
    super::{Owner, RuntimeError, VolumeRuntime, VolumeUser, VolumeView},
    FakeRuntime,
};

#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// `None` = no volume can be created.
    root: Option<PathBuf>,
    known: BTreeMap<String, VolumeView>,
    paused: BTreeSet<String>,
}

impl FakeRuntime {
    /// Creates the directories of new volumes under `root`.
    pub fn keep_volumes_in(&self, root: &Path) {
        self.engine().volumes.root = Some(root.to_owned());
    }

    /// Containers that are paused.
    #[must_use]
    pub fn paused(&self) -> Vec<String> {
        self.engine().volumes.paused.iter().cloned().collect()
    }

    fn make_volume(&self, owner: Option<Owner>, name: &str, moved_from: Option<&str>) -> io::Result<PathBuf> {
        let mut engine = self.engine();
        let volumes = &mut engine.volumes;
        if let Some(known) = volumes.known.get(name) {
            return Ok(known.folder.clone());
        }
        let root = volumes.root.as_ref().ok_or_else(|| io::Error::other("the test names no folder"))?;
        let folder = root.join(name).join("_data");
        fs::create_dir_all(&folder)?;
        let view = VolumeView {
            name: name.to_owned(),
            folder: folder.clone(),
            created_at: Some(self.now()),
            mounts: None,
            owner,
            origin: String::new(),
            moved_from: moved_from.map(str::to_owned),
            users: Vec::new(),
        };
        volumes.known.insert(name.to_owned(), view);
        Ok(folder)
    }

    /// Creates a volume that does not belong to an agent.
    ///
    /// # Errors
    /// Its directory cannot be created.
    pub fn foreign_volume(&self, name: &str) -> io::Result<PathBuf> {
        self.make_volume(None, name, None)
    }
}

#[async_trait]
impl VolumeRuntime for FakeRuntime {
    async fn volume_owners(&self) -> Result<Vec<Owner>, RuntimeError> {
        Ok(self.engine().volumes.known.values().filter_map(|volume| volume.owner).collect())
    }

    async fn foreign_writers(&self, owner: Owner) -> Result<Vec<ForeignContainer>, RuntimeError> {
        let engine = self.engine();
        let foreign = engine
            .containers()
            .filter(|one| one.owner.cluster != owner.cluster && one.view.status.is_running());
        let mount = |volume: &String| ForeignMount { volume: volume.clone(), ..Default::default() };
        let writers = foreign.map(|one| ForeignContainer {
            name: one.view.id.clone(),
            writable: one.volumes.iter().map(mount).collect(),
            ..Default::default()
        });
        Ok(writers.collect())
    }

    async fn volumes(&self, owner: Owner) -> Result<Vec<VolumeView>, RuntimeError> {
        self.call(|_| std::time::Duration::ZERO, |_| {}).await?;
        let engine = self.engine();
        let views = engine.volumes.known.values().map(|volume| {
            let users = engine.containers().filter(|container| container.volumes.contains(&volume.name));
            let users = users.map(|container| VolumeUser {
                id: container.view.id.clone(),
                can_write: true,
                container: container.view.id.clone(),
                instance: Some(container.view.identity.clone()).filter(|_| container.owner == owner),
                is_running: container.view.status.is_running(),
            });
            VolumeView { users: users.collect(), ..volume.clone() }
        });
        Ok(views.collect())
    }

    async fn create_volume(
        &self,
        owner: Owner,
        name: &str,
        moved_from: Option<&str>,
    ) -> Result<PathBuf, RuntimeError> {
        self.call(|_| std::time::Duration::ZERO, |_| {}).await?;
        let made = self.make_volume(Some(owner), name, moved_from);
        made.map_err(|error| RuntimeError::Failed(error.to_string()))
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        self.call(|_| std::time::Duration::ZERO, |_| {}).await?;
        let mut engine = self.engine();
        if engine.containers().any(|container| container.volumes.contains(name)) {
            return Err(RuntimeError::Failed(format!("volume {name} is in use")));
        }
        if let Some(volume) = engine.volumes.known.remove(name)
            && let Some(folder) = volume.folder.parent()
        {
            fs::remove_dir_all(folder).map_err(|error| RuntimeError::Failed(error.to_string()))?;
        }
        Ok(())
    }

    async fn pause(&self, container: &str) -> Result<(), RuntimeError> {
        self.call(|_| std::time::Duration::ZERO, |_| {}).await?;
        self.engine().volumes.paused.insert(container.to_owned());
        self.changed();
        Ok(())
    }

    async fn unpause(&self, container: &str) -> Result<(), RuntimeError> {
        self.call(|_| std::time::Duration::ZERO, |_| {}).await?;
        self.thaw(container);
        Ok(())
    }

    async fn freeze(&self, container: &str) -> Result<(), RuntimeError> {
        self.pause(container).await
    }

    fn thaw(&self, container: &str) {
        self.engine().volumes.paused.remove(container);
        self.changed();
    }

    fn is_paused(&self, container: &str) -> bool {
        self.engine().volumes.paused.contains(container)
    }
}
