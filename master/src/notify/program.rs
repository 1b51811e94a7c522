//! Executables as receivers. They read the webhook payload from stdin and exit with code 0 to accept it.
//!
//! Invariant: only executables in the operator-configured directory are run, and without a shell. A process that
//! exceeds its timeout is killed along with its process group. Its output is discarded, except for the first line of
//! stderr.

use std::{
    io::{Read as _, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::blocking;

/// Interval for polling whether the process has exited.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Maximum number of bytes captured from stderr.
const MAX_SAID: u64 = 400;

#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("this master is not allowed to run alert programs: start the masters with --alert-programs")]
    NotAllowed,
    #[error(
        "{program} is not in {folder}: alerts may only run programs in that directory (--alert-programs)"
    )]
    Outside { program: String, folder: PathBuf },
    #[error("failed to run {program}")]
    Start { program: String, source: std::io::Error },
    #[error("{program} did not exit within {within:?} and was killed")]
    Late { program: String, within: Duration },
    #[error("{program} failed with {status}{}", if .said.is_empty() { String::new() } else { format!(": {}", .said) })]
    Failed { program: String, status: String, said: String },
}

pub(super) async fn run(
    folder: Option<&Path>,
    command: &[String],
    input: Vec<u8>,
    within: Duration,
) -> Result<(), ProgramError> {
    let program = allowed(folder, command)?;
    let words = command.to_vec();
    blocking::run(move || run_process(&program, &words, &input, within)).await
}

/// Resolves the executable's path, following symlinks, and checks that it is in the allowed directory.
fn allowed(folder: Option<&Path>, command: &[String]) -> Result<PathBuf, ProgramError> {
    let folder = folder.ok_or(ProgramError::NotAllowed)?;
    let program = command.first().cloned().unwrap_or_default();
    let found = |path: &Path| {
        path.canonicalize().map_err(|source| ProgramError::Start { program: program.clone(), source })
    };
    let (real, inside) = (found(Path::new(&program))?, found(folder)?);
    if real.starts_with(&inside) {
        Ok(real)
    } else {
        Err(ProgramError::Outside { program, folder: folder.to_owned() })
    }
}

fn run_process(
    program: &Path,
    command: &[String],
    input: &[u8],
    within: Duration,
) -> Result<(), ProgramError> {
    let name = program.display().to_string();
    let failed = |source| ProgramError::Start { program: name.clone(), source };
    let mut child = Command::new(program)
        .args(command.iter().skip(1))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(failed)?;
    let until = Instant::now() + within;
    // Separate threads serve the pipes, because a process that does not read would block this thread. Both pipes close
    // when it exits.
    let (stdin, stderr) = (child.stdin.take(), child.stderr.take());
    std::thread::scope(|scope| {
        scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input)));
        let said = scope.spawn(move || {
            let mut said = Vec::new();
            if let Some(mut stderr) = stderr {
                let _ = stderr.by_ref().take(MAX_SAID).read_to_end(&mut said);
                let _ = std::io::copy(&mut stderr, &mut std::io::sink());
            }
            String::from_utf8_lossy(&said).lines().next().unwrap_or_default().trim().to_owned()
        });
        let status = wait_or_kill(&mut child, until);
        let said = said.join().unwrap_or_default();
        match status.map_err(failed)? {
            None => Err(ProgramError::Late { program: name.clone(), within }),
            Some(status) if status.success() => Ok(()),
            Some(status) => {
                Err(ProgramError::Failed { program: name.clone(), status: status.to_string(), said })
            }
        }
    })
}

/// Waits for the process to exit; returns `None` if it timed out and was killed. Either way, no process in its group
/// still holds the pipes.
fn wait_or_kill(child: &mut Child, until: Instant) -> std::io::Result<Option<std::process::ExitStatus>> {
    let status = loop {
        match child.try_wait()? {
            Some(status) => break Some(status),
            None if Instant::now() >= until => break None,
            None => std::thread::sleep(LOOK_EVERY),
        }
    };
    if let Some(group) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    if status.is_none() {
        child.wait()?;
    }
    Ok(status)
}
