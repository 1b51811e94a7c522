//! Puts the files of a Compose project where a container mounts them.
//!
//! A file or directory that containers can write to is a volume, which is updated in place. The agent's directory has
//! one copy for each version of a read-only path, and the writable files of specs from version 0.4.
//!
//! Invariant: once a version is unpacked, containers start with it even if no master is reachable.
//!
//! See `unpacked_files` in `skein-project-files` for what an update changes.

mod links;
mod shared_version;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use skein_agent_core::balance;
use skein_common::{
    instance::{DesiredState, assignment::Assignment},
    service::{Mount, MountKind, MountOptions},
};
use skein_os::clock::now;
use skein_project_files::{ProjectCopy, UnpackedVersion, expire_removed_files, last_modified};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task,
    time::sleep,
};

use self::shared_version::{VolumeUser, is_of_stopped_service, versions_of_others};
use crate::{
    host::selinux,
    images::puller::ImagePuller,
    migrate::project_files::{has_file_volume, move_file_into_volume, unmigrated_copies},
    runtime::{
        ContainerConfig, ContainerIdentity, ContainerRuntime, FILE_VOLUMES, Owner, PROJECT_FILES_LABEL,
        RuntimeError,
    },
};

const DIRECTORY: &str = "project-files";
/// The start of the name of a directory that holds one version, and no data.
const VERSION: &str = "version-";
const VOLUME: &str = "volume-";
const EXPIRE_EVERY: Duration = Duration::from_hours(1);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct ProjectFiles {
    runtime: Arc<dyn ContainerRuntime>,
    owner: Owner,
    puller: ImagePuller,
    /// By [`lock_name`]. Each is locked while its copy changes.
    copies: Arc<parking_lot::Mutex<BTreeMap<String, Arc<Mutex<LastVersion>>>>>,
}

/// A copy, and the version that it was last brought to.
type LastVersion = Option<(ProjectCopy, String)>;

/// All mounts of a volume share one lock. The lock of a read-only copy has the name of its directory.
fn lock_name(mount: &Mount, directory: &str) -> String {
    if mount.storage().is_node_local() { format!("{VOLUME}{}", mount.source) } else { directory.to_owned() }
}

/// The mounts of project files, each with the name of its directory and its version.
fn mounts(assignment: &Assignment) -> impl Iterator<Item = (&Mount, String, &String)> {
    assignment.container.mounts.iter().filter_map(|mount| {
        let reference = mount.options.files.as_ref()?;
        let name = if mount.storage().is_node_local() {
            format!("{:016x}-{}", balance::key(assignment.stack.as_bytes()), mount.source)
        } else {
            format!("{VERSION}{}", reference.replace(['/', ':'], "-"))
        };
        Some((mount, name, reference))
    })
}

/// See [`versions_of_others`].
fn shared_versions<'a>(
    assignment: &'a Assignment,
    mount: &Mount,
    all: &'a [Arc<Assignment>],
) -> BTreeSet<&'a str> {
    let users = volume_users(all, mount);
    volume_user(assignment, mount).map(|own| versions_of_others(own, &users)).unwrap_or_default()
}

fn volume_user<'a>(one: &'a Assignment, mount: &Mount) -> Option<VolumeUser<'a>> {
    let mut mounts = one.container.mounts.iter();
    let same = mounts.find(|own| own.source == mount.source && own.storage().is_node_local())?;
    let reference = same.options.files.as_deref()?;
    Some(VolumeUser { service: one.service, generation: one.generation, desired: one.desired, reference })
}

fn volume_users<'a>(all: &'a [Arc<Assignment>], mount: &Mount) -> Vec<VolumeUser<'a>> {
    all.iter().filter_map(|one| volume_user(one, mount)).collect()
}

/// The instances whose specs mount this directory's files without a volume.
fn bind_users<'a>(all: &'a [Arc<Assignment>], name: &str) -> Vec<&'a Assignment> {
    let is_user = |one: &&Assignment| {
        mounts(one).any(|(mount, own, _)| own == name && mount.storage().is_plain_files())
    };
    all.iter().map(Arc::as_ref).filter(is_user).collect()
}

