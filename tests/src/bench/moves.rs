//! Measures how long a drain makes a PostgreSQL database under write load unavailable, next to a restart.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::{select_all, try_join_all};
use parking_lot::Mutex;

use super::{
    BenchSettings,
    backups::{FILL, ROWS_PER_MEGABYTE},
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{deployment::Deployment, machines::Machine, postgres::PostgresConnection, wait};

/// The official image also stops on SIGINT, which does not wait for clients.
const STACK: &str = "services:
  db:
    image: skein-postgres:v1
    stop_signal: SIGINT
    ports: ['5432:5432']
    volumes: ['data:/var/lib/postgresql/data']
    environment: { PGHOST: 127.0.0.1, POSTGRES_DB: shop }
volumes:
  data:
";
const CLIENTS: usize = 4;
/// Together, the clients update 200 random rows per second, so every file of the table changes during every pass.
const PACE: Duration = Duration::from_millis(20);
const ROUNDS: usize = 3;
const LIMIT: Duration = Duration::from_mins(15);
/// In seconds, for a database of the full size.
const TARGET: f64 = 10.0;

/// The writes that the database has acknowledged.
pub(super) struct Acknowledgments {
    count: u64,
    latest: Instant,
    pub longest_gap: Duration,
}

impl Acknowledgments {
    pub fn new() -> Self {
        Self { count: 0, latest: Instant::now(), longest_gap: Duration::ZERO }
    }
}

/// # Errors
/// When a drain fails or loses a write.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let mut table = ResultTable::new("Draining the node of a PostgreSQL database".to_owned(), "a restart");
    let full = plan.database_megabytes;
    for megabytes in [full / 4, full, full * 2] {
        let target = (megabytes == full).then_some(BenchTarget::AtMostBesidePlus(TARGET));
        let [restart, drain, duration] = Box::pin(measure_size(megabytes, plan.rounds.min(ROUNDS))).await?;
        table.add(format!("{megabytes} MB: time without a commit"), drain, Some(restart), target);
        table.add(format!("{megabytes} MB: duration of the drain"), duration, None, None);
    }
    Ok(table)
}

async fn measure_size(megabytes: usize, rounds: usize) -> Result<[BenchMeasurement; 3]> {
    let skein = Deployment::start(1, 2, &super::options()).await?;
    try_join_all(skein.agents.iter().map(|agent| agent.machine.load_images("postgres"))).await?;
    skein.deploy("shop", STACK).await?;
    let (rows, address) = (megabytes * ROWS_PER_MEGABYTE, format!("{}:5432", skein.ingresses()[0]));
    fill(&skein, &address, rows).await?;

    let seen = Mutex::new(Acknowledgments::new());
    let clients = select_all((0..CLIENTS).map(|_| Box::pin(keep_writing(&address, rows, &seen))));
    let figures = tokio::select! {
        figures = Box::pin(restart_and_drain(&skein, &seen, rounds)) => figures?,
        _ = clients => bail!("a client has stopped"),
    };
    let (stored, acknowledged) = (sql(&skein, "SELECT sum(total) FROM orders").await?, seen.lock().count);
    ensure!(stored.trim().parse::<u64>()? >= acknowledged, "{stored} of {acknowledged} updates are stored");
    skein.machines.passed();
    Ok(figures)
}

pub(super) async fn fill(skein: &Deployment, address: &str, rows: usize) -> Result<()> {
    PostgresConnection::connect(address, LIMIT).await?;
    let fill = FILL.replace("ROWS", &rows.to_string());
    // Otherwise the import would leave another gigabyte of logs.
    for statement in [
        "ALTER SYSTEM SET max_wal_size = 80",
        "SELECT pg_reload_conf()",
        &fill,
        "VACUUM ANALYZE",
        "CHECKPOINT",
    ] {
        sql(skein, statement).await?;
    }
    Ok(())
}

async fn restart_and_drain(
    skein: &Deployment,
    seen: &Mutex<Acknowledgments>,
    rounds: usize,
) -> Result<[BenchMeasurement; 3]> {
    let admin = &skein.masters[0].machine;
    let outage_of = async |command: &str| {
        commits_continue(seen).await?;
        seen.lock().longest_gap = Duration::ZERO;
        let began = Instant::now();
        run(admin, command).await?;
        let took = began.elapsed();
        commits_continue(seen).await?;
        anyhow::Ok((seen.lock().longest_gap, took))
    };
    let mut figures = [(); 3].map(|()| BenchMeasurement::new(MeasurementUnit::Seconds));
    for round in 1..=rounds {
        let (restart, _) = outage_of("skein service restart shop_db").await?;
        let node = node_of_database(skein).await?;
        let (drain, took) = outage_of(&format!("skein node drain {node} --move-data")).await?;
        run(admin, &format!("skein node activate {node}; skein volume rm shop_data --node {node}")).await?;
        eprintln!("round {round}: restart {restart:.1?}, drain {drain:.1?} of {took:.1?}");
        figures.iter_mut().zip([restart, drain, took]).for_each(|(figure, time)| figure.add_time(time));
    }
    Ok(figures)
}

/// Waits for some seconds' worth of commits.
pub(super) async fn commits_continue(seen: &Mutex<Acknowledgments>) -> Result<()> {
    let goal = seen.lock().count + 400;
    wait::until("the database commits", LIMIT, async || {
        let count = seen.lock().count;
        wait::expect(count >= goal, || format!("{count} of {goal}"))
    })
    .await
}

pub(super) async fn keep_writing(address: &str, rows: usize, seen: &Mutex<Acknowledgments>) {
    let mut pace = tokio::time::interval(PACE);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        pace.tick().await;
        let opened = tokio::time::timeout(Duration::from_secs(1), PostgresConnection::open(address));
        let Ok(Ok(mut database)) = opened.await else { continue };
        let update =
            || format!("UPDATE orders SET total = total + 1 WHERE id = {}", rand::random_range(1..=rows));
        while database.ask(&update()).await.is_ok() {
            {
                let mut seen = seen.lock();
                let longest_gap = seen.longest_gap.max(seen.latest.elapsed());
                *seen = Acknowledgments { count: seen.count + 1, latest: Instant::now(), longest_gap };
            }
            pace.tick().await;
        }
    }
}

async fn node_of_database(skein: &Deployment) -> Result<String> {
    Ok(skein.ready("shop_db", 1, LIMIT).await?.pop().context("an instance")?.node_name)
}

async fn sql(skein: &Deployment, statement: &str) -> Result<String> {
    let node = skein.node(&node_of_database(skein).await?)?;
    run(node, &format!("docker exec $(docker ps -q) psql -qAt -d shop -c \"{statement}\"")).await
}

pub(super) async fn run(machine: &Machine, script: &str) -> Result<String> {
    let output = machine.output_within(LIMIT, script).await?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
