//! Upgrades a cluster from an earlier version to this build and back, one process at a time. Clients send requests to
//! a published port and write to the masters all the time. See `packages` for `skein cluster upgrade`.
//!
//! Invariant: the report lists every container that was touched, every lost write, and every failed request except
//! those that the manual allows: a node's published ports refuse connections while its agent is stopped.
//! `tests/upgrade.sh` builds the earlier version.

mod home;
pub mod network_switch;
pub mod packages;
pub mod project;
mod without_balancer;

use std::{
    fmt,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use skein_proto::v1::{self, operation_service_client::OperationServiceClient};

use crate::{
    client::{RetryingClient, reason, writer::BackgroundWriter},
    deployment::{Deployment, DeploymentSetup, EARLIER_BINARIES},
    http,
    machines::{BINARIES, SystemdUnit, docker::InspectedContainer},
    traffic::{OUTAGE_TIMEOUT, Traffic, TrafficCounts, TrafficShape},
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);
const WEB: &str = "shop_web";
const REPLICAS: usize = 4;
/// The first nodes have a balancer.
const BALANCERS: usize = 2;
const SAMPLE_PORT: u32 = 8080;
const PORT: u16 = 8091;
const SHAPE: TrafficShape = TrafficShape { kept: 4, per_second: 100, fresh_per_second: 20 };
/// Number of responses without a failure after which a node counts as serving again.
const STEADY: usize = 60;
/// How long the masters must run this build at the end before the cluster enables its new features.
const UPGRADE_DELAY: &str = "2s";

/// The result of the whole test.
#[derive(Debug, Default)]
pub struct UpgradeReport {
    steps: Vec<UpgradeStep>,
    writes: usize,
    breaches: Vec<String>,
}

/// The restart of one master or agent with another version.
#[derive(Debug)]
struct UpgradeStep {
    program: String,
    took: Duration,
    answered: usize,
    failed: usize,
    /// Failed requests to the node whose agent restarted.
    refused: usize,
}

impl UpgradeReport {
    /// Whether nothing was lost, touched or refused.
    #[must_use]
    pub const fn is_clean(&self) -> bool {
        self.breaches.is_empty()
    }
}

impl fmt::Display for UpgradeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{:<24} {:>8} {:>9} {:>7} {:>8}", "step", "took", "answered", "failed", "refused")?;
        for UpgradeStep { program, took, answered, failed, refused } in &self.steps {
            writeln!(f, "{program:<24} {took:>8.1?} {answered:>9} {failed:>7} {refused:>8}")?;
        }
        writeln!(f, "\n{} writes acknowledged, {} breaches", self.writes, self.breaches.len())?;
        self.breaches.iter().try_for_each(|breach| writeln!(f, "  {breach}"))
    }
}

struct UpgradeRun {
    cluster: Deployment,
    /// The published port of [`WEB`] on each node with a balancer, and its clients.
    edges: Vec<(String, Traffic)>,
    containers: Vec<InspectedContainer>,
    report: UpgradeReport,
}

/// Runs the test on a cluster that starts with the binaries in `earlier`.
///
/// # Errors
/// When a step does not complete. Violations are in the report.
pub async fn run(earlier: &Path) -> Result<UpgradeReport> {
    let setup = DeploymentSetup { earlier: Some(earlier.to_owned()), ..DeploymentSetup::default() };
    let cluster = Deployment::start(3, BALANCERS + 1, &setup).await?;
    without_balancer::deploy(&cluster).await?;
    let mut upgrade = UpgradeRun::watch(cluster).await?;
    let earlier_level = upgrade.cluster.client.status(0).await?.supported_level;
    let writer = BackgroundWriter::start(upgrade.cluster.client.clone(), "write");

    let (masters, agents) = (upgrade.cluster.masters.len(), upgrade.cluster.agents.len());
    for index in 0..masters {
        upgrade.master("up", index, BINARIES).await?;
        if upgrade.cluster.client.status(index).await?.supported_level > earlier_level {
            upgrade.refuses(index).await?;
        }
    }
    for index in 0..agents {
        upgrade.agent("up", index, BINARIES).await?;
    }
    // The level has not been raised yet, so a downgrade is still possible.
    for index in 0..agents {
        upgrade.agent("back", index, EARLIER_BINARIES).await?;
    }
    for index in 0..masters {
        upgrade.master("back", index, EARLIER_BINARIES).await?;
    }
    upgrade.finish(writer).await
}

impl UpgradeRun {
    /// Starts the requests to [`WEB`], and notes the containers that must keep running.
    async fn watch(cluster: Deployment) -> Result<Self> {
        cluster.ready(WEB, REPLICAS, LIMIT).await?;
        let mut edges = Vec::new();
        for address in cluster.ingresses().iter().take(BALANCERS) {
            let edge = format!("{address}:{PORT}");
            serves(&edge).await?;
            let traffic = Traffic::start_with_timeout(std::slice::from_ref(&edge), SHAPE, OUTAGE_TIMEOUT);
            edges.push((edge, traffic));
        }
        let containers = cluster.containers().await?;
        Ok(Self { cluster, edges, containers, report: UpgradeReport::default() })
    }

    /// Restarts a master with the binary in `directory`.
    async fn master(&mut self, direction: &str, index: usize, directory: &str) -> Result<()> {
        let (began, before) = (Instant::now(), self.counts());
        let step = restart(&self.cluster.masters[index], direction, directory).await?;
        self.has_caught_up(index).await.with_context(|| step.clone())?;
        self.record(step, began, &before, None).await
    }

