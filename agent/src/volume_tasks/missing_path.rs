//! Restores a missing file or directory while containers use its volume.
//!
//! Invariant: it appears with one rename, which replaces nothing and follows no link. No container still
//! uses its deleted predecessor, because that would never see the restored data, and its writes would be lost.
//!
//! See `restore` for a path that exists.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::{
    fs::{CWD, Mode, OFlags, RenameFlags, openat, renameat_with},
    io::Errno,
};
use skein_proto::v1;
use skein_volumes_protocol::{
    Backup, RepositoryConfig, RepositoryOperation, RestoreOptions, VolumeDirectory,
};

use super::{
    VolumeTaskContext, backup, copy,
    directories::CONTENT,
    queue::TaskPermit,
    restore::{prepare, relative_path, replaced_part},
    volumes::list_all,
};
use crate::host::blocking;

/// Returns no backup if the restore needs a stop.
pub(super) async fn restore(
    node: &Arc<VolumeTaskContext>,
    repository: RepositoryConfig,
    task: v1::RestoreVolumes,
    permit: TaskPermit,
) -> Result<Vec<Backup>, String> {
    let (Some(path), [source], [name]) = (relative_path(&task.path)?, &task.volumes[..], &task.targets[..])
    else {
        return Err("the task must specify a path, and one volume".to_owned());
    };
    let known = list_all(node).await?;
    let is_plain = known.iter().any(|volume| volume.name == *name && volume.mounts.is_none());
    let found = backup::source_directories(node, &task.targets).await.ok().filter(|_| is_plain);
    let Some(VolumeDirectory { folder: content, .. }) = found.and_then(|mut found| found.pop()) else {
        return Ok(Vec::new());
    };
    let users = known.iter().filter(|volume| volume.name == *name).flat_map(|volume| &volume.users);
    let processes =
        Vec::from_iter(users.filter(|user| user.is_running).map(|user| node.runtime.processes(&user.id)));
    let (live, wanted) = (content.clone(), path.clone());
    let is_free = blocking(move || {
        let (missing, exists) = replaced_part(&live, Some(&wanted))?;
        // An empty volume has no part, and its first name is missing.
        let name = missing.file_name().or_else(|| wanted.iter().next()).unwrap_or_default();
        let is_unused =
            |pids: &Vec<i32>| !pids.is_empty() && pids.iter().all(|pid| !may_use_deleted(*pid, name));
        Ok(!exists && processes.iter().all(is_unused))
    });
    if !is_free.await.unwrap_or(false) {
        return Ok(Vec::new());
    }
    copy::recover_once(node).await?;
    let target = prepare(node, name, &known, permit).await?;
    if target.home.as_ref().is_some_and(skein_project_files::HomeRestore::is_staged_inside) {
        return Ok(Vec::new());
    }
    let staged = target.staging.join(CONTENT);
    let volumes = vec![VolumeDirectory { name: source.clone(), folder: staged.clone() }];
    let options = RestoreOptions { path: Some(path.clone()), waits_for_start: false };
    let work = RepositoryOperation::Restore { backup: task.backup_id, volumes, options };
    let backups = node.run(repository, work).await?;
    // A container can replace a directory above a path at a home with a link, but none above a volume.
    let is_home = node.home(name).is_some();
    let inserted =
        blocking(move || insert(&staged, &if is_home { content } else { content.canonicalize()? }, &path));
    match inserted.await {
        Ok(()) => Ok(backups),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(format!(
            "{} was created during the restore, and stays as it is: restore it again to replace it",
            task.path
        )),
        Err(error) => Err(format!("failed to restore {} in volume {name}: {error}", task.path)),
    }
}

/// Whether the process has opened, mapped, entered or mounted something deleted with this name in its path. Containers
/// see other paths than the node, so only the name is compared.
fn may_use_deleted(pid: i32, name: &OsStr) -> bool {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let read = || {
        let descriptors = fs::read_dir(process.join("fd"))?.flatten().map(|entry| entry.path());
        // A descriptor may have been closed in the meantime.
        let targets =
            descriptors.filter_map(|link| link.read_link().ok()).chain([process.join("cwd").read_link()?]);
        let mut lines = Vec::from_iter(targets.map(|target| target.display().to_string()));
        for file in ["maps", "mountinfo"] {
            let text = String::from_utf8_lossy(&fs::read(process.join(file))?).replace("\\040", " ");
            lines.extend(text.lines().map(str::to_owned));
        }
        io::Result::Ok(lines)
    };
    let name = format!("/{}", name.display());
    let is_it = |line: &String| {
        let path = line.strip_suffix(" (deleted)").or_else(|| Some(line.split_once("//deleted ")?.0));
        path.is_some_and(|path| path.ends_with(&name) || path.contains(&format!("{name}/")))
    };
    read().map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |lines| lines.iter().any(is_it))
}

/// Moves `path`, or its first missing ancestor, from `staged` to `live`.
fn insert(staged: &Path, live: &Path, path: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let enter = |parent: File, name| openat(parent, name, flags, Mode::empty()).map(File::from);
    let (mut directory, mut source) = (live.iter().try_fold(File::open("/")?, enter)?, PathBuf::from(staged));
    let mut names = path.iter().peekable();
    while let Some(name) = names.next() {
        source.push(name);
        match renameat_with(CWD, &source, &directory, name, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) if names.peek().is_some() => directory = enter(directory, name)?,
            renamed => return renamed.map_err(io::Error::from).and_then(|()| directory.sync_all()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_deleted_file_is_in_use_until_it_is_closed() {
        let (directory, pid) = (tempfile::tempdir().unwrap(), i32::try_from(std::process::id()).unwrap());
        let (path, name) = (directory.path().join("open rows.db"), OsStr::new("open rows.db"));
        let file = File::create(&path).unwrap();
        assert!(!may_use_deleted(pid, name));
        fs::remove_file(path).unwrap();
        assert!(may_use_deleted(pid, name) && !may_use_deleted(pid, "rows.db".as_ref()));
        drop(file);
        assert!(!may_use_deleted(pid, name));
    }

    #[test]
    fn a_path_appears_without_replacing_a_file_or_following_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let [staged, live, outside] =
            ["staged", "live", "outside"].map(|name| directory.path().canonicalize().unwrap().join(name));
        let write = |path: PathBuf, text| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write(live.join("a/taken"), "new");
        fs::create_dir(&outside).unwrap();
        symlink(&outside, live.join("link")).unwrap();
        for (path, is_inserted, content) in [
            ("a/photo", true, Some("old")),
            ("b/c/photo", true, Some("old")),
            ("a/taken", false, Some("new")),
            ("link/photo", false, None),
        ] {
            write(staged.join(path), "old");
            assert_eq!(insert(&staged, &live, path.as_ref()).is_ok(), is_inserted, "{path}");
            assert_eq!(fs::read_to_string(live.join(path)).ok().as_deref(), content, "{path}");
        }
    }
}
