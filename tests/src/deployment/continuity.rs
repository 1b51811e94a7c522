//! Sends continuous requests to ten instances behind the published port of every node, while the service goes through
//! rollouts in both orders, scaling, a drain, a killed instance, and dead masters.
//!
//! Invariant: a step counts the requests that completed between its start and its end.
//! See `e2e/outages/continuity` and `make bench` for how many requests may fail.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::Deployment;
use crate::{
    client::{status::show_instances, watch::is_ready},
    traffic::{Traffic, TrafficCounts, TrafficShape},
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);
const SERVICE: &str = "edge_web";
const REPLICAS: usize = 10;
const FEW: usize = 3;
const PORT: u16 = 8090;

/// An operation on the service or the cluster.
#[derive(Debug, Clone, Copy)]
pub enum ContinuityStep {
    /// Rolls out another image, starting new instances first.
    StartFirst,
    /// Rolls back to the first image, stopping old instances first.
    StopFirst,
    /// Scales from ten instances to three and back.
    Scale,
    /// Drains one node, and then activates it again.
    Drain,
    /// Kills one instance with `kill -9`.
    Death,
    /// Kills the leader with `kill -9`.
    LeaderKilled,
    /// Keeps all masters dead for this time.
    MastersDead(Duration),
}

impl ContinuityStep {
    /// Returns all steps, with the masters dead for this time.
    #[must_use]
    pub const fn every(dead: Duration) -> [Self; 7] {
        [
            Self::StartFirst,
            Self::StopFirst,
            Self::Scale,
            Self::Drain,
            Self::Death,
            Self::LeaderKilled,
            Self::MastersDead(dead),
        ]
    }
}

/// The result of one step.
#[derive(Debug)]
pub struct ContinuityStepResult {
    pub step: ContinuityStep,
    pub took: Duration,
    pub answered: usize,
    pub failed: usize,
    /// Failed requests that were in flight to a killed instance and must not be retried, because they may have changed
    /// something.
    pub taken_along: usize,
}

/// Runs the steps under this traffic. Returns the result of each step, and the totals with all failures.
///
/// # Errors
/// When a step does not complete.
pub async fn run(
    cluster: &Deployment,
    steps: &[ContinuityStep],
    shape: TrafficShape,
) -> Result<(Vec<ContinuityStepResult>, TrafficCounts)> {
    deploy(cluster, "v1", "start-first").await?;
    ready(cluster, REPLICAS, "v1").await?;
    let edges = cluster.published(PORT).await?;
    let traffic = Traffic::start(&edges, shape);
    let mut all = Vec::new();
    for step in steps {
        let (began, before) = (Instant::now(), traffic.counts());
        take(cluster, &traffic, *step).await.with_context(|| format!("{step:?}, {:#?}", traffic.counts()))?;
        let after = traffic.counts();
        let taken_along =
            if matches!(step, ContinuityStep::Death) { after.failed_posts - before.failed_posts } else { 0 };
        let (answered, failed) =
            (after.answered - before.answered, after.failed - before.failed - taken_along);
        all.push(ContinuityStepResult { step: *step, took: began.elapsed(), answered, failed, taken_along });
    }
    Ok((all, traffic.stop().await))
}

