//! The data path of routed networks under faults. Every check of a closed path follows one that finds a path open.

pub mod clients;
pub mod drain;
pub mod guest;
pub mod health;
pub mod host;
pub mod nat;
mod sockets;
pub mod table;

use std::{
    io::{ErrorKind, Read as _},
    time::Duration,
};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    machines::Machine,
    process::warnings,
    tools, wait,
};

use self::sockets::{OpenConnection, RoutedInstance};

const LIMIT: Duration = Duration::from_secs(90);

async fn start(nodes: usize) -> Result<Deployment> {
    Deployment::start(1, nodes, &DeploymentSetup::default()).await
}

/// Returns a client on one node, and on the other a server in its network and an outsider that is not.
async fn deploy(cluster: &Deployment, near: &str, far: &str) -> Result<[RoutedInstance; 3]> {
    let on = |node| {
        format!(
            "image: 'skein-sample:v1', deploy: {{ placement: {{ constraints: [node.hostname == {node}] }} }}"
        )
    };
    let (near, far) = (on(near), on(far));
    let file = format!(
        "networks: {{ other: {{}} }}\nservices:
          client: {{ {near} }}
          server: {{ {far}, ports: [{{ target: 8080, published: 80, mode: host }}] }}
          outsider: {{ {far}, expose: [8080], networks: [other] }}"
    );
    cluster.deploy("app", &file).await?;
    let find = |service| RoutedInstance::find(cluster, service);
    Ok(tokio::try_join!(find("app_client"), find("app_server"), find("app_outsider"))?.into())
}

async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    wait::until(what, LIMIT, async || check().await.map_err(|error| format!("{error:#}"))).await
}

async fn succeeds(machine: &Machine, script: &str) -> Result<String> {
    eventually(script, async || machine.run(script).await).await
}

async fn check_paths([client, server, outsider]: &[RoutedInstance; 3]) -> Result<()> {
    for (from, to) in [(client, server), (server, client)] {
        for address in [to.address, to.service_address] {
            eventually(&format!("{address} is open"), async || from.connect(to, address)?.exchange()).await?;
        }
    }
    succeeds(&client.machine, &format!("docker exec {} /skein-sample get http://server:8080/", client.id))
        .await?;
    succeeds(&client.machine, &format!("curl -sfm 2 http://{}:8080/", outsider.address)).await?;
    ensure!(client.connect(outsider, outsider.address).is_err(), "networks are not isolated");
    Ok(())
}

/// The balancer listens for a private service only once a process of the node has connected to it.
async fn check_dormant_service(node: &Machine, instance: &RoutedInstance) -> Result<()> {
    let address = instance.service_address;
    let listeners = format!("ss --no-header --listening --tcp src {address}");
    succeeds(node, &format!("nft list set ip skein_services dormant | grep -F '{address} . 8080'")).await?;
    ensure!(node.run(&listeners).await?.trim().is_empty(), "an unused service has a listener");
    for _ in 0..2 {
        node.run(&format!("curl -sfm 60 http://{address}:8080/ && {listeners} | grep LISTEN")).await?;
    }
    Ok(())
}

pub async fn connections_survive_restarts_and_are_reset_when_their_node_is_lost() -> Result<()> {
    let cluster = start(2).await?;
    let all @ [client, server, outsider] = &deploy(&cluster, "n1", "n2").await?;
    let (one, two) = (&client.machine, &server.machine);
    check_paths(all).await?;
    http::get("10.0.0.2:80", "/").await?;
    two.run("curl -sf http://127.0.0.1/ && curl -sf http://10.0.0.2/").await?;

    check_dormant_service(one, outsider).await?;

    let receiver = client.udp(client.address)?;
    two.run(&format!("nsenter -n -t {} ip address add {} dev eth0", outsider.pid, server.address)).await?;
    outsider.udp(server.address)?.send_to(b"forged", receiver.local_addr()?)?;
    server.udp(server.address)?.send_to(&[0; 8000], receiver.local_addr()?)?;
    let length = eventually("a datagram arrives", async || Ok(receiver.recv(&mut [0; 9000])?)).await?;
    ensure!(length == 8000, "a forged source address passes");

    let open = server.connections_from(client).await?;
    cluster.masters[0].stop().await?;
    for agent in &cluster.agents {
        agent.stop().await?;
    }
    open.iter().try_for_each(OpenConnection::exchange)?;
    // Without Docker's rules either, only the routing rules keep the network closed.
    two.run("nft flush ruleset").await?;
    ensure!(server.connect(outsider, outsider.address).is_err(), "a missing table opens the network");
    for agent in &cluster.agents {
        agent.start().await?;
    }
    check_paths(all).await?;
    open.iter().try_for_each(OpenConnection::exchange)?;
    cluster.masters[0].start().await?;

    one.run("nft flush ruleset; iptables -P FORWARD DROP; sysctl net.ipv4.conf.all.rp_filter=1").await?;
    one.run("ip rule delete pref 101; ip link delete skein0").await?;
    check_paths(all).await?;
    cluster.skein(&["cluster", "config", "--set", "networking.encryption=off"]).await?;
    for node in [one, two] {
        succeeds(node, "ip -details link show skein0 | grep vxlan").await?;
    }
    check_paths(all).await?;
    client.udp(client.address)?.send_to(b"frame", "10.0.0.2:7072")?;
    succeeds(one, "nft list chain ip skein guard | grep 'dport 7072 .* packets 1 '").await?;

    let open = server.connections_from(client).await?;
    two.unplug()?;
    for mut waiting in open {
        let read = waiting.client.read(&mut [0]).map_err(|error| error.kind());
        ensure!(read == Err(ErrorKind::ConnectionReset), "{read:?}");
    }
    two.plug()?;
    cluster.all_nodes_ready().await?;
    cluster.skein(&["stack", "rm", "app"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::BROKEN_NETWORK]).await?;
    let left = one.run("ip address; ip route; ip rule; nft list ruleset").await?;
    ensure!(!["10.248.", "skein", "0x20000000"].iter().any(|ours| left.contains(ours)), "{left}");
    Ok(())
}

