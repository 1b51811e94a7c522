//! Asks Git what it tracks in a checkout, and where its ignore files are.
//!
//! Invariant: Git runs no program that the repository configures, because a container may have written to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Component, Path, PathBuf},
    process::{Command, Stdio},
};

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use crate::physical_path::join;

pub(crate) const REPOSITORY: &str = ".git";

/// The top of the checkout that contains the path. A linked worktree or a submodule has a file in place of a repository.
pub(crate) fn top_of(path: &Path) -> Option<&Path> {
    path.ancestors().find(|one| one.join(REPOSITORY).is_file() || one.join(REPOSITORY).join("HEAD").exists())
}

/// `None` = Git is not installed, or has failed.
fn run<const N: usize>(top: &Path, arguments: [&OsStr; N]) -> io::Result<Option<Vec<u8>>> {
    // Git does not check the owner of a repository that is named explicitly, and root deploys those of other users.
    let output = Command::new("git")
        .args(["--git-dir", REPOSITORY, "--work-tree", ".", "--literal-pathspecs", "-c", "core.fsmonitor="])
        .args(arguments)
        .current_dir(top)
        // A partial clone could fetch objects, and a hook that deploys has the index of another repository.
        .env("GIT_ALLOW_PROTOCOL", "")
        .env_remove("GIT_INDEX_FILE")
        .stdin(Stdio::null())
        .output();
    match output {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        output => output.map(|output| output.status.success().then_some(output.stdout)),
    }
}

/// The files at or below `root` that the repository of `project` tracks, relative to `root`, with the IDs of their
/// staged content; `None` = there is no usable repository. One that an application keeps in its data does not count.
pub(crate) fn tracked_files(project: &Path, root: &Path) -> io::Result<Option<BTreeMap<PathBuf, String>>> {
    let Some((top, inside)) = top_of(project).and_then(|top| Some((top, root.strip_prefix(top).ok()?)))
    else {
        return Ok(None);
    };
    let [list, flags, submodules, end] = ["ls-files", "-sz", "--recurse-submodules", "--"].map(OsStr::new);
    let listed = run(top, [list, flags, submodules, end, join(".".as_ref(), inside).as_ref()])?;
    // `MODE ID STAGE<tab>PATH`
    let parse = |line: &[u8]| {
        let (fields, name) = line.split_at(line.iter().position(|byte| *byte == b'\t')? + 1);
        let path = Path::new(OsStr::from_bytes(name)).strip_prefix(inside).ok()?;
        let id = str::from_utf8(fields).ok()?.split(' ').nth(1)?;
        path.components()
            .all(|part| matches!(part, Component::Normal(_)))
            .then(|| (path.to_owned(), id.to_owned()))
    };
    Ok(listed.map(|listed| listed.split(|byte| *byte == 0).filter_map(parse).collect()))
}

/// The tracked files at or below `root` that are as Git has checked them out, or have their staged content. `git status`
/// would run the repository's filters, so this compares the size and time in the index, as that command does first.
pub(crate) fn unmodified_files(project: &Path, root: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let (Some(top), Some(tracked)) = (top_of(project), tracked_files(project, root)?) else {
        return Ok(BTreeSet::new());
    };
    let [list, flags, debug, submodules] =
        ["ls-files", "-z", "--debug", "--recurse-submodules"].map(OsStr::new);
    let listed = run(top, [list, flags, debug, submodules])?.unwrap_or_default();
    // Each name is followed by a NUL and five lines.
    let (mut parts, mut cached) = (listed.split(|byte| *byte == 0), BTreeMap::new());
    let mut name = parts.next().unwrap_or_default();
    for part in parts {
        let lines = Vec::from_iter(part.splitn(6, |byte| *byte == b'\n'));
        let [_, time, _, _, size, next] = lines[..] else { break };
        cached.insert(top.join(OsStr::from_bytes(name)), (time, size));
        name = next;
    }
    let is_unmodified = |(name, staged): &(PathBuf, String)| {
        let path = join(root, name);
        let is_cached =
            cached.get(&path).zip(path.symlink_metadata().ok()).is_some_and(|((time, size), found)| {
                *time == format!("  mtime: {}:{}", found.mtime(), found.mtime_nsec()).as_bytes()
                    && size.starts_with(format!("  size: {}\t", found.len()).as_bytes())
            });
        is_cached || current_id(&path, staged).is_ok_and(|id| id == *staged)
    };
    Ok(tracked.into_iter().filter(is_unmodified).map(|(name, _)| name).collect())
}

