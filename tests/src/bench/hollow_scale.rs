//! Uses thousands of hollow agents to measure how long it takes to start many instances, and what idle agents cost the
//! leader.
//!
//! Invariant: the masters are real processes and the agents use real streams.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_proto::v1::{ListNodesRequest, Liveness, Node, node_service_client::NodeServiceClient};
use tokio::time::{self, Instant};

use super::{
    BenchSettings,
    instance_watch::ReadinessWatch,
    process_usage,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{
    client::spec,
    deployment::{Deployment, DeploymentSetup},
    process::TestProcess,
    wait,
};

const LIMIT: Duration = Duration::from_secs(300);
const CONCURRENT_CALLS: usize = 50;
/// For larger clusters, the manual requires a longer election timeout.
const SUPPORTED_NODES: usize = 1_000;
const PAGE: u32 = 1_000;
/// By then registration and the first heartbeats are over.
const SETTLE: Duration = Duration::from_secs(10);

/// # Errors
/// When the cluster does not reach the desired state.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(3, 0, &crate::bench::options()).await?;
    let (few, many) = plan.nodes;
    let mut table = ResultTable::new("Hollow agents", "");
    let first = start_hollow_agents(&skein, 0, few)?;
    let nodes = nodes_ready(&skein, few).await?;
    let mut joined = BenchMeasurement::new(MeasurementUnit::Seconds);
    joined.add_time(nodes);
    table.add(format!("{few} agents started → all nodes Ready"), joined, None, None);
    idle(&skein, plan, few, &mut table).await?;

    let mut running = BenchMeasurement::new(MeasurementUnit::Seconds);
    for round in 0..plan.rounds {
        running.add_time(apply(&skein, &format!("bench-{round}"), plan.instances).await?);
    }
    let what = format!("{} instances on {few} nodes: apply → running", plan.instances);
    table.add(what, running, None, Some(BenchTarget::AtMost(10.0)));

    let second = start_hollow_agents(&skein, few, many - few)?;
    nodes_ready(&skein, many).await?;
    idle(&skein, plan, many, &mut table).await?;
    drop((first, second));
    skein.machines.passed();
    Ok(table)
}

/// Fills a large cluster in one burst, and measures the time from the first apply until everything runs. Then
/// kills the leader.
///
/// # Errors
/// When the cluster does not reach the desired state.
pub async fn fill(plan: &BenchSettings) -> Result<ResultTable> {
    let (_, nodes) = plan.nodes;
    let master = if nodes > SUPPORTED_NODES { "election-timeout = '5s'" } else { "" };
    let skein = Deployment::start(3, 0, &DeploymentSetup { master, ..crate::bench::options() }).await?;
    let (services, each) = plan.fill;
    let mut table = ResultTable::new("A large cluster, filled in one burst", "");
    // Two processes, so that neither exceeds the number of streams that a process can hold.
    let flocks = (
        start_hollow_agents(&skein, 0, nodes / 2)?,
        start_hollow_agents(&skein, nodes / 2, nodes - nodes / 2)?,
    );
    nodes_ready(&skein, nodes).await?;
    time::sleep(SETTLE).await; // polls: nothing, registrations are over
    let leader = skein.masters[skein.leader().await?].pid().context("the leader runs")?;
    let (empty, cpu_before) = (process_usage::memory(leader)?, process_usage::cpu_time_used(leader)?);
    let time = apply_all(&skein, services, u32::try_from(each)?).await?;
    let (full, cpu) = (process_usage::memory(leader)?, process_usage::cpu_time_used(leader)? - cpu_before);
    eprintln!("filled in {time:.1?}; killing the leader");
    let (recovery, elections) = fail_over(&skein, nodes).await?;
    let what =
        format!("{} instances of {services} services on {nodes} nodes: apply → ready", services * each);
    for (what, unit, value, target) in [
        (what.as_str(), MeasurementUnit::Seconds, time.as_secs_f64(), Some(BenchTarget::AtMost(60.0))),
        ("leader's CPU time", MeasurementUnit::Seconds, cpu, None),
        ("leader's memory before", MeasurementUnit::Megabytes, empty, None),
        ("leader's memory after", MeasurementUnit::Megabytes, full, None),
        (
            "leader killed → a new instance on every node",
            MeasurementUnit::Seconds,
            recovery.as_secs_f64(),
            None,
        ),
        ("Raft terms that it took", MeasurementUnit::Count, elections.into(), None),
    ] {
        let mut measurement = BenchMeasurement::new(unit);
        measurement.add(value);
        table.add(what, measurement, None, target);
    }
    drop(flocks);
    skein.machines.passed();
    Ok(table)
}