    async fn agent(&mut self, direction: &str, index: usize, directory: &str) -> Result<()> {
        let (began, before) = (Instant::now(), self.counts());
        let step = restart(&self.cluster.agents[index], direction, directory).await?;
        self.cluster.all_nodes_ready().await.with_context(|| step.clone())?;
        self.is_steady(index).await?;
        self.cluster.ready(WEB, REPLICAS, LIMIT).await?;
        self.record(step, began, &before, Some(index)).await
    }

    /// Waits until a node's clients get responses again, including on connections that had to be reopened.
    async fn is_steady(&self, node: usize) -> Result<()> {
        let Some((_, traffic)) = self.edges.get(node) else { return Ok(()) };
        let mut since = traffic.counts();
        wait::until("the published port is served again", LIMIT, async || {
            let now = traffic.counts();
            if now.failed > since.failed {
                since = now;
                return Err(format!("{:?}", since.reasons.last()));
            }
            wait::expect(now.answered >= since.answered + STEADY, || format!("{} answers", now.answered))
        })
        .await
    }

    /// Waits until a master has applied what the others had applied at the time of the call.
    async fn has_caught_up(&self, index: usize) -> Result<()> {
        let client = &self.cluster.client;
        let mut applied = 0;
        for other in (0..self.cluster.masters.len()).filter(|other| *other != index) {
            applied = applied.max(client.status(other).await?.applied_index);
        }
        wait::until("the master has caught up", LIMIT, async || {
            let status = client.status(index).await.map_err(|status| status.to_string())?;
            wait::expect(!status.leader.is_empty() && status.applied_index >= applied, || {
                format!("{status:?}")
            })
        })
        .await
    }

    /// Checks that an upgraded master rejects a new feature, and reports what the upgrade is waiting for.
    async fn refuses(&self, index: usize) -> Result<()> {
        let expected = match self.cluster.masters.get(index + 1) {
            Some(next) => {
                format!(
                    "{} runs {}: upgrade it",
                    next.name(),
                    self.cluster.client.status(index + 1).await?.version
                )
            }
            None => "can still be downgraded to the previous version".to_owned(),
        };
        wait::until("a function that not all masters know is refused", LIMIT, async || {
            let answer = use_new_feature(&self.cluster.client, index).await;
            let refused = answer.err().ok_or("it was accepted")?;
            let is_expected = reason(&refused).as_deref() == Some("UPGRADE_INCOMPLETE")
                && refused.message().ends_with(&expected);
            wait::expect(is_expected, || refused.to_string())
        })
        .await
    }

    fn counts(&self) -> Vec<TrafficCounts> {
        self.edges.iter().map(|(_, traffic)| traffic.counts()).collect()
    }

    /// Records the requests since `before`. Only `restarted`, the node whose agent restarted, may have refused some.
    async fn record(
        &mut self,
        program: String,
        began: Instant,
        before: &[TrafficCounts],
        restarted: Option<usize>,
    ) -> Result<()> {
        if self.cluster.agents.len() > BALANCERS
            && let Err(error) = without_balancer::check_connections(&self.cluster).await
        {
            self.report.breaches.push(format!("{program}: {error:#}"));
        }
        let mut step = UpgradeStep { program, took: began.elapsed(), answered: 0, failed: 0, refused: 0 };
        for (node, (now, before)) in self.counts().iter().zip(before).enumerate() {
            step.answered += now.answered - before.answered;
            let failed = now.failed - before.failed;
            if restarted == Some(node) {
                step.refused += failed;
            } else if failed > 0 {
                step.failed += failed;
                let reasons = now.reasons.get(before.reasons.len()..).unwrap_or_default();
                self.report.breaches.push(format!("{}: {failed} requests failed: {reasons:?}", step.program));
            }
        }
        if let Err(touched) = self.cluster.check_untouched(&self.containers).await {
            self.report.breaches.push(format!("{}: {touched:#}", step.program));
            self.containers = self.cluster.containers().await?;
        }
        println!("{:>8.1?} {}", step.took, step.program);
        self.report.steps.push(step);
        Ok(())
    }

    async fn finish(mut self, writer: BackgroundWriter) -> Result<UpgradeReport> {
        let (writes, breaches) = writer.stop().await?;
        self.report.writes = writes;
        self.report.breaches.extend(breaches);
        for (_, traffic) in self.edges {
            traffic.stop().await;
        }
        self.cluster.skein(&["stack", "rm", "shop"]).await?;
        self.cluster.no_containers(LIMIT).await?;
        if self.report.is_clean() {
            self.cluster.machines.passed();
        }
        Ok(self.report)
    }
}

/// Makes a call that requires the latest feature level.
async fn use_new_feature(client: &RetryingClient, master: usize) -> Result<(), tonic::Status> {
    let request = v1::RetireNodeRequest { node: "missing".to_owned(), ..Default::default() };
    match OperationServiceClient::new(client.master(master)).retire_node(request).await {
        // The masters look for the node only once the level allows the call.
        Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
        response => response.map(drop),
    }
}

async fn level_rises(client: &RetryingClient) -> Result<()> {
    wait::until("the cluster has enabled its new features", LIMIT, async || {
        let status = client.status(0).await.map_err(|status| status.to_string())?;
        let has_risen = status.level == status.supported_level && status.upgrade_waits_for.is_empty();
        wait::expect(has_risen, || status.upgrade_waits_for.clone())
    })
    .await
}

/// Stops a unit and starts it with the binary in this directory of its machine. Returns the name of this step.
async fn restart(unit: &SystemdUnit, direction: &str, directory: &str) -> Result<String> {
    unit.stop().await?;
    unit.use_binary_in(directory).await?;
    unit.start().await?;
    Ok(format!("{direction}: {}", unit.name()))
}

async fn serves(edge: &str) -> Result<()> {
    wait::until("the node serves the published port", LIMIT, async || {
        http::get(edge, "/").await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await
}