impl ProjectFiles {
    pub(crate) fn new(runtime: Arc<dyn ContainerRuntime>, owner: Owner, puller: ImagePuller) -> Self {
        tokio::spawn(expire(Arc::downgrade(&runtime), owner));
        let files = Self { runtime, owner, puller, copies: Arc::default() };
        tokio::spawn(files.clone().migrate_records());
        files
    }

    /// Puts the records of version 0.4 next to their volumes, where backups and copies find them. If this fails, the
    /// next container of each volume does it.
    async fn migrate_records(self) -> Option<()> {
        for (volume, copy) in unmigrated_copies(&*self.runtime, self.owner, &self.directory().ok()?).await? {
            let _lock = self.lock(format!("{VOLUME}{volume}")).await;
            drop(task::spawn_blocking(move || copy.version()).await);
        }
        Some(())
    }

    async fn lock(&self, name: String) -> OwnedMutexGuard<LastVersion> {
        let lock = Arc::clone(self.copies.lock().entry(name).or_default());
        lock.lock_owned().await
    }

    fn directory(&self) -> io::Result<PathBuf> {
        std::path::absolute(self.puller.data_dir()?.join(DIRECTORY))
    }

    /// Unpacks the files, and points the container's mounts at them. A restarted container leaves the version that its
    /// successors or other services have unpacked.
    pub(crate) async fn prepare(
        &self,
        assignment: &Assignment,
        others: &[Arc<Assignment>],
        ContainerConfig { identity, container, files, .. }: &mut ContainerConfig,
    ) -> Result<(), RuntimeError> {
        let mut conflicts = BTreeMap::new();
        for (mount, name, reference) in mounts(assignment) {
            let mut last = self.lock(lock_name(mount, &name)).await;
            let unpacked = async {
                let copy = self.locate(mount, &name, identity).await?;
                if let Some(file) = copy.file_outside_volume() {
                    let users = bind_users(others, &name);
                    move_file_into_volume(&*self.runtime, self.owner, &copy, &file, &users).await?;
                }
                let is_restart = identity.attempt > 1;
                let in_use =
                    if is_restart { BTreeSet::new() } else { shared_versions(assignment, mount, others) };
                let reference = self.choose_version(&copy, reference, &in_use).await?;
                let version = self.unpack(copy.clone(), &reference, is_restart).await?;
                let targets = assignment.container.mounts.iter().map(|one| &one.target);
                let mount_points: Vec<_> = targets
                    .chain(files.iter().map(|one| &one.target))
                    .filter_map(|target| Some(Path::new(target).strip_prefix(&mount.target).ok()?.to_owned()))
                    .collect();
                let (mut source, copy) = task::spawn_blocking(move || {
                    copy.add_mount_points(&mount_points)?;
                    io::Result::Ok((copy.bind_source()?, copy))
                })
                .await??;
                if let Some(path) = source
                    .as_mut()
                    .filter(|_| assignment.container.is_kept() && !mount.storage().is_node_local())
                {
                    *path =
                        links::point(&self.directory()?, assignment.lineage(), &mount.target, path).await?;
                }
                io::Result::Ok((source, copy, version))
            };
            let (source, copy, version) = unpacked.await.map_err(|error| {
                RuntimeError::MissingFile(format!("failed to get the files for {}: {error}", mount.target))
            })?;
            conflicts.extend(mount.storage().is_node_local().then_some((&mount.target, version.conflicts)));
            if let Some(source) = source {
                bind(&mut container.mounts, mount, &source, copy.volume.is_some());
            }
            *last = Some((copy, version.reference));
        }
        if !conflicts.is_empty() {
            container.labels.insert(PROJECT_FILES_LABEL.to_owned(), serde_json::json!(conflicts).to_string());
        }
        Ok(())
    }

