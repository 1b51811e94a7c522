//! `docs/operate/machines.md`, "Change master addresses": all of them move at the same time.

use anyhow::{Result, ensure};
use skein_tests::{
    client::spec::service,
    machines::{MachineSet, manual::ManualPage, nodes_ready, voters},
    wait,
};

use super::{LIMIT, client, containers, ready, three_masters_and_a_node};

const HEADING: &str = "Change master addresses";

pub async fn all_masters_move_to_other_addresses() -> Result<()> {
    let machines = MachineSet::new()?;
    let [m1, m2, m3, node] = three_masters_and_a_node(&machines).await?;
    client(&m1).apply(service("web").replicas(1)).await?;
    ready(&m1, "web", 1).await?;
    let before = containers(&node).await?;
    let masters = [(&m1, "10.0.0.21"), (&m2, "10.0.0.22"), (&m3, "10.0.0.23")];
    for (master, address) in masters {
        master.run(&format!("ip address flush dev eth0; ip address add {address}/24 dev eth0")).await?;
    }

    let mut page = ManualPage::section("operate/machines.md", HEADING)?;
    let commands = page.next(HEADING)?;
    for (master, address) in masters {
        commands.replace(r#""10.0.0.21""#, &format!("{address:?}")).run(master).await?;
    }
    page.follow(HEADING, &node).await?;
    page.finish()?;

    voters(&m1, 3).await?;
    nodes_ready(&m1, &["n1"]).await?;
    client(&m1).scale("web", 2).await?;
    ready(&m1, "web", 2).await?;
    let now = containers(&node).await?;
    ensure!(before.iter().all(|container| now.contains(container)), "a container was touched");

    let client = client(&m1);
    let expected = ["10.0.0.21:7071", "10.0.0.22:7071", "10.0.0.23:7071"];
    wait::until("the masters have recorded their addresses", LIMIT, async || {
        let members = client.status(0).await.map_err(|status| status.to_string())?.members;
        let is_recorded = |address: &&str| members.iter().any(|member| member.cluster_address == *address);
        wait::expect(expected.iter().all(is_recorded), || format!("{members:?}"))
    })
    .await?;
    machines.passed();
    Ok(())
}