async fn take(cluster: &Deployment, traffic: &Traffic, step: ContinuityStep) -> Result<()> {
    match step {
        ContinuityStep::StartFirst => {
            deploy(cluster, "v2", "start-first").await?;
            ready(cluster, REPLICAS, "v2").await
        }
        ContinuityStep::StopFirst => {
            deploy(cluster, "v1", "stop-first").await?;
            ready(cluster, REPLICAS, "v1").await
        }
        ContinuityStep::Scale => {
            for count in [FEW, REPLICAS] {
                cluster.skein(&["service", "scale", &format!("{SERVICE}={count}")]).await?;
                cluster.ready(SERVICE, count, LIMIT).await?;
                containers(cluster, count).await?;
            }
            Ok(())
        }
        ContinuityStep::Drain => drain(cluster, "n2").await,
        ContinuityStep::Death => {
            let instances = cluster.ready(SERVICE, REPLICAS, LIMIT).await?;
            let instance = instances.first().context("an instance")?;
            let victim = instance.observed.as_ref().context("it has started")?;
            cluster.kill_container(&cluster.container_of(instance).await?).await?;
            wait::until("it is restarted", LIMIT, async || {
                let all = cluster.client.instances(SERVICE).await.map_err(|status| status.to_string())?;
                let later = all.iter().any(|instance| {
                    is_ready(instance)
                        && instance.observed.as_ref().is_some_and(|now| now.attempt > victim.attempt)
                });
                wait::expect(later, || show_instances(&all))
            })
            .await
        }
        ContinuityStep::LeaderKilled => {
            let leader = cluster.leader().await?;
            cluster.masters[leader].kill().await?;
            cluster.leader().await?;
            cluster.masters[leader].start().await?;
            cluster.all_nodes_ready().await
        }
        ContinuityStep::MastersDead(time) => {
            for master in &cluster.masters {
                master.kill().await?;
            }
            wait::let_pass(time).await;
            traffic.wait_for_open_requests().await?;
            for master in &cluster.masters {
                master.start().await?;
            }
            cluster.leader().await?;
            cluster.all_nodes_ready().await?;
            cluster.ready(SERVICE, REPLICAS, LIMIT).await.map(drop)
        }
    }
}

async fn deploy(cluster: &Deployment, tag: &str, order: &str) -> Result<()> {
    let text = format!(
        "services:
  web:
    image: skein-sample:{tag}
    ports: [\"{PORT}:8080\"]
    stop_grace_period: 10s
    deploy:
      replicas: {REPLICAS}
      update_config: {{ parallelism: 3, order: {order} }}
    x-skein:
      probes: {{ readiness: {{ http: {{ port: 8080, path: /healthz }}, interval: 500ms, timeout: 1s }} }}
      balance: {{ mode: http }}
"
    );
    let file = cluster.directory().join("edge.yaml");
    std::fs::write(&file, text)?;
    let file = file.to_str().context("a path in UTF-8")?;
    cluster.skein(&["stack", "deploy", "-c", file, "edge"]).await.map(drop)
}

async fn drain(cluster: &Deployment, node: &str) -> Result<()> {
    cluster.skein(&["node", "drain", node]).await?;
    wait::until(&format!("{node} has given everything away"), LIMIT, async || {
        let all = cluster.client.instances(SERVICE).await.map_err(|status| status.to_string())?;
        let elsewhere = all.iter().filter(|other| is_ready(other) && other.node_name != node).count();
        wait::expect(elsewhere == REPLICAS, || show_instances(&all))
    })
    .await?;
    containers(cluster, REPLICAS).await?;
    cluster.skein(&["node", "activate", node]).await.map(drop)
}

/// Waits until `count` instances with this image are Ready, and all replaced ones have stopped.
async fn ready(cluster: &Deployment, count: usize, tag: &str) -> Result<()> {
    let image = format!("skein-sample:{tag}");
    wait::until(&format!("{count} run {image}"), LIMIT, async || {
        let all = cluster.client.instances(SERVICE).await.map_err(|status| status.to_string())?;
        let good = all.iter().filter(|instance| is_ready(instance) && instance.image == image).count();
        wait::expect(good == count, || show_instances(&all))
    })
    .await?;
    containers(cluster, count).await
}

async fn containers(cluster: &Deployment, count: usize) -> Result<()> {
    wait::until(&format!("{count} containers run"), LIMIT, async || {
        let running = cluster.containers().await.map_err(|error| format!("{error:#}"))?.len();
        wait::expect(running == count, || format!("{running}"))
    })
    .await
}
