//! Tests backups of a real PostgreSQL: a client writes while they are taken, its node loses power, and another node
//! continues with the last backup. Prints the database's downtime. The backups are in a bucket.
//!
//! See `volumes` for file backups.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    postgres::PostgresConnection,
    process::warnings,
};

use crate::s3_server;

const LIMIT: Duration = Duration::from_secs(60);
/// The test reads the PostgreSQL backup commands from this page of the manual.
const MANUAL: &str = include_str!("../../../docs/operate/volume-backups.md");

/// Adds numbered rows until the database is gone. `last` is the latest one that the database has acknowledged.
async fn write_rows(mut database: PostgresConnection, last: Arc<AtomicU32>) {
    // At full speed, the writes would starve the backup, which runs at a low priority.
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    for number in 1.. {
        pace.tick().await;
        if database.ask(&format!("INSERT INTO orders VALUES ({number})")).await.is_err() {
            return;
        }
        last.store(number, Relaxed);
    }
}

/// Returns the Compose file, with `dump` and `load` as in the manual.
fn compose() -> Result<String> {
    let line = |key: &str| MANUAL.lines().map(str::trim).find(|line| line.starts_with(key)).context(MANUAL);
    let (readiness, dump, load) = (line("probes: ")?, line("dump: ")?, line("load: ")?);
    let arguments = MANUAL.lines().map(str::trim).filter(|line| line.starts_with("-c "));
    let load = Vec::from_iter([load].into_iter().chain(arguments)).join(" ");
    Ok(format!(
        "services:
  db:
    image: skein-postgres:v1
    stop_signal: SIGINT
    environment: {{ POSTGRES_DB: shop }}
    ports: ['5432:5432']
    volumes: ['data:/var/lib/postgresql/data']
    x-skein:
      {readiness}
      backup:
        schedule: 'off'
        {dump}
        {load}
volumes:
  data:
"
    ))
}

/// Deploys the database, and configures its backup location.
async fn deploy(cluster: &Deployment) -> Result<()> {
    let folder = cluster.directory();
    fs::write(folder.join("compose.yaml"), compose()?)?;
    fs::write(folder.join("password"), "a password of the backups\n")?;
    fs::write(folder.join("keys"), "id:secret")?;
    fs::create_dir_all(folder.join("buckets/shop"))?;
    let server = s3_server::start(&folder.join("buckets"), &cluster.machines.test_address());
    cluster.skein(&["secret", "set", "volume-backup-password", "./password"]).await?;
    cluster.skein(&["secret", "set", "volume-backup-s3", "./keys"]).await?;
    let (place, server) =
        ("volume_backups.location=s3://shop/volumes", format!("volume_backups.s3_endpoint={server}"));
    cluster.skein(&["cluster", "config", "--set", place, "--set", &server]).await?;
    cluster.skein(&["stack", "deploy", "-c", "compose.yaml", "shop"]).await.map(drop)
}

pub async fn connect(address: &str) -> Result<PostgresConnection> {
    PostgresConnection::connect(address, LIMIT).await
}

/// Restores deleted data while the client stays connected.
async fn delete_and_restore(cluster: &Deployment, database: &mut PostgresConnection) -> Result<()> {
    database.ask("CREATE TABLE orders (number int PRIMARY KEY)").await?;
    database.ask("INSERT INTO orders SELECT generate_series(-9, 0)").await?;
    cluster.skein(&["volume", "backup", "shop_db.1"]).await?;
    database.ask("DELETE FROM orders").await?;
    database.ask("CREATE TABLE refunds (number int REFERENCES orders)").await?;
    cluster.skein(&["volume", "restore", "shop_db.1"]).await?;
    let rows = database.ask("SELECT count(*) FROM orders").await?;
    ensure!(rows == "10", "{rows} of 10 rows are back");
    let overwritten = cluster.skein(&["volume", "backups", "shop_db.before-restore.1", "-q"]).await?;
    ensure!(overwritten.lines().count() == 1, "{overwritten}");
    Ok(())
}

