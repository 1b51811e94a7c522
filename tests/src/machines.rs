//! Separate test machines on one host. Each has its own systemd, Docker daemon, disk, host name and network interface.
//!
//! A test runs in a network namespace of its own ([`isolated`]), which holds the switch. It reaches every machine
//! directly, and the machines reach the servers that it starts, but nothing reaches the host's network.
//!
//! Invariant: a supervisor process removes all machines of a set when the set is dropped or the test process dies. No
//! process, mount, cgroup, namespace or file remains. `machines/machine.sh` has the privileged steps.

mod cluster;
pub mod docker;
pub mod guest;
mod machine;
pub mod manual;
mod namespace;
pub mod ssh;
mod switch;
mod unit;
pub mod wall_clock;

use std::{
    panic,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, unshare};

use self::switch::Switch;
pub use self::{
    cluster::{configure_join, form, join, join_token, nodes_ready, voters},
    machine::Machine,
    unit::SystemdUnit,
};

/// The mount point of [`MachineSet::shared`] on every machine.
pub const SHARED: &str = "/mnt";
/// The directory with this build's binaries on every machine.
pub const BINARIES: &str = "/opt/skein";

/// Runs a future on a new runtime, whose threads and child processes are in a new network namespace.
///
/// # Errors
/// The error of the future, or that the namespace cannot be created.
pub fn isolated<T: Send>(work: impl AsyncFnOnce() -> Result<T> + Send) -> Result<T> {
    ensure!(rustix::process::geteuid().is_root(), "test machines need root");
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET).context("create a network namespace")?;
        switch::ip("link set lo up")?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        runtime.block_on(Box::pin(work()))
    };
    thread::scope(|scope| {
        // Unoptimized futures need as much stack as the main thread has.
        let thread = thread::Builder::new().stack_size(8 << 20).spawn_scoped(scope, run)?;
        thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    })
}

/// A set of machines on one switch. The first set of a test has the network 10.0.0.0/24, as in the manual.
#[derive(Debug, Clone)]
pub struct MachineSet(Arc<Switch>);

impl MachineSet {
    /// Creates an empty set. If the environment has `SKEIN_TEST_DOCKER=current`, its machines run the Docker of Debian
    /// unstable with the containerd image store and the systemd cgroup driver, and otherwise the host's version.
    ///
    /// # Errors
    /// When it is not called within [`isolated`], or the host lacks something that machines need.
    pub fn new() -> Result<Self> {
        Switch::create().map(Arc::new).map(Self)
    }

    /// Boots a machine whose address ends in `number`. Skein is installed, and not started.
    ///
    /// # Errors
    /// When it does not boot.
    pub async fn add(&self, name: &str, number: u8) -> Result<Machine> {
        let machine = self.add_without_skein(name, number).await?;
        machine.install_skein().await?;
        Ok(machine)
    }

    /// Boots a machine with only the operating system and Docker.
    ///
    /// # Errors
    /// When it does not boot.
    pub async fn add_without_skein(&self, name: &str, number: u8) -> Result<Machine> {
        let machine = Machine::create(self.0.clone(), name, number)?;
        machine.boot().await?;
        Ok(machine)
    }

    /// Gives machines that boot from now on a directory of the host, read-only at `/opt/<name>`.
    ///
    /// # Errors
    /// When the name is taken.
    pub fn provide(&self, name: &str, directory: &Path) -> Result<()> {
        self.0.provide(name, directory)
    }

    /// Returns the directory that all machines have at [`SHARED`], like a network file system.
    #[must_use]
    pub fn shared(&self) -> PathBuf {
        self.0.shared()
    }

    /// Returns the address at which the machines reach the test.
    #[must_use]
    pub fn test_address(&self) -> String {
        self.0.own_address()
    }

    /// Omits the logs of masters and agents. Without this call they are printed when the set is dropped.
    pub fn passed(&self) {
        self.0.omit_logs();
    }

    /// Gives the machines CPU time before other processes, for a test whose subject is real load.
    pub fn prioritize(&self) -> Result<()> {
        self.0.prioritize()
    }
}
