//! Puts the content of a backup or a volume in the place of a path at a project's home.
//!
//! Invariant: nothing is deleted, and no link is followed. The new content is staged, and the old one kept, outside all
//! paths that the project's containers can write to. Only a mount point must have both inside it.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, DirBuilder},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, MetadataExt as _, lchown},
    },
    path::{Component, Path, PathBuf},
};

use skein_common::Timestamp;
use skein_images::if_exists;

use crate::{
    git::{self, REPOSITORY},
    packed_files::{MARK_NANOS, SINGLE_FILE, VOLUME_RECORD},
    physical_path::{PhysicalPath, join},
};

/// Has a directory for each restore.
const REPLACED: &str = ".skein-replaced";
/// At the root of a volume in a backup: lists the files that belonged to the release, each followed by a NUL.
pub const SOURCE_RECORD: &str = ".skein-source-files";

#[derive(Debug, Clone)]
pub struct HomeRestore {
    /// The caller writes the new content to a directory in it, and deletes it at the end.
    pub staging: PathBuf,
    /// Where the replaced files go.
    pub aside: PathBuf,
    live: PathBuf,
    project: PathBuf,
    /// The other writable paths inside it, which are restored separately, and the directories of the restore.
    inner: Vec<PathBuf>,
}

/// Moves `from` to `to`, after moving anything that is there to `aside`.
#[derive(Debug, Clone)]
pub struct Rename {
    pub from: PathBuf,
    pub to: PathBuf,
    pub aside: PathBuf,
}

fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn check_no_link(path: &Path) -> io::Result<()> {
    let link = PhysicalPath::of(path).links.into_iter().next();
    link.map_or(Ok(()), |link| Err(io::Error::other(format!("{} is a symbolic link", link.display()))))
}

/// The content of the [`SOURCE_RECORD`] for a directory of a project.
///
/// # Errors
/// When Git cannot be started.
pub fn source_record(project: &Path, directory: &Path) -> io::Result<Vec<u8>> {
    let files = git::unmodified_files(project, directory)?;
    Ok(files.iter().flat_map(|path| [path.as_os_str().as_bytes(), b"\0"]).flatten().copied().collect())
}

/// Creates the directory for replaced files in `parent`. Old data must not end up in a commit.
fn create_replaced(parent: &Path) -> io::Result<PathBuf> {
    let replaced = parent.join(REPLACED);
    check_no_link(&replaced.join(".gitignore"))?;
    fs::create_dir_all(&replaced)?;
    fs::write(replaced.join(".gitignore"), "*\n").map(|()| replaced)
}

/// A directory for replaced files that is outside the checkout, and so outside its build contexts, with the directory that
/// contains it. `None` = there is none to which the empty directory `staging` can be renamed.
fn outside_checkout<'a>(
    project: &'a Path,
    staging: &Path,
    writable: &[PathBuf],
) -> Option<(&'a Path, PathBuf)> {
    let checkout = Some(git::top_of(project).unwrap_or(project)).filter(|top| staging.starts_with(top))?;
    let parent = checkout.parent().filter(|parent| !writable.iter().any(|path| parent.starts_with(path)))?;
    let replaced = create_replaced(parent).ok()?;
    // Two mounts can have the same device.
    let trial = replaced.join(staging.file_name()?);
    let renamed = fs::rename(staging, &trial).and_then(|()| fs::rename(&trial, staging));
    renamed.ok().map(|()| (parent, replaced))
}

