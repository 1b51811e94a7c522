//! Checks each cell of the table in `docs/deploy/data.md`, and that backups know every writer of a volume.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::SHARED,
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);
const MANUAL: &str = include_str!("../../../docs/deploy/data.md");

/// One service for each row of the table, named after its first word.
const MOUNTS: &str = "
x-base: &base
  image: skein-sample:v1
  stop_grace_period: 1s
  environment: { RELEASE: first }
  deploy: { update_config: { monitor: 1s } }
services:
  named: { <<: *base, volumes: ['data:/data'] }
  bind: { <<: *base, volumes: ['/srv:/data'] }
  anonymous: { <<: *base, volumes: [/data] }
  image: { <<: *base, image: 'with-volume:v1' }
  shared: { <<: *base, volumes: ['/mnt:/data'], x-skein: { data: { shared: /data } } }
  tmpfs: { <<: *base, tmpfs: /data }
volumes: { data: }
";

const SHARERS: &str = "
x-base: &base { image: 'skein-sample:v1', stop_grace_period: 1s, volumes: ['data:/data'] }
services:
  worker: *base
  web: { <<: *base, x-skein: { backup: { stop: true } } }
  cron: { <<: *base, x-skein: { backup: { pause: true } } }
volumes: { data: }
";

/// Returns the services of the table's rows, each with its cell in this column.
fn column(title: &str) -> Vec<(String, &'static str)> {
    let lines =
        MANUAL.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| "));
    let rows: Vec<Vec<_>> = lines.map(|line| line.split('|').map(str::trim).collect()).collect();
    assert_eq!((rows.len(), rows[0].len()), (7, 8), "the test knows every row and column");
    let index = rows[0].iter().position(|cell| *cell == title).expect("the column exists");
    let service =
        |cell: &str| format!("app_{}", cell.split(' ').next().unwrap().trim_matches('`').to_lowercase());
    rows[1..].iter().map(|row| (service(row[1]), row[index])).collect()
}

/// Writes a file through the container's view of its mounts.
async fn write(cluster: &Deployment, service: &str, text: &str) -> Result<()> {
    let instance = cluster.ready(service, 1, LIMIT).await?.remove(0);
    let container = &instance.observed.as_ref().context("a report")?.container_id;
    let process = format!("/proc/$(docker inspect -f '{{{{.State.Pid}}}}' {container})");
    let script = format!("cd {process}/root && printf %s '{text}' >data/marker && sync data/marker data");
    cluster.node(&instance.node_name)?.run(&script).await.map(drop)
}

async fn reads(cluster: &Deployment, service: &str, text: &str) -> Result<bool> {
    wait::until(&format!("{service} runs a command"), LIMIT, async || {
        match cluster.skein(&["exec", service, "--", "/skein-sample", "cat", "/data/marker"]).await {
            Ok(found) => Ok(found == text),
            Err(error) if format!("{error:#}").contains("No such file") => Ok(false),
            Err(error) => Err(format!("{error:#}")),
        }
    })
    .await
}

async fn check_columns(titles: &[&str]) -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let build = "docker commit --change 'VOLUME /data' $(docker create skein-sample:v1) with-volume:v1";
    try_join_all(cluster.agents.iter().map(|agent| agent.machine.run(build))).await?;
    // Afterward, the empty node is the scheduler's first choice.
    cluster.skein(&["node", "pause", "n1"]).await?;
    cluster.deploy("app", MOUNTS).await?;
    cluster.skein(&["node", "activate", "n1"]).await?;
    for title in titles {
        let cells = column(title);
        for (service, _) in &cells {
            write(&cluster, service, &format!("{title} {service}")).await?;
        }
        wait::until("the anonymous volumes are reported", LIMIT, async || {
            let node =
                cluster.skein(&["node", "inspect", "n2"]).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(node.contains("app_image.1") && node.contains("app_anonymous.1"), || node.clone())
        })
        .await?;
        let waited = disturb(&cluster, title, &cells).await?;
        for (service, expected) in &cells {
            let marker = format!("{title} {service}");
            let is_kept = reads(&cluster, service, &marker).await?;
            let found = match (is_kept, waited.contains(service)) {
                (true, true) => "waits",
                (true, false) => "kept",
                (false, _) => "lost",
            };
            ensure!(found == *expected, "{marker}: {found}, but the manual has: {expected}");
        }
    }
    cluster.machines.passed();
    Ok(())
}

/// Causes the event and ends it. Returns the services that were down in between.
async fn disturb(cluster: &Deployment, title: &str, cells: &[(String, &str)]) -> Result<Vec<String>> {
    let (node, mut waited) = (cluster.node("n2")?, Vec::new());
    match title {
        "Crash" => drop(node.run("docker kill $(docker ps --quiet)").await?),
        "Update" => cluster.deploy("app", &MOUNTS.replace("first", "second")).await?,
        "Scale down and up" => {
            for replicas in [0, 1] {
                let counts: Vec<_> =
                    cells.iter().map(|(service, _)| format!("{service}={replicas}")).collect();
                let arguments: Vec<_> =
                    ["service", "scale"].into_iter().chain(counts.iter().map(String::as_str)).collect();
                cluster.skein(&arguments).await?;
            }
        }
        "Drain" => {
            cluster.skein(&["node", "drain", "--detach", "n2"]).await?;
            waited = after_failover(cluster, cells).await?;
            cluster.skein(&["node", "activate", "n2"]).await?;
        }
        "Lost node" => {
            node.power_off().await?;
            waited = after_failover(cluster, cells).await?;
            node.boot().await?;
        }
        _ => bail!("unknown column {title}"),
    }
    Ok(waited)
}

