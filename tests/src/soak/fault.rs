//! Injects and repairs the faults of the soak test.

use std::{ops::Range, time::Duration};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};

use super::{
    LIMIT,
    impact::Impact,
    workload::{
        ANONYMOUS, BIND, BUSY, IMAGE, NAMED, ROUTE_PORT, STILL, STILL_REPLICAS, WEB, WEB_REPLICAS, WRITER,
        of_service,
    },
};
use crate::{
    deployment::Deployment,
    http,
    machines::{Machine, SystemdUnit},
    wait,
};

/// Shorter than the heartbeat timeout after which a node is marked as down.
const PROCESS_OUTAGE_MS: Range<u64> = 0..3_000;
/// On both sides of the three seconds after which a dead machine is marked as down.
const SHORT_OUTAGE_MS: Range<u64> = 1_000..7_000;
/// Counted from the failover.
const LONG_OUTAGE_MS: Range<u64> = 5_000..20_000;

#[derive(Debug, Clone, Copy)]
pub enum SoakFault {
    KillLeader,
    KillMaster,
    KillAllMasters,
    KillAgent,
    KillAgentAndLeader,
    KillContainers,
    ShortPartition,
    LongPartition,
    PowerLoss,
}

impl SoakFault {
    pub const OF_MASTERS: [Self; 3] = [Self::KillLeader, Self::KillMaster, Self::KillAllMasters];
    pub const ALL: [Self; 9] = [
        Self::KillLeader,
        Self::KillMaster,
        Self::KillAllMasters,
        Self::KillAgent,
        Self::KillAgentAndLeader,
        Self::KillContainers,
        Self::ShortPartition,
        Self::LongPartition,
        Self::PowerLoss,
    ];

    /// Injects the fault, and repairs it. Faults of a node affect that of `agent`.
    pub async fn inject(
        self,
        cluster: &Deployment,
        agent: &SystemdUnit,
        random: &mut StdRng,
    ) -> Result<Impact> {
        // Varies the stage that a concurrent operation has reached.
        pass(PROCESS_OUTAGE_MS, random).await;
        let (masters, machine, node) = (&cluster.masters, &agent.machine, agent.name().to_owned());
        let leader = &masters[cluster.leader().await?];
        match self {
            Self::KillLeader => kill(&[leader], random).await.map(|()| Impact::None),
            Self::KillMaster => {
                let master = &masters[random.random_range(0..masters.len())];
                kill(&[master], random).await.map(|()| Impact::None)
            }
            Self::KillAllMasters => {
                kill(&masters.iter().collect::<Vec<_>>(), random).await.map(|()| Impact::None)
            }
            Self::KillAgent => kill(&[agent], random).await.map(|()| Impact::AgentDown(node)),
            Self::KillAgentAndLeader => {
                kill(&[agent, leader], random).await.map(|()| Impact::AgentDown(node))
            }
            Self::KillContainers => kill_containers(cluster).await.map(Impact::Killed),
            Self::ShortPartition => {
                machine.unplug()?;
                pass(SHORT_OUTAGE_MS, random).await;
                machine.plug()?;
                Ok(Impact::Unreachable(node))
            }
            Self::LongPartition => {
                machine.unplug()?;
                run_without(cluster, machine, random).await?;
                machine.plug()?;
                Ok(Impact::Unreachable(node))
            }
            Self::PowerLoss => {
                machine.power_off().await?;
                run_without(cluster, machine, random).await?;
                machine.boot().await?;
                Ok(Impact::PoweredOff(node))
            }
        }
    }
}

async fn pass(milliseconds: Range<u64>, random: &mut StdRng) {
    wait::let_pass(Duration::from_millis(random.random_range(milliseconds))).await;
}

async fn kill(units: &[&SystemdUnit], random: &mut StdRng) -> Result<()> {
    for unit in units {
        unit.kill().await?;
    }
    pass(PROCESS_OUTAGE_MS, random).await;
    for unit in units {
        unit.start().await?;
    }
    Ok(())
}

/// Kills one container each of several services, and returns their IDs.
async fn kill_containers(cluster: &Deployment) -> Result<Vec<String>> {
    let (containers, mut killed) = (cluster.containers().await?, Vec::new());
    for service in [STILL, BUSY, NAMED, WRITER, ANONYMOUS, IMAGE, BIND] {
        if let Some(victim) = of_service(&containers, service).next() {
            cluster.kill_container(victim).await?;
            killed.push(victim.id.clone());
        }
    }
    Ok(killed)
}

/// Waits until the stateless services have failed over, and checks that the other nodes serve during a long outage.
async fn run_without(cluster: &Deployment, lost: &Machine, random: &mut StdRng) -> Result<()> {
    cluster.node_down(lost.name()).await?;
    cluster.ready(STILL, STILL_REPLICAS, LIMIT).await?;
    cluster.ready(WEB, WEB_REPLICAS, LIMIT).await?;
    let time = Duration::from_millis(random.random_range(LONG_OUTAGE_MS));
    wait::throughout("the other nodes serve", time, async || {
        for host in cluster.ingresses().iter().filter(|host| **host != lost.address()) {
            http::get(&format!("{host}:{ROUTE_PORT}"), "/").await.map_err(|error| format!("{error:#}"))?;
        }
        Ok(())
    })
    .await
}
