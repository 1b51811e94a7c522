//! A node's copy of a project's file or directory, and how it is brought to a version.
//!
//! Invariant: an update changes source files and never data, and can be repeated after a crash at any point. `plan`
//! decides which is which.
//!
//! The record of a volume is next to its content. It is thus deleted with the volume, and containers do not see it.

mod place;
mod plan;
mod record;
mod removed_files;
mod survey;
mod update;
mod version;
mod writes;

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, fchown},
    path::{Path, PathBuf},
};

use skein_common::image::ImageManifest;
use skein_images::{BlobStore, if_exists};
use skein_os::clock::now;

use self::{place::PARTIAL, record::Record, update::Update, version::Version};
pub use self::{removed_files::expire_removed_files, version::last_modified, writes::has_written_files};
use crate::{
    ignore_rules::IgnoredGroup,
    packed_files::{ROOT, SINGLE_FILE, VOLUME_RECORD},
};

/// The record in the agent's directory. Version 0.4 also kept those of volumes there.
const RECORD: &str = "record";
/// In the agent's directory: exists once a single file belongs in a volume, and keeps the original.
const MOVED: &str = "moved";
/// Next to the content: the hard link through which a single file is mounted.
const MOUNTED_FILE: &str = "mounted-file";
/// Next to the content: exists if an update has found data.
const HOLDS_DATA: &str = "holds-data";

#[derive(Debug, Clone)]
pub struct ProjectCopy {
    /// The agent's directory for this copy. It has the content unless a volume does.
    pub directory: PathBuf,
    /// The content of the volume.
    pub volume: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnpackedVersion {
    pub reference: String,
    /// Some of the paths that differ from that version, because they may be data.
    pub conflicts: Vec<String>,
}

fn is_file(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_file())
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(directory)?.flatten().all(|child| child.file_name() == PARTIAL))
}

/// A backup can exclude an ignored directory such as `vendor`. No container has deleted it, so it is unpacked again.
fn forget_excluded(record: &mut Record, volume: &Path) {
    let rules = record.rules.matcher();
    record.files.retain(|path, entry| {
        match rules.group(path, entry.is_directory()).filter(|group| !record.data.contains(group)) {
            Some(IgnoredGroup::Directory(top)) => {
                !Path::new(&top).strip_prefix(ROOT).is_ok_and(|top| !volume.join(top).exists())
            }
            _ => true,
        }
    });
}

impl ProjectCopy {
    fn content(&self) -> PathBuf {
        self.volume.clone().unwrap_or_else(|| self.directory.join(ROOT))
    }

    fn save(&self, record: &mut Record) -> io::Result<()> {
        let Some(volume) = &self.volume else { return record.write(&self.directory, RECORD) };
        record.inode = fs::metadata(volume)?.ino();
        record.write(&volume.with_file_name(""), VOLUME_RECORD)
    }

    /// Returns an empty record if none describes this content.
    fn load(&self) -> io::Result<Record> {
        let own = self.directory.join(RECORD);
        let Some(volume) = &self.volume else {
            return Ok(Record::read(&own)?.filter(|_| self.content().exists()).unwrap_or_default());
        };
        let (inode, is_empty) = (fs::metadata(volume)?.ino(), is_empty(volume)?);
        if let Some(mut restored) = Record::read(&volume.join(VOLUME_RECORD))? {
            forget_excluded(&mut restored, volume);
            self.save(&mut Record { reference: None, ..restored })?;
            fs::remove_file(volume.join(VOLUME_RECORD))?;
            File::open(volume)?.sync_all()?;
        } else if !volume.with_file_name(VOLUME_RECORD).exists()
            && let Some(mut old) = Record::read(&own)?.filter(|old| old.inode == inode && !is_empty)
        {
            self.save(&mut old)?;
        }
        let record = Record::read(&volume.with_file_name(VOLUME_RECORD))?;
        Ok(record.filter(|record| record.inode == inode).unwrap_or_default())
    }

