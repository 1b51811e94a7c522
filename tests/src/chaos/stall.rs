//! Stalls the leader so briefly that it restarts its tasks without an election.
//!
//! Raft hides this from clients, but agents remember the earlier tasks. The case therefore also takes backups.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};

use crate::{deployment::Deployment, wait};

/// Longer than the leader's lease, and shorter than the time after which a follower campaigns.
const STALL_MS: std::ops::Range<u64> = 600..850;
const LIMIT: Duration = Duration::from_mins(2);
const STACK: &str = "services:
  db: { image: 'skein-sample:v1', volumes: ['data:/data'] }
volumes: { data: }
";

pub async fn prepare(cluster: &Deployment) -> Result<()> {
    cluster.deploy("app", STACK).await?;
    cluster.skein(&["backup", "enable"]).await.map(drop)
}

pub async fn inject(cluster: &Deployment, random: &mut StdRng) -> Result<()> {
    // On a busy host, a stall can cause an election or go unnoticed, which is not this fault.
    wait::until("the leader restarts its tasks within its term", LIMIT, async || {
        let time = Duration::from_millis(random.random_range(STALL_MS));
        let has_restarted = stall(cluster, time).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(has_restarted, || format!("not after a stall of {time:?}"))
    })
    .await?;
    cluster.skein(&["volume", "backup", "app_db"]).await.map(drop).context("the backup after the stall")
}

/// Returns whether the leader has stopped its tasks, and still leads in the same term.
async fn stall(cluster: &Deployment, time: Duration) -> Result<bool> {
    let leader = cluster.leader().await?;
    let unit = &cluster.masters[leader];
    let stops = || unit.output().matches("no longer the leader").count();
    let (term, earlier_stops) = (cluster.client.status(leader).await?.term, stops());
    unit.pause()?;
    wait::let_pass(time).await;
    unit.resume()?;
    cluster.all_nodes_ready().await?;
    Ok(cluster.client.status(cluster.leader().await?).await?.term == term && stops() > earlier_stops)
}
