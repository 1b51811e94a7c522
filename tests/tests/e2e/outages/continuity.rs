//! Tests with real processes and real Docker that no request is lost when instances start and stop.
//!
//! Invariant tested: there is no 5xx, reset, refused connection or hanging request during any operation on the service.
//! `make bench ARGS=continuity` runs the long form, with the masters dead for a minute.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{
        Deployment, DeploymentSetup,
        continuity::{self, ContinuityStep},
        kill_latency,
    },
    process::warnings,
    traffic::TrafficShape,
};

const LIMIT: Duration = Duration::from_secs(40);

pub async fn no_request_fails_during_service_operations(setup: DeploymentSetup) -> Result<()> {
    let cluster = Deployment::start(3, 3, &setup).await?;
    let steps = ContinuityStep::every(Duration::from_secs(5));
    let shape = TrafficShape { kept: 12, per_second: 500, fresh_per_second: 50 };
    let (taken, all) = continuity::run(&cluster, &steps, shape).await?;
    for step in &taken {
        println!("{step:?}");
    }
    let taken_along: usize = taken.iter().map(|step| step.taken_along).sum();
    ensure!(all.failed == taken_along, "{} of {}: {:#?}", all.failed, all.failed + all.answered, all.reasons);
    cluster.skein(&["stack", "rm", "edge"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::KILLED_INSTANCE]).await
}

/// Only requests that must not be retried may fail when an instance is killed. The times are measured by `make bench
/// ARGS=continuity`.
pub async fn killing_an_instance_fails_no_retryable_request() -> Result<()> {
    let cluster =
        Deployment::start(1, 3, &DeploymentSetup { metrics: true, ..DeploymentSetup::default() }).await?;
    let shape = TrafficShape { kept: 12, per_second: 500, fresh_per_second: 50 };
    let (deaths, all) = kill_latency::measure(&cluster, 3, shape).await?;
    for death in &deaths {
        println!(
            "last try after {:.0?} on its node, {:.0?} elsewhere; {} tries",
            death.own, death.elsewhere, death.tries
        );
    }
    // These requests were in flight to a killed instance. They may have changed something, so they are not retried.
    println!("{} of {} taken along: {:#?}", all.failed_posts, all.answered, all.reasons);
    ensure!(all.failed == all.failed_posts, "{} of {}: {:#?}", all.failed, all.answered, all.reasons);
    cluster.skein(&["stack", "rm", "death"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::KILLED_INSTANCE]).await
}
