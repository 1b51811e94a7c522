//! Decides what a deployment changes in a directory that containers write to. `docs/reference/projects.md` has the rules.
//!
//! Invariant: a file is replaced or removed only if a deployment put it there, or if the user has emptied it to resolve
//! a conflict. It is removed only if Git tracked it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use super::{
    record::{PathState, Record},
    version::{Entries, Entry, Version, parents},
};
use crate::{
    ignore_rules::{IgnoreMatcher, IgnoredGroup, PLACEHOLDERS},
    packed_files::{CheckoutDetails, ROOT},
};

/// Reports are replicated, so they name only a few paths.
const MAX_CONFLICTS: usize = 5;

pub(super) struct Plan {
    /// Its `pending` lists the changes in order.
    pub record: Record,
    /// Whether unpacking the version on another node would give other files.
    pub holds_data: bool,
}

struct Planner<'a> {
    before: &'a Record,
    wanted: &'a Entries,
    checkout: &'a CheckoutDetails,
    found: &'a BTreeMap<OsString, PathState>,
    /// The files that Git tracks or has deleted, and the directories around them. No ignore rule applies to them.
    source: BTreeSet<&'a OsStr>,
    rules: [IgnoreMatcher<'a>; 2],
    /// The directories in which a container has changed a file that is not ignored.
    written: BTreeSet<&'a OsStr>,
    /// The project has changed such a file too, so its copy of these directories has another history.
    has_diverged: bool,
    /// The directories in which Git has deleted a file that a container has changed. The others may be its data too.
    in_use: BTreeSet<&'a OsStr>,
    /// The files whose next version could be corrupted by a journal of the current one.
    journaled: BTreeSet<&'a OsStr>,
    removed: BTreeSet<&'a OsStr>,
    /// Source files come first, because their conflicts need action.
    conflicts: BTreeSet<(bool, OsString)>,
    after: Record,
}

pub(super) fn plan(
    before: &Record,
    version: &Version<'_>,
    found: &BTreeMap<OsString, PathState>,
    format: impl Fn(&OsStr) -> Option<[u8; 4]>,
) -> Plan {
    let (wanted, checkout, tracked) = (&version.entries, &version.checkout, version.tracked());
    let (rules, matcher) = (&checkout.rules, checkout.rules.matcher());
    // After `git rm --cached`, a file is ignored instead of deleted.
    let deleted = before.tracked.iter().map(OsString::as_os_str).filter(|path| {
        !checkout.tracked.is_empty()
            && wanted.get(*path).is_none_or(Entry::is_directory)
            && matcher.group(path, false).is_none()
    });
    let source =
        deleted.chain(tracked.iter().copied()).flat_map(|path| parents(path).chain([path])).collect();
    let latest = if rules.exist() { rules } else { &before.rules };
    let mut planner = Planner {
        before,
        wanted,
        checkout,
        found,
        source,
        rules: [matcher, before.rules.matcher()],
        written: BTreeSet::new(),
        has_diverged: false,
        in_use: BTreeSet::new(),
        journaled: BTreeSet::new(),
        removed: BTreeSet::new(),
        conflicts: BTreeSet::new(),
        after: Record { reference: None, rules: latest.clone(), disputed: BTreeMap::new(), ..before.clone() },
    };
    planner.find_writes();
    planner.find_disputes();
    planner.find_journals(format);
    planner.remove();
    planner.write();
    planner
        .after
        .tracked
        .retain(|path| before.files.contains_key(path) && wanted.get(path).is_none_or(Entry::is_directory));
    planner.after.tracked.extend(tracked.iter().map(|path| (*path).to_owned()));
    if !before.files.iter().any(|file| is_content(&file)) && wanted.iter().any(|file| is_content(&file)) {
        planner.after.origin = planner.after.origin.take().or_else(|| checkout.origin.clone());
    }
    if planner.after.origin.is_some() && !planner.after.is_foreign(checkout) {
        let files = wanted.iter().filter(is_content);
        let groups: Vec<_> = files.filter_map(|(path, _)| planner.group(path, false)).collect();
        planner.after.imported.extend(groups);
    }
    // No other checkout has the content of an ignored mount, or the ignored directories of a server. Those of other
    // computers are build output.
    let is_imported = wanted.iter().filter(is_content).any(|(path, _)| {
        matches!(planner.group(path, false), Some(IgnoredGroup::Directory(top) | IgnoredGroup::Content(top))
            if top == ROOT || planner.after.origin.is_some())
    });
    let Planner { mut after, written, conflicts, .. } = planner;
    let holds_data = is_imported
        || !written.is_empty()
        || !after.data.is_empty()
        || conflicts.iter().any(|(is_data, _)| *is_data)
        || after.retained.iter().any(|path| !wanted.contains_key(path));
    // Names of individual files, such as logs, would accumulate.
    after.data.retain(|group| !matches!(group, IgnoredGroup::Files(_)));
    let relative =
        |(_, path): &(_, OsString)| Some(Path::new(path).strip_prefix(ROOT).ok()?.display().to_string());
    after.conflicts = conflicts.iter().filter_map(relative).take(MAX_CONFLICTS).collect();
    Plan { record: after, holds_data }
}