impl HomeRestore {
    /// Creates an empty staging directory for the path `live` of a volume. `writable` has all such paths.
    ///
    /// # Errors
    /// When the path is behind a link, or cannot be replaced by renaming.
    pub fn begin(
        volume: &str,
        live: &Path,
        project: &Path,
        writable: &[PathBuf],
        at: Timestamp,
    ) -> io::Result<Self> {
        check_no_link(live)?;
        let outer =
            live.ancestors().filter(|one| writable.iter().any(|path| path == one)).last().unwrap_or(live);
        let parent = outer.parent().unwrap_or(outer);
        fs::create_dir_all(parent)?;
        // On overlayfs, a file has the device of its layer.
        let device = |path: &Path| {
            path.ancestors().find_map(|one| Some(one.metadata().ok().filter(fs::Metadata::is_dir)?.dev()))
        };
        let is_mount_point = outer == live && device(parent) != device(live);
        let parent = if is_mount_point { live } else { parent };
        if outer.parent().is_none() || device(parent) != device(live) {
            let (live, parent) = (live.display(), parent.display());
            return Err(io::Error::other(format!("{live} is on another file system than {parent}")));
        }
        let staging = parent.join(format!(".skein-restoring-{volume}"));
        if_exists(fs::remove_dir_all(&staging))?;
        create_private(&staging)?;
        let (base, replaced) = match outside_checkout(project, &staging, writable) {
            Some(outside) => outside,
            None => (parent, create_replaced(parent)?),
        };
        let own = [staging.clone(), replaced.clone()];
        let inner = writable
            .iter()
            .chain(&own)
            .filter(|path| *path != live)
            .filter_map(|path| path.strip_prefix(live).ok());
        Ok(Self {
            staging,
            aside: replaced
                .join(at.to_string().replace(['-', ':'], ""))
                .join(live.strip_prefix(base).map_err(io::Error::other)?),
            live: live.to_owned(),
            project: project.to_owned(),
            inner: inner.map(Path::to_owned).collect(),
        })
    }

    /// The files that stay, so that a restore does not change the release: those that Git tracks, unless a container
    /// may have changed them. If the content is a `copy` of the project, that shows which it has changed.
    ///
    /// # Errors
    /// When Git cannot be started.
    pub fn source_files(&self, copy: Option<&Path>) -> io::Result<BTreeSet<PathBuf>> {
        let Some(copy) = copy.filter(|_| self.live.is_dir()) else {
            let files = git::unmodified_files(&self.project, &self.live)?;
            return Ok(files.into_iter().filter(|_| self.live.is_dir()).collect());
        };
        let tracked = git::tracked_files(&self.project, &self.live)?.unwrap_or_default();
        let is_source = |path: &PathBuf| {
            copy.join(path)
                .symlink_metadata()
                .ok()
                .is_none_or(|found| MARK_NANOS.contains(&found.mtime_nsec()))
        };
        Ok(tracked.into_keys().filter(is_source).collect())
    }

    /// Removes the files from the staged `content` that belonged to an earlier release, and that the current one has
    /// deleted. `record` is the backup's [`SOURCE_RECORD`]. Returns their names.
    ///
    /// # Errors
    /// When Git cannot be started.
    pub fn omit_deleted_source(&self, content: &Path, record: &[u8]) -> io::Result<Vec<PathBuf>> {
        let Some(tracked) = git::tracked_files(&self.project, &self.live)? else { return Ok(Vec::new()) };
        let mut omitted = Vec::new();
        for name in record.split(|byte| *byte == 0).map(|name| Path::new(OsStr::from_bytes(name))) {
            let staged = content.join(name);
            // A container can have written the record.
            let is_inside = name.components().all(|part| matches!(part, Component::Normal(_)))
                && staged.parent().is_some_and(|parent| check_no_link(parent).is_ok());
            let is_deleted = !tracked.contains_key(name) && self.live.join(name).symlink_metadata().is_err();
            if is_inside && is_deleted && fs::remove_file(&staged).is_ok() {
                // Git also removes the directories that become empty.
                let mut parents = name.ancestors().skip(1).filter(|parent| !self.live.join(parent).exists());
                let _not_empty = parents.try_for_each(|parent| fs::remove_dir(content.join(parent)));
                omitted.push(name.to_owned());
            }
        }
        Ok(omitted)
    }

    /// Whether a container can write to the staging directory.
    #[must_use]
    pub fn is_staged_inside(&self) -> bool {
        self.staging.starts_with(&self.live)
    }

