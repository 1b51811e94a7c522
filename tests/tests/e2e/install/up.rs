//! Clusters without the package: `skein up` and `skein down`, and the manual setup.

use anyhow::{Result, ensure};
use skein_tests::machines::{MachineSet, manual::ManualPage};

pub async fn up_starts_a_secured_cluster_and_down_stops_it() -> Result<()> {
    let machine = MachineSet::new()?.add("laptop", 1).await?;
    let skein = async |arguments: &str| machine.run(&format!("skein {arguments} 2>&1")).await;
    machine.run("ip address add 10.248.0.1/24 dev lo").await?;
    let output = machine.run("SKEIN_AGENT_DOCKER_HOST=unix:///tmp/missing skein up --port 7090 2>&1").await?;
    ensure!(output.contains("Docker at unix:///tmp/missing"), "{output}");
    ensure!(output.contains("for instances, because 10.248.0.0/14 overlaps"), "{output}");
    skein("down").await?;
    for _ in 0..2 {
        // The second time, everything is already running.
        let output = skein("up --port 7090").await?;
        ensure!(output.contains("127.0.0.1:7090"), "{output}");
    }
    let nodes = skein("node ls").await?;
    ensure!(nodes.contains("ready"), "{nodes}");
    machine.run("until ip address show lo | grep -q skein-routed; do sleep 0.2; done").await?;
    ensure!(skein("cluster secure").await?.contains("only encrypted"), "it is not secured");
    ensure!(skein("down").await?.contains("stopped"), "the processes were not running");
    ensure!(
        skein("down").await?.contains("nothing started by skein up is running"),
        "the processes are still running"
    );
    Ok(())
}

pub async fn the_manual_setup_is_routed_without_the_units() -> Result<()> {
    const PROJECT: &str = "
services:
  api: { image: 'box:1', pull_policy: never, restart: always, command: httpd -f -p 3000 -h /etc }
  client: { image: 'box:1', pull_policy: never, restart: always, command: sleep 999 }
";
    let machine = MachineSet::new()?.add_without_skein("server", 1).await?;
    machine.run("ln -s /opt/skein/skein{,-master,-agent} /usr/local/bin").await?;
    machine.import_busybox().await?;
    let commands = ManualPage::open("start/manual-setup.md")?.next("")?;
    let commands = commands.replace("10.0.0.1", &machine.address());
    commands.replace("skein-", "systemd-run skein-").run(&machine).await?;
    machine.write("compose.yaml", PROJECT)?;
    machine.run("until skein node ls | grep ready; do sleep 0.2; done; skein compose up -d").await?;
    machine.run("until skein compose exec -T client wget -qO- api:3000/hosts; do sleep 0.2; done").await?;
    machine.run("until ip link | grep 'alias probe'; do sleep 0.2; done").await?;
    let second = machine.run("! skein-agent network-driver 2>&1").await?;
    ensure!(second.contains("already serves it"), "{second}");
    Ok(())
}
