//! Runs masters and agents inside the test process, so that they can be killed like processes.
//!
//! Invariant: a kill drops the runtime with every task wherever it waits, so no task can finish its work. An engine
//! outlives its agent, as Docker does.

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use skein_agent::{
    agent::{Agent, AgentConfig, AgentHandle},
    runtime::fake::FakeRuntime,
};
use skein_common::Resources;
use tokio::runtime::{Builder, Handle, Runtime};

const END_LIMIT: Duration = Duration::from_secs(10);
/// What a hosted agent reports as the size of its machine.
pub const CAPACITY: Resources = Resources { cpu_millis: 8_000, memory_bytes: 16 << 30 };

/// A runtime that is killed when it is dropped. The drop does not block, so an async test may do it.
pub struct KillableRuntime(Option<Runtime>);

impl KillableRuntime {
    /// # Errors
    /// When the runtime's threads cannot be created.
    pub fn new(name: &str) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build();
        runtime.context("a runtime").map(|runtime| Self(Some(runtime)))
    }

    #[must_use]
    pub fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|runtime| runtime.handle().clone())
    }

    /// Runs a future on this runtime, and returns its result.
    ///
    /// # Errors
    /// When it panicked.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Result<T> {
        let runtime = self.0.as_ref().context("it was killed")?;
        runtime.spawn(work).await.context("it panicked")
    }

    /// Runs a future that shuts down the hosted master or agent. `name` is used in the error.
    ///
    /// # Errors
    /// When it does not finish in time.
    pub async fn end(&self, name: &str, ending: impl Future<Output = ()> + Send + 'static) -> Result<()> {
        let ended = tokio::time::timeout(END_LIMIT, self.run(ending)).await;
        ended.with_context(|| format!("{name} does not end"))?
    }

    /// Kills the runtime, and waits until none of its tasks runs, writes or holds a file, as the kernel guarantees for
    /// a killed process.
    async fn kill(mut self) -> Result<()> {
        let Some(runtime) = self.0.take() else { return Ok(()) };
        let ended = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(END_LIMIT));
        ended.await.context("it does not end")
    }
}

impl Drop for KillableRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// An agent, and the in-memory container engine of its machine.
pub struct HostedAgent {
    name: String,
    pub engine: FakeRuntime,
    running: Option<(KillableRuntime, AgentHandle)>,
}

impl HostedAgent {
    /// Needs a tokio runtime.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), engine: FakeRuntime::new(), running: None }
    }

    #[must_use]
    pub const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// # Errors
    /// When it is already running or does not start.
    pub async fn start(&mut self, config: AgentConfig) -> Result<()> {
        ensure!(self.running.is_none(), "{} runs already", self.name);
        let own = KillableRuntime::new(&self.name)?;
        let handle = own.run(Agent::start(config, self.engine.clone())).await?.context("not started")?;
        self.running = Some((own, handle));
        Ok(())
    }

    /// Kills the agent like `kill -9`. Its containers keep running.
    ///
    /// # Errors
    /// When it does not run.
    pub async fn kill(&mut self) -> Result<()> {
        let Some((own, _)) = self.running.take() else { bail!("{} does not run", self.name) };
        own.kill().await
    }

    /// Stops the agent as SIGTERM does. Does nothing if it is not running.
    ///
    /// # Errors
    /// When it does not stop in time.
    pub async fn end(&mut self) -> Result<()> {
        let Some((own, handle)) = self.running.take() else { return Ok(()) };
        own.end(&self.name, handle.stop()).await
    }
}

impl fmt::Debug for HostedAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, running: {}", self.name, self.is_running())
    }
}
