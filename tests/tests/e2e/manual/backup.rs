//! `docs/operate/backup.md` and `docs/recover/restore-cluster.md`: a master that lost everything is restored from a
//! backup, while newer containers run.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    machines::{Machine, MachineSet, form, join, manual::ManualPage, nodes_ready},
    wait,
};

use super::{LIMIT, containers, lose_data, ready};
use crate::s3_server;

const NIGHTLY: &str = "Schedule nightly backups";
const BUCKET: &str = "Store backups in S3";
const FINISH: &str = "Finish the recovery";
const OLD: &str = "services:
  web: { image: 'skein-sample:v1', x-skein: { routes: [{ path: /, port: 8080 }] } }
";
const NEW: &str = "services:
  web:
    image: 'skein-sample:v1'
    deploy: { replicas: 2 }
    x-skein: { routes: [{ path: /, port: 8080, allow_from: [192.0.2.0/24] }] }
  new: { image: 'skein-sample:v1' }
";

async fn deploy(master: &Machine, compose: &str) -> Result<()> {
    fs::write(master.path("compose.yaml"), compose)?;
    master.run("skein stack deploy -c compose.yaml shop").await.map(drop)
}

/// Waits until `skein backup ls` shows a backup, and returns the name of its file.
async fn backed_up(master: &Machine) -> Result<String> {
    wait::until("a backup is listed", LIMIT, async || {
        let listed = master.run("skein backup ls").await.map_err(|error| format!("{error:#}"))?;
        let name = listed.split_whitespace().find(|word| word.ends_with(".backup"));
        name.map(str::to_owned).ok_or(listed)
    })
    .await
}

/// Waits until all nodes have connected, and `skein recovery ls` shows this.
async fn shown(master: &Machine, expected: &str) -> Result<()> {
    wait::until("the nodes have said what they run", LIMIT, async || {
        let listed = master.run("skein recovery ls").await.map_err(|error| format!("{error:#}"))?;
        wait::expect(!listed.contains("give up") && listed.contains(expected), || listed.clone())
    })
    .await
}

pub async fn a_restored_cluster_adopts_containers_newer_than_the_backup() -> Result<()> {
    let machines = MachineSet::new()?;
    let (master, node) = tokio::try_join!(machines.add("m1", 1), machines.add("n1", 11))?;
    let master = &master;
    form(&[master]).await?;
    join(&node, master).await?;
    deploy(master, OLD).await?;

    let mut page = ManualPage::open("operate/backup.md")?;
    master.master().configure(&page.next(NIGHTLY)?.text)?;
    page.follow(NIGHTLY, master).await?;
    backed_up(master).await?;
    page.follow("Take a backup manually", master).await?;
    master.run("install -m 644 /var/lib/skein/master/cluster.key cluster.key").await?;

    deploy(master, NEW).await?;
    let before = containers(&node).await?;
    ensure!(before.len() == 3, "{before:?}");
    lose_data(master).await?;
    // As on a new machine.
    master.run("systemctl disable skein-master").await?;
    master.master().unset(&["new", "initial-masters", "join"])?;
    let mut restore = ManualPage::open("recover/restore-cluster.md")?;
    restore.follow("Restore", master).await?;
    restore.follow("Restore", master).await?;
    shown(master, "the service shop_new is newer than the backup").await?;
    shown(master, "the backup lacks the allow_from rule").await?;
    let waits = deploy(master, NEW).await.err().context("the services wait for the end of the recovery")?;
    ensure!(
        format!("{waits:#}").contains("next: skein recovery ls, then skein recovery finish"),
        "{waits:#}"
    );
    let told = restore.follow(FINISH, master).await?;
    ensure!(told.contains("Recovery finished: 2 instances adopted, 0 removed, 0 restarted"), "{told}");
    master.reboot().await?;
    nodes_ready(master, &["n1"]).await?;
    ready(master, "shop_web", 2).await?;
    ready(master, "shop_new", 1).await?;
    ensure!(containers(&node).await? == before, "a container was touched");

    let buckets = machines.shared().join("buckets");
    fs::create_dir_all(buckets.join("shop"))?;
    let endpoint = s3_server::start(&buckets, &machines.test_address());
    for page in [&mut page, &mut restore] {
        page.replace("https://s3.example.com", &endpoint);
        page.replace("s3://BUCKET/PREFIX", "s3://shop/masters");
    }
    page.replace("AWS_ACCESS_KEY_ID=...", "AWS_ACCESS_KEY_ID=id");
    page.replace("AWS_SECRET_ACCESS_KEY=...", "AWS_SECRET_ACCESS_KEY=secret");
    master.master().configure(&page.next(BUCKET)?.text)?;
    page.follow(BUCKET, master).await?;
    let name = backed_up(master).await?;
    lose_data(master).await?;
    restore.replace("/FILE", &format!("/{name}"));
    restore.follow("Restore from S3", master).await?;
    restore.finish()?;
    page.finish()?;
    master.run("systemctl start skein-master").await?;
    shown(master, "").await?;
    master.run("skein recovery finish").await?;
    ready(master, "shop_web", 2).await?;
    let now = containers(&node).await?;
    ensure!(now.iter().all(|container| before.contains(container)), "a container was touched");
    machines.passed();
    Ok(())
}