/// The commit that is checked out, followed by `-dirty` if a tracked file of the project differs from it. `None` = Git
/// tracks none of its files.
#[must_use]
pub fn commit_of(project: &Path) -> Option<String> {
    let (top, tracked) = (top_of(project)?, tracked_files(project, project).ok()??);
    let head = run(top, ["rev-parse", "--verify", "--quiet", "HEAD"].map(OsStr::new)).ok()?;
    let head = String::from_utf8(head.filter(|_| !tracked.is_empty())?).ok()?;
    let [diff, cached, quiet, commit, end] =
        ["diff-index", "--cached", "--quiet", "HEAD", "--"].map(OsStr::new);
    let inside = join(".".as_ref(), project.strip_prefix(top).ok()?);
    let is_clean = run(top, [diff, cached, quiet, commit, end, inside.as_ref()]).ok()?.is_some()
        && unmodified_files(project, project).ok()?.len() == tracked.len();
    Some(format!("{}{}", head.trim(), if is_clean { "" } else { "-dirty" }))
}

/// Identifies the tracked files at or below `root`, as they are now. It is the same in every checkout of a commit, and
/// empty if none has content. A file that cannot be read counts as unchanged.
///
/// # Errors
/// When Git cannot be started.
pub fn tracked_digest(project: &Path, root: &Path) -> io::Result<String> {
    let mut lines = Vec::new();
    for (name, staged) in tracked_files(project, root)?.unwrap_or_default() {
        let id = current_id(&join(root, &name), &staged).unwrap_or(staged);
        if id != blob_id(io::empty(), 0, &id)? {
            lines.extend([id.as_bytes(), name.as_os_str().as_bytes(), b"\0"].concat());
        }
    }
    Ok(if lines.is_empty() { String::new() } else { hex(digest(&SHA256, &lines).as_ref()) })
}

/// The ID of a file's content, in the format of `staged`. `git status` would run the repository's filters.
fn current_id(path: &Path, staged: &str) -> io::Result<String> {
    let found = path.symlink_metadata()?;
    if found.is_file() {
        blob_id(File::open(path)?, found.len(), staged)
    } else {
        blob_id(fs::read_link(path)?.as_os_str().as_bytes(), found.len(), staged)
    }
}

fn blob_id(mut content: impl io::Read, size: u64, like: &str) -> io::Result<String> {
    let mut hash =
        Context::new(if like.len() == 2 * SHA256.output_len() { &SHA256 } else { &SHA1_FOR_LEGACY_USE_ONLY });
    hash.update(format!("blob {size}\0").as_bytes());
    let mut buffer = [0; 8192];
    while let length @ 1.. = content.read(&mut buffer)? {
        hash.update(&buffer[..length]);
    }
    Ok(hex(hash.finish().as_ref()))
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// The user's and the repository's own ignore files, in ascending precedence.
pub(crate) fn exclude_files(top: &Path) -> io::Result<Vec<PathBuf>> {
    let usual = top.join(".git/info/exclude");
    if top_of(top) != Some(top) {
        return Ok(vec![usual]);
    }
    let ask = |words: [&str; 3]| {
        io::Result::Ok(
            run(top, words.map(OsStr::new))?.map(|line| top.join(OsStr::from_bytes(line.trim_ascii_end()))),
        )
    };
    // The default of gitignore(5).
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let settings = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let global =
        ask(["config", "--path", "core.excludesFile"])?.or_else(|| Some(settings?.join("git/ignore")));
    Ok(global
        .into_iter()
        .chain([ask(["rev-parse", "--git-path", "info/exclude"])?.unwrap_or(usual)])
        .collect())
}

#[cfg(test)]
pub(crate) mod tests;