/// Waits until each service runs on `n1` or waits for `n2`, and returns the latter.
async fn after_failover(cluster: &Deployment, cells: &[(String, &str)]) -> Result<Vec<String>> {
    let mut waiting = Vec::new();
    for (service, _) in cells {
        let goal = format!("{service} has left n2");
        let waits = wait::until(&goal, LIMIT, async || {
            let shown = cluster
                .skein(&["service", "ps", "-o", "wide", service])
                .await
                .map_err(|error| format!("{error:#}"))?;
            let waits = shown.contains("volumes are on n2") || shown.contains("waiting for node n2");
            wait::expect(waits || shown.contains(" n1 "), || shown.clone()).map(|()| waits)
        });
        waiting.extend(waits.await?.then(|| service.clone()));
    }
    Ok(waiting)
}

pub async fn crashes_scaling_and_updates_treat_mounts_as_documented() -> Result<()> {
    check_columns(&["Crash", "Scale down and up", "Update"]).await
}

pub async fn a_drain_treats_mounts_as_documented() -> Result<()> {
    check_columns(&["Drain"]).await
}

pub async fn a_lost_node_treats_mounts_as_documented() -> Result<()> {
    check_columns(&["Lost node"]).await
}

pub async fn a_prune_deletes_an_anonymous_volume_only_once_it_is_left_behind() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    cluster.deploy("app", "services: { db: { image: 'skein-sample:v1', volumes: [/data] } }").await?;
    write(&cluster, "app_db", "row").await?;
    wait::until("the anonymous volume is reported", LIMIT, async || {
        let node = cluster.skein(&["node", "inspect", "n1"]).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(node.contains("app_db.1"), || node.clone())
    })
    .await?;
    cluster.skein(&["volume", "prune", "--yes"]).await?;
    ensure!(reads(&cluster, "app_db", "row").await?);

    cluster.skein(&["stack", "rm", "app"]).await?;
    cluster.no_containers(LIMIT).await?;
    let refusal =
        cluster.skein(&["volume", "prune", "--node", "n1"]).await.err().context("it did not ask")?;
    ensure!(format!("{refusal:#}").contains("skein volume prune --node n1 --yes"), "{refusal:#}");
    cluster.skein(&["volume", "prune", "--yes"]).await?;
    let left = cluster.node("n1")?.run("docker volume ls -q").await?;
    ensure!(!left.contains("app_db"), "{left}");
    cluster.machines.passed();
    Ok(())
}

pub async fn backups_cover_all_writers_and_notice_a_deleted_volume() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    fs::write(cluster.directory().join("password"), "a password")?;
    cluster.skein(&["secret", "set", "volume-backup-password", "password"]).await?;
    cluster.skein(&["backup", "disable"]).await?;
    cluster.skein(&["cluster", "config", "--set", &format!("volume_backups.location={SHARED}")]).await?;
    cluster.deploy("app", SHARERS).await?;
    write(&cluster, "app_worker", "photo").await?;
    ensure!(reads(&cluster, "app_web", "photo").await? && reads(&cluster, "app_cron", "photo").await?);

    let node = cluster.node(&cluster.ready("app_web", 1, LIMIT).await?[0].node_name)?;
    for (service, event) in [("app_cron", "pause"), ("app_web", "stop")] {
        cluster.skein(&["volume", "backup", service]).await?;
        let events = node
            .run(&format!("docker events --since 1 --until $(date +%s.%N) --filter event={event}"))
            .await?;
        ensure!(events.lines().count() == 3, "not every writer had the event {event}: {events}");
    }

    cluster.skein(&["service", "scale", "app_web=0", "app_worker=0", "app_cron=0"]).await?;
    cluster.no_containers(LIMIT).await?;
    node.run("docker volume rm app_data").await?;
    let refusal =
        cluster.skein(&["service", "scale", "app_web=1"]).await.err().context("it has started empty")?;
    ensure!(format!("{refusal:#}").contains("no longer exists"), "{refusal:#}");
    cluster.skein(&["service", "scale", "--accept-storage-change", "app_web=1"]).await?;
    let refusal =
        cluster.skein(&["volume", "backup", "app_web"]).await.err().context("the empty volume was saved")?;
    ensure!(format!("{refusal:#}").contains("has a new volume"), "{refusal:#}");
    cluster.skein(&["volume", "restore", "app_web.1"]).await?;
    ensure!(reads(&cluster, "app_web", "photo").await?);
    cluster.skein(&["volume", "backup", "app_web"]).await?;
    cluster.machines.passed();
    Ok(())
}