    /// Returns `wanted`, unless the copy has a later version that is `in_use` by another service.
    async fn choose_version(
        &self,
        copy: &ProjectCopy,
        wanted: &str,
        in_use: &BTreeSet<&str>,
    ) -> io::Result<String> {
        if !in_use.is_empty() {
            let copy = copy.clone();
            if let Some(UnpackedVersion { reference, .. }) =
                task::spawn_blocking(move || copy.version()).await??
                && in_use.contains(reference.as_str())
                && self.last_modified(wanted).await? < self.last_modified(&reference).await?
            {
                return Ok(reference);
            }
        }
        Ok(wanted.to_owned())
    }

    async fn last_modified(&self, reference: &str) -> io::Result<Option<i64>> {
        if reference.is_empty() {
            return Ok(None);
        }
        let manifest = self.puller.fetch(reference).await.map_err(io::Error::other)?;
        self.puller.with_store(move |store| last_modified(store, &manifest)).await
    }

    /// Creates the mount's volume if it is missing.
    async fn locate(&self, mount: &Mount, name: &str, user: &ContainerIdentity) -> io::Result<ProjectCopy> {
        let mut copy = ProjectCopy { directory: self.directory()?.join(name), volume: None };
        let exists = || has_file_volume(&*self.runtime, self.owner, mount);
        if mount.storage().is_volume()
            || (mount.storage().is_node_local() && (copy.has_moved_into_volume() || exists().await?))
        {
            let created = self.runtime.create_volume_for(self.owner, &mount.source, user).await;
            copy.volume = Some(created.map_err(io::Error::other)?);
        }
        Ok(copy)
    }

    async fn unpack(
        &self,
        copy: ProjectCopy,
        reference: &str,
        keeps_version: bool,
    ) -> io::Result<UnpackedVersion> {
        let (known, copy) = task::spawn_blocking(move || (copy.version(), copy)).await?;
        if let Some(known) = known?
            && (keeps_version || (known.reference == reference && known.conflicts.is_empty()))
        {
            return Ok(known);
        }
        let manifest = match reference {
            "" => None,
            _ => Some(self.puller.fetch(reference).await.map_err(io::Error::other)?),
        };
        let has_selinux = self.runtime.profile().await.map_err(io::Error::other)?.selinux;
        let reference = reference.to_owned();
        let unpack = self.puller.with_store(move |store| {
            fs::create_dir_all(&copy.directory)?;
            if has_selinux {
                selinux::label_for_containers(&copy.directory)?;
            }
            copy.update(store, &reference, manifest.as_ref())
        });
        unpack.await
    }

    /// Deletes the versions that no instance has, and restores the files of instances that a rollback has kept.
    pub(crate) async fn follow(&self, assignments: impl Fn() -> Vec<Arc<Assignment>>) {
        let Ok(directory) = self.directory() else { return };
        let listed = directory.clone();
        let on_disk = task::spawn_blocking(move || list_versions(&listed)).await.unwrap_or_default();
        let names: BTreeSet<_> = self.copies.lock().keys().cloned().chain(on_disk).collect();
        let (assignments, directory) = (&assignments, &directory);
        let updates = names.into_iter().map(|name| async move {
            let mut last = self.lock(name.clone()).await;
            // Read with the lock, because a newer instance may have received its files in the meantime.
            let assignments = assignments();
            let users = assignments.iter().flat_map(|one| mounts(one).map(move |mount| (one.desired, mount)));
            let users: Vec<_> = users.filter(|(_, (mount, own, _))| lock_name(mount, own) == name).collect();
            if users.is_empty() {
                *last = None;
                if name.starts_with(VERSION) {
                    let version = directory.join(&name);
                    drop(task::spawn_blocking(move || ProjectCopy::remove(&version)).await);
                }
            }
            let running = users.into_iter().filter(|(desired, _)| *desired == DesiredState::Run);
            let mut references: BTreeMap<_, _> =
                running.map(|(_, (mount, _, reference))| (reference, mount)).collect();
            if let Some((reference, mount)) = references.pop_first().filter(|_| references.is_empty())
                && let Some((copy, current)) = last.as_mut().filter(|(_, current)| current != reference)
                && !is_of_stopped_service(current, &volume_users(&assignments, mount))
            {
                match self.unpack(copy.clone(), reference, false).await {
                    Ok(version) => *current = version.reference,
                    Err(error) => {
                        tracing::warn!(mount = mount.source, %error, "failed to restore project files");
                    }
                }
            }
        });
        join_all(updates).await;
        let is_used = |lineage| assignments().iter().any(|one| one.lineage() == lineage);
        drop(links::remove_unused(directory, is_used).await);
        let is_empty = |lock: &Mutex<LastVersion>| lock.try_lock().is_ok_and(|last| last.is_none());
        self.copies.lock().retain(|_, lock| Arc::strong_count(lock) > 1 || !is_empty(lock));
    }
}

