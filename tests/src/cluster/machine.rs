//! Keeps the address and directory of one master or agent, so that it can be stopped and started again.
//!
//! Invariant: a fatal error of a master that was not killed is kept.

use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use skein_agent::agent::AgentConfig;
use skein_common::{Resources, node::Platform};
use skein_master::{
    backup::bucket::BucketSettings,
    backup::restore::{RestoreOptions, restore},
    server::{Master, MasterConfig, MasterHandle},
};
use skein_master_consensus::store::FatalHandler;
use skein_master_planner::liveness::LivenessConfig;

use super::{HEARTBEAT, NODE_DOWN_AFTER};
use crate::{
    hosted::{CAPACITY, HostedAgent, KillableRuntime},
    ports::ReservedPort,
};

pub struct MasterMachine {
    pub name: String,
    pub api: ReservedPort,
    pub cluster: ReservedPort,
    folder: PathBuf,
    initial: Vec<(String, String)>,
    running: Option<RunningMaster>,
    fatal: Arc<FatalStorageError>,
}

struct RunningMaster {
    /// As in the binary, Raft has its own thread. Otherwise a busy API would cost the leader its quorum.
    _raft: KillableRuntime,
    api: KillableRuntime,
    handle: MasterHandle,
}

/// The fatal error of a master's storage.
#[derive(Default)]
struct FatalStorageError {
    killed: AtomicBool,
    reasons: Mutex<Vec<String>>,
}

pub fn masters(count: usize, folder: &Path) -> Result<Vec<MasterMachine>> {
    let mut machines =
        (1..=count).map(|number| lone_master(&format!("m{number}"), folder)).collect::<Result<Vec<_>>>()?;
    let initial: Vec<_> =
        machines.iter().map(|machine| (machine.name.clone(), machine.cluster.address())).collect();
    for machine in &mut machines {
        machine.initial.clone_from(&initial);
    }
    Ok(machines)
}

/// Creates a master that waits to be added to a cluster.
pub fn lone_master(name: &str, folder: &Path) -> Result<MasterMachine> {
    Ok(MasterMachine {
        name: name.to_owned(),
        api: ReservedPort::reserve()?,
        cluster: ReservedPort::reserve()?,
        folder: folder.join(name),
        initial: Vec::new(),
        running: None,
        fatal: Arc::default(),
    })
}

impl MasterMachine {
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub async fn start(&mut self) -> Result<()> {
        ensure!(self.running.is_none(), "{} runs already", self.name);
        self.fatal = Arc::default();
        let (raft, api) = (KillableRuntime::new(&self.name)?, KillableRuntime::new(&self.name)?);
        let config = MasterConfig { raft_runtime: raft.handle(), ..self.config()? };
        let handle = api.run(Master::start(config)).await?.context("not started")?;
        self.running = Some(RunningMaster { _raft: raft, api, handle });
        Ok(())
    }

    fn config(&self) -> Result<MasterConfig> {
        let mut config = MasterConfig::new(&self.name, &self.folder);
        config.api_address = self.api.address().parse()?;
        config.cluster_address = self.cluster.address().parse()?;
        config.initial_masters.clone_from(&self.initial);
        if self.initial.len() != 1 {
            // A busy host must not end a leader's streams. A killed leader is replaced without any timeout.
            (config.timing.election_min_ms, config.timing.election_max_ms) = (2000, 4000);
        }
        config.liveness =
            LivenessConfig { heartbeat: HEARTBEAT, down_after: NODE_DOWN_AFTER, ..LivenessConfig::default() };
        let fatal = self.fatal.clone();
        config.fatal = FatalHandler::new(move |reason| {
            if !fatal.killed.load(Ordering::SeqCst) {
                fatal.reasons.lock().push(reason.to_owned());
            }
        });
        Ok(config)
    }

    /// Replaces the data of a stopped master with a backup.
    pub async fn restore(&self, backup: &Path) -> Result<()> {
        let options = RestoreOptions {
            file: backup.to_owned(),
            data_dir: self.folder.clone(),
            cluster_key_file: None,
            unlock_key: None,
            name: None,
            cluster_address: None,
            bucket: BucketSettings::default(),
        };
        restore(&options).await.map(drop).context("not restored")
    }

    pub fn kill(&mut self) -> Result<()> {
        let Some(running) = self.running.take() else { bail!("{} does not run", self.name) };
        self.check_alive()?;
        self.fatal.killed.store(true, Ordering::SeqCst);
        drop(running);
        Ok(())
    }

    /// Stops the master as SIGTERM does. Does nothing if it is not running.
    pub async fn end(&mut self) -> Result<()> {
        let Some(running) = self.running.take() else { return Ok(()) };
        self.check_alive()?;
        self.fatal.killed.store(true, Ordering::SeqCst);
        running.api.end(&self.name, running.handle.stop()).await
    }

    fn check_alive(&self) -> Result<()> {
        let reasons = self.fatal.reasons.lock();
        ensure!(reasons.is_empty(), "{} had given up: {reasons:?}", self.name);
        Ok(())
    }
}

impl fmt::Debug for MasterMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}, running: {}", self.name, self.api, self.is_running())
    }
}

/// An agent, and what it is started with.
#[derive(Debug)]
pub struct AgentMachine {
    pub name: String,
    pub agent: HostedAgent,
    masters: Vec<String>,
    labels: BTreeMap<String, String>,
    folder: PathBuf,
}

impl AgentMachine {
    pub fn new(name: &str, masters: Vec<String>, labels: &[(&str, &str)], folder: &Path) -> Self {
        Self {
            name: name.to_owned(),
            agent: HostedAgent::new(name),
            masters,
            labels: labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            folder: folder.join(name),
        }
    }

    pub async fn start(&mut self) -> Result<()> {
        self.agent.start(self.config()).await
    }

    fn config(&self) -> AgentConfig {
        AgentConfig {
            name: self.name.clone(),
            masters: self.masters.clone(),
            join: None,
            data_dir: Some(self.folder.clone()),
            secrets_dir: self.folder.join("secrets"),
            // Each node has its own address, because nodes with the same address would share its ports.
            address: self.name.clone(),
            labels: self.labels.clone(),
            capacity: CAPACITY,
            reserved: Resources::default(),
            platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
            generic: Vec::new(),
            firewall: None,
            proxy: None,
            names: None,
            network: None,
            peer_probes: false,
            machine: None,
            metrics: None,
            access_log: None,
            image_disk_limit: None,
            volumes_program: "skein-volumes".into(),
        }
    }

    pub fn remove_checkpoint(&self) -> Result<()> {
        ensure!(!self.agent.is_running(), "{} runs", self.name);
        let file = self.folder.join("checkpoint");
        fs::remove_file(&file).with_context(|| file.display().to_string())
    }
}
