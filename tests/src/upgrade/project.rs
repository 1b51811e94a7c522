//! Upgrades a cluster that runs a `skein compose` project under load, and then manages the project with the earlier CLI.
//!
//! Invariant: no row is lost, and only `up` repeats the migration, as with Docker Compose. Neither the upgrade nor an
//! unchanged `up` touches a container.

use std::{path::Path, time::Instant};

use anyhow::{Result, ensure};

use super::{LIMIT, PORT, REPLICAS, UPGRADE_DELAY, UpgradeReport, UpgradeRun, WEB, home, level_rises};
use crate::{
    deployment::{Deployment, DeploymentSetup, EARLIER_BINARIES},
    machines::BINARIES,
};

/// A service and a file for each kind of storage that a project can have.
const ROWS: [(&str, &str); 4] =
    [("db", "/named/rows"), ("db", "/data/rows"), ("db", "/anonymous/rows"), ("notes", "/single.db")];

fn compose_file() -> String {
    format!(
        "x-box: &box {{ image: 'box:1', init: true, command: sleep 9999 }}
services:
  web:
    image: skein-sample:v1
    restart: unless-stopped
    ports: ['{PORT}:8080']
    deploy: {{ replicas: {REPLICAS}, update_config: {{ monitor: 0s }} }}
  migrate:
    <<: *box
    command: sh -c 'echo ran >>/named/migrations'
    volumes: ['named:/named']
  db:
    <<: *box
    depends_on: {{ migrate: {{ condition: service_completed_successfully }} }}
    env_file: .env
    secrets: [password]
    volumes: ['named:/named', './data:/data', /anonymous, './site.conf:/site.conf:ro']
  notes:
    <<: *box
    volumes: ['./single.db:/single.db']
volumes: {{ named: }}
secrets: {{ password: {{ file: password.txt }} }}
"
    )
}

/// Runs the test. `earlier` is the directory with the binaries of the earlier version.
///
/// # Errors
/// When a step does not complete, or data is lost. Failed requests and touched containers are in the report.
pub async fn run(earlier: &Path) -> Result<UpgradeReport> {
    let setup = DeploymentSetup { earlier: Some(earlier.to_owned()), ..DeploymentSetup::default() };
    let cluster = Deployment::start(3, 2, &setup).await?;
    let server = &cluster.masters[0].machine;
    server.import_busybox().await?;
    let files = "touch single.db; echo first >site.conf; echo MODE=live >.env; echo example >password.txt";
    server.run(&format!("mkdir -p shop/data; cd shop; echo seed >data/seed; {files}")).await?;
    server.write("shop/compose.yaml", compose_file())?;
    compose(&cluster, EARLIER_BINARIES, "up -d --wait").await?;
    let mut rows = 0;
    check_data(&cluster, "first", &mut rows).await?;

    let mut upgrade = UpgradeRun::watch(cluster).await?;
    for index in 0..upgrade.cluster.masters.len() {
        upgrade.cluster.masters[index].set("upgrade-delay", UPGRADE_DELAY)?;
        upgrade.master("up", index, BINARIES).await?;
        if index < upgrade.cluster.agents.len() {
            upgrade.agent("up", index, BINARIES).await?;
        }
    }
    level_rises(&upgrade.cluster.client).await?;
    check_data(&upgrade.cluster, "first", &mut rows).await?;
    let migrations = compose(&upgrade.cluster, EARLIER_BINARIES, "exec -T db cat /named/migrations").await?;
    ensure!(migrations == "ran\n", "the upgrade has repeated the migration: {migrations:?}");
    for (version, binaries) in
        [("earlier", EARLIER_BINARIES), ("new", BINARIES), ("earlier", EARLIER_BINARIES)]
    {
        let (began, before) = (Instant::now(), upgrade.counts());
        compose(&upgrade.cluster, binaries, "up -d --wait").await?;
        upgrade.record(format!("unchanged: {version} CLI"), began, &before, None).await?;
        check_data(&upgrade.cluster, "first", &mut rows).await?;
    }

    let UpgradeRun { cluster, edges, report, .. } = upgrade;
    for (_, traffic) in edges {
        traffic.stop().await;
    }
    manage_with_earlier_cli(&cluster, rows).await?;
    home::run(&cluster).await?;
    if report.is_clean() {
        cluster.machines.passed();
    }
    Ok(report)
}

async fn manage_with_earlier_cli(cluster: &Deployment, mut rows: usize) -> Result<()> {
    cluster.masters[0].machine.write("shop/site.conf", "second\n")?;
    compose(cluster, EARLIER_BINARIES, "up -d --wait").await?;
    check_data(cluster, "second", &mut rows).await?;

    compose(cluster, EARLIER_BINARIES, "stop").await?;
    let running = cluster.containers().await?;
    ensure!(running.is_empty(), "{} containers run after `stop`", running.len());
    compose(cluster, EARLIER_BINARIES, "start").await?;
    cluster.ready(WEB, REPLICAS, LIMIT).await?;
    cluster.published(PORT).await?;
    check_data(cluster, "second", &mut rows).await?;

    compose(cluster, EARLIER_BINARIES, "down").await?;
    cluster.no_containers(LIMIT).await
}

/// Runs `skein compose` from the directory `binaries`, in the project's directory on the first master.
async fn compose(cluster: &Deployment, binaries: &str, arguments: &str) -> Result<String> {
    cluster.masters[0].machine.run(&format!("cd shop; {binaries}/skein compose {arguments}")).await
}

/// Checks the project's files. Then appends a row to each of [`ROWS`], which must still have the earlier `rows`.
async fn check_data(cluster: &Deployment, site: &str, rows: &mut usize) -> Result<()> {
    let run = async |service: &str, script: &str| {
        compose(cluster, EARLIER_BINARIES, &format!("exec -T {service} sh -c '{script}'")).await
    };
    let files = run("db", "cat /site.conf /data/seed /run/secrets/password").await?;
    ensure!(files == format!("{site}\nseed\nexample\n"), "the project's files have {files:?}");
    *rows += 1;
    for (service, path) in ROWS {
        let found = run(service, &format!("echo row >>{path}; cat {path}")).await?;
        ensure!(found == "row\n".repeat(*rows), "{path} should have {rows} rows, but has {found:?}");
    }
    Ok(())
}
