//! Tests the backup repository in the cluster, with holders that fill up, lose their files and die.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::SHARED,
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(180);
const BACKUPS: &str = "/var/lib/skein/agent/backups";
const BACK_UP: [&str; 3] = ["volume", "backup", "shop_db.1"];
/// A backup does not finish while `/data/wait` exists.
const COMPOSE: &str = "services:
  db:
    image: box:1
    command: sleep 9999
    stop_grace_period: 1s
    volumes: ['data:/data']
    deploy: { placement: { constraints: [node.hostname == n1] } }
    x-skein:
      backup:
        dump: [sh, -c, 'cat /data/rows; while [ -e /data/wait ]; do sleep 1; done']
        load: [sh, -c, 'cat >/data/restored']
volumes:
  data:
";

/// n2 and n3 have the largest disks, and so hold the first backup.
async fn start() -> Result<Deployment> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    for (name, size) in [("n1", 600), ("n2", 700), ("n3", 700)] {
        cluster.node(name)?.run(&format!("mount --mkdir -t tmpfs -o size={size}m disk {BACKUPS}")).await?;
    }
    cluster.node("n1")?.import_busybox().await?;
    cluster.skein(&["backup", "disable"]).await?;
    cluster.deploy("shop", COMPOSE).await?;
    cluster.skein(&["cluster", "config", "--set", "volume_backups.location=cluster"]).await?;
    write(&cluster, 3).await?;
    back_up(&cluster).await?;
    Ok(cluster)
}

async fn inside(cluster: &Deployment, script: &str) -> Result<String> {
    cluster.skein(&["exec", "shop_db.1", "--", "sh", "-c", script]).await
}

async fn write(cluster: &Deployment, mebibytes: u32) -> Result<String> {
    inside(cluster, &format!("head -c {} /dev/urandom >/data/rows", mebibytes << 20)).await
}

async fn back_up(cluster: &Deployment) -> Result<String> {
    cluster.skein(&BACK_UP).await?;
    inside(cluster, "cp /data/rows /data/saved").await
}

async fn backup_fails(cluster: &Deployment, cause: &str) -> Result<()> {
    let error = format!("{:#}", cluster.skein(&BACK_UP).await.err().context("the backup fails")?);
    ensure!(error.contains(cause), "{error}");
    Ok(())
}

async fn restores(cluster: &Deployment) -> Result<String> {
    // The repository is often full or lacks a holder, so it cannot take the current data.
    cluster.skein(&["volume", "restore", "shop_db.1", "--overwrite"]).await?;
    inside(cluster, "cmp /data/saved /data/restored && rm /data/restored").await
}

async fn finish(cluster: Deployment) -> Result<()> {
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.skein(&["volume", "forget", "shop_db"]).await?;
    ensure!(cluster.skein(&["volume", "backups", "-o", "name"]).await?.is_empty());
    cluster.finish(&[warnings::STOPPED_MASTERS, &["a volume task failed"]]).await
}

pub async fn backups_survive_full_disks_and_a_deleted_copy() -> Result<()> {
    let cluster = start().await?;
    for agent in &cluster.agents {
        let shrink = format!("mount -o remount,size=8m {BACKUPS}; cat /dev/zero >{BACKUPS}/filler || true");
        agent.machine.run(&shrink).await?;
    }
    write(&cluster, 2).await?;
    backup_fails(&cluster, "free disk space").await?;
    restores(&cluster).await?;
    for name in ["n2", "n3"] {
        cluster.node(name)?.run(&format!("mount -o remount,size=700m {BACKUPS}")).await?;
    }
    back_up(&cluster).await?;

    cluster.node("n2")?.run(&format!("mount -t tmpfs -o size=700m empty {BACKUPS}")).await?;
    restores(&cluster).await?;
    // Either this backup notices the loss, or a prune already has.
    if back_up(&cluster).await.is_err() {
        back_up(&cluster).await?;
    }
    ensure!(cluster.skein(&["volume", "forget", "--cluster-repository"]).await.is_err(), "it is in use");
    // The refilled copy is an ordinary repository.
    cluster
        .node("n2")?
        .run(&format!(
            "systemctl stop skein-agent; cp -r {BACKUPS}/* {SHARED}/copy; systemctl start skein-agent"
        ))
        .await?;
    let print = format!("skein-master volume-backup-password {SHARED}/cluster.key >{SHARED}/password");
    cluster.node("n1")?.run(&print).await?;
    cluster.skein(&["secret", "set", "volume-backup-password", "./password"]).await?;
    cluster.skein(&["cluster", "config", "--set", &format!("volume_backups.location={SHARED}/copy")]).await?;
    restores(&cluster).await?;

    let forget = ["volume", "forget", "--cluster-repository"];
    wait::until("the holders are emptied", LIMIT, async || {
        cluster.skein(&forget).await.map_err(|error| error.to_string())
    })
    .await?;
    ensure!(cluster.node("n2")?.run(&format!("find {BACKUPS} -type f")).await?.is_empty());
    finish(cluster).await
}

pub async fn backups_survive_the_death_of_one_holder_after_the_other() -> Result<()> {
    let cluster = start().await?;
    write(&cluster, 60).await?;
    inside(&cluster, "touch /data/wait").await?;
    let dies_during_the_write = async {
        let holder = cluster.node("n2")?;
        wait::until("n2 receives a large pack", LIMIT, async || {
            let found = holder.run(&format!("find {BACKUPS} -size +20M | grep .")).await;
            found.map_err(|error| error.to_string())
        })
        .await?;
        holder.power_off().await?;
        inside(&cluster, "rm /data/wait").await
    };
    tokio::try_join!(backup_fails(&cluster, "n2 holds the backups"), dies_during_the_write)?;
    restores(&cluster).await?;

    cluster.node_down("n2").await?;
    write(&cluster, 2).await?;
    back_up(&cluster).await?;
    cluster.skein(&["node", "rm", "n2"]).await?;
    cluster.node("n3")?.power_off().await?;
    restores(&cluster).await?;
    cluster.node_down("n3").await?;
    backup_fails(&cluster, "skein node rm n3").await?;
    cluster.skein(&["node", "rm", "n3"]).await?;
    back_up(&cluster).await?;
    cluster.skein(&["volume", "verify"]).await?;
    finish(cluster).await
}
