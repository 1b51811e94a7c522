//! Simulates the loss of the leader's machine: `kill -9` of the leader, of the agent on the same machine, and of that
//! agent's containers.
//!
//! Invariant: there is one kill at a time, and the cluster has recovered before the next one.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::future;
use tokio::time::Instant;

use super::{
    BenchSettings,
    instance_watch::ReadinessWatch,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{client::RetryingClient, deployment::Deployment, spec, wait};

const SERVICE: &str = "bench-failover";
const INSTANCES: usize = 6;
const LIMIT: Duration = Duration::from_secs(90);
/// A service without instances, which is only used for writes.
const PROBE: &str = "bench-probe";

/// # Errors
/// When the cluster does not recover.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(3, 3, &crate::bench::options()).await?;
    let (mut writes, mut moved) =
        (BenchMeasurement::new(MeasurementUnit::Seconds), BenchMeasurement::new(MeasurementUnit::Seconds));
    for _ in 0..plan.kills {
        let (write, elsewhere) = Box::pin(kill_leader(&skein)).await?;
        writes.add_time(write);
        moved.add_time(elsewhere);
    }
    let mut table =
        ResultTable::new(format!("Leader's machine killed, {} times", plan.kills), "Swarm, measured");
    let swarm = |seconds| {
        let mut figure = BenchMeasurement::new(MeasurementUnit::Seconds);
        figure.add(seconds);
        Some(figure)
    };
    table.add("→ a write is accepted", writes, swarm(11.9), Some(BenchTarget::MedianAndWorst(1.5, 3.0)));
    table.add("→ its instances run elsewhere", moved, swarm(48.3), Some(BenchTarget::AtMost(15.0)));
    skein.machines.passed();
    Ok(table)
}

async fn kill_leader(skein: &Deployment) -> Result<(Duration, Duration)> {
    let replicas = u32::try_from(INSTANCES)?;
    skein.client.apply(spec::service(SERVICE).replicas(replicas)).await?;
    skein.ready(SERVICE, INSTANCES, LIMIT).await?;
    let leader = skein.leader().await?;
    let others: Vec<usize> = (0..skein.masters.len()).filter(|index| *index != leader).collect();
    let node = skein.agents[leader].name().to_owned();
    let docker = skein.agents[leader].machine.docker().await?.clone();
    let victims = docker.of_cluster(&skein.cluster_id).await?;
    let survivor = |index: usize| {
        RetryingClient::new([&skein.api_addresses()[others[index]]]).with_retry_timeout(Duration::ZERO)
    };
    let (one, other) = (survivor(0), survivor(1));

    let begin = Instant::now();
    tokio::try_join!(skein.masters[leader].kill(), skein.agents[leader].kill())?;
    let power_cut = tokio::spawn(async move {
        for victim in victims {
            docker.kill(&victim.id).await?;
        }
        anyhow::Ok(())
    });
    let write = first_write([&one, &other], begin).await?;
    let mut sight = ReadinessWatch::open(one.master(0)).await?;
    sight.until(LIMIT, |ready| ready.elsewhere(SERVICE, &node) == INSTANCES).await?;
    let elsewhere = begin.elapsed();
    power_cut.await.context("kill the containers")??;

    skein.masters[leader].start().await?;
    skein.agents[leader].start().await?;
    skein.all_nodes_ready().await?;
    super::remove(skein, SERVICE).await?;
    Ok((write, elsewhere))
}

/// Writes through both masters concurrently, and retries each as soon as it responds. A follower may hold a write until
/// there is a leader, or report immediately that there is none.
async fn first_write(survivors: [&RetryingClient; 2], begin: Instant) -> Result<Duration> {
    let [one, other] = survivors.map(|survivor| Box::pin(write_until_accepted(survivor)));
    future::select_ok([one, other]).await?;
    Ok(begin.elapsed())
}

async fn write_until_accepted(master: &RetryingClient) -> Result<()> {
    let mut tries = 0;
    wait::until("a write is accepted", LIMIT, async || {
        tries += 1;
        // Each attempt has a different value, because an unchanged spec would not be written.
        let probe = spec::service(PROBE).replicas(0).variable("TRY", &tries.to_string());
        master.apply(probe).await.map(drop).map_err(|status| status.to_string())
    })
    .await
}
