//! Runs the agent, HAProxy and nginx on one machine, in front of the same instances.
//!
//! `backends.sh` and `rivals.sh` contain the configurations.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};

use crate::{deployment::Deployment, machines::Machine, tools};

const BACKENDS: usize = 3;
const START_LIMIT: Duration = Duration::from_secs(60);

/// The load balancer that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BalancerProduct {
    Skein,
    /// The same agent, in front of a service with `keep_client_address: false`.
    SkeinHidingClients,
    Haproxy,
    Nginx,
}

impl BalancerProduct {
    /// Returns the HTTP port. The ports for TLS and TCP follow it.
    pub const fn first_port(self) -> u16 {
        match self {
            Self::Skein => 8000,
            Self::Haproxy => 8010,
            Self::Nginx => 8020,
            Self::SkeinHidingClients => 8030,
        }
    }

    /// Returns the main process and its workers.
    pub fn pids(self, machine: &Machine) -> Result<Vec<u32>> {
        let program = match self {
            Self::Skein | Self::SkeinHidingClients => "skein-agent",
            Self::Haproxy => "haproxy",
            Self::Nginx => "nginx",
        };
        let main = machine.service_pid(program).with_context(|| format!("{program} is not running"))?;
        let mut pids = vec![main];
        if self == Self::Nginx {
            for worker in fs::read_to_string(format!("/proc/{main}/task/{main}/children"))?.split_whitespace()
            {
                pids.push(worker.parse()?);
            }
        }
        Ok(pids)
    }
}

/// Makes `haproxy` on the machine the release of Debian unstable, with its own libraries.
pub async fn install_haproxy(machine: &Machine) -> Result<()> {
    let mut copy = tokio::process::Command::new("cp");
    copy.arg("-a").arg(tools::unpacked("current-haproxy/usr", "rivals")?).arg(machine.path("/srv/haproxy"));
    ensure!(copy.status().await?.success(), "failed to copy HAProxy to {}", machine.name());
    // The process is named after the link to the dynamic loader.
    let script = r#"cd /srv/haproxy; libraries=$(echo $PWD/lib/*-linux-gnu); ln -s $libraries/ld-linux-* haproxy
        printf '#!/bin/sh\nexec %s "$@"\n' "$PWD/haproxy --library-path $libraries $PWD/sbin/haproxy" |
            install /dev/stdin /usr/local/sbin/haproxy"#;
    machine.run(script).await.map(drop)
}

/// Returns the names and versions of HAProxy and nginx, one per line.
pub async fn versions(machine: &Machine) -> Result<String> {
    let script = "haproxy=$(haproxy -v | grep -oPm1 'version \\K[0-9.]+')
        nginx=$(nginx -v 2>&1 | grep -oP 'nginx/\\K[0-9.]+')
        echo HAProxy $haproxy; echo nginx $nginx";
    machine.run(script).await
}

/// Deploys the service with its routes on the last node, and returns the addresses of its instances.
pub async fn deploy_backends(cluster: &Deployment) -> Result<Vec<String>> {
    let mut file = String::new();
    for agent in &cluster.agents {
        let script = format!("replicas={BACKENDS} node={}\n{}", agent.name(), include_str!("backends.sh"));
        file = agent.machine.run(&script).await?;
    }
    cluster.deploy("bench", &file).await?;
    let instances = cluster.ready("bench_web", BACKENDS, START_LIMIT).await?;
    let addresses = instances.iter().map(|instance| {
        let endpoint = instance.endpoints.first().context("an instance has no endpoint")?;
        Ok(format!("{}:{}", endpoint.address, endpoint.port))
    });
    addresses.collect()
}

/// Starts all balancers afresh, so that none reuses memory from an earlier case, and waits until they respond.
pub async fn restart_balancers(machine: &Machine, threads: usize, backends: &[String]) -> Result<()> {
    let agent = machine.agent();
    agent.stop().await?;
    agent.configure(&format!("proxy-threads = {threads}"))?;
    agent.start().await?;
    let script =
        format!("threads={threads} backends=({})\n{}", backends.join(" "), include_str!("rivals.sh"));
    machine.run(&script).await.map(drop)
}
