//! Tests volume backups, and copying files into and out of containers, with real processes and real Docker.
//!
//! See `master/tests/cluster` for backup and retention rules, and `agent/volumes` for the repository.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::SHARED,
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);
const COMPOSE: &str = "services:
  db:
    image: skein-sample:v1
    stop_grace_period: 1s
    volumes: ['data:/data']
volumes:
  data:
";
/// Reads a volume that exists already.
const READER: &str = "services:
  reader:
    image: skein-sample:v1
    stop_grace_period: 1s
    volumes: ['copy:/data']
    deploy:
      placement: { constraints: [node.hostname == NODE] }
volumes:
  copy: { external: true, name: shop_copy }
";
/// From now on, the node's restores wait until the file `open` exists.
const GATE_RESTORES: &str = r#"cp /opt/skein/skein-volumes real
cat >gated <<END
#!/bin/bash
read -r task
while [[ \$task = *'"Restore"'* && ! -e $PWD/open ]]; do sleep 0.1; done
exec 3<&0
exec $PWD/real < <(echo "\$task"; exec cat <&3 2>/dev/null)
END
chmod +x gated; mount --bind gated /opt/skein/skein-volumes"#;

/// Writes a file into the volume, as a user would.
async fn write(cluster: &Deployment, text: &str) -> Result<()> {
    fs::write(cluster.directory().join("note"), text)?;
    cluster.skein(&["cp", "note", "shop_db.1:/data/note"]).await.map(drop)
}

/// Waits until the replica runs and its volume has this text.
async fn reads(cluster: &Deployment, text: &str) -> Result<()> {
    replica_reads(cluster, "shop_db.1", text).await
}

async fn replica_reads(cluster: &Deployment, replica: &str, text: &str) -> Result<()> {
    wait::until(&format!("the volume has {text:?}"), LIMIT, async || {
        let cat = ["exec", replica, "--", "/skein-sample", "cat", "/data/note"];
        let found = cluster.skein(&cat).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(found == text, || found.clone())
    })
    .await
}

/// Copies the volume of the running replica, and reads the copy on the other node.
async fn copy_and_read(cluster: &Deployment, other: &str) -> Result<()> {
    let copy = ["volume", "copy", "shop_data", "shop_copy", "--to", other];
    let refused = cluster.skein(&copy).await.err().context("the volume is in use")?;
    let refused = format!("{refused:#}");
    ensure!(
        refused.contains("shop_data is in use by shop_db.1") && refused.contains("--while-used"),
        "{refused}"
    );
    let copied = cluster.skein(&[&copy[..], &["--while-used"]].concat()).await?;
    ensure!(copied.contains(&format!("copied to shop_copy on {other}")), "{copied}");
    fs::write(cluster.directory().join("reader.yaml"), READER.replace("NODE", other))?;
    cluster.skein(&["stack", "deploy", "-c", "reader.yaml", "copy"]).await?;
    replica_reads(cluster, "copy_reader.1", "one").await?;
    cluster.skein(&["stack", "rm", "copy"]).await?;
    // Only what a replica has saved is a backup.
    let backups = cluster.skein(&["volume", "backups", "-o", "name"]).await?;
    ensure!(backups.lines().count() == 1, "{backups}");
    Ok(())
}

/// Kills the CLI and the leader while the other node restores the data of the lost one.
async fn restore_without_client_or_leader(cluster: &Deployment, lost: &str, other: &str) -> Result<()> {
    let machine = cluster.node(other)?;
    let shows = async |command: [&str; 2], state: &str| {
        wait::until(state, LIMIT, async || {
            let table = cluster.skein(&command).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(table.contains(state), || table.clone())
        })
        .await
    };
    machine.run(GATE_RESTORES).await?;
    machine
        .run(&format!("skein volume restore --node {lost} </dev/null >restore.log 2>&1 & echo $! >cli"))
        .await?;
    shows(["volume", "tasks"], "writing").await?;
    machine.run("kill -KILL $(cat cli)").await?;
    // The lost machine also had a master, so the next election needs this one.
    let leader = &cluster.masters[cluster.leader().await?];
    leader.kill().await?;
    leader.start().await?;
    shows(["operation", "ls"], "running").await?;
    machine.run("touch open").await?;
    shows(["operation", "ls"], "succeeded").await
}

