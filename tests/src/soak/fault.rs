//! Injects faults, and records which containers they may have changed.
//!
//! Invariant: an expected container of `still` that is missing or changed is a violation. Only containers that were
//! killed here are no longer expected.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};

use super::{BUSY, STILL};
use crate::{deployment::Deployment, docker::InspectedContainer, wait};

const SERVICE_NAME: &str = "io.skein.service-name";
const INSTANCE: &str = "io.skein.instance";
/// Maximum downtime of a killed process: shorter than the heartbeat timeout after which a node is declared down.
const LONGEST_ABSENCE_MS: u64 = 3_000;
const LONGEST_PAUSE_MS: u64 = 5_000;

pub struct SoakFaultInjector {
    random: StdRng,
    /// Containers of `still` by instance, which must not change.
    expected: BTreeMap<String, InspectedContainer>,
}

impl SoakFaultInjector {
    pub async fn new(random: StdRng, cluster: &Deployment) -> Result<Self> {
        let expected = running(cluster, STILL).await?.into_iter().map(|c| (c.label(INSTANCE).to_owned(), c));
        Ok(Self { random, expected: expected.collect() })
    }

    /// Injects one fault, repairs it, and lets the cluster run for a while. Returns a description of the fault.
    pub async fn inject_random_fault(&mut self, cluster: &Deployment) -> Result<String> {
        let done = match self.random.random_range(0..12) {
            0..=2 => self.kill_leader(cluster).await?,
            3 => self.kill_master(cluster).await?,
            4 => self.kill_all_masters(cluster).await?,
            5 | 6 => self.kill_agent(cluster).await?,
            7 => self.kill_agent_and_leader(cluster).await?,
            8 | 9 => self.kill_container(cluster, STILL).await?,
            _ => self.kill_container(cluster, BUSY).await?,
        };
        self.pass(LONGEST_PAUSE_MS).await;
        Ok(done)
    }

    async fn pass(&mut self, longest_ms: u64) {
        let time = Duration::from_millis(self.random.random_range(0..longest_ms));
        wait::let_pass(time).await;
    }

    async fn kill_leader(&mut self, cluster: &Deployment) -> Result<String> {
        let leader = cluster.leader().await?;
        cluster.masters[leader].kill().await?;
        self.pass(LONGEST_ABSENCE_MS).await;
        cluster.masters[leader].start().await?;
        Ok(format!("leader: {}", cluster.masters[leader].name()))
    }

    async fn kill_master(&mut self, cluster: &Deployment) -> Result<String> {
        let index = self.random.random_range(0..cluster.masters.len());
        let master = &cluster.masters[index];
        master.kill().await?;
        self.pass(LONGEST_ABSENCE_MS).await;
        master.start().await?;
        Ok(format!("master: {}", master.name()))
    }

    async fn kill_all_masters(&mut self, cluster: &Deployment) -> Result<String> {
        for master in &cluster.masters {
            master.kill().await?;
        }
        self.pass(LONGEST_ABSENCE_MS).await;
        for master in &cluster.masters {
            master.start().await?;
        }
        Ok("all masters".to_owned())
    }

    async fn kill_agent(&mut self, cluster: &Deployment) -> Result<String> {
        let index = self.random.random_range(0..cluster.agents.len());
        cluster.agents[index].kill().await?;
        self.pass(LONGEST_ABSENCE_MS).await;
        cluster.agents[index].start().await?;
        Ok(format!("agent: {}", cluster.agents[index].name()))
    }

    async fn kill_agent_and_leader(&mut self, cluster: &Deployment) -> Result<String> {
        let leader = cluster.leader().await?;
        let index = self.random.random_range(0..cluster.agents.len());
        cluster.masters[leader].kill().await?;
        cluster.agents[index].kill().await?;
        self.pass(LONGEST_ABSENCE_MS).await;
        cluster.agents[index].start().await?;
        cluster.masters[leader].start().await?;
        Ok(format!("agent and leader: {}, {}", cluster.agents[index].name(), cluster.masters[leader].name()))
    }

    async fn kill_container(&mut self, cluster: &Deployment, service: &str) -> Result<String> {
        let candidates = running(cluster, service).await?;
        if candidates.is_empty() {
            return Ok(format!("container: none of {service} runs"));
        }
        let victim = &candidates[self.random.random_range(0..candidates.len())];
        self.expected.remove(victim.label(INSTANCE));
        cluster.kill_container(victim).await?;
        Ok(format!("container: {}", victim.name))
    }

    /// Returns the violations. Replacements of killed containers are expected from now on.
    pub async fn check_still(&mut self, cluster: &Deployment) -> Result<Vec<String>> {
        let now: BTreeMap<_, _> = running(cluster, STILL)
            .await?
            .into_iter()
            .map(|container| (container.label(INSTANCE).to_owned(), container))
            .collect();
        let breaches = self
            .expected
            .values()
            .filter(|before| !now.values().any(|after| before.is_untouched(after)))
            .map(|before| format!("{} was touched by the control plane", before.name))
            .collect();
        // Each violation is reported once.
        self.expected = now;
        Ok(breaches)
    }

    /// Starts every process that is not running.
    pub async fn restart_all(&mut self, cluster: &Deployment) -> Result<()> {
        for unit in cluster.masters.iter().chain(&cluster.agents) {
            unit.start().await?;
        }
        cluster.leader().await.map(drop)
    }
}

pub async fn running(cluster: &Deployment, service: &str) -> Result<Vec<InspectedContainer>> {
    let mut all = cluster.containers().await?;
    all.retain(|container| container.label(SERVICE_NAME) == service);
    Ok(all)
}
