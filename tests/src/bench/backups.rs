//! Measures the default backups of a PostgreSQL database that is in use: the pause, the CPU time and
//! the growth of the repository.

mod cold;
mod costs;

use std::time::Instant;

use anyhow::{Context as _, Result};

pub use self::{cold::measure as measure_cold, costs::measure as measure_costs};
use super::{
    BenchSettings, process_usage,
    results::{BenchMeasurement, MeasurementUnit, ResultTable},
};
use crate::{deployment::Deployment, machines::Machine};

const STACK: &str = "services:
  db:
    image: skein-postgres:v1
    volumes: ['data:/var/lib/postgresql/data']
    environment: { PGHOST: 127.0.0.1 }
    healthcheck: { test: [CMD, pg_isready], interval: 10s, start_period: 2m }
    deploy: { placement: { constraints: [node.hostname == n1] } }
volumes:
  data:
";
const IN_DATABASE: &str = "docker exec $(docker ps -q)";
/// Rows take about 230 bytes with their index. Half of each is random, whereas pgbench's own compress to almost nothing.
pub(super) const FILL: &str =
    "CREATE TABLE orders AS SELECT id, 0 AS total, repeat(encode(sha512(int4send(id)), 'base64'), 2) AS note
    FROM generate_series(1, ROWS) id; CREATE UNIQUE INDEX ON orders (id)";
pub(super) const ROWS_PER_MEGABYTE: usize = 4_150;
/// Between two backups, 1,000 random rows are updated.
const CHANGE: &str = "UPDATE orders SET total = total + 1 WHERE id = ANY (ARRAY(SELECT (random() * ROWS)::int FROM generate_series(1, 1000)))";
/// The worst case for the pause: the table's file changes during every backup.
const KEEP_WRITING: &str = r"UPDATE orders SET total = total + 1 WHERE id = 1 \; CHECKPOINT \watch 0.5";
const FIRST_BACKUP: &str = "skein backup enable --detach --schedule @yearly
    until ls /var/lib/skein/agent/backups/*/snapshots/*; do sleep 0.2; done";
const ADDED: &str = "skein volume backups -o json | grep -iom 1 'added_*bytes[^,]*' | tr -cd 0-9";
const STORED: &str = "du -sb /var/lib/skein/agent/backups | cut -f 1";
const COLUMNS: [(&str, MeasurementUnit); 4] = [
    ("pause", MeasurementUnit::Milliseconds),
    ("duration", MeasurementUnit::Seconds),
    ("CPU time of Skein on all machines", MeasurementUnit::Seconds),
    ("data added to each copy", MeasurementUnit::Megabytes),
];

/// # Errors
/// When a backup fails.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(1, 2, &super::options()).await?;
    let (node, rows) = (skein.node("n1")?, (plan.database_megabytes * ROWS_PER_MEGABYTE).to_string());
    let sql = async |statement: &str| {
        node.run(&format!(
            "{IN_DATABASE} psql -qAt -c \"{}\" -c CHECKPOINT",
            statement.replace("ROWS", &rows)
        ))
        .await
    };
    node.load_images("postgres").await?;
    node.run("skein backup disable").await?;
    skein.deploy("shop", STACK).await?;
    // Otherwise the import would leave another gigabyte of logs.
    for statement in ["ALTER SYSTEM SET max_wal_size = 80", "SELECT pg_reload_conf()", FILL, "VACUUM ANALYZE"]
    {
        sql(statement).await?;
    }
    let size = sql("SELECT pg_database_size('postgres') / 1000000").await?;
    node.run(&format!("echo '{KEEP_WRITING}' | docker exec -i $(docker ps -q) psql >/dev/null 2>writer &"))
        .await?;

    let mut table =
        ResultTable::new(format!("{} backups of {} MB in PostgreSQL", plan.backups, size.trim()), "");
    let mut figures = [(); 2].map(|()| COLUMNS.map(|(_, unit)| BenchMeasurement::new(unit)));
    let (mut stored, mut total) = (0.0, 0.0);
    for round in 0..plan.backups {
        sql(CHANGE).await?;
        let (cpu, began, logged) = (cpu_time(&skein)?, Instant::now(), skein.agents[0].output().len());
        node.run(if round == 0 { FIRST_BACKUP } else { "skein volume backup shop_db" }).await?;
        node.run("while sleep 0.3; pgrep -x skein-volumes; do :; done").await?;
        let (took, cpu) = (began.elapsed().as_secs_f64(), cpu_time(&skein)? - cpu);
        let log = skein.agents[0].output();
        let pause = log[logged..].split_whitespace().find_map(|word| word.strip_prefix("paused_ms="));
        let added = megabytes(node, ADDED).await?;
        (stored, total) = (megabytes(node, STORED).await?, total + added);
        node.run("! grep . writer").await?;
        let values = [pause.context("no pause was logged")?.parse()?, took, cpu, added];
        eprintln!("backup {}: {values:.1?}, {stored:.0} MB stored", round + 1);
        figures[round.min(1)].iter_mut().zip(values).for_each(|(figure, value)| figure.add(value));
    }
    for (which, figures) in ["first backup", "later backups"].into_iter().zip(figures) {
        for ((what, _), figure) in COLUMNS.into_iter().zip(figures) {
            table.add(format!("{which}: {what}"), figure, None, None);
        }
    }
    let kept = skein.skein(&["volume", "backups", "-o", "name"]).await?.lines().count();
    table.add_value("added in total", MeasurementUnit::Megabytes, total);
    table.add_value(&format!("stored at the end, for {kept} backups"), MeasurementUnit::Megabytes, stored);
    skein.machines.passed();
    Ok(table)
}

fn cpu_time(skein: &Deployment) -> Result<f64> {
    let units = skein.masters.iter().chain(&skein.agents);
    units.map(|unit| process_usage::cpu_time_with_children(unit.pid().context("it runs")?)).sum()
}

async fn megabytes(node: &Machine, command: &str) -> Result<f64> {
    Ok(node.run(command).await?.trim().parse::<f64>().with_context(|| command.to_owned())? / 1e6)
}