pub async fn without_masters_a_dead_node_is_avoided_and_returns_with_a_newer_docker() -> Result<()> {
    let cluster = start(2).await?;
    let [client, server, _] = &deploy(&cluster, "n1", "n2").await?;
    let file = "networks: { default: { external: true, name: app_default } }\nservices:
      udp: { image: 'skein-sample:v1', environment: { UDP_PORT: 7 }, hostname: 'on-{{.Node.Hostname}}', deploy: { mode: global } }";
    cluster.deploy("echo", file).await?;
    let service = format!("{}:7", cluster.client.service("echo_udp").await?.virtual_address);
    let responds = |socket: &std::net::UdpSocket, host: &str| {
        let mut response = [0; 200];
        socket.send_to(b"?", &service)?;
        let length = socket.recv(&mut response)?;
        let response = String::from_utf8_lossy(&response[..length]);
        ensure!(response.contains(host), "{response}");
        Ok(())
    };
    let flow_to_n2 =
        async || client.udp(client.address).and_then(|socket| responds(&socket, "on-n2").map(|()| socket));
    let flow = eventually("a flow reaches n2", flow_to_n2).await?;

    cluster.machines.provide("newer", &tools::unpacked("current-docker", "current-docker")?)?;
    let upgrade = "ln -sf /opt/newer/usr/sbin/dockerd /usr/sbin/; ln -sf /opt/newer/usr/bin/containerd{,-shim-runc-v2} /usr/bin/";
    cluster.masters[0].stop().await?;
    cluster.agents[1].stop().await?;
    server.machine.run(&format!("{upgrade}; sync -f /")).await?;
    server.machine.power_off().await?;
    eventually("the flow moves", async || responds(&flow, "on-n1")).await?;
    for _ in 0..20 {
        responds(&client.udp(client.address)?, "on-n1")?;
    }
    server.machine.boot().await?;
    eventually("n2 serves again", flow_to_n2).await?;
    succeeds(
        &client.machine,
        &format!("docker exec {} /skein-sample get http://{}:8080/", client.id, server.address),
    )
    .await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn ufw_and_firewalld_need_no_rules_for_instances_or_the_tunnel() -> Result<()> {
    let cluster = start(2).await?;
    let (one, two) = (cluster.node("n1")?, cluster.node("n2")?);
    for file in tools::unpacked("firewalls", "firewalls")?.read_dir()? {
        let file = file?;
        if file.file_type()?.is_file() {
            std::fs::copy(file.path(), cluster.directory().join(file.file_name()))?;
        }
    }
    one.run("DEBIAN_FRONTEND=noninteractive dpkg --install /mnt/ufw_*.deb; ufw allow 7070/tcp; ufw --force enable").await?;
    let all = deploy(&cluster, "n1", "n2").await?;
    two.run("rm /mnt/ufw_*; dpkg --install /mnt/*.deb; systemctl start dbus firewalld").await?;
    for _ in 0..2 {
        succeeds(two, "firewall-cmd --query-port 7072/udp").await?;
        check_paths(&all).await?;
        http::get("10.0.0.2:80", "/").await?;
        for node in [one, two] {
            let listener = node.in_network_of(1, || std::net::TcpListener::bind((node.address(), 0)))?;
            let connected =
                std::net::TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_secs(1));
            ensure!(connected.is_err(), "the firewall of {} is not active", node.name());
        }
        tokio::try_join!(one.run("ufw reload"), two.run("firewall-cmd --complete-reload"))?;
    }
    cluster.machines.passed();
    Ok(())
}
