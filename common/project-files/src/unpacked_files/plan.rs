//! Decides what a deployment changes in a directory that containers write to. `docs/reference/projects.md` has the rules.
//!
//! Invariant: a file is replaced or removed only if a deployment put it there, or if the user has emptied it to resolve
//! a conflict.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    path::Path,
};

use super::{
    record::{PathState, Record},
    version::{Entries, Entry, parents},
};
use crate::{
    database_files::{JOURNALS, is_database, without_journal_suffix},
    ignore_rules::{IgnoreMatcher, IgnoredGroup, PLACEHOLDERS},
    packed_files::{CheckoutDetails, ROOT},
};

/// Ignored directories that every checkout generates from its sources, and that must match them.
const BUILD_OUTPUT: [&str; 10] = [
    ".next",
    ".nuxt",
    ".output",
    ".venv",
    "__pycache__",
    "build",
    "dist",
    "node_modules",
    "target",
    "vendor",
];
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
    rules: [IgnoreMatcher<'a>; 2],
    /// The directories in which a container has changed a file that is not ignored.
    written: BTreeSet<&'a OsStr>,
    /// The project has changed such a file too, so its copy of these directories has another history.
    has_diverged: bool,
    removed: BTreeSet<&'a OsStr>,
    /// Source files come first, because their conflicts need action.
    conflicts: BTreeSet<(bool, OsString)>,
    after: Record,
}

