//! Git's ignore rules for a mounted path. They travel with its files, because a node must also classify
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

use crate::git;

const FILE: &str = ".gitignore";
/// Files that only make Git keep an empty directory.
pub(crate) const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];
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

/// What a checkout says about one of its paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathRole {
    Source,
    /// It or its content is ignored, or it has no content yet.
    Data,
    /// The project does not use Git.
    Unknown,
}

/// # Errors
/// When the ignore rules cannot be read.
pub fn role_of_path(project: &Path, path: &Path) -> io::Result<PathRole> {
    let rules = IgnoreRules::read(project, path, [PathBuf::from(FILE)].iter())?;
    // No pattern applies to a tracked file.
    if path.is_file() && git::tracked_files(path, path)?.is_some_and(|tracked| !tracked.is_empty()) {
        return Ok(PathRole::Source);
    }
    let probe = if path.is_dir() { format!("mount/{ANY_NAME}") } else { "mount".to_owned() };
    Ok(if !has_content(path) || rules.matcher().group(probe.as_ref(), false).is_some() {
        PathRole::Data
    } else if rules.exist() {
        PathRole::Source
    } else {
        PathRole::Unknown
    })
}

/// Whether Git ignores the path's content and this checkout has none, as in a new clone.
#[must_use]
pub fn lacks_ignored_content(project: &Path, path: &Path) -> bool {
    let is_placeholder = |entry: fs::DirEntry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
    let is_empty = !path.exists() || fs::read_dir(path).is_ok_and(|all| all.flatten().all(is_placeholder));
    is_empty
        && IgnoreRules::read(project, path, [PathBuf::from(FILE)].iter())
            .is_ok_and(|rules| rules.matcher().group(format!("mount/{ANY_NAME}").as_ref(), false).is_some())
}

fn has_content(path: &Path) -> bool {
    let is_visible = |entry: fs::DirEntry| !entry.file_name().as_bytes().starts_with(b".");
    path.is_file() || fs::read_dir(path).is_ok_and(|all| all.flatten().any(is_visible))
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
            rules.add(top, mount.join(path).parent().unwrap_or(mount), FILE)?;
        }
        if repository.is_some() {
            rules.files.entry(OsString::new()).or_default();
        }
        Ok(rules)
    }

    fn above(top: &Path, mount: &Path) -> io::Result<Self> {
        let mut rules = Self { mount: mount.into(), files: BTreeMap::new() };
        for file in git::exclude_files(top)? {
            rules.add(top, "".as_ref(), file)?;
        }
        mount.ancestors().skip(1).try_for_each(|directory| rules.add(top, directory, FILE))?;
        Ok(rules)
    }

    fn add(&mut self, top: &Path, directory: &Path, name: impl AsRef<Path>) -> io::Result<()> {
        let file = top.join(directory).join(name);
        if file.is_file() {
            let (bytes, patterns) = (fs::read(file)?, self.files.entry(directory.into()).or_default());
            patterns.extend([String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}'), "\n"]);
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
        let _ = patterns.add_line(None, &escape_braces(line));
    }
    patterns.build().unwrap_or_else(|_| Gitignore::empty())
}

/// The library would expand `{a,b}`, which Git takes literally.
fn escape_braces(pattern: &str) -> String {
    pattern.replace("\\{", "{").replace("\\}", "}").replace('{', "\\{").replace('}', "\\}")
}

fn stem(name: &OsStr) -> &OsStr {
    let name = name.as_bytes();
    let end = name.iter().skip(1).position(|byte| b".-".contains(byte));
    OsStr::from_bytes(end.map_or(name, |end| &name[..=end]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::git::tests::{fill, git};

    #[test]
    fn a_path_is_source_only_if_git_provides_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let role = |path: &str| role_of_path(directory.path(), &directory.path().join(path)).unwrap();
        for path in ["conf/a", "a.db", "data/media/a", "up/a", "cache/a", "own/a", "kept/a", "empty/.gitkeep"]
        {
            write(path, "1");
        }
        assert_eq!(["conf", "missing"].map(role), [PathRole::Unknown, PathRole::Data]);
        write(".gitignore", "*.db\ndata/\nup/*\n!kept");
        write("cache/.gitignore", "*");
        write(".git/info/exclude", "kept\nown");
        assert_eq!(["conf", "conf/a", "kept"].map(role), [PathRole::Source; 3]);
        assert_eq!(["a.db", "data/media", "up", "cache", "own", "empty"].map(role), [PathRole::Data; 6]);
        let lacks = |path: &str| lacks_ignored_content(directory.path(), &directory.path().join(path));
        write("data/ssl/.gitkeep", "");
        assert_eq!(["data/ssl", "missing.db"].map(lacks), [true; 2]);
        assert_eq!(["data/media", "a.db", "empty", "missing"].map(lacks), [false; 4]);
    }

    #[test]
    fn paths_are_ignored_as_git_ignores_them() {
        let directory = tempfile::tempdir().unwrap();
        let (top, linked) = (directory.path(), &directory.path().join("linked"));
        for line in [
            "init",
            "commit --allow-empty -m first",
            "worktree add linked",
            "config core.excludesFile ../own",
        ] {
            git(top, line);
        }
        fill(top, ".git/info/exclude=excluded own=global");
        fill(linked, ".gitignore={a,b}\nforced a=1 {a,b}=1 excluded=1 global=1 forced=1");
        git(linked, "add --force forced");
        let role = |path: &str| role_of_path(linked, &linked.join(path)).unwrap();
        assert_eq!(["a", "forced"].map(role), [PathRole::Source; 2]);
        assert_eq!(["{a,b}", "excluded", "global"].map(role), [PathRole::Data; 3]);
    }
}
