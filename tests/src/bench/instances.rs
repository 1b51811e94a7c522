//! Measures the time from apply to running, compared with the bare container engine, and from a killed container to its
//! replacement.
//!
//! Invariant: both sides start the same image in the same engine, eight at a time, and are measured alternately. The
//! time ends when a user can see the result, which is when a watch reports Ready.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_proto::v1::RestartCondition;
use tokio::time::Instant;

use super::{
    BenchSettings,
    instance_watch::ReadinessWatch,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{
    client::spec::{self, SAMPLE_IMAGE},
    deployment::Deployment,
    machines::docker::MachineDocker,
};

const COUNTS: [usize; 3] = [1, 20, 50];
const AT_ONCE: usize = 8;
const LIMIT: Duration = Duration::from_secs(120);
/// On any network but its default bridge, Docker also sets up a DNS resolver in each container, as it does for Skein's.
const OWN_NETWORK: &str = "bench";
const LABEL: &str = "io.skein.test";

/// # Errors
/// When the cluster or the engine does not work.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(3, 1, &crate::bench::options()).await?;
    let engine = super::docker_version(&skein.agents[0].machine).await?;
    let mut table = ResultTable::new("Instances: apply → running, one node", format!("{engine}, 8-way"));
    let docker = skein.agents[0].machine.docker().await?;
    skein.agents[0].machine.run(&format!("docker network create {OWN_NETWORK}")).await?;
    let mut bare_start = None;
    for count in COUNTS {
        let [mut ours, mut bare, mut networked] =
            [MeasurementUnit::Milliseconds; 3].map(BenchMeasurement::new);
        for round in 0..plan.rounds {
            bare.add_time(start_bare(docker, "bridge", count, round).await?);
            ours.add_time(apply(&skein, &format!("bench-{count}-{round}"), count).await?);
            networked.add_time(start_bare(docker, OWN_NETWORK, count, round).await?);
        }
        if count == 1 {
            bare_start = Some(bare.clone());
        }
        let target = (count == 50).then_some(BenchTarget::AtMostTimesBeside(1.6));
        table.add(format!("{count} instances"), ours.clone(), Some(bare), target);
        table.add("the same, beside a user-defined network", ours, Some(networked), None);
    }
    let replaced = Box::pin(replace(&skein, plan.rounds)).await?;
    table.add("kill → replacement running", replaced, bare_start, None);
    skein.machines.passed();
    Ok(table)
}

async fn start_bare(docker: &MachineDocker, network: &str, count: usize, round: usize) -> Result<Duration> {
    let begin = Instant::now();
    let started = stream::iter(0..count)
        .map(|number| async move {
            let name = format!("skein-bench-{}-{round}-{count}-{number}", std::process::id());
            docker.run_foreign(&name, SAMPLE_IMAGE, network, &[(LABEL, "bench")]).await
        })
        .buffer_unordered(AT_ONCE)
        .try_collect::<Vec<_>>()
        .await?;
    let time = begin.elapsed();
    stream::iter(&started)
        .for_each_concurrent(AT_ONCE, async |each| {
            if let Err(error) = docker.remove(each).await {
                eprintln!("bench: {error:#}");
            }
        })
        .await;
    Ok(time)
}

async fn apply(skein: &Deployment, name: &str, count: usize) -> Result<Duration> {
    let mut sight = ReadinessWatch::open(skein.client.master(0)).await?;
    let replicas = u32::try_from(count)?;
    let begin = Instant::now();
    skein.client.apply(spec::service(name).replicas(replicas)).await?;
    sight.until(LIMIT, |ready| ready.count(name) == count).await?;
    let time = begin.elapsed();
    super::remove(skein, name).await?;
    Ok(time)
}

async fn replace(skein: &Deployment, rounds: usize) -> Result<BenchMeasurement> {
    let mut figure = BenchMeasurement::new(MeasurementUnit::Milliseconds);
    let name = "bench-kill";
    for _ in 0..rounds {
        let mut sight = ReadinessWatch::open(skein.client.master(0)).await?;
        let restart = spec::service(name).restart(RestartCondition::Any, Duration::ZERO, None);
        skein.client.apply(restart.replicas(1)).await?;
        sight.until(LIMIT, |ready| ready.count(name) == 1).await?;
        let running = skein.containers().await?;
        let container = running.first().context("the container")?;
        let docker = skein.agents[0].machine.docker().await?.clone();
        let id = container.id.clone();
        let begin = Instant::now();
        let kill = tokio::spawn(async move { docker.kill(&id).await });
        sight.until(LIMIT, |ready| ready.attempts(name) == [2]).await?;
        figure.add_time(begin.elapsed());
        kill.await.context("kill")??;
        super::remove(skein, name).await?;
    }
    Ok(figure)
}
