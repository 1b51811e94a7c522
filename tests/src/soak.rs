//! A soak test: user operations and outages in random order on real machines, during continuous requests and writes.
//!
//! Invariant: each step declares its [`Impact`]. Any other failed request, restarted container or lost marker is a
//! violation.
//! See `bin/harness/soak` for the command line.

mod check;
mod fault;
mod impact;
mod markers;
mod operation;
mod report;
mod verdict;
mod workload;
mod writer;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

pub use self::report::SoakReport;
use self::{
    fault::SoakFault,
    impact::Impact,
    markers::Markers,
    operation::{SoakUser, UserOperation},
    workload::{ROUTE_PORT, Shop},
};
use crate::{
    deployment::{
        Deployment, DeploymentSetup,
        cloud::{self, TestCloud},
    },
    traffic::{OUTAGE_TIMEOUT, Traffic, TrafficShape},
};

const LIMIT: Duration = Duration::from_secs(90);
/// The requests to each node.
const SHAPE: TrafficShape = TrafficShape { kept: 2, per_second: 10, fresh_per_second: 3 };

/// The settings of a soak test.
#[derive(Debug, Clone)]
pub struct SoakSettings {
    pub time: Duration,
    pub seed: u64,
    pub masters: usize,
    pub agents: usize,
}

#[derive(Debug, Clone, Copy)]
enum SoakStep {
    Operation(UserOperation),
    Fault(SoakFault),
    /// An operation during an outage of masters, which must not increase its impact.
    Both(UserOperation, SoakFault),
}

/// Runs the whole test, from the first start to the last removal.
///
/// # Errors
/// When the cluster cannot be set up, an operation fails, or the cluster does not recover. Violations are in the report.
pub async fn run(plan: &SoakSettings) -> Result<SoakReport> {
    ensure!(
        plan.masters >= 3 && plan.agents >= 2,
        "losing a machine requires at least 3 masters and 2 agents"
    );
    let setup = DeploymentSetup { master: cloud::MASTER_SETTING, ..DeploymentSetup::default() };
    let cluster = &Deployment::start(plan.masters, plan.agents, &setup).await?;
    println!("soak: cluster {}, seed {}, {:?}", cluster.cluster_id, plan.seed, plan.time);
    let cloud = &TestCloud::install(cluster).await?;
    let mut report = SoakReport::new(plan.seed);
    cloud.serve_during(Box::pin(exercise(plan, cluster, cloud, &mut report))).await?;
    verdict::check_logs(cluster, &mut report).await;
    if report.is_clean() {
        cluster.machines.passed();
    }
    Ok(report)
}

async fn exercise(
    plan: &SoakSettings,
    cluster: &Deployment,
    cloud: &TestCloud<'_>,
    report: &mut SoakReport,
) -> Result<()> {
    workload::deploy(cluster).await?;
    cloud.create_pool(1).await?;
    let markers = Markers::write(cluster).await?;
    let mut user = SoakUser { cluster, cloud, report, markers, shop: Shop::default(), last_version: 0 };
    let writer = writer::start(cluster.client.clone(), plan.seed);
    let (mut random, start) = (StdRng::seed_from_u64(plan.seed), Instant::now());
    while start.elapsed() < plan.time {
        for step in round(&mut random).into_iter().take_while(|_| start.elapsed() < plan.time) {
            let node = random.random_range(0..plan.agents);
            println!("soak: {:>5.0?} {step:?}", start.elapsed());
            Box::pin(take(step, node, &mut user, &mut random)).await.with_context(|| format!("{step:?}"))?;
        }
    }
    verdict::check_writes(cluster, &writer.stop().await?, report).await?;
    workload::remove(cluster).await
}

/// Returns every operation and every fault in random order, so that a short run does not repeat itself.
fn round(random: &mut StdRng) -> Vec<SoakStep> {
    let mut steps = SoakFault::ALL.map(SoakStep::Fault).to_vec();
    for operation in UserOperation::ALL {
        let overlaps = operation.survives_failover() && random.random_bool(0.5);
        steps.push(match SoakFault::OF_MASTERS.choose(random) {
            Some(fault) if overlaps => SoakStep::Both(operation, *fault),
            _ => SoakStep::Operation(operation),
        });
    }
    steps.shuffle(random);
    steps
}

/// Takes a step under traffic, waits until the cluster has recovered, and compares the damage with the step's impact.
async fn take(step: SoakStep, node: usize, user: &mut SoakUser<'_>, random: &mut StdRng) -> Result<()> {
    let cluster = user.cluster;
    let (agent, mut before) = (&cluster.agents[node], cluster.containers().await?);
    let edges = cluster.published(ROUTE_PORT).await?;
    let clients: Vec<_> =
        edges.chunks(1).map(|edge| Traffic::start_with_timeout(edge, SHAPE, OUTAGE_TIMEOUT)).collect();
    let impact: Impact = match step {
        SoakStep::Operation(operation) => user.perform(operation, agent.name()).await?,
        SoakStep::Fault(fault) => fault.inject(cluster, agent, random).await?,
        SoakStep::Both(operation, fault) => {
            tokio::try_join!(user.perform(operation, agent.name()), fault.inject(cluster, agent, random))?.0
        }
    };
    workload::recovered(cluster).await?;
    for (agent, client) in cluster.agents.iter().zip(clients) {
        let counts = client.stop().await;
        impact.check_requests(agent.name(), &counts, user.report);
        user.report.count_requests(format!("{step:?}"), &counts);
    }
    let (after, instances) = (cluster.containers().await?, cluster.client.instances("").await?);
    before.retain(|container| !impact::was_spread_out(container, &after, &instances));
    impact.check_containers(&before, &after, user.report);
    user.markers.check(cluster, &impact, user.report).await
}
