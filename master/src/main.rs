//! Loads the configuration, starts the master, and stops it on a signal. Alternatively, recovers or restores the
//! master's data.
//!
//! Invariant: the exit code is 0 after a clean shutdown, 64 for a usage error, 74 if the data is unusable, and 1
//! otherwise.

use std::{error::Error, fmt::Display, io::Write as _, path::Path, process::ExitCode};

use mimalloc::MiMalloc;
use skein_master::{
    backup::restore,
    config::{MasterInvocation, MasterRunConfig},
    server::{Master, StartError, joining},
};
use skein_master_consensus::raft::recover;
use skein_os::{
    logs::{self, LogFormat},
    open_files,
    settings::with_causes,
    systemd,
};
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};

/// Under load, masters spend much of their time allocating, and mimalloc reduces that time.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// One thread can send heartbeats while the other applies a large command.
const RAFT_THREADS: usize = 2;

fn main() -> ExitCode {
    // Huge pages more than doubled an idle master's memory use, with no benefit under load. Disable them first, because
    // pages that are already huge stay huge. Older kernels cannot disable them.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let done = match MasterInvocation::parse(std::env::args_os()) {
        Ok(MasterInvocation::Run(config)) => {
            // openraft logs a warning for every heartbeat to a dead peer. The store logs that once, and logs all fatal
            // errors.
            logs::init(config.log_format, "info,openraft=off", None);
            open_files::raise_limit();
            run(*config)
        }
        Ok(MasterInvocation::Recover { data_dir, cause }) => {
            logs::init(LogFormat::Text, "warn,openraft=off", None);
            recover(&data_dir, cause)
        }
        Ok(MasterInvocation::Restore(options)) => {
            logs::init(LogFormat::Text, "warn,openraft=off", None);
            restore(&options)
        }
        Ok(MasterInvocation::VolumeBackupPassword { key_file, repository }) => {
            skein_security::ClusterKey::load(&key_file)
                .map(|key| println!("{}", key.volume_backup_password(repository.as_deref())))
                .map_err(|error| (74, error.into()))
        }
        Ok(MasterInvocation::NewKey { file }) => joining::new_key(&file).map_err(|error| (74, error.into())),
        Err(error) => return error.print_and_exit_code("skein-master").into(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, error)) => {
            eprintln!("skein-master: {}", with_causes(error.as_ref()));
            code.into()
        }
    }
}

#[tokio::main]
async fn recover(data_dir: &Path, cause: recover::RecoverCause) -> Result<(), (u8, Box<dyn Error>)> {
    let recovered = recover::recover(data_dir, cause).await.map_err(|error| (74, error.into()))?;
    print_summary(&recovered);
    Ok(())
}

#[tokio::main]
async fn restore(options: &restore::RestoreOptions) -> Result<(), (u8, Box<dyn Error>)> {
    let restored = restore::restore(options).await.map_err(|error| (74, error.into()))?;
    print_summary(&restored);
    Ok(())
}

/// The work is done even if the summary cannot be written, as with `| head`. `print!` would panic.
fn print_summary(summary: &impl Display) {
    let _ = write!(std::io::stdout(), "{summary}");
}

/// Raft has its own runtime, so that its heartbeats never queue behind thousands of reconnecting agents.
fn run(mut config: MasterRunConfig) -> Result<(), (u8, Box<dyn Error>)> {
    let mut raft = runtime::Builder::new_multi_thread();
    raft.worker_threads(RAFT_THREADS).thread_name("raft").enable_all();
    let raft = raft.build().map_err(|error| (1, error.into()))?;
    config.master.raft_runtime = Some(raft.handle().clone());
    serve(config)
}

#[tokio::main]
async fn serve(config: MasterRunConfig) -> Result<(), (u8, Box<dyn Error>)> {
    let failed = |error: std::io::Error| (1, error.into());
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let refused = |error: StartError| -> (u8, Box<dyn Error>) { (error.exit_code(), error.into()) };
    // A locked master may wait for days.
    let unlocked = tokio::select! {
        unlocked = Master::unlock(config.master) => unlocked.map_err(refused)?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    let master = Master::start(unlocked).await.map_err(refused)?;
    systemd::ready();
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("received a shutdown signal");
    master.stop().await;
    Ok(())
}