    /// Whether a build with `COPY .` could copy the replaced files.
    #[must_use]
    pub fn is_aside_in_checkout(&self) -> bool {
        // A host path has the root as its project.
        self.project.parent().is_some()
            && self.aside.starts_with(git::top_of(&self.project).unwrap_or(&self.project))
    }

    /// Returns the steps that put a `part` of the staged `content` in place, except for the `kept` files.
    ///
    /// # Errors
    /// When the path is behind a link, or the disk fails.
    pub fn renames(
        &self,
        content: &Path,
        part: &Path,
        mut kept: BTreeSet<PathBuf>,
    ) -> io::Result<Vec<Rename>> {
        check_no_link(&self.live)?;
        check_no_link(&self.aside)?;
        if_exists(fs::remove_file(content.join(VOLUME_RECORD)))?;
        let file = content.join(SINGLE_FILE);
        let is_file =
            file.symlink_metadata().is_ok_and(|found| found.is_file()) && fs::read_dir(content)?.count() == 1;
        let (content, part) = if is_file { (file.as_path(), Path::new("")) } else { (content, part) };
        if let Some(parent) = join(&self.live, part).parent() {
            check_no_link(parent)?;
            fs::create_dir_all(parent)?;
        }
        kept.retain(|path| self.live.join(path).symlink_metadata().is_ok());
        kept.extend(
            git::top_of(&self.project)
                .and_then(|top| Some(top.strip_prefix(&self.live).ok()?.join(REPOSITORY))),
        );
        kept.extend(self.inner.iter().filter(|path| *path != part).cloned());
        let (mut renames, mut open) = (Vec::new(), vec![part.to_owned()]);
        while let Some(path) = open.pop() {
            let [from, to, aside] = [content, &self.live, &self.aside].map(|root| join(root, &path));
            let (new, old) = (if_exists(from.symlink_metadata())?, if_exists(to.symlink_metadata())?);
            // The user's shell is in the project's directory.
            let stays = self.project.starts_with(&to)
                || kept.range(path.clone()..).next().is_some_and(|one| one.starts_with(&path));
            if stays
                && old.as_ref().is_some_and(fs::Metadata::is_dir)
                && new.as_ref().is_none_or(fs::Metadata::is_dir)
            {
                let entries = fs::read_dir(&to)?.chain(if_exists(fs::read_dir(&from))?.into_iter().flatten());
                let children: io::Result<BTreeSet<_>> =
                    entries.map(|one| Ok(path.join(one?.file_name()))).collect();
                open.extend(children?.difference(&kept).cloned());
                if let Some(new) = new.filter(|_| !self.project.starts_with(&to)) {
                    lchown(&to, Some(new.uid()), Some(new.gid()))?;
                    fs::set_permissions(&to, new.permissions())?;
                }
                continue;
            }
            aside.parent().map_or(Ok(()), create_private)?;
            renames.push(match new {
                Some(_) => Rename { from, to, aside },
                None => Rename { from: to, to: aside, aside: from },
            });
        }
        Ok(renames)
    }
}

