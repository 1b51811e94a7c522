//! A soak test: random faults on real processes and real containers during continuous writes.
//!
//! Invariant: there are two services. `busy` is scaled all the time, `still` never. If a container of `still` changes
//! without having been killed by the test, the control plane caused it, which is a failure.
//! See `bin/harness/soak` for the command line.

mod fault;
mod verdict;
mod writer;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rand::{SeedableRng as _, rngs::StdRng};
use skein_proto::v1::RestartCondition;

use crate::{
    deployment::{Deployment, DeploymentSetup},
    spec::{TestSpecBuilder, service},
};
pub use verdict::SoakReport;

const STILL: &str = "still";
const STILL_REPLICAS: u32 = 6;
const BUSY: &str = "busy";
const LIMIT: Duration = Duration::from_secs(90);

/// The settings of a soak test.
#[derive(Debug, Clone)]
pub struct SoakSettings {
    pub time: Duration,
    pub seed: u64,
    pub masters: usize,
    pub agents: usize,
}

/// Runs the whole test, from the first start to the last removal.
///
/// # Errors
/// When the cluster cannot be set up or does not recover. Violations are in the report.
pub async fn run(plan: &SoakSettings) -> Result<SoakReport> {
    let cluster = Deployment::start(plan.masters, plan.agents, &DeploymentSetup::default()).await?;
    println!("soak: cluster {}, seed {}, {:?} of faults", cluster.cluster_id, plan.seed, plan.time);
    cluster.client.apply(restarting(STILL).replicas(STILL_REPLICAS)).await?;
    cluster.client.apply(restarting(BUSY).replicas(3)).await?;
    cluster.ready(STILL, usize::try_from(STILL_REPLICAS)?, LIMIT).await?;
    cluster.ready(BUSY, 3, LIMIT).await?;

    let mut report = SoakReport::new(plan.seed);
    let writer = writer::start(cluster.client.clone(), plan.seed);
    let mut faults = fault::SoakFaultInjector::new(StdRng::seed_from_u64(plan.seed), &cluster).await?;
    let start = Instant::now();
    while start.elapsed() < plan.time {
        let done = faults.inject_random_fault(&cluster).await.context("a fault")?;
        println!("soak: {:>5.0?} {done}", start.elapsed());
        report.record_fault(&done);
        report.breaches(faults.check_still(&cluster).await?);
    }
    report.healing_from(Instant::now());
    faults.restart_all(&cluster).await?;
    let history = writer.stop().await?;
    verdict::heal(&cluster, &history, &mut report).await?;
    report.breaches(faults.check_still(&cluster).await?);
    verdict::remove(&cluster, &mut report).await?;
    report.written(&history);
    report.logs(&cluster).await;
    if report.is_clean() {
        cluster.machines.passed();
    }
    Ok(report)
}

/// Returns a service that always restarts quickly, so that recovery does not wait for a backoff.
fn restarting(name: &str) -> TestSpecBuilder {
    service(name).restart(RestartCondition::Any, Duration::from_millis(100), None)
}
