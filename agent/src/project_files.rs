//! Puts the files of a Compose project where a container mounts them.
//!
//! A directory that containers can write to is a volume, which is updated in place. Everything else is in the agent's
//! directory: one copy of a writable file, and one copy for each version of a read-only path.
//!
//! Invariant: once a version is unpacked, containers start with it even if no master is reachable.
//!
//! See `unpacked_files` in `skein-images` for what an update changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use skein_agent_core::balance;
use skein_common::{
    instance::{DesiredState, assignment::Assignment},
    service::{ContainerSpec, Mount, MountKind},
};
use skein_images::{UnpackedFiles, unpack_files};
use skein_os::durable_file::{self, FileFormat};
use tokio::{sync::Mutex, task};

use crate::{
    host::selinux,
    images::puller::ImagePuller,
    runtime::{ContainerRuntime, Owner, PROJECT_FILES_LABEL, RuntimeError},
};

const DIRECTORY: &str = "project-files";
/// The start of the name of a directory that holds one version, and no data.
const VERSION: &str = "version-";
const CONTENT: &str = "content";
const RECORD: &str = "record";
const FORMAT: FileFormat = FileFormat { mark: *b"SKEINPRJ", version: 1 };
/// Reports are replicated, so they name only a few files.
const MAX_CONFLICTS: usize = 5;

/// What was unpacked last.
#[derive(Serialize, Deserialize)]
struct Record {
    reference: String,
    files: UnpackedFiles,
    conflicts: Vec<String>,
    /// The inode of the content. A restore replaces it.
    inode: u64,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct ProjectFiles {
    runtime: Arc<dyn ContainerRuntime>,
    owner: Owner,
    puller: ImagePuller,
    /// Locked during any change. Holds the version that each writable mount was last brought to.
    versions: Arc<Mutex<BTreeMap<String, String>>>,
}

/// The mounts of project files, each with the name of its directory and its version.
fn mounts(assignment: &Assignment) -> impl Iterator<Item = (&Mount, String, &String)> {
    assignment.container.mounts.iter().filter_map(|mount| {
        let reference = mount.options.files.as_ref()?;
        let name = if mount.is_node_local() {
            format!("{:016x}-{}", balance::key(assignment.stack.as_bytes()), mount.source)
        } else {
            format!("{VERSION}{}", reference.replace(['/', ':'], "-"))
        };
        Some((mount, name, reference))
    })
}

impl ProjectFiles {
    pub(crate) fn new(runtime: Arc<dyn ContainerRuntime>, owner: Owner, puller: ImagePuller) -> Self {
        Self { runtime, owner, puller, versions: Arc::default() }
    }

    fn directory(&self) -> io::Result<PathBuf> {
        std::path::absolute(self.puller.data_dir()?.join(DIRECTORY))
    }

    /// Unpacks the files, and points the container's mounts at them. A restarted container leaves the version that its
    /// successors or other services have unpacked.
    pub(crate) async fn prepare(
        &self,
        assignment: &Assignment,
        is_restart: bool,
        container: &mut ContainerSpec,
    ) -> Result<(), RuntimeError> {
        let mut conflicts = BTreeMap::new();
        for (mount, name, reference) in mounts(assignment) {
            let mut versions = self.versions.lock().await;
            let unpacked = self.unpack(mount, &name, reference, is_restart).await.map_err(|error| {
                RuntimeError::MissingFile(format!("failed to get the files for {}: {error}", mount.target))
            });
            let (path, record) = unpacked?;
            versions.insert(name, record.reference);
            conflicts.extend(mount.is_node_local().then_some((&mount.target, record.conflicts)));
            let own = container.mounts.iter_mut().find(|own| own.target == mount.target);
            if let Some(own) = own.filter(|own| own.kind == MountKind::Files) {
                own.source = path.to_string_lossy().into_owned();
            }
        }
        if !conflicts.is_empty() {
            container.labels.insert(PROJECT_FILES_LABEL.to_owned(), serde_json::json!(conflicts).to_string());
        }
        Ok(())
    }