impl Rename {
    /// # Errors
    /// When the disk fails.
    pub fn apply(&self) -> io::Result<()> {
        if if_exists(self.to.symlink_metadata())?.is_some() {
            fs::rename(&self.to, &self.aside)?;
        }
        fs::rename(&self.from, &self.to)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::git::tests::{fill, git};

    fn list(root: &Path) -> String {
        let files = ignore::WalkBuilder::new(root)
            .standard_filters(false)
            .hidden(true)
            .sort_by_file_name(Ord::cmp)
            .build();
        let files = files.flatten().filter_map(|one| {
            Some(format!(
                "{}={}",
                one.path().strip_prefix(root).ok()?.display(),
                fs::read_to_string(one.path()).ok()?
            ))
        });
        Vec::from_iter(files).join(" ")
    }

    fn restore(project: &Path, path: &str, part: &str, backup: &str) -> io::Result<PathBuf> {
        let writable = [path, "db"].map(|path| join(project, path.as_ref()));
        let restore = HomeRestore::begin("v", &writable[0], project, &writable, Timestamp::default())?;
        let content = restore.staging.join("content");
        fill(&content, backup);
        restore
            .renames(&content, part.as_ref(), restore.source_files(None)?)?
            .iter()
            .try_for_each(Rename::apply)?;
        Ok(restore.aside)
    }

    #[test]
    fn a_restore_replaces_data_but_not_the_release_and_keeps_what_it_replaces() {
        for (path, part, backup, result, aside) in [
            ("db", "", "old=1", "old=1", "rows=2"),
            ("db/rows", "", ".skein-file=1", "=1", "=2"),
            ("app", "", "code=1 gone=1", "code=2 gone=1", "upload=2"),
            ("app", "code", "code=1", "code=1 upload=2", "code=2"),
            (
                "",
                "",
                "app/upload=1 db/rows=1",
                "app/code=2 app/upload=1 db/rows=2",
                "app/upload=2 edited/rows=3",
            ),
            ("edited", "", "rows=1", "rows=1", "rows=3"),
            ("missing/deep", "", "a=1", "a=1", ""),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let project = &directory.path().canonicalize().unwrap().join("shop");
            fill(project, "app/code=2 app/upload=2 db/rows=2 edited/rows=2");
            ["init", "add app/code edited"].into_iter().for_each(|line| git(project, line));
            fill(project, "edited/rows=3");
            let kept = restore(project, path, part, backup).unwrap();
            assert_eq!([list(&project.join(path)), list(&kept)], [result, aside], "{path} {part}");
            assert!(project.join(".git/HEAD").exists());
        }
    }

    #[test]
    fn a_restore_neither_mixes_releases_nor_leaves_data_in_the_checkout() {
        let directory = tempfile::tempdir().unwrap();
        let project = &directory.path().canonicalize().unwrap().join("shop");
        let app = &project.join("app");
        fill(project, "app/setup/install=1 app/edited=1 app/upload=1");
        fs::write(app.join("page"), "2\r\n").unwrap();
        ["init", "config core.autocrlf true", "add app/setup app/edited app/page"]
            .into_iter()
            .for_each(|line| git(project, line));
        fill(app, "edited=data");
        let record = source_record(project, app).unwrap();
        assert_eq!(record, b"page\0setup/install\0");
        git(project, "rm -rf app/setup app/edited");

        let restore = HomeRestore::begin("v", app, project, &[], Timestamp::default()).unwrap();
        let content = &restore.staging.join("content");
        fill(content, "setup/install=1 edited=data page=1 upload=0");
        let omitted = restore.omit_deleted_source(content, &[&record[..], b"../content/upload"].concat());
        assert_eq!(omitted.unwrap(), [Path::new("setup/install")]);
        let renames = restore.renames(content, "".as_ref(), restore.source_files(None).unwrap());
        renames.unwrap().iter().try_for_each(Rename::apply).unwrap();
        assert_eq!([list(app), list(&restore.aside)], ["edited=data page=2\r\n upload=0", "upload=1"]);
        assert!(!app.join("setup").exists() && !restore.aside.starts_with(project));
    }

    #[test]
    fn a_restore_follows_no_link() {
        let directory = tempfile::tempdir().unwrap();
        let project = &directory.path().canonicalize().unwrap().join("shop");
        fill(project, "app/sub/code=2");
        ["init", "add app"].into_iter().for_each(|line| git(project, line));
        fs::rename(project.join("app/sub"), project.join("outside")).unwrap();
        symlink("../outside", project.join("app/sub")).unwrap();
        assert!(restore(project, "app/sub", "", "a=1").is_err());
        assert!(restore(project, "app", "sub/a", "sub/a=1").is_err());
        restore(project, "app", "", "sub/a=1").unwrap();
        assert_eq!(list(&project.join("outside")), "code=2");
    }
}