/// Replaces a mount with a bind mount. The volume of a single file is also mounted, so that the engine knows its users.
fn bind(mounts: &mut Vec<Mount>, mount: &Mount, source: &Path, has_volume: bool) {
    for own in mounts.iter_mut().filter(|own| own.target == mount.target) {
        (own.kind, own.source) = (MountKind::Files, source.to_string_lossy().into_owned());
    }
    let target = format!("{FILE_VOLUMES}/{}", mount.source);
    if let Some(volume) = mounts.iter_mut().find(|own| own.target == target) {
        volume.read_only &= mount.read_only;
    } else if has_volume {
        let options = MountOptions { no_copy: true, ..MountOptions::default() };
        mounts.push(Mount { kind: MountKind::Volume, target, options, ..mount.clone() });
    }
}

/// Deletes the expired files that deployments have removed, until the agent stops.
async fn expire(runtime: Weak<dyn ContainerRuntime>, owner: Owner) -> Option<()> {
    loop {
        sleep(EXPIRE_EVERY).await;
        let volumes = runtime.upgrade()?.volumes(owner).await.unwrap_or_default();
        for volume in volumes.into_iter().filter(|volume| volume.mounts.is_none()) {
            if let Ok(Err(error)) =
                task::spawn_blocking(move || expire_removed_files(&volume.folder, now())).await
            {
                tracing::warn!(volume = volume.name, %error, "failed to delete expired project files");
            }
        }
    }
}

fn list_versions(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with(VERSION)).collect()
}

#[cfg(test)]
mod tests {
    use skein_common::{ClusterId, NodeId};
    use tokio::{sync::watch, time::timeout};

    use super::*;
    use crate::{connection::LeaderSessionStatus, images::PulledImageTracker, runtime::fake::FakeRuntime};

    #[tokio::test(start_paused = true)]
    async fn a_busy_copy_is_not_removed_and_delays_no_other() {
        let (data, leader) = (tempfile::tempdir().unwrap(), watch::channel(LeaderSessionStatus::default()).1);
        let owner = Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(1) };
        let puller = ImagePuller::new(PulledImageTracker::default(), Some(data.path()), owner.node, leader);
        let files = ProjectFiles::new(Arc::new(FakeRuntime::new()), owner, puller);
        let [version, unused, written] =
            ["version-a", "version-c", "0-version-a"].map(|name| data.path().join(DIRECTORY).join(name));
        let busy = files.lock("version-a".to_owned()).await;
        [&version, &unused, &written]
            .into_iter()
            .for_each(|directory| fs::create_dir_all(directory).unwrap());
        let mut follow = std::pin::pin!(files.follow(Vec::new));
        assert!(timeout(Duration::from_secs(1), &mut follow).await.is_err());
        assert!(version.exists() && !unused.exists());
        assert!(timeout(Duration::from_secs(1), files.lock("version-b".to_owned())).await.is_ok());
        drop(busy);
        follow.await;
        assert!(!version.exists() && written.exists() && files.copies.lock().is_empty());
    }
}
