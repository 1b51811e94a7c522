//! Commands in fake containers: `echo`, `cat`, `yes`, `hang`, `hold`, `size` and `false`. Any other command is not
//! found, unless a test enables [`FakeRuntime::use_host_shell`].
//!
//! Invariant: a command exits with [`KILLED`] when it is terminated or its container stops. Output is written only as
//! fast as it is read.

use std::{collections::BTreeMap, process::Stdio};

use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex},
    process::Command,
    sync::watch,
};

use super::{
    super::{ExecCommand, ExecOutput, RunningExec, RuntimeError, TerminalSize},
    FakeRuntime, KILLED,
};

/// The capacity of a pipe.
const PIPE: usize = 4096;
const NOT_FOUND: i32 = 127;

#[derive(Debug, Default)]
pub(super) struct FakeExecs(Mutex<FakeExecTable>);

#[derive(Debug, Default)]
struct FakeExecTable {
    next: u64,
    has_shell: bool,
    running: BTreeMap<String, FakeExecHandle>,
}

#[derive(Debug, Clone)]
struct FakeExecHandle {
    size: watch::Sender<TerminalSize>,
    exit: watch::Sender<Option<i32>>,
}

impl FakeRuntime {
    /// Runs commands that start with `sh` as real processes on this machine.
    pub fn use_host_shell(&self) {
        self.shared.execs.lock().has_shell = true;
    }
}

impl FakeExecs {
    fn lock(&self) -> MutexGuard<'_, FakeExecTable> {
        self.0.lock()
    }

    /// The number of commands that have not exited.
    pub(super) fn running(&self) -> usize {
        self.lock().running.values().filter(|one| one.exit.borrow().is_none()).count()
    }

    fn find(&self, exec: &str) -> Result<FakeExecHandle, RuntimeError> {
        self.lock().running.get(exec).cloned().ok_or_else(|| RuntimeError::NotFound(exec.to_owned()))
    }

    pub(super) fn resize(&self, exec: &str, size: TerminalSize) -> Result<(), RuntimeError> {
        self.find(exec)?.size.send_replace(size);
        Ok(())
    }

    pub(super) fn end(&self, exec: &str) -> Result<(), RuntimeError> {
        finish(&self.find(exec)?.exit, i32::try_from(KILLED).unwrap_or(NOT_FOUND));
        Ok(())
    }

    pub(super) async fn exit(&self, exec: &str) -> Result<i32, RuntimeError> {
        let mut exit = self.find(exec)?.exit.subscribe();
        let code = exit.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        code.ok_or_else(|| RuntimeError::NotFound(exec.to_owned()))
    }

    pub(super) fn start(&self, fake: &FakeRuntime, container: &str, command: &ExecCommand) -> RunningExec {
        let running = FakeExecHandle { size: watch::Sender::default(), exit: watch::Sender::default() };
        let id = {
            let mut started = self.lock();
            started.next += 1;
            let id = format!("exec-{}", started.next);
            started.running.insert(id.clone(), running.clone());
            id
        };
        let (input, stdin) = duplex(PIPE);
        let (stdout, output) = duplex(PIPE);
        let process = FakeProcess { stdin, stdout, size: running.size.subscribe(), command: command.clone() };
        let (fake, container) = (fake.clone(), container.to_owned());
        let (exit, has_shell) = (running.exit, self.lock().has_shell);
        // Simulates the process: it exits on its own, when its container stops, or when it is terminated.
        tokio::spawn(async move {
            let mut told = exit.subscribe();
            tokio::select! {
                code = process.run(has_shell) => finish(&exit, code),
                () = fake.container_ended(&container) => finish(&exit, i32::try_from(KILLED).unwrap_or(NOT_FOUND)),
                _ = told.wait_for(Option::is_some) => {}
            }
        });
        let output = stream::unfold(output, |mut output| async move {
            let piece = read(&mut output).await?;
            Some((Ok(ExecOutput { stderr: false, bytes: piece.into() }), output))
        });
        RunningExec { id, output: Box::pin(output), input: Box::new(input) }
    }
}

fn finish(exit: &watch::Sender<Option<i32>>, code: i32) {
    exit.send_if_modified(|exit| exit.is_none().then(|| *exit = Some(code)).is_some());
}

async fn read(from: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut piece = vec![0; PIPE];
    let size = from.read(&mut piece).await.ok().filter(|size| *size > 0)?;
    piece.truncate(size);
    Some(piece)
}

struct FakeProcess {
    stdin: DuplexStream,
    stdout: DuplexStream,
    size: watch::Receiver<TerminalSize>,
    command: ExecCommand,
}

impl FakeProcess {
    async fn run_on_host(mut self) -> Option<i32> {
        let mut shell = Command::new("sh");
        shell.args(&self.command.command[1..]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.kill_on_drop(true).spawn().ok()?;
        let (mut stdin, mut stdout) = (child.stdin.take()?, child.stdout.take()?);
        tokio::spawn(async move { copy(&mut self.stdin, &mut stdin).await });
        let _ = copy(&mut stdout, &mut self.stdout).await;
        child.wait().await.ok()?.code()
    }

    /// Runs the command and returns its exit code. If the reader of its output is gone, it exits, as with SIGPIPE.
    async fn run(mut self, has_shell: bool) -> i32 {
        let program = self.command.command.first().map(String::as_str);
        match program {
            Some("echo") => {
                let line = format!("{}\n", self.command.command[1..].join(" "));
                i32::from(self.stdout.write_all(line.as_bytes()).await.is_err())
            }
            Some("cat") => {
                while let Some(piece) = read(&mut self.stdin).await {
                    if self.stdout.write_all(&piece).await.is_err() {
                        return 1;
                    }
                }
                0
            }
            Some("yes") => {
                while self.stdout.write_all(&[b'y'; PIPE]).await.is_ok() {}
                1
            }
            Some("size") => loop {
                let size = *self.size.borrow_and_update();
                let line = format!("{}x{}\n", size.columns, size.rows);
                if self.stdout.write_all(line.as_bytes()).await.is_err() || self.size.changed().await.is_err()
                {
                    return 1;
                }
            },
            // Simulates a command that holds a database in a consistent state until its stdin closes.
            Some("hold") => {
                let is_heard = self.stdout.write_all(b"ready\n").await.is_ok();
                while read(&mut self.stdin).await.is_some() {}
                i32::from(!is_heard)
            }
            Some("sh") if has_shell => self.run_on_host().await.unwrap_or(NOT_FOUND),
            Some("hang") => std::future::pending().await,
            Some("true") => 0,
            Some("false") => 1,
            _ => NOT_FOUND,
        }
    }
}