fn is_content((path, entry): &(&OsString, &Entry)) -> bool {
    !entry.is_directory() && !PLACEHOLDERS.iter().any(|name| Path::new(path).ends_with(name))
}

/// `a/b` and `a/b.db` for `a/b.db-wal`.
fn shorter_names(path: &OsStr) -> impl Iterator<Item = &OsStr> {
    let bytes = path.as_bytes();
    let in_name = (0..bytes.len()).rev().take_while(|end| bytes[*end] != b'/');
    in_name.filter(|end| bytes[*end].is_ascii_punctuation()).map(|end| OsStr::from_bytes(&bytes[..end]))
}

impl<'a> Planner<'a> {
    fn state(&self, path: &OsStr) -> PathState {
        self.found.get(path).copied().filter(|_| !self.removed.contains(path)).unwrap_or(PathState::Missing)
    }

    fn old(&self, path: &OsStr) -> Option<&'a Entry> {
        self.before.files.get(path).filter(|_| !self.removed.contains(path))
    }

    /// A directory with data stays ignored, whatever the rules of this checkout are.
    fn group(&self, path: &OsStr, is_directory: bool) -> Option<IgnoredGroup> {
        if self.source.contains(path) {
            return None;
        }
        let mut around = parents(path).chain([path]).map(|one| IgnoredGroup::Directory(one.to_owned()));
        let data = around.find(|group| self.after.data.contains(group));
        data.or_else(|| self.rules.iter().find_map(|rules| rules.group(path, is_directory)))
    }

    fn find_writes(&mut self) {
        let deleted = self.before.files.keys().filter(|path| !self.found.contains_key(*path));
        for path in self.found.keys().chain(deleted).collect::<Vec<_>>() {
            let is_directory = match self.state(path) {
                PathState::Unpacked { .. } => continue,
                PathState::WrittenDirectory => true,
                PathState::Written { .. } => false,
                _ if self.old(path).is_some_and(|old| !old.is_directory()) => false,
                _ => continue,
            };
            match self.group(path, is_directory) {
                Some(group) => self.after.data.insert(group),
                None => self.written.insert(parents(path).next().filter(|_| !is_directory).unwrap_or(path)),
            };
        }
        let changed = self.source.iter().copied().filter(|path| {
            !self.wanted.contains_key(*path) && matches!(self.state(path), PathState::Written { .. })
        });
        self.in_use = changed.filter_map(|path| parents(path).next()).collect();
    }

    /// A binary `NAME-wal` that stays although the checkout lacks it may be the journal of a binary `NAME`. One
    /// in the same format is a copy instead.
    fn find_journals(&mut self, format: impl Fn(&OsStr) -> Option<[u8; 4]>) {
        let (found, wanted) = (self.found, self.wanted);
        for path in found.keys().filter(|path| !wanted.contains_key(*path)) {
            for main in shorter_names(path).filter(|main| wanted.contains_key(*main)) {
                let is_outdated = self.state(main) == PathState::Unpacked { is_current: false };
                let differs = || format(main).zip(format(path)).is_some_and(|(own, other)| own != other);
                if is_outdated && !self.is_deleted(path) && differs() {
                    self.journaled.insert(main);
                    self.conflicts.insert((true, path.clone()));
                }
            }
        }
    }

    /// Finds the files that both the project and a container have changed.
    fn find_disputes(&mut self) {
        for (path, new) in self.wanted.iter().filter(|(_, new)| !new.is_directory()) {
            let (state, old) = (self.state(path), self.old(path).filter(|old| !old.is_directory()));
            let diverges = match state {
                _ if self.is_unchanged(path, new) => continue,
                PathState::Written { is_current: false } => true,
                PathState::Empty { is_current: false } => old.is_some(),
                PathState::Missing if old.is_some() => false,
                _ => continue,
            };
            if self.is_resolved(path) {
                self.after.disputed.insert(path.clone(), self.before.disputed[path]);
            } else if self.group(path, false).is_none() {
                self.has_diverged |= diverges;
                self.after.disputed.insert(path.clone(), state);
                self.conflicts.insert((false, path.clone()));
            }
        }
    }

    fn is_unchanged(&self, path: &OsStr, new: &Entry) -> bool {
        self.old(path).is_some_and(|old| old.has_content_of(new)) && !self.before.mixed.contains(path)
    }

    fn is_resolved(&self, path: &OsStr) -> bool {
        let state = self.state(path);
        matches!(state, PathState::Missing | PathState::Empty { .. })
            && self.before.disputed.get(path).is_some_and(|then| *then != state)
    }

    /// Whether a container has written a file whose name extends this one's, or the reverse. A database applies
    /// `NAME-wal` to `NAME`, whichever copy it comes from. A tracked `NAME.template` does not depend on `NAME`.
    fn has_written_companion(&self, path: &OsStr) -> bool {
        let following = self.found.range(path.to_owned()..).map(|(other, _)| other.as_os_str());
        let longer = following
            .take_while(|other| other.as_bytes().starts_with(path.as_bytes()))
            .filter(|other| shorter_names(other).any(|one| one == path));
        let shorter = shorter_names(path).filter(|_| !self.source.contains(path));
        shorter.chain(longer).any(|other| self.state(other) == PathState::Written { is_current: false })
    }

    /// An ignored path that was taken over from a node is data for every other computer, even before a write.
    fn is_data(&self, group: &IgnoredGroup) -> bool {
        let is_mount =
            matches!(group, IgnoredGroup::Directory(top) | IgnoredGroup::Content(top) if top == ROOT);
        self.after.data.contains(group)
            || ((is_mount || self.before.imported.contains(group)) && self.before.is_foreign(self.checkout))
    }

    /// Reports a path that must not change, because it is in data or in a diverged directory.
    fn withholds(&mut self, path: &OsStr, entry: &Entry) -> bool {
        let is_journaled = shorter_names(path).chain([path]).any(|one| self.journaled.contains(one));
        let conflict = match self.group(path, entry.is_directory()).filter(|one| self.is_data(one)) {
            Some(IgnoredGroup::Directory(data) | IgnoredGroup::Content(data)) => Some((true, data)),
            Some(IgnoredGroup::Files(_)) => Some((true, path.to_owned())),
            None if !entry.is_directory() && (is_journaled || self.has_written_companion(path)) => {
                Some((true, path.to_owned()))
            }
            None => (parents(path).filter(|one| self.has_diverged && self.written.contains(one)).last())
                .map(|directory| (false, directory.to_owned())),
        };
        conflict.map(|conflict| self.conflicts.insert(conflict)).is_some()
    }

    fn remove(&mut self) {
        let mut occupied = BTreeSet::new();
        for (path, state) in self.found.iter().rev() {
            let gone =
                self.old(path).filter(|old| self.wanted.get(path).is_none_or(|new| new.kind != old.kind));
            let is_removed = gone.is_some_and(|old| {
                let is_untouched = match state {
                    PathState::Directory => old.is_directory() && !occupied.contains(path.as_os_str()),
                    _ => matches!(state, PathState::Unpacked { .. }),
                };
                is_untouched && !self.retains(path, old) && !self.withholds(path, old)
            });
            if is_removed {
                self.removed.insert(path);
                self.after.retained.remove(path);
                self.after.pending.push((path.clone(), None));
            } else {
                occupied.extend(parents(path).next());
            }
        }
    }

    /// For a path that this checkout lacks. Only Git shows that it was deleted on purpose.
    fn is_deleted(&self, path: &OsStr) -> bool {
        path != ROOT && self.source.contains(path) && parents(path).all(|one| !self.in_use.contains(one))
    }

    /// Whether a path stays although this checkout lacks it.
    fn retains(&mut self, path: &OsStr, old: &Entry) -> bool {
        if self.is_deleted(path) {
            return false;
        }
        if !old.is_directory()
            && self.after.retained.insert(path.to_owned())
            && self.group(path, false).is_none()
        {
            let missing = parents(path).take_while(|one| !self.wanted.contains_key(*one)).last();
            self.conflicts.insert((true, missing.unwrap_or(path).to_owned()));
        }
        true
    }

    fn write(&mut self) {
        let added = self.wanted.keys().filter(|path| self.old(path).is_none() || self.is_resolved(path));
        let needed: BTreeSet<_> = added.flat_map(|path| parents(path)).collect();
        let mut directories = BTreeSet::new();
        for (path, new) in self.wanted {
            let (state, old) = (self.state(path), self.old(path));
            let is_free = match state {
                PathState::Directory if new.is_directory() => {
                    directories.insert(path.as_os_str());
                    self.after.files.insert(path.clone(), new.clone());
                    continue;
                }
                PathState::Unpacked { is_current }
                    if !is_current || old.is_some_and(|old| old.mode != new.mode) =>
                {
                    !new.is_directory()
                }
                PathState::Unpacked { .. }
                | PathState::Empty { is_current: true }
                | PathState::Written { is_current: true } => {
                    self.after.files.insert(path.clone(), new.clone());
                    continue;
                }
                PathState::Missing if needed.contains(path.as_os_str()) => true,
                _ if self.is_unchanged(path, new) => continue,
                PathState::Missing if old.is_none_or(Entry::is_directory) => true,
                _ => !new.is_directory() && self.is_resolved(path),
            };
            if self.withholds(path, new) {
                continue;
            }
            if !is_free || parents(path).next().is_some_and(|parent| !directories.contains(parent)) {
                self.conflicts.insert((false, path.clone()));
                continue;
            }
            directories.extend(new.is_directory().then_some(path.as_os_str()));
            self.after.pending.push((path.clone(), Some(new.clone())));
        }
    }
}