    /// `None` = the copy is new, restored or incomplete.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn version(&self) -> io::Result<Option<UnpackedVersion>> {
        let Record { reference, conflicts, .. } = self.load()?;
        Ok(reference.map(|reference| UnpackedVersion { reference, conflicts }))
    }

    /// Brings the copy to a version. Without a manifest, the project does not have the path.
    ///
    /// # Errors
    /// When a layer is missing or invalid, the disk is full, or a container changes an affected file in the meantime.
    pub fn update(
        &self,
        store: &BlobStore,
        reference: &str,
        manifest: Option<&ImageManifest>,
    ) -> io::Result<UnpackedVersion> {
        let (update, mut record) = self.begin(store, manifest)?;
        update.run(&mut record)?;
        record.reference = Some(reference.to_owned());
        self.save(&mut record)?;
        expire_removed_files(&self.content(), now())?;
        Ok(UnpackedVersion { reference: reference.to_owned(), conflicts: record.conflicts })
    }

    fn begin<'a>(
        &self,
        store: &'a BlobStore,
        manifest: Option<&'a ImageManifest>,
    ) -> io::Result<(Update<'a>, Record)> {
        let (version, mut record, content) = (Version::read(store, manifest)?, self.load()?, self.content());
        let wants_file = version.entries.get(OsStr::new(ROOT)).is_some_and(|entry| !entry.is_directory());
        // A volume with content remains a file or a directory, whatever this checkout has at its path.
        let root = match self.volume.as_ref().map(|volume| volume.join(SINGLE_FILE)) {
            Some(file) if is_file(&file) => file,
            Some(file) if wants_file && is_empty(&content)? => {
                record = Record::default();
                file
            }
            _ => content.clone(),
        };
        let has_unsynced_files =
            record.reference.is_none() && root.exists() && (is_file(&root) || !is_empty(&root)?);
        if manifest.is_none() && !root.exists() {
            fs::create_dir(&root)?;
        }
        let removed = removed_files::new_directory(&content, now());
        let update = Update { store, version, root, removed, has_unsynced_files };
        let mut plan = update.plan(record)?;
        update.version.verify(store, plan.record.pending.iter().map(|(path, _)| path))?;
        if plan.holds_data {
            File::create(content.with_file_name(HOLDS_DATA))?;
        }
        self.save(&mut plan.record)?;
        Ok((update, plan.record))
    }

    /// Records the relative paths at which a container has other mounts, before the engine creates them.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn add_mount_points(&self, paths: &[PathBuf]) -> io::Result<()> {
        self.volume.as_ref().map_or(Ok(()), |volume| writes::add_mount_points(volume, paths))
    }

    /// The path to bind; `None` = the volume is mounted as it is.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn bind_source(&self) -> io::Result<Option<PathBuf>> {
        let Some(volume) = &self.volume else { return Ok(Some(self.content())) };
        if !is_file(&volume.join(SINGLE_FILE)) {
            return Ok(None);
        }
        // Inside the volume, a container could replace the file with a link, which the engine would follow.
        let (partial, mounted) = (volume.with_file_name(PARTIAL), volume.with_file_name(MOUNTED_FILE));
        if_exists(fs::remove_file(&partial))?;
        fs::hard_link(volume.join(SINGLE_FILE), &partial)?;
        if !is_file(&partial) {
            return Err(place::changed_concurrently());
        }
        fs::rename(&partial, &mounted)?;
        // A rename does nothing if both names are links to one file.
        if_exists(fs::remove_file(partial))?;
        Ok(Some(mounted))
    }

    /// The single file that is still in the agent's directory, where version 0.4 kept it, although it has a volume.
    #[must_use]
    pub fn file_outside_volume(&self) -> Option<PathBuf> {
        Some(self.directory.join(ROOT)).filter(|file| self.volume.is_some() && is_file(file))
    }

    /// Copies that file into the volume, unless the volume has content. The original stays under another name.
    ///
    /// # Errors
    /// When the disk is full.
    pub fn move_file_into_volume(&self) -> io::Result<()> {
        let Some((old, volume)) = self.file_outside_volume().zip(self.volume.as_ref()) else { return Ok(()) };
        fs::create_dir_all(self.directory.join(MOVED))?;
        File::open(&self.directory)?.sync_all()?;
        if is_empty(volume)? {
            let (partial, found) = (volume.with_file_name(PARTIAL), fs::metadata(&old)?);
            if_exists(fs::remove_file(&partial))?;
            fs::copy(&old, &partial)?;
            let copy = File::open(&partial)?;
            fchown(&copy, Some(found.uid()), Some(found.gid()))?;
            copy.set_modified(found.modified()?)?;
            copy.sync_all()?;
            let record = Record::read(&self.directory.join(RECORD))?.unwrap_or_default();
            self.save(&mut Record { reference: None, ..record })?;
            fs::rename(partial, volume.join(SINGLE_FILE))?;
            File::open(volume)?.sync_all()?;
        }
        fs::rename(&old, self.directory.join(MOVED).join(now().to_string()))
    }

    #[must_use]
    pub fn has_moved_into_volume(&self) -> bool {
        self.directory.join(MOVED).exists()
    }

    /// Deletes a copy in the agent's directory.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn remove(directory: &Path) -> io::Result<()> {
        // The record goes first, so that an interrupted removal is not taken for a complete version.
        if_exists(fs::remove_file(directory.join(RECORD)))?;
        fs::remove_dir_all(directory)
    }
}

#[cfg(test)]
mod tests;