    async fn unpack(
        &self,
        mount: &Mount,
        name: &str,
        reference: &str,
        keeps_version: bool,
    ) -> io::Result<(PathBuf, Record)> {
        let (directory, is_volume) = (self.directory()?.join(name), mount.kind == MountKind::Volume);
        let root = match is_volume {
            true => {
                self.runtime.create_volume(self.owner, &mount.source, None).await.map_err(io::Error::other)?
            }
            false => directory.join(CONTENT),
        };
        let (own, content) = (directory.clone(), root.clone());
        let before = match task::spawn_blocking(move || read_record(&own, &content)).await? {
            Some(known) if keeps_version || (known.reference == reference && known.conflicts.is_empty()) => {
                return Ok((root, known));
            }
            other => other.map(|known| known.files),
        };
        let manifest = match reference {
            "" => None,
            _ => Some(self.puller.fetch(reference).await.map_err(io::Error::other)?),
        };
        let has_selinux = self.runtime.profile().await.map_err(io::Error::other)?.selinux;
        let reference = reference.to_owned();
        let unpack = self.puller.with_store(move |store| {
            fs::create_dir_all(&directory)?;
            if has_selinux {
                selinux::label_for_containers(&directory)?;
            }
            if manifest.is_none() && !root.exists() {
                fs::create_dir(&root)?;
            }
            let (files, mut conflicts) = unpack_files(store, manifest.as_ref(), &root, before)?;
            conflicts.truncate(MAX_CONFLICTS);
            let record = Record { reference, files, conflicts, inode: fs::metadata(&root)?.ino() };
            let bytes = rmp_serde::to_vec(&record).map_err(io::Error::other)?;
            durable_file::replace(&directory, RECORD, &FORMAT.encode(&bytes))?;
            Ok((root, record))
        });
        unpack.await
    }

    /// Deletes the versions that no instance has, and restores the files of instances that a rollback has kept.
    pub(crate) async fn follow(&self, assignments: impl Fn() -> Vec<Arc<Assignment>>) {
        let mut versions = self.versions.lock().await;
        let assignments = assignments();
        let mut wanted = BTreeMap::<_, BTreeMap<_, _>>::new();
        for assignment in &assignments {
            for (mount, name, reference) in mounts(assignment) {
                let is_wanted = assignment.desired == DesiredState::Run;
                wanted.entry(name).or_default().extend(is_wanted.then_some((reference, mount)));
            }
        }
        let (directory, used): (_, BTreeSet<_>) = (self.directory(), wanted.keys().cloned().collect());
        versions.retain(|name, _| used.contains(name));
        drop(task::spawn_blocking(move || remove_versions(&directory?, &used)).await);
        for (name, mut references) in wanted.into_iter().filter(|(_, references)| references.len() == 1) {
            let Some((reference, mount)) = references.pop_first() else { continue };
            if versions.get(&name).is_some_and(|current| current != reference) {
                match self.unpack(mount, &name, reference, false).await {
                    Ok(_) => drop(versions.insert(name, reference.clone())),
                    Err(error) => {
                        tracing::warn!(mount = mount.source, %error, "failed to restore project files");
                    }
                }
            }
        }
    }
}

/// `None` also if the content is gone, as after the removal or the restore of a volume.
fn read_record(directory: &Path, root: &Path) -> Option<Record> {
    let bytes = fs::read(directory.join(RECORD)).ok()?;
    let record: Record = rmp_serde::from_slice(FORMAT.decode(&bytes).ok()?).ok()?;
    let has_content = root.is_file() || fs::read_dir(root).ok()?.next().is_some();
    ((has_content || record.files.is_empty()) && fs::metadata(root).ok()?.ino() == record.inode)
        .then_some(record)
}

fn remove_versions(directory: &Path, used: &BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(VERSION) && !used.contains(&name) {
            // The record goes first, so that an interrupted removal is not taken for a complete version.
            let _ = fs::remove_file(directory.join(&name).join(RECORD));
            fs::remove_dir_all(directory.join(name))?;
        }
    }
    Ok(())
}
