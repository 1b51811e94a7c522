//! `skein-volumes`: runs one backup task, or one end of a move, for the agent that started it.
//!
//! Invariant: the password is passed on standard input, never in arguments or the environment. The process exits when
//! its agent does, and the kernel kills it first when memory runs out.
//!
//! See `agent/src/volume_tasks` for the agent's side, including all access to Docker.

mod backup;
mod block_hashes;
mod bucket;
mod budget;
mod cluster;
mod completeness;
mod content;
mod content_summary;
mod directory;
mod disk_space;
mod explain;
mod file_metadata;
mod holes;
mod index;
mod key_agreement;
mod known_keys;
mod pipe;
mod problems;
mod progress;
mod prune;
mod recording_backend;
mod repository;
mod restore;
mod retention;
mod snapshots;
mod staging;
mod staging_file;
mod transfer;
mod tree_writer;
mod upload;
mod verify;
mod volume_source;

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use rayon::ThreadPoolBuilder;
use skein_volumes_protocol::{
    Backup, BackupOptions, FromProcess, Replica, RepositoryConfig, RepositoryOperation, RepositoryTask,
};

use crate::{
    backup::NewBackup, pipe::AgentSignals, repository::RepositoryOpener, retention::RetentionPolicy,
};

/// `EX_USAGE`.
const WRONG_USAGE: u8 = 64;
/// The nice value, from 0 to 19. A higher value yields more to other processes.
const NICENESS: i32 = 10;
/// Containers have up to 1000, and the agent has -500. The OOM killer picks the highest score first.
const OOM_SCORE: &str = "1000";

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        None => {}
        Some("--version") => {
            println!("skein-volumes {}", env!("CARGO_PKG_VERSION"));
            return ExitCode::SUCCESS;
        }
        Some(_) => {
            eprintln!("skein-volumes: takes no arguments; skein-agent starts it for volume backups");
            return WRONG_USAGE.into();
        }
    }
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    let (last, code) = match pipe::task().and_then(perform) {
        Ok(backups) => (FromProcess::Done(backups), ExitCode::SUCCESS),
        Err(reason) => (FromProcess::Failed(reason), ExitCode::FAILURE),
    };
    if pipe::send(&last).is_ok() { code } else { ExitCode::FAILURE }
}

fn perform(RepositoryTask { repository, work, keys }: RepositoryTask) -> Result<Vec<Backup>, String> {
    known_keys::init(keys);
    match work {
        // A stopped service waits for the last pass, so a move keeps the normal priority.
        RepositoryOperation::Send { volumes } => transfer::sender::run(volumes).map(|()| Vec::new()),
        RepositoryOperation::Receive { volumes } => transfer::receiver::run(volumes).map(|()| Vec::new()),
        RepositoryOperation::Thaw { after, files } => {
            thaw(after, files);
            Ok(Vec::new())
        }
        work => use_repository(repository, work),
    }
}

fn thaw(after: Duration, files: Vec<(PathBuf, String)>) {
    pipe::wait_for_exit(after);
    for (file, state) in files {
        // The container may have exited.
        let _ = fs::write(file, state);
    }
}

fn use_repository(repository: RepositoryConfig, work: RepositoryOperation) -> Result<Vec<Backup>, String> {
    // The priority belongs to a thread, which cannot raise it again.
    let urgent = ThreadPoolBuilder::new().num_threads(1).build().map_err(|error| error.to_string())?;
    // Failures are harmless: the backup only competes more with the node's containers.
    let _ = rustix::process::nice(NICENESS);
    let only = |backup| vec![backup];
    let access = RepositoryOpener::new(repository, matches!(work, RepositoryOperation::List { .. }))?;
    let is_stream = matches!(&work, RepositoryOperation::BackUp { volumes, .. } if volumes.is_empty());
    let agent = if is_stream { AgentSignals::InStream } else { AgentSignals::watch() };
    match work {
        RepositoryOperation::Open => access.writable().map(|_| Vec::new()),
        RepositoryOperation::Reopen => access.writable_if_present().map(|_| Vec::new()),
        RepositoryOperation::BackUp { replica, volumes, options } => {
            let backup =
                NewBackup { access, agent, tags: snapshots::tags(&replica), replica, options, urgent };
            if is_stream { backup.save_content() } else { backup.save_volumes(volumes) }.map(only)
        }
        RepositoryOperation::Restore { backup, volumes, options } => {
            restore::run(&access, &agent, &backup, &volumes, &options).map(only)
        }
        RepositoryOperation::CheckSpace { backup, volumes, path, reserved_bytes } => {
            restore::check_space(&access, &backup, &volumes, &path.unwrap_or_default(), reserved_bytes)
                .map(only)
        }
        RepositoryOperation::List { service, slot } => {
            let mut all = Vec::new();
            for found in access.all_existing() {
                all.extend(snapshots::all(&found?.1).map_err(|error| access.explain(&error))?);
            }
            Ok(snapshots::list(&all, service.as_deref(), slot))
        }
        RepositoryOperation::Prune { service, keep, scope, protected } => {
            prune::prune(&access, &RetentionPolicy { service, keep, scope, protected, ignores_losses: false })
        }
        RepositoryOperation::Forget { service, scope } => prune::forget(&access, &service, scope),
        RepositoryOperation::Verify { scope, sample_bytes } => verify::verify(&access, &scope, sample_bytes),
        RepositoryOperation::Upload { to, scope } => {
            upload::run(&access, &RepositoryOpener::new(*to, false)?, &scope).map(|()| Vec::new())
        }
        RepositoryOperation::SaveCopy { node, volumes } => {
            let (replica, options) = (Replica { node, ..Replica::default() }, BackupOptions::default());
            let copy = NewBackup { access, agent, tags: snapshots::copy_tags(), replica, options, urgent };
            copy.save_volumes(volumes).map(only)
        }
        RepositoryOperation::DeleteCopy { backup } => {
            prune::delete_copy(&access, &backup).map(|()| Vec::new())
        }
        RepositoryOperation::Send { .. }
        | RepositoryOperation::Receive { .. }
        | RepositoryOperation::Thaw { .. } => Err("the task does not use a repository".to_owned()),
    }
}
