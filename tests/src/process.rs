//! Runs one of our binaries as a process that can be killed and restarted, and keeps its output.
//!
//! Invariant: signals are sent only to a child that this value started and has not reaped yet, so the pid cannot belong
//! to another process. Dropping the value kills the process.

pub mod log;
pub mod warnings;

use std::{
    fs::{self, File, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};

use crate::wait;

/// How long a process may take to exit after it was asked to.
const END_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of a command. Many commands wait until the cluster has reached the desired state.
const RUN_TIMEOUT: Duration = Duration::from_mins(3);

/// Returns the path of a binary, in `SKEIN_TEST_BINARIES` or else in the parent of the test executables' directory.
///
/// # Errors
/// When there is no such binary.
pub fn binary(name: &str) -> Result<PathBuf> {
    if let Some(directory) = std::env::var_os("SKEIN_TEST_BINARIES") {
        let path = Path::new(&directory).join(name);
        return path.canonicalize().with_context(|| format!("{} in SKEIN_TEST_BINARIES", path.display()));
    }
    let own = std::env::current_exe().context("the path of this executable")?;
    // The path is target/debug/deps/<test> or target/debug/<program>.
    let path = own
        .ancestors()
        .skip(1)
        .take(2)
        .map(|folder| folder.join(name))
        .find(|path| path.is_file())
        .with_context(|| format!("no {name} beside {}: run `make build` first", own.display()))?;
    Ok(path)
}

/// A program that may or may not be running.
#[derive(Debug)]
pub struct TestProcess {
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl TestProcess {
    /// Creates the process without starting it. Its output is appended to `<folder>/<name>.log`.
    ///
    /// # Errors
    /// When there is no such binary.
    pub fn new(name: &str, program: &str, arguments: Vec<String>, folder: &Path) -> Result<Self> {
        Ok(Self::foreign(name, &binary(program)?, arguments, folder))
    }

    /// Creates a process for another program, given as a path or as a name to find in PATH.
    #[must_use]
    pub fn foreign(name: &str, program: &Path, arguments: Vec<String>, folder: &Path) -> Self {
        Self {
            name: name.to_owned(),
            program: program.to_owned(),
            arguments,
            log: folder.join(format!("{name}.log")),
            child: None,
        }
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// # Errors
    /// When it already runs or cannot be started.
    pub fn start(&mut self) -> Result<()> {
        if self.is_running() {
            bail!("{} runs already", self.name);
        }
        let output = OpenOptions::new().create(true).append(true).open(&self.log).context("open the log")?;
        let child = Command::new(&self.program)
            .args(&self.arguments)
            .env("RUST_BACKTRACE", "1")
            .env("NO_COLOR", "1")
            .envs(std::env::var("SKEIN_TEST_LOG").map(|filter| ("SKEIN_LOG", filter)))
            .stdin(Stdio::null())
            .stdout(output.try_clone().context("share the log")?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("start {}", self.program.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Returns whether the process is running. Returns false if it has exited on its own.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the process id while the process runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Sends SIGKILL, and returns when the process is gone.
    ///
    /// # Errors
    /// When it was not running.
    pub fn kill(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { bail!("{} does not run", self.name) };
        if let Ok(Some(status)) = child.try_wait() {
            bail!("{} had ended by itself: {status}", self.name);
        }
        child.kill().with_context(|| format!("kill {}", self.name))?;
        child.wait().with_context(|| format!("wait for {}", self.name))?;
        Ok(())
    }

    /// Sends SIGTERM, and waits until the process has exited.
    ///
    /// # Errors
    /// When it is not running or does not exit.
    pub async fn end(&mut self) -> Result<ExitStatus> {
        self.signal("TERM")?;
        self.ended().await
    }

    /// Lets the process crash with SIGABRT, without a limit for the size of its core dump.
    ///
    /// # Errors
    /// When it does not run, or this user may not raise the limit.
    pub async fn crash(&mut self) -> Result<ExitStatus> {
        let pid = self.pid().with_context(|| format!("{} runs", self.name))?;
        let raised = Command::new("prlimit").args(["--core=unlimited", &format!("--pid={pid}")]).status();
        if !raised.context("start prlimit")?.success() {
            bail!("core dumps of {} cannot be allowed", self.name);
        }
        self.signal("ABRT")?;
        self.ended().await
    }

    /// Waits until the process exits on its own.
    ///
    /// # Errors
    /// When it does not exit in time.
    pub async fn ended(&mut self) -> Result<ExitStatus> {
        let name = self.name.clone();
        let Some(child) = self.child.as_mut() else { bail!("{name} does not run") };
        let status = wait::until(&format!("{name} ends"), END_TIMEOUT, async || {
            child.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| "it runs".to_owned())
        })
        .await?;
        self.child = None;
        Ok(status)
    }

    /// Returns the output of all starts.
    #[must_use]
    pub fn output(&self) -> String {
        log::read(&self.log)
    }

    /// Returns the last lines of the output.
    #[must_use]
    pub fn tail(&self) -> String {
        log::tail(&self.output())
    }

    /// The child is not reaped before it is taken out of `self`, so the pid still belongs to it.
    ///
    /// # Errors
    /// When it is not running.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let Some(child) = &self.child else { bail!("{} does not run", self.name) };
        let status = Command::new("sh")
            .args(["-c", &format!("kill -{signal} {}", child.id())])
            .status()
            .with_context(|| format!("signal {}", self.name))?;
        if !status.success() {
            bail!("{} could not be sent {signal}: {status}", self.name);
        }
        Ok(())
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The kill fails if the process has already exited, which is fine.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Runs one of our binaries in `folder` until it exits.
///
/// # Errors
/// When it cannot be started or does not exit. The caller checks the exit code.
pub async fn run(
    program: &str,
    arguments: &[&str],
    environment: &[(&str, &str)],
    folder: &Path,
) -> Result<Output> {
    let mut command = Command::new(binary(program)?);
    command.args(arguments).envs(environment.iter().copied());
    let what = &format!("{program} {}", arguments.join(" "));
    let stdout = folder.join("command.out");
    let stderr = folder.join("command.err");
    let mut child = command
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(File::create(&stdout)?)
        .stderr(File::create(&stderr)?)
        .spawn()
        .with_context(|| format!("start {what}"))?;
    let waited = wait::until(what, RUN_TIMEOUT, async || {
        child.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| "it runs".to_owned())
    })
    .await;
    if waited.is_err() {
        let _ = child.kill();
        let _ = child.wait();
    }
    let status = waited.with_context(|| fs::read_to_string(&stderr).unwrap_or_default())?;
    Ok(Output { status, stdout: fs::read(&stdout)?, stderr: fs::read(&stderr)? })
}
