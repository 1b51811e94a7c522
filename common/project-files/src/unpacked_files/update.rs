//! Carries out the changes of a plan.
//!
//! Invariant: the record lists the changes before the first is made, so that after a crash none of them is taken for a
//! container's. It records them as done only when they are durable.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use skein_images::BlobStore;

use super::{
    place::{MARK_NANOS, Place, changed_concurrently, mark},
    plan::{Plan, plan},
    record::Record,
    removed_files::{TAKEOVER, permanent_place},
    survey::survey,
    version::{Entry, EntryKind, Version, parents},
};
use crate::packed_files::ROOT;

/// More files are synced together with their file system, which is faster unless other programs write much.
const MAX_SYNCED_FILES: usize = 128;

pub(super) struct Update<'a> {
    pub store: &'a BlobStore,
    pub version: Version<'a>,
    pub root: PathBuf,
    /// Where removed files go.
    pub removed: PathBuf,
    /// Whether the copy has files from an interrupted update or a restore, which may not be durable yet.
    pub has_unsynced_files: bool,
}

impl Update<'_> {
    pub fn plan(&self, mut record: Record) -> io::Result<Plan> {
        self.recover(&mut record)?;
        let (wanted, root) = (&self.version.entries, OsStr::new(ROOT));
        let was_lost = record.files.is_empty();
        let found = survey(&self.root, &mut record.files, &self.version)?;
        if was_lost {
            record.retained.extend(record.files.keys().filter(|path| !wanted.contains_key(*path)).cloned());
        }
        let format = |path: &OsStr| Place::find(&self.root, path).ok()??.magic_number();
        let mut plan = plan(&record, &self.version, &found, format);
        // The engine has created the directory of a new volume. It gets an owner unless a container has chosen one.
        if let Some(entry) =
            wanted.get(root).filter(|entry| entry.is_directory() && was_lost && found.len() == 1)
            && fs::symlink_metadata(&self.root)
                .is_ok_and(|own| own.is_dir() && own.uid() == rustix::process::geteuid().as_raw())
        {
            plan.record.pending.insert(0, (root.to_owned(), Some(entry.clone())));
            self.change(&record, root, Some(entry))?;
        }
        Ok(plan)
    }

    /// Records the changes that an interrupted update has made.
    fn recover(&self, record: &mut Record) -> io::Result<()> {
        if !record.pending.is_empty() {
            let paths = record.files.keys().chain(record.pending.iter().map(|(path, _)| path));
            record.mixed.extend(paths.filter(|path| !self.version.entries.contains_key(*path)).cloned());
        }
        for (path, new) in std::mem::take(&mut record.pending) {
            let place = Place::find(&self.root, &path)?.inspect(Place::remove_partial);
            match (new, place.filter(|place| place.found.is_some())) {
                (None, None) => drop(record.files.remove(&path)),
                (Some(new), Some(place)) if place.kind() == Some(new.kind) => {
                    let has_mark = place.nanos() == Some(mark(&new.digest));
                    if new.is_directory() || (has_mark && place.digest().as_ref() == Some(&new.digest)) {
                        // If only the mode was to change, this may still be the old file.
                        let mode = place
                            .found
                            .filter(|_| new.kind == EntryKind::File)
                            .map(|one| one.st_mode & 0o7777);
                        record.disputed.remove(&path);
                        record.files.insert(path, Entry { mode: mode.unwrap_or(new.mode), ..new });
                    } else if has_mark {
                        // After a power failure, a file can have its name and time without its content.
                        place.move_to(&self.removed.join("incomplete").join(&path))?;
                        record.files.remove(&path);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub fn change(&self, record: &Record, path: &OsStr, new: Option<&Entry>) -> io::Result<()> {
        let (place, old) =
            (Place::find(&self.root, path)?.ok_or_else(changed_concurrently)?, record.files.get(path));
        let is_expected = match place.found {
            None => new.is_some(),
            Some(_) if new.or(old).is_some_and(Entry::is_directory) => {
                place.kind() == Some(EntryKind::Directory)
            }
            Some(found) => {
                place.nanos().is_some_and(|nanos| MARK_NANOS.contains(&nanos))
                    || (found.st_size == 0 && record.disputed.contains_key(path))
                    || old.is_some_and(|old| place.digest().as_ref() == Some(&old.digest))
            }
        };
        match new {
            _ if !is_expected => Err(changed_concurrently()),
            Some(new) => {
                // The history may no longer have a version with this content.
                let is_unique = record.retained.contains(path) || record.is_handover(&self.version.checkout);
                if place.found.is_some() && !new.is_directory() && is_unique {
                    let permanent = record.origin.as_ref().and_then(|_| permanent_place(&self.removed, path));
                    place.link_to(&permanent.unwrap_or_else(|| self.removed.join(path)))?;
                }
                let content = &self.version.contents[path];
                place.write(&self.adapt(path, &place, old, new)?, self.store.open(content.layer)?, content)
            }
            None if old.is_some_and(Entry::is_directory) => {
                place.remove_directory();
                Ok(())
            }
            None => place.move_to(&self.removed.join(path)),
        }
    }

    /// Owners differ between checkouts, and many entrypoints change the owner or the mode of their files.
    fn adapt(&self, path: &OsStr, place: &Place<'_>, old: Option<&Entry>, new: &Entry) -> io::Result<Entry> {
        let mut new = new.clone();
        let parent = parents(path).next().and_then(|parent| self.version.entries.get(parent));
        if let Some(found) = place.found.filter(|_| place.kind() == Some(EntryKind::File)) {
            let mode = found.st_mode & 0o7777;
            new.owner = (found.st_uid, found.st_gid);
            new.mode = if old.is_some_and(|old| old.mode != mode) { mode } else { new.mode };
        } else if parent.is_some_and(|parent| parent.owner == new.owner) {
            new.owner = place.owner_of_parent()?;
        }
        Ok(new)
    }

    /// Makes the pending changes, and records them.
    pub fn run(&self, record: &mut Record) -> io::Result<()> {
        let pending = std::mem::take(&mut record.pending);
        for (path, new) in &pending {
            self.change(record, path, new.as_ref()).map_err(|error| {
                let path: PathBuf = Path::new(".").iter().chain(Path::new(path).iter().skip(1)).collect();
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })?;
        }
        for (path, new) in &pending {
            if new.as_ref().is_some_and(Entry::is_directory)
                && let Some(place) = Place::find(&self.root, path)?
            {
                place.set_time(self.version.contents[path].modified)?;
            }
            record.disputed.remove(path);
            record.files.remove(path);
            record.files.extend(new.clone().map(|new| (path.clone(), new)));
        }
        let is_settled =
            |path: &_| self.version.entries.contains_key(path) && !record.disputed.contains_key(path);
        record.mixed.retain(|path| record.files.contains_key(path) && !is_settled(path));
        // The files that a foreign checkout may not change are still those of the origin.
        let checkout = &self.version.checkout;
        let has_withheld = record.is_foreign(checkout) && record.conflicts.iter().any(String::is_empty);
        record.is_handed_over =
            record.is_other_checkout(checkout) && (record.is_handed_over || !has_withheld);
        if !self.sync_individually(&pending)? {
            rustix::fs::syncfs(File::open(self.root.parent().unwrap_or(&self.root))?)?;
        }
        Ok(())
    }

    /// `false` = the whole file system must be synced.
    pub fn sync_individually(&self, changes: &[(OsString, Option<Entry>)]) -> io::Result<bool> {
        if self.has_unsynced_files || changes.len() > MAX_SYNCED_FILES {
            return Ok(false);
        }
        // A new copy also has a new directory around it.
        let mut directories: BTreeSet<_> =
            self.root.ancestors().skip(1).take(2).map(Path::to_owned).collect();
        let all_removed = self.removed.parent().unwrap_or(&self.removed);
        for (path, _) in changes {
            if let Some(place) = Place::find(&self.root, path)?
                && !place.sync()?
            {
                return Ok(false);
            }
            let places = [self.removed.join(path), all_removed.join(TAKEOVER).join(path)];
            for kept in places.iter().filter(|kept| kept.symlink_metadata().is_ok()) {
                let around = kept.ancestors().skip(1).take_while(|one| one.starts_with(all_removed));
                directories.extend(around.map(Path::to_owned));
            }
        }
        for directory in directories {
            let Ok(directory) = File::open(directory) else { return Ok(false) };
            directory.sync_all()?;
        }
        Ok(true)
    }
}