pub(super) fn plan(
    before: &Record,
    wanted: &Entries,
    checkout: &CheckoutDetails,
    found: &BTreeMap<OsString, PathState>,
) -> Plan {
    let rules = &checkout.rules;
    let latest = if rules.exist() { rules } else { &before.rules };
    let mut planner = Planner {
        before,
        wanted,
        checkout,
        found,
        rules: [rules.matcher(), before.rules.matcher()],
        written: BTreeSet::new(),
        has_diverged: false,
        removed: BTreeSet::new(),
        conflicts: BTreeSet::new(),
        after: Record { reference: None, rules: latest.clone(), disputed: BTreeMap::new(), ..before.clone() },
    };
    planner.find_writes();
    planner.find_disputes();
    planner.remove();
    planner.write();
    if !before.files.iter().any(|file| is_content(&file)) && wanted.iter().any(|file| is_content(&file)) {
        planner.after.origin = planner.after.origin.take().or_else(|| checkout.origin.clone());
    }
    if planner.after.origin.is_some() && !planner.after.is_foreign(checkout) {
        let files = wanted.iter().filter(is_content).filter(|(path, _)| !is_build_output(path));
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

fn is_build_output(path: &OsStr) -> bool {
    Path::new(path).iter().any(|name| BUILD_OUTPUT.iter().any(|one| name == *one))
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

    /// Whether this is a database or its journal, and a container has written another one of these files.
    fn has_written_companion(&self, path: &OsStr) -> bool {
        let Some(path) = path.to_str() else { return false };
        let database = without_journal_suffix(path);
        let mut files = JOURNALS.iter().chain([&""]).map(|suffix| format!("{database}{suffix}"));
        files.any(|file| file != path && matches!(self.state(file.as_ref()), PathState::Written { .. }))
    }

    /// Whether this is an ignored database of a server or its journal, and the checkout is on another computer.
    fn is_database_of_origin(&self, path: &OsStr) -> bool {
        let Some(database) = path.to_str().map(without_journal_suffix).map(OsStr::new) else { return false };
        self.before.is_foreign(self.checkout)
            && is_database(database.as_ref())
            && self.old(database).is_some_and(|old| !old.is_directory())
            && self.group(database, false).is_some()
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
        let conflict = match self.group(path, entry.is_directory()).filter(|one| self.is_data(one)) {
            Some(IgnoredGroup::Directory(data) | IgnoredGroup::Content(data)) => Some((true, data)),
            Some(IgnoredGroup::Files(_)) => Some((true, path.to_owned())),
            None if self.has_written_companion(path) || self.is_database_of_origin(path) => {
                Some((true, path.to_owned()))
            }
            None => (parents(path).filter(|one| self.has_diverged && self.written.contains(one)).last())
                .map(|directory| (false, directory.to_owned())),
        };
        conflict.map(|conflict| self.conflicts.insert(conflict)).is_some()
    }

    /// The directories that this checkout has no copy of, so that the absence of a file means nothing.
    fn absent_directories(&self) -> BTreeSet<&'a OsStr> {
        let filled: BTreeSet<_> =
            self.wanted.iter().filter(is_content).flat_map(|(path, _)| parents(path)).collect();
        let written: BTreeSet<_> =
            self.written.iter().flat_map(|path| parents(path).chain([*path])).collect();
        let mut balances = BTreeMap::<_, i64>::from([(OsStr::new(ROOT), 0)]);
        for (path, _) in self.before.files.iter().filter(is_content) {
            let stays = self.wanted.contains_key(path);
            if stays || !(self.before.retained.contains(path) || self.group(path, false).is_some()) {
                parents(path).for_each(|one| *balances.entry(one).or_default() += if stays { 1 } else { -1 });
            }
        }
        balances.retain(|directory, balance| {
            // Git removes a source directory together with its last file, but a server also has untracked ones.
            let is_removed = self.after.rules.exist()
                && !self.before.is_handover(self.checkout)
                && *directory != ROOT
                && !self.wanted.get(*directory).is_some_and(Entry::is_directory);
            (!filled.contains(directory) && !is_removed) || (*balance < 0 && written.contains(directory))
        });
        balances.into_keys().collect()
    }

    fn remove(&mut self) {
        let (absent, mut occupied) = (self.absent_directories(), BTreeSet::new());
        for (path, state) in self.found.iter().rev() {
            let gone =
                self.old(path).filter(|old| self.wanted.get(path).is_none_or(|new| new.kind != old.kind));
            let is_removed = gone.is_some_and(|old| {
                let is_untouched = match state {
                    PathState::Directory => old.is_directory() && !occupied.contains(path.as_os_str()),
                    _ => matches!(state, PathState::Unpacked { .. }),
                };
                is_untouched && !self.retains(path, old, &absent) && !self.withholds(path, old)
            });
            if is_removed {
                self.removed.insert(path);
                self.after.pending.push((path.clone(), None));
            } else {
                occupied.extend(parents(path).next());
            }
        }
    }

    fn retains(&mut self, path: &OsStr, old: &Entry, absent: &BTreeSet<&OsStr>) -> bool {
        let is_expected =
            self.before.retained.contains(path) || self.group(path, old.is_directory()).is_some();
        // Data in one subdirectory says nothing about another one that the checkout has.
        let nearest = parents(path).find(|one| self.wanted.contains_key(*one)).unwrap_or_default();
        let applies =
            |one: &&OsStr| absent.contains(one) && (one.len() >= nearest.len() || self.written.contains(one));
        let directory = [path].into_iter().chain(parents(path)).filter(applies).last();
        // Git has no empty directories, so a clone lacks one that was created for a container.
        let is_prepared = old.is_directory() && !self.wanted.contains_key(path) && {
            let start = Path::new(path).join("").into_os_string();
            !self
                .before
                .files
                .range(start..)
                .next()
                .is_some_and(|(next, _)| Path::new(next).starts_with(path))
        };
        // The first other checkout cannot tell a deleted file from one that the server did not track. The server's own
        // checkout loses a database when the user moves the stale copy away.
        let is_moved_database = || {
            // An old journal would corrupt the checkout's database.
            let database = path.to_str().map(without_journal_suffix).unwrap_or_default();
            is_database(path.as_ref()) && !self.wanted.contains_key(OsStr::new(database))
        };
        let may_be_untracked = !old.is_directory()
            && !self.wanted.contains_key(path)
            && (self.before.is_handover(self.checkout)
                || (self.before.origin.is_some() && is_moved_database()));
        let directory = directory.or_else(|| may_be_untracked.then_some(path));
        let retains = is_expected || is_prepared || directory.is_some() || path == ROOT;
        if retains && !old.is_directory() {
            self.after.retained.insert(path.to_owned());
            self.conflicts.extend(directory.filter(|_| !is_expected).map(|one| (true, one.to_owned())));
        }
        retains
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
