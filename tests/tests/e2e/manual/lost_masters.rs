//! `docs/recover/lost-masters.md`: two of three masters lose their data.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    client::spec::service,
    machines::{MachineSet, configure_join, join_token, manual::ManualPage, nodes_ready, voters},
};

use super::{client, containers, ready, three_masters_and_a_node};

const ADD: &str = "Add the other masters";

pub async fn a_cluster_recovers_from_its_last_surviving_master() -> Result<()> {
    let machines = MachineSet::new()?;
    let [m1, m2, m3, node] = &three_masters_and_a_node(&machines).await?;
    client(m1).apply(service("web").replicas(1)).await?;
    // A response from this master shows that it has stored the data.
    ready(m3, "web", 1).await?;
    let before = containers(node).await?;
    m1.master().kill().await?;
    m2.wipe().await?;

    let mut page = ManualPage::open("recover/lost-masters.md")?;
    page.follow("Recover", m3).await?;
    let told = page.follow("Recover", m3).await?;
    ensure!(told.contains("m3 is now the only master"), "{told}");
    let told = page.follow("Recover", m3).await?;
    ensure!(told.contains("leader m3") && told.contains("n1"), "{told}");
    nodes_ready(m3, &["n1"]).await?;
    // The command fails until the node has reported its containers.
    m3.run("for _ in $(seq 60); do skein recovery finish && exit; sleep 1; done; exit 1").await?;
    ready(m3, "web", 1).await?;

    // One master joins with a token, and the other with the cluster key.
    let token = join_token(&page.follow(ADD, m3).await?)?;
    let (clear, start) = (page.next(ADD)?, page.next(ADD)?);
    clear.run(m1).await?;
    configure_join(m1, &token)?;
    start.run(m1).await?;
    voters(m3, 2).await?;
    m2.boot().await?;
    m2.install_skein().await?;
    m3.run("cp /var/lib/skein/master/cluster.key /mnt/").await?;
    m2.run("install -o skein -m 600 /mnt/cluster.key /etc/skein/").await?;
    clear.run(m2).await?;
    m2.master().unset(&["new"])?;
    m2.master().set("cluster-key-file", "/etc/skein/cluster.key")?;
    start.run(m2).await?;
    page.follow(ADD, m3).await?;
    voters(m3, 3).await?;
    page.finish()?;

    tokio::try_join!(m2.reboot(), m3.reboot())?;
    voters(m3, 3).await?;
    nodes_ready(m2, &["n1"]).await?;
    ready(m2, "web", 1).await?;
    ensure!(containers(node).await? == before, "a container was touched");
    let kept = fs::read_dir(m3.path("/var/lib/skein"))?.flatten().map(|entry| entry.file_name());
    let mut kept = kept.filter_map(|name| name.into_string().ok());
    kept.find(|name| name.starts_with("master.before-recovery-")).context("the old data is kept")?;
    machines.passed();
    Ok(())
}