/// Kills the leader. Returns the time and the number of terms until its successor has deployed a global service, which
/// needs every agent. Fails if a node was not ready in between.
async fn fail_over(skein: &Deployment, nodes: usize) -> Result<(Duration, u32)> {
    let leader = skein.leader().await?;
    let (term, before) = (skein.client.status(leader).await?.term, all_nodes(skein).await?);
    let begin = Instant::now();
    skein.masters[leader].kill().await?;
    skein.client.apply(spec::service("everywhere").global()).await?;
    wait_until_ready(skein, "everywhere", u32::try_from(nodes)?).await?;
    let time = begin.elapsed();
    let after = all_nodes(skein).await?;
    let changed = before.iter().zip(&after).filter(|(old, new)| old.liveness_at != new.liveness_at).count();
    ensure!(changed == 0, "{changed} nodes changed their state during a failover of {time:?}");
    let terms = skein.client.status(skein.leader().await?).await?.term - term;
    Ok((time, u32::try_from(terms)?))
}

/// Returns the time until all instances are ready. It polls the services, because a watch of millions of instances
/// would cost as much as starting them.
async fn apply_all(skein: &Deployment, services: usize, replicas: u32) -> Result<Duration> {
    let names: Vec<String> = (0..services).map(|number| format!("fill-{number}")).collect();
    let begin = Instant::now();
    let mut created = Vec::new();
    for names in names.chunks(CONCURRENT_CALLS) {
        let calls = names.iter().map(|name| skein.client.apply(spec::service(name).replicas(replicas)));
        created.extend(try_join_all(calls).await?.into_iter().map(|service| service.id).zip(names));
    }
    // The planner works in the order of ids, so few checks remain when it finishes.
    created.sort_unstable();
    for services in created.chunks(CONCURRENT_CALLS) {
        wait_until_ready(skein, services[services.len() - 1].1, replicas).await?;
        try_join_all(services.iter().map(|(_, name)| wait_until_ready(skein, name, replicas))).await?;
    }
    Ok(begin.elapsed())
}

async fn wait_until_ready(skein: &Deployment, name: &str, replicas: u32) -> Result<()> {
    wait::until(&format!("{name} is ready"), LIMIT, async || {
        let service = skein.client.service(name).await.map_err(|status| status.to_string())?;
        let ready = service.status.unwrap_or_default().ready;
        wait::expect(ready == replicas, || format!("{ready} instances"))
    })
    .await
}

/// Starts a process with the agents of these numbers.
fn start_hollow_agents(skein: &Deployment, first: usize, count: usize) -> Result<TestProcess> {
    let masters = skein.api_addresses();
    let arguments =
        [format!("--masters={}", masters.join(",")), format!("--first={first}"), format!("--agents={count}")];
    let mut process =
        TestProcess::new(&format!("hollow-{first}"), "hollow", arguments.to_vec(), skein.directory())?;
    process.start()?;
    Ok(process)
}

async fn nodes_ready(skein: &Deployment, wanted: usize) -> Result<Duration> {
    let begin = Instant::now();
    wait::until(&format!("{wanted} nodes ready"), LIMIT, async || {
        let nodes = all_nodes(skein).await.map_err(|error| format!("{error:#}"))?;
        let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready).count();
        wait::expect(ready == wanted, || format!("{ready}"))
    })
    .await?;
    Ok(begin.elapsed())
}

async fn all_nodes(skein: &Deployment) -> Result<Vec<Node>> {
    let mut request = ListNodesRequest { page_size: PAGE, ..ListNodesRequest::default() };
    let mut nodes = Vec::new();
    loop {
        let page = skein
            .client
            .call(async |channel| NodeServiceClient::new(channel).list_nodes(request.clone()).await)
            .await?;
        nodes.extend(page.nodes);
        if page.next_page_token.is_empty() {
            return Ok(nodes);
        }
        request.page_token = page.next_page_token;
    }
}

async fn idle(skein: &Deployment, plan: &BenchSettings, nodes: usize, table: &mut ResultTable) -> Result<()> {
    time::sleep(SETTLE).await; // polls: nothing, what follows is to be idle
    let (mut cpu, mut memory) =
        (BenchMeasurement::new(MeasurementUnit::Percent), BenchMeasurement::new(MeasurementUnit::Megabytes));
    for _ in 0..plan.rounds {
        let leader = skein.leader().await?;
        let pid = skein.masters[leader].pid().context("the leader runs")?;
        cpu.add(process_usage::cpu(pid, plan.load).await?);
        memory.add(process_usage::memory(pid)?);
    }
    table.add(format!("{nodes} idle agents: leader's CPU"), cpu, None, None);
    table.add(format!("{nodes} idle agents: leader's memory"), memory, None, None);
    Ok(())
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
