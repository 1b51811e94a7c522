//! Measures what users wait for, next to Docker Compose, Swarm and `docker run`.
//!
//! Invariant: both sides use the same machine, engine and files, and take turns. The time runs from the start of the
//! command until the published ports respond with the new version.

use std::{fs, ops::Range, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep, timeout};

use super::{
    BenchSettings,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{client::spec::SAMPLE_IMAGE, deployment::Deployment, http, machines::Machine, tools};

const SERVICES: u16 = 10;
const REPLICAS: usize = 20;
const LIMIT: Duration = Duration::from_mins(3);
const POLL_EVERY: Duration = Duration::from_millis(5);
/// A connection attempt that is dropped during a restart would otherwise be repeated only after a second.
const ATTEMPT_LIMIT: Duration = Duration::from_millis(100);
/// Time for the engine to finish the work of the previous round.
const SETTLE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Contender {
    /// The prefix of its projects.
    name: &'static str,
    first_port: u16,
    /// Both use the builder that needs no plugin.
    compose: &'static str,
    stack: &'static str,
}

const SKEIN: Contender = Contender {
    name: "skein",
    first_port: 8100,
    compose: "DOCKER_BUILDKIT=0 skein compose",
    stack: "skein stack deploy --resolve-image never",
};
const DOCKER: Contender = Contender {
    name: "docker",
    first_port: 8200,
    compose: "DOCKER_BUILDKIT=0 docker-compose",
    stack: "docker stack deploy --resolve-image never",
};

/// # Errors
/// When Docker Compose is not installed, or a deployment fails.
pub async fn measure(plan: &BenchSettings) -> Result<Vec<ResultTable>> {
    let program = tools::unpacked("compose/bin/docker-compose", "compose")?;
    let cluster = Deployment::start(1, 1, &super::options()).await?;
    let node = &cluster.agents[0].machine;
    fs::copy(program, node.path("/usr/local/bin/docker-compose"))?;
    let times = |times| Some(BenchTarget::AtMostTimesBeside(times));

    let mut compose = ResultTable::new("Projects", node.run("docker-compose version").await?.trim());
    let [ours, theirs] =
        take_turns(plan.rounds, async |side, round| first_up(node, side, round).await).await?;
    compose.add(format!("first up of {SERVICES} services"), ours, Some(theirs), times(1.2));
    let [ours, theirs] =
        take_turns(plan.rounds, async |side, round| rebuild(node, side, round).await).await?;
    compose.add("up --build after a one-line change", ours, Some(theirs), times(1.5));

    let mut run = ResultTable::new("Scaling from zero", "docker run");
    let [ours, theirs] = take_turns(plan.rounds, async |side, round| wake(node, side, round).await).await?;
    run.add("first request", ours, Some(theirs), Some(BenchTarget::AtMostBesidePlus(100.0)));

    // The default pool contains the machine's own network.
    node.run(&format!(
        "docker swarm init --advertise-addr {} --default-addr-pool 10.100.0.0/16",
        node.address()
    ))
    .await?;
    let mut swarm = ResultTable::new("Rollouts", "Swarm");
    let rounds = plan.rounds.div_ceil(2);
    let [ours, theirs] = take_turns(rounds, async |side, round| roll_out(node, side, round).await).await?;
    swarm.add(format!("{REPLICAS} replicas, two at a time, no monitoring"), ours, Some(theirs), times(0.5));
    cluster.machines.passed();
    Ok(vec![compose, run, swarm])
}

/// Returns the times of Skein and of Docker. Round 0 warms the caches or creates the project, and does not count.
async fn take_turns(
    rounds: usize,
    turn: impl AsyncFn(Contender, usize) -> Result<Duration>,
) -> Result<[BenchMeasurement; 2]> {
    let mut times = [MeasurementUnit::Milliseconds; 2].map(BenchMeasurement::new);
    for round in 0..=rounds {
        for index in [round % 2, 1 - round % 2] {
            let side = [SKEIN, DOCKER][index];
            let time = Box::pin(turn(side, round)).await?;
            eprintln!("  round {round}, {}: {time:.2?}", side.name);
            if round > 0 {
                times[index].add_time(time);
            }
        }
    }
    Ok(times)
}

/// Returns the time from the start of the command until `ready`. The command may take longer.
async fn time_until(
    node: &Machine,
    command: &str,
    ready: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    sleep(SETTLE).await; // polls: nothing, the command is meant to find a quiet machine
    let begin = Instant::now();
    let ready = async {
        timeout(LIMIT, ready).await.with_context(|| format!("{command}: not ready within {LIMIT:?}"))??;
        Ok(begin.elapsed())
    };
    Ok(tokio::try_join!(node.run(command), ready)?.1)
}

/// Identifies the containers of a turn.
fn label(first_port: u16, round: usize) -> String {
    format!("turn={first_port}-{round}")
}

async fn serves(node: &Machine, ports: Range<u16>, round: usize) -> Result<()> {
    // After a packet to a bridge whose container is not attached yet, ARP would delay Docker by a second.
    node.docker().await?.wait_for_starts(&label(ports.start, round), ports.len()).await?;
    let version = format!("\"round-{round}\"");
    for address in ports.map(|port| format!("{}:{port}", node.address())) {
        while !matches!(timeout(ATTEMPT_LIMIT, http::get(&address, "/")).await, Ok(Ok(body)) if body.contains(&version))
        {
            sleep(POLL_EVERY).await; // polls: the published port
        }
    }
    Ok(())
}

/// The keys of a service that reports the round as its version.
fn sample(port: u16, round: usize) -> String {
    format!("image: '{SAMPLE_IMAGE}', ports: ['{port}:8080'], environment: {{ VERSION: round-{round} }}")
}

async fn first_up(node: &Machine, side: Contender, round: usize) -> Result<Duration> {
    let ports = side.first_port..side.first_port + SERVICES;
    let label = label(ports.start, round);
    let services: Vec<_> = ports
        .clone()
        .map(|port| format!("web{port}: {{ {}, labels: [{label}] }}", sample(port, round)))
        .collect();
    node.write("ten.yaml", format!("services: {{ {} }}", services.join(", ")))?;
    let compose = format!("{} -f ten.yaml -p {}-ten{round}", side.compose, side.name);
    let time = time_until(node, &format!("{compose} up -d"), serves(node, ports, round)).await?;
    node.run(&format!("{compose} down")).await?;
    Ok(time)
}

/// The changed line differs between the sides, so that neither finds the other's layers in the build cache.
async fn rebuild(node: &Machine, side: Contender, round: usize) -> Result<Duration> {
    let (project, port) = (format!("{}-built", side.name), side.first_port + 20);
    let label = label(port, round);
    fs::create_dir_all(node.path(&project))?;
    for (file, content) in [
        ("compose.yaml", format!("services: {{ web: {{ build: ., ports: ['{port}:8080'] }} }}")),
        (
            "Dockerfile",
            format!("FROM {SAMPLE_IMAGE}\nCOPY source /source\nENV VERSION=round-{round}\nLABEL {label}\n"),
        ),
        ("source", format!("{project} {round}\n")),
    ] {
        node.write(&format!("{project}/{file}"), content)?;
    }
    let command = format!("cd {project}; {} up -d --build", side.compose);
    time_until(node, &command, serves(node, port..port + 1, round)).await
}

async fn wake(node: &Machine, side: Contender, round: usize) -> Result<Duration> {
    let port = side.first_port + 30;
    if side == DOCKER {
        let label = label(port, round);
        let run = format!(
            "docker run -d --name woken -l {label} -p {port}:8080 -e VERSION=round-{round} {SAMPLE_IMAGE}"
        );
        let time = time_until(node, &run, serves(node, port..port + 1, round)).await?;
        return node.run("docker rm -f woken").await.map(|_| time);
    }
    let at_zero = "deploy: { replicas: 0 }, \
        x-skein: { balance: { mode: http, timeouts: { hold: 60s } }, autoscale: { min: 0, max: 1 } }";
    node.write("zero.yaml", format!("services: {{ web: {{ {}, {at_zero} }} }}", sample(port, round)))?;
    node.run(&format!("{} -c zero.yaml zero", side.stack)).await?;
    // The balancer holds this one request until the instance is ready.
    let request = async { http::get(&format!("{}:{port}", node.address()), "/").await.map(drop) };
    let time = time_until(node, "true", request).await?;
    node.run("skein stack rm zero").await.map(|_| time)
}

/// Ends when the last replica has started. Swarm's published ports and virtual addresses need IPVS, which not every
/// kernel has.
async fn roll_out(node: &Machine, side: Contender, round: usize) -> Result<Duration> {
    let label = format!("round={}-{round}", side.name);
    let deploy = format!(
        "replicas: {REPLICAS}, endpoint_mode: dnsrr, update_config: {{ parallelism: 2, monitor: 1ms }}"
    );
    // Swarm would contact the registry for each task whose image has a name.
    let id = node.run(&format!("docker image inspect --format '{{{{.Id}}}}' {SAMPLE_IMAGE}")).await?;
    let image = if side == DOCKER { id.trim() } else { SAMPLE_IMAGE };
    let service = format!("image: '{image}', labels: [{label}], deploy: {{ {deploy} }}");
    node.write("rollout.yaml", format!("version: '3.8'\nservices: {{ web: {{ {service} }} }}"))?;
    let command = format!("{} -c rollout.yaml {}-rollout", side.stack, side.name);
    time_until(node, &command, node.docker().await?.wait_for_starts(&label, REPLICAS)).await
}
