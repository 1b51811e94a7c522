//! Measures how long a sealed copy of a PostgreSQL database takes to become ready, and what production notices.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;

use super::{
    BenchSettings,
    backups::ROWS_PER_MEGABYTE,
    moves::{Acknowledgments, commits_continue, fill, keep_writing, run},
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::deployment::Deployment;

const STACK: &str = "services:
  db:
    image: skein-postgres:v1
    ports: ['5432:5432']
    volumes: ['data:/var/lib/postgresql/data']
    environment: { PGHOST: 127.0.0.1, POSTGRES_DB: shop }
    healthcheck: { test: [CMD, pg_isready], interval: 2s, start_period: 2m }
volumes:
  data:
";
const ROUNDS: usize = 3;
const LAST_ROW: &str = "skein exec review_db -- psql -qAt -d shop -c 'SELECT max(id) FROM orders'";
const REMOVE: &str = "skein stack rm review; while docker volume ls -q | grep ^review_; do sleep 0.2; done";
const ROWS: [(&str, MeasurementUnit, Option<BenchTarget>); 3] = [
    ("until the copy is ready, with a new backup", MeasurementUnit::Seconds, Some(BenchTarget::AtMost(60.0))),
    ("production: pause for that backup", MeasurementUnit::Milliseconds, None),
    ("production: longest time without a commit", MeasurementUnit::Milliseconds, None),
];

/// # Errors
/// When a copy fails or lacks rows.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(1, 1, &super::options()).await?;
    let (node, rows) = (skein.node("n1")?, plan.database_megabytes * ROWS_PER_MEGABYTE);
    let address = format!("{}:5432", node.address());
    node.load_images("postgres").await?;
    node.run("skein backup disable").await?;
    skein.deploy("shop", STACK).await?;
    fill(&skein, &address, rows).await?;
    run(node, "skein backup enable --schedule @yearly").await?;

    let seen = Mutex::new(Acknowledgments::new());
    let figures = tokio::select! {
        figures = Box::pin(clone(&skein, &seen, rows, plan.rounds.min(ROUNDS))) => figures?,
        () = Box::pin(keep_writing(&address, 1, &seen)) => bail!("the client has stopped"),
    };
    let mut table =
        ResultTable::new(format!("A sealed copy of {} MB in PostgreSQL", plan.database_megabytes), "");
    for ((what, _, target), figure) in ROWS.into_iter().zip(figures) {
        table.add(what, figure, None, target);
    }
    skein.machines.passed();
    Ok(table)
}

async fn clone(
    skein: &Deployment,
    seen: &Mutex<Acknowledgments>,
    rows: usize,
    rounds: usize,
) -> Result<[BenchMeasurement; 3]> {
    let (node, mut figures) = (skein.node("n1")?, ROWS.map(|(_, unit, _)| BenchMeasurement::new(unit)));
    for round in 1..=rounds {
        commits_continue(seen).await?;
        seen.lock().longest_gap = Duration::ZERO;
        let (began, logged) = (Instant::now(), skein.agents[0].output().len());
        run(node, "skein stack clone shop review").await?;
        let (took, gap) = (began.elapsed(), seen.lock().longest_gap);
        let log = skein.agents[0].output();
        let pause = log[logged..].split_whitespace().find_map(|word| word.strip_prefix("paused_ms="));
        let times = [took, Duration::from_millis(pause.context("no pause was logged")?.parse()?), gap];
        eprintln!("round {round}: {times:.1?}");
        figures.iter_mut().zip(times).for_each(|(figure, time)| figure.add_time(time));
        let last = run(node, LAST_ROW).await?;
        ensure!(last.trim() == rows.to_string(), "the copy has {last} of {rows} rows");
        run(node, REMOVE).await?;
    }
    Ok(figures)
}
