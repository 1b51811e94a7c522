//! Tests with real processes whose wall clocks are wrong, or jump.
//!
//! Invariant tested: clock skew stops neither the cluster nor a container. If an operator has to correct a clock, the
//! error shows both times.
//! See `master/consensus/src/cluster_clock.rs` for how the masters agree on the time.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::{
    convert::timestamp_from_wire,
    v1::{Service, ServiceSpec, UpdateServiceRequest},
};
use skein_tests::{
    client::spec::service,
    deployment::{Deployment, DeploymentSetup},
    machines::{SHARED, wall_clock::WallClock},
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(40);
const HOUR: Duration = Duration::from_hours(1);
const TWO_YEARS: i32 = 730;
/// How long the clock of the leader is wrong.
const JUMP: Duration = Duration::from_secs(2);
const LABEL: &str = "value";

async fn start(masters: usize, agents: usize) -> Result<Deployment> {
    Deployment::start(masters, agents, &DeploymentSetup::default()).await
}

/// Whether a time, as masters print it, is this many days from now.
fn is_in_days(time: &str, days: i32) -> bool {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let (now, distance) = (Timestamp::default() + now, 24 * HOUR * days.unsigned_abs());
    let expected = if days < 0 { now - distance } else { now + distance };
    (expected - HOUR).to_string().as_str() < time && time < (expected + HOUR).to_string().as_str()
}

/// Returns when the service was changed, by the cluster's time.
fn changed_at(service: &Service) -> Result<String> {
    let at = service.updated_at.context("a time")?;
    Ok(timestamp_from_wire("updated_at", at)?.to_string())
}

pub async fn a_cluster_recovers_after_two_years_offline() -> Result<()> {
    let cluster = start(3, 2).await?;
    cluster.log_in("anna", &["--role", "operator"]).await?;
    cluster.client.apply(service("web").replicas(2)).await?;
    cluster.ready("web", 2, LIMIT).await?;
    let before = cluster.containers().await?;

    for agent in &cluster.agents {
        agent.kill().await?;
    }
    for master in &cluster.masters {
        master.kill().await?;
    }
    let (clock, wrong) =
        (WallClock::new(&cluster.machines, "right")?, WallClock::new(&cluster.machines, "wrong")?);
    clock.set(TWO_YEARS)?;
    wrong.set(TWO_YEARS + 1)?;
    for (index, master) in cluster.masters.iter().enumerate() {
        if index == 0 {
            wrong.give_to(master)?;
        } else {
            clock.give_to(master)?;
            // Makes the master with the wrong clock the first to start an election.
            master.set("election-timeout", "2s")?;
        }
        master.start().await?;
    }
    for agent in &cluster.agents {
        clock.give_to(agent)?;
        agent.start().await?;
    }

    println!("m{} leads", cluster.leader().await? + 1);
    cluster.all_nodes_ready().await?;
    cluster.ready("web", 2, LIMIT).await?;
    for agent in &cluster.agents {
        let renewed = format!("{} renews its expired key", agent.name());
        wait::until(&renewed, LIMIT, async || {
            wait::expect(agent.output().contains("the node has a new key"), || agent.tail())
        })
        .await?;
    }
    let scale =
        format!("SKEIN_CONTEXTS={SHARED}/anna.toml {} skein service scale web=3", clock.environment());
    cluster.agents[0].machine.run(&scale).await?;
    cluster.ready("web", 3, LIMIT).await?;
    cluster.check_untouched(&before).await?;
    let changed = changed_at(&cluster.client.service("web").await?)?;
    ensure!(is_in_days(&changed, TWO_YEARS), "the cluster's time is {changed}");

    cluster.client.delete("web").await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::WRONG_CLOCKS]).await
}

/// Changes a label of the service once for each request id, however often it is called.
async fn write(cluster: &Deployment, master: usize, value: &str, request_id: &str) -> Result<Service> {
    let mut spec = ServiceSpec::from(service("web").replicas(0));
    spec.labels.insert(LABEL.to_owned(), value.to_owned());
    let request = UpdateServiceRequest {
        service: "web".to_owned(),
        spec: Some(spec),
        request_id: request_id.to_owned(),
        ..UpdateServiceRequest::default()
    };
    let answer = cluster.client.services(master).update_service(request).await?;
    answer.into_inner().service.context("a service")
}

pub async fn requests_stay_idempotent_when_the_leader_clock_jumps() -> Result<()> {
    let cluster = start(3, 0).await?;
    let mut clocks = Vec::new();
    for master in &cluster.masters {
        let clock = WallClock::new(&cluster.machines, master.name())?;
        clock.give_to(master)?;
        master.stop().await?;
        master.start().await?;
        clocks.push(clock);
    }
    cluster.client.apply(service("web").replicas(0)).await?;
    let leader = cluster.leader().await?;
    write(&cluster, leader, "first", "once").await?;

    clocks[leader].set(TWO_YEARS)?;
    let mut number = 0;
    wait::throughout("the cluster keeps its time", JUMP, async || {
        number += 1;
        let written = write(&cluster, leader, &format!("later {number}"), &format!("id {number}")).await;
        let changed =
            written.and_then(|service| changed_at(&service)).map_err(|error| format!("{error:#}"))?;
        wait::expect(is_in_days(&changed, 0), || changed.clone())
    })
    .await?;
    clocks[leader].set(0)?;
    let audit = cluster.masters[leader].machine.read("/var/lib/skein/master/audit.jsonl")?;
    let lines = audit.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let wrong = lines.filter(|line| line["time"].as_str().is_some_and(|time| is_in_days(time, TWO_YEARS)));
    ensure!(wrong.count() > 0, "the clock of the leader was not wrong: {audit}");

    // A user who did not get the first response retries the request.
    write(&cluster, leader, "first", "once").await?;
    let found = cluster.client.service("web").await?;
    let value = found.spec.as_ref().and_then(|spec| spec.labels.get(LABEL));
    ensure!(value == Some(&format!("later {number}")), "applied twice: {value:?}");
    let changed = changed_at(&write(&cluster, leader, "last", "last").await?)?;
    ensure!(is_in_days(&changed, 0), "{changed}");
    cluster.client.delete("web").await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::WRONG_CLOCKS]).await
}

pub async fn clock_skew_is_reported_and_recovers_once_corrected() -> Result<()> {
    /// The machine's RTC battery is dead, and the correct time arrives over the network later.
    const LONG_AGO: i32 = -9000;
    let cluster = start(1, 0).await?;
    cluster.log_in("anna", &["--role", "viewer"]).await?;
    let clock = WallClock::new(&cluster.machines, "m1")?;
    clock.set(LONG_AGO)?;
    let master = &cluster.masters[0];
    clock.give_to(master)?;
    master.stop().await?;
    master.start().await?;
    cluster.leader().await?;

    let refused = cluster.skein_as("anna", &["node", "ls", "--timeout", "1s"]).await.err();
    let refused = format!("{:#}", refused.context("the certificate of the master is accepted")?);
    let after = |words: &str| {
        let rest = refused.split_once(words).map(|(_, rest)| rest).unwrap_or_default();
        rest.split([' ', ',']).next().unwrap_or_default()
    };
    let (here, there) = (after("the local clock reads "), after("the master's clock read "));
    ensure!(is_in_days(here, 0) && is_in_days(there, LONG_AGO), "{refused}");

    clock.set(0)?;
    wait::until("the master has another certificate", LIMIT, async || {
        let answer = cluster.skein_as("anna", &["node", "ls", "--timeout", "1s"]).await;
        answer.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::WRONG_CLOCKS]).await
}
