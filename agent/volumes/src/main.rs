//! `skein-volumes`: runs one task against a backup repository for the agent that started it.
//!
//! Invariant: the password is passed on standard input, never in arguments or the environment. The process exits when
//! its agent does, and the kernel kills it first when memory runs out.
//!
//! See `agent/src/volume_tasks` for the agent's side, including all access to Docker.

mod backup;
mod bucket;
mod checked;
mod directory;
mod explain;
mod file_metadata;
mod pipe;
mod problems;
mod progress;
mod repository;
mod restore;
mod snapshots;
mod volume_source;

use std::{fs, process::ExitCode};

use skein_volumes_protocol::{Backup, FromProcess, RepositoryOperation, RepositoryTask};

use crate::repository::RepositoryOpener;

/// `EX_USAGE`.
const WRONG_USAGE: u8 = 64;
/// The nice value, from 0 to 19. A higher value yields more to other processes.
const NICENESS: i32 = 10;
/// Containers have 0 and the agent has -500. The OOM killer picks the highest score first.
const OOM_SCORE: &str = "500";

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
    // Failures are harmless: the backup only competes more with the node's containers.
    let _ = rustix::process::nice(NICENESS);
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    let (last, code) = match pipe::task().and_then(perform) {
        Ok(backups) => (FromProcess::Done(backups), ExitCode::SUCCESS),
        Err(reason) => (FromProcess::Failed(reason), ExitCode::FAILURE),
    };
    if pipe::send(&last).is_ok() { code } else { ExitCode::FAILURE }
}

fn perform(RepositoryTask { repository, work }: RepositoryTask) -> Result<Vec<Backup>, String> {
    let only = |backup| vec![backup];
    if let RepositoryOperation::BackUp { replica, volumes, .. } = &work
        && volumes.is_empty()
    {
        // No separate confirmation is needed, because the data stream has its own end marker.
        let access = RepositoryOpener::new(repository, Box::new(|| Ok(())))?;
        return backup::content(&access, replica).map(only);
    }
    let access = RepositoryOpener::new(repository, pipe::consent())?;
    match work {
        RepositoryOperation::Open => access.existing_or_new().map(|_| Vec::new()),
        RepositoryOperation::Verify { .. } => Err("verification is not supported".to_owned()),
        RepositoryOperation::BackUp { replica, volumes, .. } => {
            backup::volumes(&access, &replica, volumes).map(only)
        }
        RepositoryOperation::Restore { backup, volumes, .. } if volumes.is_empty() => {
            restore::content(&access, &backup)
        }
        RepositoryOperation::Restore { backup, volumes, .. } => restore::volumes(&access, &backup, &volumes),
        RepositoryOperation::List { service, slot } => snapshots::list(&access, service.as_deref(), slot),
        RepositoryOperation::Prune { service, keep, .. } => snapshots::prune(&access, &service, keep),
        RepositoryOperation::SaveCopy { node, volumes } => backup::copy(&access, node, volumes).map(only),
        RepositoryOperation::DeleteCopy { backup } => {
            snapshots::delete_copy(&access, &backup).map(|()| Vec::new())
        }
    }
}