pub async fn a_volume_is_restored_and_moves_to_another_node() -> Result<()> {
    let cluster = Deployment::start(3, 2, &DeploymentSetup::default()).await?;
    let folder = cluster.directory().to_owned();
    fs::write(folder.join("compose.yaml"), COMPOSE)?;
    fs::write(folder.join("password"), "a password of the backups\n")?;
    fs::create_dir(folder.join("backups"))?;
    cluster.skein(&["backup", "disable"]).await?;
    cluster.skein(&["stack", "deploy", "-c", "compose.yaml", "shop"]).await?;
    cluster.skein(&["secret", "set", "volume-backup-password", "./password"]).await?;
    let location = format!("volume_backups.location={SHARED}/backups");
    cluster.skein(&["cluster", "config", "--set", &location]).await?;

    write(&cluster, "one").await?;
    reads(&cluster, "one").await?;
    cluster.skein(&["volume", "backup", "shop_db.1"]).await?;
    write(&cluster, "two").await?;
    cluster.skein(&["volume", "restore", "shop_db.1", "--into", "trial"]).await?;
    reads(&cluster, "two").await?;
    cluster.skein(&["volume", "restore", "shop_db.1", "--path", "note"]).await?;
    reads(&cluster, "one").await?;

    let placed = cluster.ready("shop_db", 1, LIMIT).await?;
    let old = placed.first().context("an instance")?.node_name.clone();
    copy_and_read(&cluster, if old == "n1" { "n2" } else { "n1" }).await?;
    let lost = usize::from(old == "n2");
    cluster.agents[lost].machine.power_off().await?;
    cluster.node_down(&old).await?;
    let other = if old == "n1" { "n2" } else { "n1" };
    restore_without_client_or_leader(&cluster, &old, other).await?;
    reads(&cluster, "one").await?;
    let placed = cluster.ready("shop_db", 1, LIMIT).await?;
    ensure!(placed.iter().all(|one| one.node_name == other), "{placed:?}");

    // The old node keeps its copy, and removes its container.
    cluster.agents[lost].machine.boot().await?;
    cluster.all_nodes_ready().await?;
    let volumes = cluster.skein(&["volume", "ls"]).await?;
    ensure!(volumes.matches("shop_data").count() >= 2, "{volumes}");
    cluster.skein(&["stack", "rm", "shop"]).await?;
    // The command does not wait for the container of an instance that was replaced while its node was down.
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::LOST_QUORUM, warnings::TORN_WRITE]).await
}

/// Each service keeps writing the time in hundredths of a second. At its start, it sets the last value aside.
const CLOCKS: &str = "x-clock: &clock
  image: box:1
  stop_grace_period: 1s
  command:
    - sh
    - -c
    - |
      tail -n 1 /data/log >/data/found
      while sleep 0.05; do cut -d' ' -f1 /proc/uptime | tr -d . >>/data/log; done
services:
  db: { <<: *clock, volumes: ['rows:/data'], deploy: { placement: { constraints: [node.hostname == n1] } } }
  web: { <<: *clock, volumes: ['files:/data'], deploy: { placement: { constraints: [node.hostname == n2] } } }
volumes: { rows: {}, files: {} }
";

pub async fn two_services_on_two_nodes_agree_after_a_restore() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    for agent in &cluster.agents {
        agent.machine.import_busybox().await?;
    }
    cluster.deploy("shop", CLOCKS).await?;
    let skein = async |line: &str| {
        cluster.skein(&Vec::from_iter(line.split(' '))).await.map_err(|error| format!("{error:#}"))
    };
    let times = async |file: &str| {
        let mut found = Vec::new();
        for replica in ["shop_db.1", "shop_web.1"] {
            let text = skein(&format!("exec {replica} -- tail -n 1 /data/{file}")).await?;
            found.push(text.trim().parse::<u64>().map_err(|_| format!("{replica} has {text:?}"))?);
        }
        Ok::<_, String>(found)
    };
    // The default backups start shortly after the cluster.
    wait::until("a simultaneous backup", LIMIT, async || {
        skein("volume backup shop").await?;
        let table = skein("volume backups shop").await?;
        wait::expect(table.lines().nth(1).is_some_and(|latest| latest.contains(" yes ")), || table.clone())
    })
    .await?;
    let later = times("log").await.map_err(anyhow::Error::msg)?;

    cluster.skein(&["volume", "restore", "shop"]).await?;
    // The clocks of the machines count from the same boot.
    wait::until("both services have the data of one earlier moment", LIMIT, async || {
        let found = times("found").await?;
        wait::expect(found[0].abs_diff(found[1]) < 100 && found[0] < later[0], || {
            format!("{found:?}, {later:?}")
        })
    })
    .await?;
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
