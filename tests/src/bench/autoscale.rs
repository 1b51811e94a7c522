//! Measures how fast the default policy reacts to sudden load, and what it costs while services are idle.
//!
//! Invariant: requests are sent on schedule, whether or not earlier ones were answered, and the times come from the
//! responses. Replicas are small, so that the load needs half a core.

mod hpa_model;
mod pool;
mod stuck;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use self::pool::ConnectionPool;
use super::{
    BenchSettings, process_usage,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{client::spec::SAMPLE_IMAGE, deployment::Deployment, http};

/// A replica serves one request in this time.
const SERVICE_TIME: Duration = Duration::from_millis(200);
const CPU_LIMIT: &str = "0.1";
const CPU_BOUND: &str = "/work?ms=20";
const SERIAL: &str = "/serial?ms=200";
/// The time between two requests at full load.
const GAP: Duration = Duration::from_millis(48);
/// The replicas that serve this load.
const ENOUGH: usize = 5;
/// The targets, in seconds beyond Docker's own start time, and as a multiple of [`ENOUGH`].
const FIRST_WITHIN: f64 = 3.0;
const FULL_WITHIN: f64 = 10.0;
const MOST_TIMES: f64 = 1.6;
const HUNG_OUT_WITHIN: f64 = 10.0;
const POOL_SIZE: usize = 16;
const MAX_REPLICAS: usize = 30;
const CALM_FOR: Duration = Duration::from_secs(10);
const LOAD_FOR: Duration = Duration::from_secs(30);
/// Service is full once no later request fails or takes longer.
const PROMPT: Duration = Duration::from_secs(1);
const IDLE_SERVICES: usize = 20;
const IDLE_FOR: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Onset {
    Step,
    FromStart,
    /// A step, one second after which the leader is killed.
    LeaderChange,
    /// A step from a client that keeps its connections.
    PooledStep,
}

/// Times are since the start of the load.
struct Exchange {
    sent: Duration,
    /// When and by which replica it was answered; `None` = it failed.
    response: Option<(Duration, String)>,
}

/// # Errors
/// When a service cannot be deployed.
pub async fn measure(plan: &BenchSettings) -> Result<Vec<ResultTable>> {
    let cluster = Deployment::start(3, 1, &super::options()).await?;
    cluster.machines.prioritize()?;
    let (one, all) = (docker_start(&cluster, 1).await?, docker_start(&cluster, ENOUGH - 1).await?);
    let mut table = ResultTable::new("Reaction to load", "a model of the HPA");
    table.add_value("Docker starts one replica", MeasurementUnit::Seconds, one.as_secs_f64());
    table.add_value("Docker starts the missing replicas", MeasurementUnit::Seconds, all.as_secs_f64());
    let (first, full) = (FIRST_WITHIN + one.as_secs_f64(), FULL_WITHIN + all.as_secs_f64());
    for (case, path, onset) in [
        ("CPU-bound step", CPU_BOUND, Onset::Step),
        ("I/O-bound step", SERIAL, Onset::Step),
        ("load from the start", CPU_BOUND, Onset::FromStart),
        ("leader change", CPU_BOUND, Onset::LeaderChange),
        ("connection pool", SERIAL, Onset::PooledStep),
    ] {
        let mut ours = Vec::new();
        for _ in 0..plan.rounds.div_ceil(5) {
            ours.push(Box::pin(react(&cluster, path, onset)).await?);
            eprintln!("  {case}: {:.1?}", ours.last());
        }
        let theirs = hpa_model::reactions(path == CPU_BOUND, onset, one);
        let rows = [
            ("first extra replica responds", MeasurementUnit::Seconds, Some(first)),
            ("enough replicas respond", MeasurementUnit::Seconds, Some(full)),
            ("full service", MeasurementUnit::Seconds, Some(full)),
            ("failed requests", MeasurementUnit::Count, None),
            ("most replicas", MeasurementUnit::Count, Some(MOST_TIMES * ENOUGH as f64)),
        ];
        for (index, (what, unit, target)) in rows.into_iter().enumerate() {
            let [ours, theirs] = [&ours, &theirs].map(|rounds| {
                let mut column = BenchMeasurement::new(unit);
                rounds.iter().for_each(|round| column.add(round[index]));
                column
            });
            table.add(format!("{case}: {what}"), ours, Some(theirs), target.map(BenchTarget::AtMost));
        }
    }
    let [mut worker, mut hung] = [(); 2].map(|()| BenchMeasurement::new(MeasurementUnit::Seconds));
    for _ in 0..plan.rounds.div_ceil(5) {
        worker.add_time(Box::pin(stuck::finishing_worker(&cluster)).await?);
        hung.add_time(Box::pin(stuck::hung_replica(&cluster)).await?);
    }
    table.add("queue of long jobs: a second worker runs", worker, None, Some(BenchTarget::AtMost(first)));
    table.add("hung replica: last failed request", hung, None, Some(BenchTarget::AtMost(HUNG_OUT_WITHIN)));
    let mut idle =
        ResultTable::new(format!("{IDLE_SERVICES} idle autoscaled services"), "without autoscaling");
    let without = idle_cpu(&cluster, "").await?;
    let with = idle_cpu(&cluster, "autoscale: { max: 2 }").await?;
    idle.add(
        "CPU of the leader and the agent",
        with,
        Some(without),
        Some(BenchTarget::AtMostBesidePlus(1.0)),
    );
    cluster.machines.passed();
    Ok(vec![table, idle])
}

async fn docker_start(cluster: &Deployment, count: usize) -> Result<Duration> {
    let (node, begin) = (&cluster.agents[0].machine, Instant::now());
    let run = format!("docker run -d -l bare --cpus {CPU_LIMIT} {SAMPLE_IMAGE}");
    node.run(&format!("seq {count} | xargs -P 0 -I _ {run}")).await?;
    let took = begin.elapsed();
    node.run("docker rm -f $(docker ps -qf label=bare)").await.map(|_| took)
}

async fn react(cluster: &Deployment, path: &str, onset: Onset) -> Result<[f64; 5]> {
    let service = format!(
        "image: '{SAMPLE_IMAGE}', ports: ['8080:8080'], cpus: {CPU_LIMIT}, stop_grace_period: 1s, \
         x-skein: {{ autoscale: {{ max: {MAX_REPLICAS} }} }}"
    );
    let (file, address) = (
        format!("services: {{ web: {{ {service} }} }}"),
        format!("{}:8080", cluster.agents[0].machine.address()),
    );
    let pool = (onset == Onset::PooledStep).then(|| ConnectionPool::new(POOL_SIZE));
    if onset != Onset::FromStart {
        cluster.deploy("load", &file).await?;
        send(pool.as_ref(), &address, path, GAP * 10, CALM_FOR).await;
    }
    let leader = &cluster.masters[cluster.leader().await?];
    let event = async {
        match onset {
            Onset::Step | Onset::PooledStep => Ok(()),
            Onset::FromStart => cluster.deploy("load", &file).await,
            Onset::LeaderChange => {
                sleep(PROMPT).await; // polls: nothing, the leader dies before it has decided
                leader.kill().await
            }
        }
    };
    let (exchanges, event) = tokio::join!(send(pool.as_ref(), &address, path, GAP, LOAD_FOR), event);
    event?;
    leader.start().await?;
    // Nothing is removed within the scale-down window, so the last count is the highest.
    let peak = cluster.client.service("load_web").await?.status.unwrap_or_default().desired;
    eprintln!("{}", cluster.skein(&["autoscale", "history", "load_web"]).await?);
    super::remove(cluster, "load_web").await?;
    Ok(figures(&exchanges, peak.into()))
}

fn schedule(gap: Duration, length: Duration) -> impl Iterator<Item = Duration> {
    (0..u32::MAX).map(move |number| gap * number).take_while(move |at| *at < length)
}

async fn send(
    pool: Option<&ConnectionPool>,
    address: &str,
    path: &str,
    gap: Duration,
    length: Duration,
) -> Vec<Exchange> {
    let begin = Instant::now();
    let exchange = async |sent| {
        sleep_until(begin + sent).await; // polls: nothing, this is the request's time
        let body = match pool {
            Some(pool) => pool.get(address, path).await.ok(),
            None => http::get(address, path).await.ok(),
        };
        let json = body.and_then(|body| serde_json::from_str::<serde_json::Value>(&body).ok());
        Exchange { sent, response: json.map(|json| (begin.elapsed(), json["hostname"].to_string())) }
    };
    join_all(schedule(gap, length).map(exchange)).await
}

/// The values of one round, in the order of the table's rows. What never happened takes infinitely long.
fn figures(exchanges: &[Exchange], peak: f64) -> [f64; 5] {
    let mut firsts = Vec::from_iter(exchanges.iter().filter_map(|one| one.response.as_ref()));
    firsts.sort();
    let mut replicas = BTreeSet::new();
    firsts.retain(|(_, replica)| replicas.insert(replica.clone()));
    let is_prompt = |one: &&Exchange| one.response.as_ref().is_some_and(|(at, _)| *at <= one.sent + PROMPT);
    let full = exchanges.iter().rev().take_while(is_prompt).last().map(|one| one.sent);
    let seconds = |time: Option<Duration>| time.map_or(f64::INFINITY, |time| time.as_secs_f64());
    let responds = |count: usize| seconds(firsts.get(count - 1).map(|(at, _)| *at));
    let failed = exchanges.iter().filter(|one| one.response.is_none() && one.sent < LOAD_FOR).count();
    [responds(2), responds(ENOUGH), seconds(full), failed as f64, peak]
}

async fn idle_cpu(cluster: &Deployment, extension: &str) -> Result<BenchMeasurement> {
    let service = |number| {
        format!(
            "s{number}: {{ image: '{SAMPLE_IMAGE}', ports: ['{}:8080'], x-skein: {{ {extension} }} }}",
            8100 + number
        )
    };
    let services = Vec::from_iter((0..IDLE_SERVICES).map(service)).join(", ");
    cluster.deploy("idle", &format!("services: {{ {services} }}")).await?;
    sleep(CALM_FOR).await; // polls: nothing, the deployment's work is over by then
    let [leader, agent] = [&cluster.masters[cluster.leader().await?], &cluster.agents[0]]
        .map(|unit| unit.pid().context("a daemon has exited"));
    let (leader, agent) =
        tokio::try_join!(process_usage::cpu(leader?, IDLE_FOR), process_usage::cpu(agent?, IDLE_FOR))?;
    let mut cpu = BenchMeasurement::new(MeasurementUnit::Percent);
    cpu.add(leader + agent);
    Ok(cpu)
}
