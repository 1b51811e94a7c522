//! Follows `docs/recover/rebuild.md` and the pages about volume backups: all machines are lost, with their containers and
//! volumes. Only a backup of the cluster, its key and the backups of the volumes are left.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    machines::{Machine, MachineSet, form, join, manual::ManualPage},
    wait,
};

use super::{LIMIT, ready};

const STEPS: &str = "Rebuild step by step";
const COMPOSE: &str = "services:
  db:
    image: skein-sample:v1
    stop_grace_period: 1s
    volumes: ['data:/data']
  web:
    image: skein-sample:v1
    stop_grace_period: 1s
volumes:
  data:
";

/// Writes a file into the volume, as a user would.
async fn write(master: &Machine, text: &str) -> Result<()> {
    fs::write(master.path("note"), text)?;
    master.run("skein cp note shop_db.1:/data/note").await.map(drop)
}

/// Waits until the replica runs and its volume has this text.
async fn reads(master: &Machine, text: &str) -> Result<()> {
    wait::until(&format!("the volume has {text:?}"), LIMIT, async || {
        let cat = master.run("skein exec shop_db.1 -- /skein-sample cat /data/note").await;
        let found = cat.map_err(|error| format!("{error:#}"))?;
        wait::expect(found == text, || found.clone())
    })
    .await
}

/// Follows the pages about volumes up to the loss of a node.
async fn back_up_volumes(restore: &mut ManualPage, master: &Machine) -> Result<()> {
    let mut page = ManualPage::open("operate/volume-backups.md")?;
    page.follow("Choose a backup location", master).await?;
    fs::write(master.path("compose.yaml"), COMPOSE)?;
    master.run("skein stack deploy -c compose.yaml shop").await?;
    write(master, "one").await?;
    let listed = page.follow("Take a backup manually", master).await?;
    ensure!(listed.contains("shop_data"), "{listed}");
    page.follow("Verify backups", master).await?;
    write(master, "two").await?;
    let backups = master.run("skein volume backups shop_db.1 -o json").await?;
    let backups: serde_json::Value = serde_json::from_str(&backups)?;
    let text = |key: &str| backups[0][key].as_str().with_context(|| backups.to_string());
    restore.replace("4f1c2a9b", text("id")?);
    restore.replace("2026-01-31T12:00:00Z", text("createdAt")?);
    restore.follow("Restore", master).await?;
    reads(master, "one").await?;
    write(master, "three").await?;
    master.run("skein stack deploy -c compose.yaml staging").await?;
    let project = restore.next("Restore a project")?.replace("2h ", &format!("{} ", text("createdAt")?));
    project.replace("skein compose", "COMPOSE_PROJECT_NAME=shop skein compose").run(master).await?;
    reads(master, "one").await?;
    let copied = master.run("skein exec staging_db.1 -- /skein-sample cat /data/note").await?;
    ensure!(copied == "one", "{copied}");
    master.run("skein stack rm staging").await?;
    page.follow("Copy a volume", master).await?;
    reads(master, "one").await?;
    page.finish()
}

pub async fn a_cluster_is_rebuilt_from_backups_alone() -> Result<()> {
    let machines = MachineSet::new()?;
    let (master, lost) = tokio::try_join!(machines.add("m1", 1), machines.add("n1", 11))?;
    let old = &master;
    form(&[old]).await?;
    join(&lost, old).await?;
    old.run("mkdir /mnt/backup").await?;
    let mut volumes = ManualPage::open("recover/restore-volumes.md")?;
    back_up_volumes(&mut volumes, old).await?;
    old.run("skein backup save cluster.backup").await?;

    old.run("cp cluster.backup /var/lib/skein/master/cluster.key /mnt/").await?;
    tokio::try_join!(old.wipe(), lost.wipe())?;

    let (new, node) = tokio::try_join!(machines.add("m1-new", 2), machines.add("n3", 13))?;
    new.master().set("name", "m1")?;
    new.run("cp /mnt/cluster.backup /mnt/cluster.key .").await?;
    let mut page = ManualPage::open("recover/rebuild.md")?;
    // The page says to add this on a machine with another address.
    let mut restore = ManualPage::section("recover/restore-cluster.md", "Restore")?;
    restore
        .next("Restore")?
        .replace("--cluster-key-file", "--cluster-address 10.0.0.2:7071 --cluster-key-file")
        .run(&new)
        .await?;
    restore.follow("Restore", &new).await?;
    let told = page.follow(STEPS, &new).await?;
    ensure!(told.contains("shop_db.1 (volume shop_data)"), "{told}");
    join(&node, &new).await?;
    volumes.follow("When a node is lost", &new).await?;
    // `project_recovery` follows the steps for projects and dumps.
    new.run("skein recovery finish").await?;
    ready(&new, "shop_web", 1).await?;
    reads(&new, "one").await?;
    tokio::try_join!(new.reboot(), node.reboot())?;
    reads(&new, "one").await?;
    volumes.finish()?;

    machines.passed();
    Ok(())
}
