//! Nodes on which containers do not work are reported and withdrawn, and slow nodes are not.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    machines::Machine,
};

use super::{LIMIT, check_paths, deploy, eventually, start, succeeds};

const EVERYWHERE: &str = "services:
  web: { image: 'skein-sample:v1', hostname: 'on-{{.Node.Hostname}}', ports: ['80:8080'], deploy: { mode: global } }";
const REPLICAS: &str = "services: { web: { image: 'skein-sample:v1', deploy: { replicas: 3 } } }";

async fn drop_packets(machine: &Machine, hook: &str, matching: &str) -> Result<String> {
    machine.run(&format!("nft 'table ip own {{ chain {hook} {{ type filter hook {hook} priority 0; {matching} drop; }}; }}'")).await
}

/// Waits until the node's row matches the pattern.
async fn listed(cluster: &Deployment, node: &str, pattern: &str) -> Result<String> {
    succeeds(cluster.node("n1")?, &format!("skein node ls | tee /dev/stderr | grep '^{node} .* {pattern}'"))
        .await
}

async fn wait_for_traffic(host: &str, is_expected: bool) -> Result<()> {
    eventually(&format!("{host} receives traffic: {is_expected}"), async || {
        let mut responses = String::new();
        for _ in 0..40 {
            responses += &http::get("10.0.0.1:80", "/").await?;
        }
        ensure!(responses.contains(host) == is_expected);
        Ok(())
    })
    .await
}

pub async fn a_broken_node_is_withdrawn_unless_all_are() -> Result<()> {
    let setup = DeploymentSetup { agent: "health-address = '0.0.0.0:7061'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(1, 3, &setup).await?;
    let (one, two, three) = (cluster.node("n1")?, cluster.node("n2")?, cluster.node("n3")?);
    cluster.deploy("app", EVERYWHERE).await?;
    wait_for_traffic("on-n3", true).await?;

    // The node's instance still responds, so only the withdrawal can keep traffic away.
    drop_packets(three, "input", "udp dport 53").await?;
    let cause = "containers get no response from the name server";
    listed(&cluster, "n3", &format!("{cause}.* no new instances")).await?;
    wait_for_traffic("on-n3", false).await?;
    cluster.deploy("more", REPLICAS).await?;
    three.run("test $(docker ps -q | wc -l) = 1").await?;
    for command in ["doctor", "explain connection app_web web:8080", "alert ls -o json"] {
        succeeds(one, &format!("skein {command} | grep '{cause}'")).await?;
    }

    for node in [one, two] {
        drop_packets(node, "input", "udp dport 53").await?;
    }
    wait_for_traffic("on-n3", true).await?;
    succeeds(one, "for n in 1 2 3; do curl -sf http://10.0.0.$n:7061/ready; done").await?;
    for node in [one, two, three] {
        node.run("nft delete table ip own").await?;
    }
    drop_packets(two, "input", "udp dport 7072").await?;
    listed(&cluster, "n2", "unreachable from n1, n3.* no new instances").await?;
    succeeds(one, "test $(skein node ls | grep -c ' ready ') = 2").await?;
    succeeds(one, "curl -s http://10.0.0.2:7061/ready | grep withdrawn").await?;
    two.run("nft delete table ip own").await?;
    drop_packets(three, "forward", "").await?;
    listed(&cluster, "n3", "packets between containers are dropped").await?;
    listed(&cluster, "n2", "ready ").await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn a_narrow_path_is_reported_until_the_mtu_is_set() -> Result<()> {
    let cluster = start(2).await?;
    cluster.skein(&["cluster", "config", "--set", "networking.encryption=off"]).await?;
    let all @ [client, server, _] = &deploy(&cluster, "n1", "n2").await?;
    for node in [&client.machine, &server.machine] {
        node.run("ip link set eth0 gso_max_segs 1").await?;
        drop_packets(node, "input", "udp dport 7072 ip length > 1400").await?;
    }
    succeeds(&client.machine, "skein doctor | grep networking.mtu").await?;
    cluster.skein(&["cluster", "config", "--set", "networking.mtu=1400"]).await?;
    succeeds(&client.machine, "skein doctor | grep 'reaches every other'").await?;
    check_paths(all).await?;

    // The kernel lists the path MTUs that it has learned among its routes.
    server.machine.run("ip link set eth0 mtu 1300").await?;
    succeeds(&server.machine, "ip route show cache | grep 10.248.").await?;
    server.machine.run("systemctl restart skein-agent").await?;
    succeeds(&server.machine, "ip link show skein0 | grep 'mtu 1220'").await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn instances_avoid_a_node_with_a_full_disk() -> Result<()> {
    let cluster = start(2).await?;
    let two = cluster.node("n2")?;
    two.run("systemctl stop docker.socket docker; mount -t tmpfs -o size=100m small /var/lib/docker; systemctl start docker").await?;
    two.load_images("sample").await?;
    cluster.deploy("app", EVERYWHERE).await?;
    two.run("! cat /dev/zero >/var/lib/docker/filler").await?;
    // A replica is placed there before the node is withdrawn.
    cluster
        .node("n1")?
        .run(&format!("skein stack deploy --detach -c - more <<'END'\n{REPLICAS}\nEND"))
        .await?;
    cluster.ready("more_web", 3, LIMIT).await?;
    listed(&cluster, "n2", "/var/lib/docker is full.* no new instances").await?;
    two.run("rm /var/lib/docker/filler").await?;
    listed(&cluster, "n2", "ready ").await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn replicas_leave_a_node_whose_runc_hangs() -> Result<()> {
    let cluster = start(2).await?;
    let (one, two) = (cluster.node("n1")?, cluster.node("n2")?);
    two.run(
        r#"cp "$(command -v runc)" /var/tmp/real-runc
        printf '#!/bin/sh\ncase " $* " in *" create "*) flock /run/gate true;; esac\nexec /var/tmp/real-runc "$@"\n' >/var/tmp/runc
        chmod +x /var/tmp/runc; mount --bind /var/tmp/runc "$(command -v runc)"
        systemd-run --unit gate flock /run/gate tail -f /dev/null"#,
    )
    .await?;
    succeeds(two, "! flock --nonblock /run/gate true").await?;
    one.run(&format!("skein stack deploy --detach -c - more <<'END'\n{REPLICAS}\nEND")).await?;
    cluster.ready("more_web", 3, Duration::from_mins(4)).await?;
    listed(&cluster, "n2", "does not start containers.* no new instances").await?;
    succeeds(one, "skein alert ls -o json | grep 'does not start containers'").await?;

    two.run("systemctl stop gate").await?;
    succeeds(two, "test -z \"$(docker ps --all --quiet)\"").await?;
    listed(&cluster, "n2", "ready ").await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn a_node_that_is_short_of_cpu_is_not_withdrawn() -> Result<()> {
    let setup = DeploymentSetup { master: "node-down-after = '5m'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(1, 3, &setup).await?;
    let slow = cluster.node("n3")?;
    succeeds(slow, "ip link | grep 'alias probe'; systemd-run sha256sum /dev/zero").await?;
    slow.starve().await?;
    // Three times as long as a withdrawal takes.
    for _ in 0..18 {
        tokio::time::sleep(Duration::from_secs(5)).await; // polls: for a withdrawal, which must not happen
        ensure!(!cluster.skein(&["events"]).await?.contains("NodeWithdrawn"), "a slow node was withdrawn");
    }
    slow.stop_starving().await?;
    let events = cluster.skein(&["events"]).await?;
    ensure!(events.contains("NodeJoined") && !events.contains("NodeWithdrawn"), "{events}");
    cluster.machines.passed();
    Ok(())
}
