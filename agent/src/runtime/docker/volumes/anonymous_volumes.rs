//! Gives anonymous volumes stable names, so that they outlive a container, and deletes those without data.
//!
//! Invariant: only the masters release a volume with data. Only volumes in the ledger are deleted, so losing the ledger
//! leaks empty volumes. Jobs keep the engine's own anonymous volumes, which are removed with their container.
//!
//! See `volume_watch` for how the volumes of containers are reported.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use bollard::{
    models::{ContainerCreateBody, Mount, MountType},
    query_parameters::ListContainersOptions,
};
use skein_agent_core::storage::anonymous_volumes::{FileTimes, InitialCopy, VolumeScope};
use skein_common::Timestamp;

use crate::runtime::{
    ContainerConfig, Owner, RuntimeError, VolumeView,
    docker::{connection::EngineConnection, labels},
};

/// Names the volumes that have no name in the request, and those at `image_paths` that no mount covers.
/// Returns the names.
pub(crate) async fn name(
    connection: &EngineConnection,
    owner: Owner,
    config: &ContainerConfig,
    image_paths: &[String],
    body: &mut ContainerCreateBody,
) -> Result<Vec<String>, RuntimeError> {
    let mounts = body.host_config.get_or_insert_default().mounts.get_or_insert_default();
    let container_labels = body.labels.get_or_insert_default();
    // Only jobs have no service name.
    if config.exposed.is_none() {
        container_labels.insert(labels::ANONYMOUS_VOLUMES.to_owned(), labels::TEMPORARY.to_owned());
        return Ok(Vec::new());
    }
    let is_bound =
        |path: &String| config.container.mounts.iter().any(|one| Path::new(&one.target) == Path::new(path));
    for path in image_paths.iter().filter(|path| path.starts_with('/') && !is_bound(path)) {
        if mounts.iter().all(|mount| mount.target.as_deref().map(Path::new) != Some(Path::new(path))) {
            mounts.push(Mount {
                typ: Some(MountType::VOLUME),
                target: Some(path.clone()),
                ..Mount::default()
            });
        }
    }
    let is_unnamed = |mount: &&mut Mount| mount.typ == Some(MountType::VOLUME) && mount.source.is_none();
    let unnamed: Vec<_> = mounts.iter_mut().filter(is_unnamed).collect();
    if unnamed.is_empty() {
        return Ok(Vec::new());
    }
    // A recovery changes the IDs in labels and derived names. Each source overrides the ones before it.
    let identity = &config.identity;
    let mut earlier = earlier_volumes(connection, labels::replica_filter(owner, identity)).await?;
    earlier.extend(config.anonymous_volumes.iter().map(|(path, name)| (path.into(), name.clone())));
    if identity.attempt > 1 {
        earlier.extend(earlier_volumes(connection, labels::filter(owner, Some(identity.instance))).await?);
    }
    let scope = VolumeScope {
        node: owner.node,
        service: identity.service,
        service_name: &identity.service_name,
        slot: identity.slot,
        generation: config.container.volume_generation(identity.generation),
    };
    let mut names = Vec::new();
    for mount in unnamed {
        let target = mount.target.as_deref().unwrap_or_default();
        names.push(earlier.remove(Path::new(target)).unwrap_or_else(|| scope.name(target)));
        mount.source = names.last().cloned();
        labels::write_owner(
            mount.volume_options.get_or_insert_default().labels.get_or_insert_default(),
            owner,
        );
    }
    container_labels.insert(labels::ANONYMOUS_VOLUMES.to_owned(), names.join(","));
    Ok(names)
}

/// The volumes of the latest container with these labels, by path. Those from before version 0.4 have random names.
async fn earlier_volumes(
    connection: &EngineConnection,
    labels: Vec<String>,
) -> Result<BTreeMap<PathBuf, String>, RuntimeError> {
    // A user's container can inherit the labels through `docker commit`.
    let filters =
        HashMap::from([("label".to_owned(), labels), ("name".to_owned(), vec!["skein-".to_owned()])]);
    let options = ListContainersOptions { all: true, limit: Some(1), filters: Some(filters), size: false };
    let listed = connection.read("list", |docker| async move { docker.list_containers(Some(options)).await });
    let mounts = listed.await?.into_iter().filter_map(|one| one.mounts).flatten();
    Ok(mounts.filter_map(|mount| Some((mount.destination?.into(), mount.name?))).collect())
}

/// A directory with a file for each anonymous volume. The file is empty until the volume is known to be worth keeping,
/// and dates from the creation of its first container. All methods block.
#[derive(Debug, Clone)]
pub(crate) struct VolumeLedger(pub PathBuf);

/// The content of an entry whose volume has data, or was mounted by name. Version 0.4 also wrote times.
const ADOPTED: &str = "adopted";

impl VolumeLedger {
    /// Records that a container mounts the volume.
    pub fn record_use(&self, name: &str, is_anonymous: bool) -> io::Result<()> {
        let path = self.0.join(name);
        match (fs::read_to_string(&path).ok().as_deref(), is_anonymous) {
            (Some(ADOPTED), _) | (Some(""), true) | (None, false) => Ok(()),
            (Some(_), false) => skein_os::durable_file::replace(&self.0, name, ADOPTED.as_bytes()),
            (_, true) => fs::create_dir_all(&self.0).and_then(|()| fs::write(path, "")),
        }
    }

