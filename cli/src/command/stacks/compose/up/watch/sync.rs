//! Copies the changes of a watched path into a container.
//!
//! Invariant: only the counterparts of changed paths are overwritten or deleted. Nothing is deleted recursively, so the
//! files that only the container has remain.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Seek as _},
    path::{Path, PathBuf},
};

use skein_common::service::ProcessOverrides;
use skein_compose::input::paths::normalize;
use skein_output::text::printable;
use skein_proto::v1::{ExecStart, Instance, exec_response::Message, exec_start::ConnectTo};
use tar::{Builder, Header};

use super::tree::{FileListing, FileVersion};
use crate::{
    app::App,
    command::containers::{container_stream::ContainerStream, exec},
    failure::{Failure, Result},
};

/// Keeps a command within the limits of the masters.
const PATHS_PER_COMMAND: usize = 100;

#[derive(Debug, Default)]
pub struct SyncPlan {
    /// Local paths, each with its destination.
    copied: Vec<(PathBuf, PathBuf)>,
    deleted_files: Vec<String>,
    /// Innermost first.
    deleted_directories: Vec<String>,
}

impl SyncPlan {
    pub fn new(root: &Path, target: &Path, before: &FileListing, after: &FileListing) -> Self {
        let destination = |path: &Path| {
            let is_into_directory = path == root && target.to_string_lossy().ends_with('/');
            let base = root.parent().filter(|_| is_into_directory).unwrap_or(root);
            normalize(&target.join(path.strip_prefix(base).unwrap_or(path)))
        };
        let is_directory = |version: &FileVersion| *version == FileVersion::Directory;
        let mut plan = Self::default();
        for (path, old) in before.iter().rev() {
            if after.get(path).map(is_directory) != Some(is_directory(old)) {
                let list =
                    if is_directory(old) { &mut plan.deleted_directories } else { &mut plan.deleted_files };
                list.push(destination(path).display().to_string());
            }
        }
        for (path, _) in after.iter().filter(|(path, new)| before.get(*path) != Some(*new)) {
            // Only the watched path itself is followed if it is a link.
            let resolved = if path == root { path.canonicalize().ok() } else { None };
            plan.copied.push((resolved.unwrap_or_else(|| path.clone()), destination(path)));
        }
        plan
    }

    pub async fn apply(&self, app: &App, one: &Instance) -> Result<()> {
        let call = async |line: &str, paths: &[String]| {
            let command = line.split(' ').map(str::to_owned).chain(paths.iter().cloned()).collect();
            run(app, one, ProcessOverrides { command, ..Default::default() }).await
        };
        for paths in self.deleted_files.chunks(PATHS_PER_COMMAND) {
            // This may never succeed, so it must not hold up the copies.
            super::warn(app, call("rm -f", paths).await.map(drop));
        }
        for paths in self.deleted_directories.chunks(PATHS_PER_COMMAND) {
            let _not_empty = call("rmdir", paths).await;
        }
        // The files belong to the container's user, or to root if `id` cannot run.
        let id =
            async |line| call(line, &[]).await.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let owner = tokio::join!(id("id -u"), id("id -g"));
        let send = async |with_parents| {
            let archive = self
                .pack(app, owner, with_parents)
                .map_err(|error| failed!("cannot pack the changed files: {error}"))?;
            let stream = ContainerStream::open(app, &one.id, ConnectTo::WritePath("/".to_owned())).await?;
            stream.copy_both_ways(tokio::fs::File::from_std(archive), tokio::io::sink()).await
        };
        match send(true).await {
            // Docker refuses a directory where the container has a link, but follows that link for the files in it.
            Err(refusal @ Failure::Refused(_)) => send(false).await.map_err(|_| refusal),
            result => result,
        }
    }

    fn pack(&self, app: &App, (user, group): (u64, u64), with_parents: bool) -> io::Result<File> {
        let mut archive = Builder::new(tempfile::tempfile()?);
        let parents: BTreeSet<_> =
            self.copied.iter().filter_map(|(_, destination)| destination.parent()).collect();
        for (path, destination) in self.copied.iter().filter(|one| with_parents || !parents.contains(&*one.1))
        {
            let name = destination.strip_prefix("/").unwrap_or(destination);
            let opened = path
                .symlink_metadata()
                .and_then(|data| Ok((data.is_file().then(|| File::open(path)).transpose()?, data)));
            let warn = |error| app.warn(&format!("skipping {}: {error}", path.display()));
            let Ok((content, data)) = opened.map_err(warn) else { continue };
            let mut header = Header::new_gnu();
            header.set_metadata(&data);
            header.set_uid(user);
            header.set_gid(group);
            header.set_size(0);
            if let Some(mut content) = content {
                // This takes the size from the content, to which an editor may be writing.
                let mut entry = archive.append_writer(&mut header, name)?;
                io::copy(&mut content, &mut entry)?;
                entry.finish()?;
            } else if data.is_symlink() {
                archive.append_link(&mut header, name, fs::read_link(path)?)?;
            } else if data.is_dir() {
                archive.append_data(&mut header, name, io::empty())?;
            }
        }
        let mut file = archive.into_inner()?;
        file.rewind().map(|()| file)
    }
}

/// Runs a command without a terminal or input, and returns its output.
pub async fn run(app: &App, one: &Instance, process: ProcessOverrides) -> Result<String> {
    let ProcessOverrides { command, user, working_dir, environment } = process;
    let (program, environment) =
        (command.first().cloned().unwrap_or_default(), environment.into_iter().collect());
    let start =
        ExecStart { target: one.id.clone(), command, user, working_dir, environment, ..Default::default() };
    let (_requests, mut responses) = exec::connect(app, start).await?;
    let mut output = String::new();
    while let Some(response) = responses.message().await? {
        match response.message {
            Some(Message::Stdout(bytes) | Message::Stderr(bytes)) => {
                output.push_str(&String::from_utf8_lossy(&bytes));
            }
            Some(Message::Exit(exit)) if exit.code == 0 => return Ok(output),
            Some(Message::Exit(_)) => break,
            _ => {}
        }
    }
    Err(failed!("{program} has failed in {}: {}", one.name, printable(output.trim())))
}
