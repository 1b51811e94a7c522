//! Upgrades a cluster that runs a `skein compose` project under load, and then manages the project with the earlier CLI.
//!
//! Invariant: neither the upgrade nor an unchanged `up` of either version touches a container, repeats the migration
//! or loses a row.

use std::{path::Path, time::Instant};

use anyhow::{Context as _, Result, ensure};

use super::{LIMIT, PORT, REPLICAS, UPGRADE_DELAY, UpgradeReport, UpgradeRun};
use crate::{
    deployment::{Deployment, DeploymentSetup, EARLIER_BINARIES},
    machines::BINARIES,
    wait,
};

const WEB: &str = "shop_web";
/// Each kind of storage that a project can have. `db` appends consecutive numbers to all of them.
const ROWS: [&str; 4] = ["/named/rows", "/data/rows", "/single.db", "/anonymous/rows"];

fn compose_file() -> String {
    let rows = ROWS.join(" ");
    format!(
        "x-box: &box {{ image: 'box:1', init: true }}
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
    command:
      - sh
      - -c
      - >-
        trap 'exit 0' TERM; for file in {rows}; do touch $$file; done;
        while sleep 0.2; do for file in {rows}; do echo $$(($$(wc -l <$$file) + 1)) >>$$file; done; done
    depends_on: {{ migrate: {{ condition: service_completed_successfully }} }}
    env_file: .env
    secrets: [password]
    volumes: ['named:/named', './data:/data', './single.db:/single.db', /anonymous, './site.conf:/site.conf:ro']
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
    let mut rows = check_data(&cluster, "first", [0; 4]).await?;

    let mut upgrade = UpgradeRun::watch(cluster, WEB).await?;
    for index in 0..upgrade.cluster.masters.len() {
        upgrade.cluster.masters[index].set("upgrade-delay", UPGRADE_DELAY)?;
        upgrade.master("up", index, BINARIES).await?;
        if index < upgrade.cluster.agents.len() {
            upgrade.agent("up", index, BINARIES).await?;
        }
    }
    upgrade.level_rises().await?;
    for (version, binaries) in
        [("earlier", EARLIER_BINARIES), ("new", BINARIES), ("earlier", EARLIER_BINARIES)]
    {
        let (began, before) = (Instant::now(), upgrade.counts());
        compose(&upgrade.cluster, binaries, "up -d --wait").await?;
        upgrade.record(format!("unchanged: {version} CLI"), began, &before, None).await?;
        rows = check_data(&upgrade.cluster, "first", rows).await?;
    }

    let UpgradeRun { cluster, edges, report, .. } = upgrade;
    for (_, traffic) in edges {
        traffic.stop().await;
    }
    manage_with_earlier_cli(&cluster, rows).await?;
    if report.is_clean() {
        cluster.machines.passed();
    }
    Ok(report)
}

async fn manage_with_earlier_cli(cluster: &Deployment, rows: [usize; 4]) -> Result<()> {
    cluster.masters[0].machine.write("shop/site.conf", "second\n")?;
    compose(cluster, EARLIER_BINARIES, "up -d --wait").await?;
    let rows = check_data(cluster, "second", rows).await?;

    compose(cluster, EARLIER_BINARIES, "stop").await?;
    let running = cluster.containers().await?;
    ensure!(running.is_empty(), "{} containers run after `stop`", running.len());
    compose(cluster, EARLIER_BINARIES, "start").await?;
    cluster.ready(WEB, REPLICAS, LIMIT).await?;
    cluster.published(PORT).await?;
    check_data(cluster, "second", rows).await?;

    compose(cluster, EARLIER_BINARIES, "down").await?;
    cluster.no_containers(LIMIT).await
}

/// Runs `skein compose` from the directory `binaries`, in the project's directory on the first master.
async fn compose(cluster: &Deployment, binaries: &str, arguments: &str) -> Result<String> {
    cluster.masters[0].machine.run(&format!("cd shop; {binaries}/skein compose {arguments}")).await
}

/// Checks the project's files, and that each of [`ROWS`] has grown beyond `before`. Returns their lengths.
async fn check_data(cluster: &Deployment, site: &str, before: [usize; 4]) -> Result<[usize; 4]> {
    let read =
        async |paths: &str| compose(cluster, EARLIER_BINARIES, &format!("exec -T db cat {paths}")).await;
    let files = read("/site.conf /data/seed /run/secrets/password /named/migrations").await?;
    ensure!(files == format!("{site}\nseed\nexample\nran\n"), "the project's files have {files:?}");
    let mut lengths = before;
    for (path, length) in ROWS.into_iter().zip(&mut lengths) {
        let rows = wait::until("db has written a row", LIMIT, async || {
            let rows = read(path).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(rows.lines().count() != *length, || format!("{path} has {length} rows"))?;
            Ok(rows)
        });
        let rows = rows.await.with_context(|| path.to_owned())?;
        ensure!(rows.lines().count() > *length, "{path} had {length} rows, and now has {rows:?}");
        *length = rows.lines().count();
    }
    Ok(lengths)
}
