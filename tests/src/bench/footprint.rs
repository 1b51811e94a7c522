//! Measures the memory and CPU of idle masters and agents, and the cost of monitoring fifty containers.
//!
//! Invariant: the measured binaries are in the same directory as this one. The build must have stripped and optimised
//! them.

use std::{fs::File, time::Duration};

use anyhow::{Context as _, Result};
use rustix::fs::{Advice, fadvise};
use tokio::time;

use super::{
    BenchSettings,
    instance_watch::ReadinessWatch,
    process_usage,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{client::spec, deployment::Deployment, process};

/// Time until memory that is needed only at startup has been released.
const SETTLE: Duration = Duration::from_secs(10);
const CONTAINERS: usize = 50;
const SERVICES: u16 = 20;
/// Each row has a pattern for the names of its systemd services.
const UNITS: [(&str, &str); 4] = [
    ("master", "skein-master"),
    ("agent", "skein-agent"),
    ("helpers", "skein-(network|tunnel|probe@.*)"),
    ("total", "skein-[^/]*"),
];
const START_LIMIT: Duration = Duration::from_secs(120);
/// The agent's usual measuring interval, so that each measurement covers one round.
const INTERVAL: Duration = Duration::from_secs(10);

/// # Errors
/// When the cluster does not form.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    evict_binaries()?;
    let skein = Deployment::start(3, 1, &crate::bench::options()).await?;
    time::sleep(SETTLE).await; // polls: nothing, the periodic tasks have run by then
    let mut figures = [MeasurementUnit::Megabytes; 3].map(BenchMeasurement::new);
    for _ in 0..plan.rounds {
        time::sleep(SETTLE / 5).await; // polls: nothing, measures what idle processes hold
        let leads = skein.leader().await?;
        for (index, master) in skein.masters.iter().enumerate() {
            let memory = process_usage::memory(master.pid().context("the master runs")?)?;
            figures[usize::from(index != leads)].add(memory);
        }
        figures[2].add(process_usage::memory(skein.agents[0].pid().context("the agent runs")?)?);
    }
    let [leader, followers, agent] = figures;
    let mut table = ResultTable::new("Memory (PSS) and CPU of processes that wait", "");
    table.add("master that leads", leader, None, Some(BenchTarget::AtMost(20.0)));
    table.add("master that follows", followers, None, Some(BenchTarget::AtMost(15.0)));
    let idle = process_usage::private_memory(skein.agents[0].pid().context("the agent runs")?)?;
    table.add("agent", agent, None, Some(BenchTarget::AtMost(16.0)));
    let [cpu, memory] = watching(plan, &skein, idle).await?;
    let what = format!("agent: CPU with {CONTAINERS} instances, of one core");
    table.add(what, cpu, None, Some(BenchTarget::AtMost(1.0)));
    let what = format!("agent: memory that it holds for {CONTAINERS} instances");
    table.add(what, memory, None, Some(BenchTarget::AtMost(3.0)));
    skein.machines.passed();
    Ok(table)
}

/// Measures all of Skein's processes on a machine that runs a project alone. Docker and the containers do not count.
///
/// # Errors
/// When the project does not start.
pub async fn single_machine(plan: &BenchSettings) -> Result<ResultTable> {
    evict_binaries()?;
    let skein = Deployment::start(1, 1, &super::options()).await?;
    let node = &skein.agents[0].machine;
    let service = |port| format!("web{port}: {{ image: '{}', ports: ['{port}:8080'] }}", spec::SAMPLE_IMAGE);
    let services = Vec::from_iter((8100..8100 + SERVICES).map(service)).join(", ");
    node.write("compose.yaml", format!("services: {{ {services} }}"))?;
    node.run("skein compose -p idle up -d").await?;
    let mut figures = UNITS.map(|_| BenchMeasurement::new(MeasurementUnit::Megabytes));
    for _ in 0..plan.rounds {
        time::sleep(INTERVAL).await; // polls: nothing, measures what idle processes hold
        for ((_, units), figure) in UNITS.iter().zip(&mut figures) {
            let megabytes = format!(
                r"grep -lE '/{units}\.service$' /proc/[0-9]*/cgroup | sed s/cgroup/smaps_rollup/ | xargs cat |
                  awk '/^Pss:/ {{ kib += $2 }} END {{ print kib * 1024 / 1e6 }}'"
            );
            figure.add(node.run(&megabytes).await?.trim().parse()?);
        }
    }
    let mut table =
        ResultTable::new(format!("Memory (PSS) of one machine with {SERVICES} idle services"), "");
    for ((what, _), figure) in UNITS.into_iter().zip(figures) {
        table.add(what, figure, None, None);
    }
    skein.machines.passed();
    Ok(table)
}

/// Evicts the daemons from the page cache. With each page that a process uses, the kernel maps the cached pages around it.
/// A binary that was just built is cached completely, and would seem up to a third larger than after a reboot.
fn evict_binaries() -> Result<()> {
    for program in ["skein-master", "skein-agent"] {
        let file = File::open(process::binary(program)?)?;
        // Only pages that are on the disk can be removed.
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed).with_context(|| format!("evict {program}"))?;
    }
    Ok(())
}

/// Returns the CPU of an agent that only monitors its containers, and its memory above `idle`.
async fn watching(plan: &BenchSettings, skein: &Deployment, idle: f64) -> Result<[BenchMeasurement; 2]> {
    let mut sight = ReadinessWatch::open(skein.client.master(0)).await?;
    skein.client.apply(spec::service("watched").replicas(u32::try_from(CONTAINERS)?)).await?;
    sight.until(START_LIMIT, |ready| ready.count("watched") == CONTAINERS).await?;
    drop(sight);
    time::sleep(SETTLE).await; // polls: nothing, starting them is over by then
    let agent = skein.agents[0].pid().context("the agent runs")?;
    let mut figures = [MeasurementUnit::Percent, MeasurementUnit::Megabytes].map(BenchMeasurement::new);
    for _ in 0..plan.rounds {
        figures[0].add(process_usage::cpu(agent, INTERVAL).await?);
        figures[1].add(process_usage::private_memory(agent)? - idle);
    }
    Ok(figures)
}