    /// Whether a container has written a file, a directory or a symbolic link to the volume with this content.
    pub fn has_data(&self, name: &str, content: &Path) -> io::Result<bool> {
        let time = |seconds: i64, nanos: i64| {
            Timestamp::default()
                + Duration::new(seconds.try_into().unwrap_or(0), nanos.try_into().unwrap_or(0))
        };
        let modified = |file: &fs::Metadata| time(file.mtime(), file.mtime_nsec());
        let copy = InitialCopy {
            // The engine changes the parent directory only when it creates the volume.
            began: modified(&content.parent().unwrap_or(content).metadata()?),
            ended: self.0.join(name).metadata().ok().as_ref().map(modified),
        };
        let times = |file: &fs::Metadata| {
            let created = file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            FileTimes {
                // Some file systems report 0 for an unknown time.
                created: created.filter(|age| !age.is_zero()).map(|age| Timestamp::default() + age),
                modified: modified(file),
                inode_changed: time(file.ctime(), file.ctime_nsec()),
            }
        };
        let mut open = vec![(content.to_owned(), times(&content.metadata()?))];
        while let Some((directory, around)) = open.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let file = entry.metadata()?;
                let is_written = if file.is_dir() {
                    open.push((entry.path(), times(&file)));
                    copy.precedes_creation(times(&file))
                } else {
                    (file.is_file() || file.is_symlink()) && copy.precedes_write(times(&file), around)
                };
                if is_written {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Updates an entry, and returns whether its volume should be deleted. `None` = the engine no longer has it.
    pub fn is_garbage(&self, name: &str, volume: Option<&VolumeView>) -> io::Result<bool> {
        let path = self.0.join(name);
        let Some(volume) = volume else { return fs::remove_file(path).map(|()| false) };
        if !fs::read_to_string(&path)?.is_empty() || !volume.users.is_empty() {
            return Ok(false);
        }
        // A volume that cannot be read may have data.
        if volume.mounts.is_none()
            && !volume.origin.starts_with(labels::AGENT_ORIGIN)
            && self.has_data(name, &volume.folder).is_ok_and(|has_data| !has_data)
        {
            return Ok(true);
        }
        fs::write(path, ADOPTED).map(|()| false)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    /// Returns whether the volume is deleted when its container is gone.
    fn is_deleted(modified: SystemTime, uses: &[bool], origin: &str) -> bool {
        let root = tempfile::tempdir().unwrap();
        let (ledger, directory) =
            (VolumeLedger(root.path().join("ledger")), root.path().join("volume/_data"));
        fs::create_dir_all(directory.join("base")).unwrap();
        fs::File::create(directory.join("base/rows")).unwrap().set_modified(modified).unwrap();
        uses.iter().for_each(|is_anonymous| ledger.record_use("v", *is_anonymous).unwrap());
        let (name, users) = ("v".to_owned(), Vec::new());
        let volume = VolumeView {
            name,
            folder: directory,
            created_at: None,
            mounts: None,
            owner: None,
            origin: origin.to_owned(),
            moved_from: None,
            users,
        };
        ledger.is_garbage("v", Some(&volume)).unwrap()
    }

    #[test]
    fn only_written_volumes_are_retained() {
        assert!(is_deleted(SystemTime::UNIX_EPOCH, &[true], ""), "the file is from the image");
        assert!(!is_deleted(SystemTime::now() + Duration::from_hours(1), &[true], ""));
    }

    #[test]
    fn what_a_container_creates_immediately_is_data() {
        let unpack = |path| fs::File::create(path)?.set_modified(SystemTime::UNIX_EPOCH);
        let link = |path| std::os::unix::fs::symlink("/releases/7", path);
        let writers: [fn(PathBuf) -> io::Result<()>; 3] = [unpack, link, fs::create_dir];
        for write in writers {
            let root = tempfile::tempdir().unwrap();
            let (ledger, directory) = (VolumeLedger(root.path().join("ledger")), root.path().join("v/_data"));
            fs::create_dir_all(&directory).unwrap();
            unpack(directory.join("from-image")).unwrap();
            ledger.record_use("v", true).unwrap();
            assert!(!ledger.has_data("v", &directory).unwrap());
            // The kernel's file times advance in ticks.
            let recorded = ledger.0.join("v").metadata().unwrap().modified().unwrap();
            let probe = root.path().join("probe");
            let now = || {
                fs::write(&probe, "1").unwrap();
                probe.metadata().unwrap().modified().unwrap()
            };
            while now() <= recorded + Duration::from_millis(20) {
                std::thread::yield_now();
            }
            write(directory.join("new")).unwrap();
            ledger.record_use("v", true).unwrap();
            assert!(ledger.has_data("v", &directory).unwrap());
        }
    }

    #[test]
    fn a_copy_from_another_node_is_retained() {
        assert!(!is_deleted(SystemTime::UNIX_EPOCH, &[true], "agent-01"));
    }

    #[test]
    fn a_volume_that_was_mounted_by_name_is_retained() {
        assert!(!is_deleted(SystemTime::UNIX_EPOCH, &[true, false, true], ""));
    }
}