pub async fn a_database_fails_over_with_all_rows_of_its_backup() -> Result<()> {
    let cluster = Deployment::start(3, 2, &DeploymentSetup::default()).await?;
    try_join_all(cluster.agents.iter().map(|agent| agent.machine.load_images("postgres"))).await?;
    deploy(&cluster).await?;
    let placed = cluster.ready("shop_db", 1, LIMIT).await?;
    let lost = usize::from(placed.first().context("an instance")?.node_name == "n2");
    let (other, address) = (["n2", "n1"][lost], format!("{}:5432", cluster.ingresses()[1 - lost]));
    delete_and_restore(&cluster, &mut connect(&address).await?).await?;

    let last = Arc::new(AtomicU32::new(0));
    let writer = tokio::spawn(write_rows(connect(&address).await?, Arc::clone(&last)));
    let mut saved = 0;
    for _ in 0..3 {
        saved = last.load(Relaxed);
        cluster.skein(&["volume", "backup", "shop_db.1"]).await?;
        ensure!(last.load(Relaxed) > saved, "no row was written during a backup");
    }

    let killed = Instant::now();
    cluster.agents[lost].machine.power_off().await?;
    // Its last statement gets no response.
    writer.abort();
    cluster.node_down(cluster.agents[lost].name()).await?;
    let ordered = Instant::now();
    cluster.skein(&["volume", "restore", "shop_db.1", "--to", other]).await?;
    let mut database = connect(&address).await?;
    let rows = database.ask(&format!("SELECT count(*) FROM orders WHERE number <= {saved}")).await?;
    println!(
        "the database answers {:.1?} after its node was lost, and {:.1?} after the command",
        killed.elapsed(),
        ordered.elapsed()
    );
    ensure!(rows == (saved + 10).to_string(), "{rows} of {} rows are back", saved + 10);
    let written = last.load(Relaxed);
    println!("{rows} rows were saved, and {} later ones are lost", written - saved);
    database.ask(&format!("INSERT INTO orders VALUES ({})", written + 1)).await?;

    cluster.agents[lost].machine.boot().await?;
    cluster.all_nodes_ready().await?;
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

/// The official image's entrypoint runs the initialization scripts on a temporary server, which listens only on the Unix
/// socket and passes `pg_isready`. Docker's own check is not due during this test, so the agent's checks decide.
const INITIALIZING: &str = r#"services:
  db:
    image: skein-postgres:v1
    stop_signal: SIGINT
    ports: ['5432:5432']
    volumes: ['data:/var/lib/postgresql/data']
    healthcheck: { test: [CMD, pg_isready], interval: 1h }
    entrypoint:
      - sh
      - -ec
      - |
        initdb --auth=trust --no-locale --no-sync
        echo 'host all all all trust' >>"$$PGDATA/pg_hba.conf"
        pg_ctl -o "-c listen_addresses=''" -w start
        pg_isready
        psql -c 'CREATE DATABASE shop'
        psql -d shop -c 'SELECT pg_sleep(6)' # // polls: nothing, this stands for a slow script
        psql -d shop -c 'CREATE TABLE orders (number int)'
        pg_ctl -m fast -w stop
        exec postgres -c 'listen_addresses=*'
  migrate:
    image: skein-postgres:v1
    restart: 'no'
    entrypoint: [psql, -h, db, -d, shop, -c, 'INSERT INTO orders VALUES (1)']
    depends_on: { db: { condition: service_healthy } }
volumes:
  data:
"#;

pub async fn a_dependent_waits_until_the_database_has_initialized() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    cluster.agents[0].machine.load_images("postgres").await?;
    fs::write(cluster.directory().join("compose.yaml"), INITIALIZING)?;
    cluster.skein(&["compose", "-p", "shop", "up", "-d"]).await?;
    // The dependent has only one attempt.
    cluster.skein(&["compose", "-p", "shop", "wait", "migrate"]).await?;
    let mut database = connect(&format!("{}:5432", cluster.ingresses()[0])).await?;
    ensure!(database.ask("SELECT count(*) FROM orders").await? == "1");
    cluster.skein(&["compose", "-p", "shop", "down", "-v"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
