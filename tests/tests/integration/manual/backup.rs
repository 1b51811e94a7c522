//! `docs/backup.md`: a master that lost everything comes back from a backup, while newer containers run.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    machines::{Machine, Machines, form, join},
    manual::Page,
    wait,
};

use super::{LIMIT, bucket, ready};

const NIGHTLY: &str = "Make backups every night";
const BUCKET: &str = "Keep the backups in a bucket";
const FINISH: &str = "Finish the recovery";
const OLD: &str = "services: { web: { image: 'skein-sample:v1' } }\n";
const NEW: &str = "services:
  web: { image: 'skein-sample:v1', deploy: { replicas: 2 } }
  new: { image: 'skein-sample:v1' }
";

async fn deploy(master: &mut Machine, compose: &str) -> Result<()> {
    fs::write(master.path("compose.yaml"), compose)?;
    master.run("skein stack deploy -c compose.yaml shop").await.map(drop)
}

/// Waits until `skein backup ls` shows a backup, and returns the name of its file.
async fn backed_up(master: &mut Machine) -> Result<String> {
    wait::until("a backup is listed", LIMIT, async || {
        let listed = master.run("skein backup ls").await.map_err(|error| format!("{error:#}"))?;
        let name = listed.split_whitespace().find(|word| word.ends_with(".backup"));
        name.map(str::to_owned).ok_or(listed)
    })
    .await
}

/// Waits until all nodes have connected, and `skein recovery ls` shows this.
async fn shown(master: &mut Machine, expected: &str) -> Result<()> {
    wait::until("the nodes have said what they run", LIMIT, async || {
        let listed = master.run("skein recovery ls").await.map_err(|error| format!("{error:#}"))?;
        wait::expect(!listed.contains("give up") && listed.contains(expected), || listed.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_adopts_what_is_newer_than_the_backup() -> Result<()> {
    let machines = Machines::new()?;
    let mut masters = [machines.add("m1", 1)?];
    form(&mut masters).await?;
    let [master] = &mut masters;
    let mut node = machines.add("n1", 11)?;
    join(&mut node, master).await?;
    deploy(master, OLD).await?;

    let mut page = Page::open("backup.md")?;
    page.set(NIGHTLY, master, "master.toml")?;
    page.follow(NIGHTLY, master).await?;
    backed_up(master).await?;
    page.follow("Save one now", master).await?;
    master.run("cp /var/lib/skein/master/cluster.key cluster.key").await?;

    deploy(master, NEW).await?;
    let containers = node.engine()?.containers();
    ensure!(containers.len() == 3, "{containers:?}");
    master.lose_disk().await?;
    page.follow("Restore", master).await?;
    shown(master, "the service shop_new is newer than the backup").await?;
    let waits = deploy(master, NEW).await.err().context("the services wait for the end of the recovery")?;
    ensure!(
        format!("{waits:#}").contains("next: skein recovery ls, then skein recovery finish"),
        "{waits:#}"
    );
    let told = page.follow(FINISH, master).await?;
    ensure!(told.contains("Recovery finished: 2 instances adopted, 0 removed, 0 started"), "{told}");
    ready(master, "shop_web", 2).await?;
    ready(master, "shop_new", 1).await?;
    ensure!(node.engine()?.containers() == containers, "a container was touched");

    let server = bucket::start().await?;
    let places = [("BUCKET/FOLDER", "shop/masters"), ("https://s3.example.com", &server.url)];
    places.into_iter().chain(bucket::KEYS).for_each(|(written, meant)| master.means(written, meant));
    page.set(BUCKET, master, "master.toml")?;
    page.follow(BUCKET, master).await?;
    let name = backed_up(master).await?;
    master.lose_disk().await?;
    master.means("/FILE", &format!("/{name}"));
    page.follow(BUCKET, master).await?;
    page.finish()?;
    master.run("systemctl start skein-master").await?;
    shown(master, "").await?;
    master.run("skein recovery finish").await?;
    ready(master, "shop_web", 2).await?;
    let now = node.engine()?.containers();
    now.iter()
        .all(|container| containers.contains(container))
        .then_some(())
        .context("a container was touched")
}
