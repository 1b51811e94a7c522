//! Nodes behind NAT, their relay, and tunnel keys.

use anyhow::{Result, ensure};

use super::{check_paths, deploy, sockets::OpenConnection, start, succeeds};

/// Translates 192.168.N.2 with random ports, and admits no connection to these networks.
const ROUTER: &str = "sysctl net.ipv4.ip_forward=1 net.ipv4.conf.{all,eth0}.send_redirects=0
for n in 3 4; do ip address add 192.168.$n.1/24 dev eth0; done
nft 'table ip router {
    chain out { type nat hook postrouting priority 100; ip saddr 192.168.0.0/16 masquerade fully-random; }
    chain through { type filter hook forward priority 0; ip daddr 192.168.0.0/16 ct state new drop; }; }'";

pub async fn nodes_behind_nat_survive_a_key_rotation_and_the_loss_of_their_relay() -> Result<()> {
    let cluster = start(4).await?;
    cluster.machines.add_without_skein("router", 9).await?.run(ROUTER).await?;
    for (n, agent) in (3..).zip(&cluster.agents[2..]) {
        agent.stop().await?;
        let script = format!(
            "ip address flush eth0; ip address add 192.168.{n}.2/24 dev eth0; ip route add default via 192.168.{n}.1"
        );
        agent.machine.run(&script).await?;
        agent.configure(&format!("advertise-address = '192.168.{n}.2'\nbehind-nat = true"))?;
        agent.start().await?;
    }
    let all @ [client, server, _] = &deploy(&cluster, "n3", "n4").await?;
    check_paths(all).await?;
    let open = server.connections_from(client).await?;
    let request = format!("curl -sfm 2 http://{}:8080/", server.address);

    for agent in &cluster.agents {
        agent.machine.run("wg show skein0 public-key >old-key").await?;
    }
    cluster.skein(&["cluster", "rotate-key"]).await?;
    for agent in &cluster.agents {
        succeeds(&agent.machine, "wg show skein0 public-key | grep -vFf old-key").await?;
    }
    for agent in &cluster.agents {
        succeeds(&agent.machine, &request).await?;
    }
    open.iter().try_for_each(OpenConnection::exchange)?;

    // The relay is the peer with two blocks. It keeps its key, its peers and its routes, but stops forwarding.
    let relay = client.machine.run("wg show skein0 dump | grep ,").await?;
    let relay = &cluster.agents[usize::from(relay.contains("10.0.0.2:"))];
    relay.stop().await?;
    relay.machine.run("sysctl net.ipv4.conf.skein0.forwarding=0").await?;
    cluster.node_down(relay.name()).await?;
    check_paths(all).await?;
    open.iter().try_for_each(OpenConnection::exchange)?;

    succeeds(&relay.machine, &request).await?;
    cluster.skein(&["node", "rm", relay.name()]).await?;
    succeeds(&server.machine, "test $(wg show skein0 peers | wc -l) = 1").await?;
    ensure!(relay.machine.run(&request).await.is_err(), "a removed node reaches an instance");
    cluster.machines.passed();
    Ok(())
}
