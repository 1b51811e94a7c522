//! Finds out what containers have done to a copy of a project's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use skein_images::if_exists;

use super::{
    place::{MARK_NANOS, PARTIAL, Place, mark},
    record::PathState,
    version::{Entries, Entry, Version, parents},
};
use crate::packed_files::ROOT;

/// In each directory. More of a container's own files are no further evidence, and there can be millions.
const MAX_OTHER_FILES: usize = 10_000;

/// Whether any file at or below `root` has content. The engine creates empty ones as mount points.
fn has_file(root: &Path) -> io::Result<bool> {
    has_entry(root, |_, found| found.len() > 0)
}

/// Whether anything at or below `root` that is not a directory passes the test.
pub(super) fn has_entry(root: &Path, mut test: impl FnMut(&Path, &Metadata) -> bool) -> io::Result<bool> {
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        let Some(found) = if_exists(fs::symlink_metadata(&path))? else { continue };
        if found.is_dir() {
            open.extend(
                if_exists(fs::read_dir(path))?.into_iter().flatten().flatten().map(|child| child.path()),
            );
        } else if !path.ends_with(PARTIAL) && test(&path, &found) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the state of the paths that exist, and adds the unpacked files to `known` that a lost record would list.
pub(super) fn survey(
    root: &Path,
    known: &mut Entries,
    version: &Version<'_>,
) -> io::Result<BTreeMap<OsString, PathState>> {
    let paths = known.keys().chain(version.entries.keys()).map(OsString::as_os_str);
    let relevant: BTreeSet<_> = paths.flat_map(|path| parents(path).chain([path])).collect();
    let (mut states, mut recognized) = (BTreeMap::new(), Entries::new());
    let mut open = vec![(PathBuf::from(ROOT), root.to_owned())];
    let rules = version.checkout.rules.exist().then(|| version.checkout.rules.matcher());
    let tracked = version.tracked();
    while let Some((path, real)) = open.pop() {
        let Some(found) = if_exists(fs::symlink_metadata(&real))? else { continue };
        let key = path.as_os_str();
        let state = if !found.is_dir() {
            if known.is_empty() && MARK_NANOS.contains(&found.mtime_nsec()) {
                recognized.extend(recognize(root, key, &found)?.map(|entry| (key.to_owned(), entry)));
            }
            let is_source = || {
                tracked.contains(key) || rules.as_ref().is_some_and(|rules| rules.group(key, false).is_none())
            };
            state_of_file(root, key, &found, known.get(key).or(recognized.get(key)), version, is_source)?
        } else if relevant.contains(key) {
            let mut others = 0;
            for child in if_exists(fs::read_dir(&real))?.into_iter().flatten() {
                let name = child?.file_name();
                let is_relevant = relevant.contains(path.join(&name).as_os_str());
                others += usize::from(!is_relevant);
                if name != PARTIAL && (is_relevant || others <= MAX_OTHER_FILES) {
                    open.push((path.join(&name), real.join(name)));
                }
            }
            PathState::Directory
        } else if has_file(&real)? {
            PathState::WrittenDirectory
        } else {
            PathState::Directory
        };
        states.insert(path.into(), state);
    }
    known.extend(recognized);
    Ok(states)
}

fn recognize(root: &Path, path: &OsStr, found: &Metadata) -> io::Result<Option<Entry>> {
    Ok(Place::find(root, path)?.and_then(|place| {
        let digest = place.digest().filter(|digest| mark(digest) == found.mtime_nsec())?;
        Some(Entry {
            kind: place.kind()?,
            mode: found.mode() & 0o7777,
            owner: (found.uid(), found.gid()),
            digest,
        })
    }))
}

fn state_of_file(
    root: &Path,
    path: &OsStr,
    found: &Metadata,
    old: Option<&Entry>,
    version: &Version<'_>,
    is_source: impl FnOnce() -> bool,
) -> io::Result<PathState> {
    let new = version.entries.get(path);
    let has_mark = |entry: Option<&Entry>| entry.is_some_and(|one| mark(&one.digest) == found.mtime_nsec());
    let is_unchanged = old.zip(new).is_some_and(|(old, new)| old.has_content_of(new) && old.mode == new.mode);
    if is_unchanged && has_mark(old) {
        return Ok(PathState::Unpacked { is_current: true });
    }
    // Some programs restore the time of a file that they have changed, so the content decides before any change.
    let has_new_size = version.contents.get(path).is_some_and(|content| content.size == found.len());
    // An import or a `touch` leaves a source file without its mark.
    let may_be_unmarked = !is_unchanged && old.and(new).is_some() && found.len() > 0 && is_source();
    let place = if !is_unchanged && (has_mark(old) || has_new_size || may_be_unmarked) {
        Place::find(root, path)?
    } else {
        None
    };
    let content = place.and_then(|place| place.kind().zip(place.digest()));
    let equals =
        |entry: Option<&Entry>| entry.is_some_and(|one| content == Some((one.kind, one.digest.clone())));
    let is_current = equals(new);
    Ok(
        if [old, new].into_iter().any(|entry| has_mark(entry) && equals(entry))
            || (may_be_unmarked && equals(old))
        {
            PathState::Unpacked { is_current }
        } else if found.len() == 0 {
            PathState::Empty { is_current }
        } else {
            PathState::Written { is_current }
        },
    )
}
