//! Measures how long balancers still send requests to a killed instance, on its own node and on others.
//!
//! Invariant: the time starts before the kill and ends when the last attempt is observed, so it is never too short. A
//! killed instance is not restarted, so every request that is sent to it later is an error of a balancer.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::Instance;
use tokio::{task::JoinSet, time};

use super::Deployment;
use crate::{
    http,
    traffic::{OUTAGE_TIMEOUT, Traffic, TrafficCounts, TrafficShape},
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);
const SERVICE: &str = "death_web";
const PORT: u16 = 8091;
/// Number of instances that are left after all kills.
const LEFT: usize = 3;
/// Time between two reads of the metrics of a node.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// A node that still has the endpoint after this time will never remove it.
const GONE_WITHIN: Duration = Duration::from_secs(15);

/// The measurement of one killed instance.
#[derive(Debug, Clone, Copy)]
pub struct KillMeasurement {
    /// Time until the last attempt from its own node, and (in `elsewhere`) from the slowest other node.
    pub own: Duration,
    pub elsewhere: Duration,
    /// Number of attempts after the kill.
    pub tries: u64,
}

/// Kills `kills` instances one at a time, under this traffic through all nodes. The agents must serve `/metrics`.
///
/// # Errors
/// When the service does not start, or a node never removes an endpoint.
pub async fn measure(
    cluster: &Deployment,
    kills: usize,
    shape: TrafficShape,
) -> Result<(Vec<KillMeasurement>, TrafficCounts)> {
    deploy(cluster, kills + LEFT).await?;
    let edges = cluster.published(PORT).await?;
    let traffic = Traffic::start_with_timeout(&edges, shape, OUTAGE_TIMEOUT);
    let mut deaths = Vec::new();
    let mut victims = cluster.ready(SERVICE, kills + LEFT, LIMIT).await?;
    victims.truncate(kills);
    for victim in &victims {
        wait_until_all_nodes_route(cluster, victim).await?;
        deaths.push(kill(cluster, victim).await?);
    }
    Ok((deaths, traffic.stop().await))
}

async fn deploy(cluster: &Deployment, replicas: usize) -> Result<()> {
    let text = format!(
        "services:
  web:
    image: skein-sample:v1
    ports: [\"{PORT}:8080\"]
    deploy: {{ replicas: {replicas}, restart_policy: {{ condition: none }} }}
    x-skein:
      balance: {{ mode: http, slow_start: 0s }}
"
    );
    let file = cluster.directory().join("death.yaml");
    std::fs::write(&file, text)?;
    let file = file.to_str().context("a path in UTF-8")?;
    cluster.skein(&["stack", "deploy", "-c", file, "death"]).await?;
    cluster.ready(SERVICE, replicas, LIMIT).await.map(drop)
}

/// Waits until every node sends requests to the instance.
async fn wait_until_all_nodes_route(cluster: &Deployment, victim: &Instance) -> Result<()> {
    let mut before = Vec::new();
    for address in cluster.metrics() {
        before.push((tries(&address, &victim.id).await?.unwrap_or(0), address));
    }
    for (count, address) in before {
        wait::until("a node sends requests to it", LIMIT, async || {
            let now = tries(&address, &victim.id).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(now > Some(count + 3), || format!("{now:?} tries by {address}"))
        })
        .await?;
    }
    Ok(())
}

async fn kill(cluster: &Deployment, victim: &Instance) -> Result<KillMeasurement> {
    let own: usize = victim.node_name.trim_start_matches('n').parse().context("n1, n2, ...")?;
    let pid = cluster.container_of(victim).await?.pid;
    let mut looks = JoinSet::new();
    let began = Instant::now();
    for (number, address) in (1..).zip(cluster.metrics()) {
        let instance = victim.id.clone();
        looks.spawn(async move { last_try(&address, &instance, began).await.map(|last| (number, last)) });
    }
    // Killed directly, because a kill through Docker takes longer.
    cluster.node(&victim.node_name)?.run(&format!("kill -9 {pid}")).await?;
    let mut death = KillMeasurement { own: Duration::ZERO, elsewhere: Duration::ZERO, tries: 0 };
    while let Some(look) = looks.join_next().await {
        let (number, (last, tries)) = look??;
        let slowest = if number == own { &mut death.own } else { &mut death.elsewhere };
        *slowest = last.max(*slowest);
        death.tries += tries;
    }
    Ok(death)
}

/// Polls a node until the instance is no longer an endpoint. Returns the time of the last attempt, and the number of
/// attempts.
async fn last_try(address: &str, instance: &str, began: Instant) -> Result<(Duration, u64)> {
    let (mut known, mut first, mut last) = (None, None, Duration::ZERO);
    loop {
        let Some(count) = tries(address, instance).await? else { break };
        if known.replace(count) != Some(count) {
            last = began.elapsed();
        }
        first.get_or_insert(count);
        ensure!(began.elapsed() < GONE_WITHIN, "{address} holds {instance} as an endpoint");
        time::sleep(LOOK_EVERY).await; // polls: the time is what is measured
    }
    Ok((last, known.unwrap_or(0) - first.unwrap_or(0)))
}

/// Returns the number of attempts by the balancer of this node, or `None` if the instance is not an endpoint there.
async fn tries(address: &str, instance: &str) -> Result<Option<u64>> {
    let text = http::get(address, "/metrics").await?;
    let label = format!("instance_id=\"{instance}\"");
    let is_it = |line: &&str| line.starts_with("skein_balancer_tries_total{") && line.contains(&label);
    let line = text.lines().find(is_it);
    line.map(|line| line.rsplit(' ').next().unwrap_or_default().parse().context("a count")).transpose()
}
