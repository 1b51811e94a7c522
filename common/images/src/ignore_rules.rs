//! The `.gitignore` files that apply to a mounted path. They travel with its files, because a node must also classify
//! the paths that this checkout does not have.

use std::{
    cell::OnceCell,
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use serde::{Deserialize, Serialize};

const FILE: &str = ".gitignore";
/// A name that only a pattern such as `data/*` matches.
const ANY_NAME: &str = "\u{1}";

/// All paths are relative to the top of the repository.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct IgnoreRules {
    mount: OsString,
    /// The patterns of each directory.
    files: BTreeMap<OsString, String>,
}

/// Ignored paths that become data together. Paths are those in the archives.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum IgnoredGroup {
    Directory(OsString),
    /// The ignored part of a directory with a pattern such as `data/*`.
    Content(OsString),
    /// Files whose names start alike, such as `app.db` and `app.db-wal`.
    Files(OsString),
}

/// Patterns are compiled on first use, because most files in a tree such as `node_modules` never apply.
pub(crate) struct IgnoreMatcher<'a> {
    mount: &'a Path,
    files: BTreeMap<&'a Path, (&'a str, OnceCell<Gitignore>)>,
}

impl IgnoreRules {
    /// Reads the rules above `root`, and those among `paths`, which are relative to it.
    pub(crate) fn read<'a>(
        project: &Path,
        root: &Path,
        paths: impl Iterator<Item = &'a PathBuf>,
    ) -> io::Result<Self> {
        let mut repository = root.ancestors().find(|directory| directory.join(".git").exists());
        // A repository that ignores the whole project, such as one for a home directory, says nothing about it.
        if let Some((top, inside)) = repository.and_then(|top| Some((top, project.strip_prefix(top).ok()?)))
            && Self::above(top, inside)?.matcher().group("project".as_ref(), true).is_some()
        {
            repository = None;
        }
        let top = repository.unwrap_or(if root.starts_with(project) { project } else { root });
        let mount = root.strip_prefix(top).map_err(io::Error::other)?;
        let mut rules = Self::above(top, mount)?;
        for path in paths.filter(|path| path.ends_with(FILE)) {
            rules.add(top, mount.join(path).parent().unwrap_or(mount))?;
        }
        if repository.is_some() {
            rules.files.entry(OsString::new()).or_default();
        }
        Ok(rules)
    }

    fn above(top: &Path, mount: &Path) -> io::Result<Self> {
        let mut rules = Self { mount: mount.into(), files: BTreeMap::new() };
        mount.ancestors().skip(1).try_for_each(|directory| rules.add(top, directory))?;
        Ok(rules)
    }

    fn add(&mut self, top: &Path, directory: &Path) -> io::Result<()> {
        let file = top.join(directory).join(FILE);
        if file.is_file() {
            self.files.insert(directory.into(), String::from_utf8_lossy(&fs::read(file)?).into_owned());
        }
        Ok(())
    }

    /// Whether the project uses Git, so that a path which is not ignored is meant to be source.
    pub(crate) fn exist(&self) -> bool {
        !self.files.is_empty()
    }

    pub(crate) fn matcher(&self) -> IgnoreMatcher<'_> {
        let files = self.files.iter().map(|(path, text)| (Path::new(path), (text.as_str(), OnceCell::new())));
        IgnoreMatcher { mount: self.mount.as_ref(), files: files.collect() }
    }
}

impl IgnoreMatcher<'_> {
    /// `None` = the path is not ignored. Its first component stands for the mounted path.
    pub(crate) fn group(&self, path: &OsStr, is_directory: bool) -> Option<IgnoredGroup> {
        let mut names = Path::new(path).iter();
        let (mut own, mut full) = (PathBuf::from(names.next()?), self.mount.to_owned());
        let is_file = !is_directory && own == path;
        if full.ancestors().any(|above| self.matches(above, !is_file || above != full)) {
            return Some(IgnoredGroup::Directory(own.into()));
        }
        for name in names {
            let is_file = !is_directory && own.join(name) == path;
            if self.matches(&full.join(name), !is_file) {
                return Some(if self.matches(&full.join(ANY_NAME), false) {
                    IgnoredGroup::Content(own.into())
                } else if is_file {
                    IgnoredGroup::Files(own.join(stem(name)).into())
                } else {
                    IgnoredGroup::Directory(own.join(name).into())
                });
            }
            own.push(name);
            full.push(name);
        }
        None
    }

    /// The nearest file with a matching pattern decides.
    fn matches(&self, path: &Path, is_directory: bool) -> bool {
        let verdict = path.ancestors().skip(1).find_map(|directory| {
            let (text, compiled) = self.files.get(directory)?;
            let relative = path.strip_prefix(directory).ok()?;
            let found = compiled.get_or_init(|| compile(text)).matched(relative, is_directory);
            (!found.is_none()).then(|| found.is_ignore())
        });
        verdict.unwrap_or(false)
    }
}

fn compile(text: &str) -> Gitignore {
    let mut patterns = GitignoreBuilder::new(".");
    for line in text.trim_start_matches('\u{feff}').lines() {
        // Git also skips an invalid pattern.
        let _ = patterns.add_line(None, line);
    }
    patterns.build().unwrap_or_else(|_| Gitignore::empty())
}

fn stem(name: &OsStr) -> &OsStr {
    let name = name.as_bytes();
    let end = name.iter().skip(1).position(|byte| b".-".contains(byte));
    OsStr::from_bytes(end.map_or(name, |end| &name[..=end]))
}
