//! What containers see of outside clients. Each client sends its own address, and the server adds the one that it sees.

use std::{
    cell::Cell,
    net::{IpAddr, SocketAddr},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_agent_network::ClientTag;
use skein_tests::{bench::endpoint_change::synthetic_view, deployment::Deployment, http, machines::Machine};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream, UdpSocket},
    time::{interval, timeout},
};

use super::{LIMIT, eventually, sockets::RoutedInstance, start, succeeds};

const WEB: u16 = 7001;
const BRIEF: u16 = 7002;
const HIDING: u16 = 7003;
/// The containers run the machine's Python.
const STACK: &str = "services:
  web: &web
    image: skein-sample:v1
    entrypoint: [/usr/bin/python3, -S, /srv/clients.py]
    user: '0'
    stop_signal: SIGKILL
    healthcheck: { disable: true }
    volumes: [MOUNTS]
    ports: ['7001:7', '7001:7/udp']
    deploy: { placement: { constraints: [node.hostname == n2] }, update_config: { order: start-first, monitor: 0s } }
    x-skein:
      probes: { readiness: { tcp: 7, interval: 1s, timeout: 30s } }
      balance: { timeouts: { connect: 60s, drain: 60s } }
      routes: [{ host: tls.example, port: 7, tls: passthrough }]
  brief:
    <<: *web
    ports: ['7002:7', '7002:7/udp']
    x-skein: { balance: { retries: 0, timeouts: { idle: 1s } } }
  hiding:
    <<: *web
    ports: ['7003:7']
    x-skein: { balance: { keep_client_address: false } }";

fn client(number: u8) -> IpAddr {
    [203, 0, 113, number].into()
}

fn port_of(node: u8, port: u16) -> SocketAddr {
    ([10, 0, 0, node], port).into()
}

async fn connect(from: IpAddr, to: SocketAddr) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((from, 0).into())?;
    Ok(socket.connect(to).await?)
}

/// Returns the address that the server sees. It closes first, so that the balancer can reuse its port immediately.
async fn seen_as(mut stream: TcpStream) -> Result<String> {
    let (message, mut reply) = (format!("{}.", stream.local_addr()?.ip()), String::new());
    stream.write_all(message.as_bytes()).await?;
    timeout(LIMIT, stream.read_to_string(&mut reply)).await??;
    Ok(reply.strip_suffix(&message).with_context(|| format!("the reply is {reply:?}"))?.trim().to_owned())
}

/// A wrong address panics, so that no retry hides it.
async fn ask_tcp(from: IpAddr, to: SocketAddr) -> Result<()> {
    assert_eq!(seen_as(connect(from, to).await?).await?, from.to_string(), "at {to}");
    Ok(())
}

/// The datagram needs several fragments.
async fn ask_udp(from: IpAddr, to: SocketAddr) -> Result<()> {
    let (socket, mut reply) = (UdpSocket::bind((from, 0)).await?, vec![0; 9000]);
    socket.send_to(format!("{from:4000}").as_bytes(), to).await?;
    let length = timeout(Duration::from_secs(1), socket.recv(&mut reply)).await??;
    assert_eq!(String::from_utf8_lossy(&reply[..length]).trim(), format!("{from} {from}"), "at {to}");
    Ok(())
}

async fn seen_from_machine(machine: &Machine, to: &str) -> Result<String> {
    let stream = machine.in_network_of(1, || std::net::TcpStream::connect(to))?;
    stream.set_nonblocking(true)?;
    seen_as(TcpStream::from_std(stream)?).await
}

pub async fn every_client_keeps_its_own_address_and_its_session() -> Result<()> {
    let cluster = start(2).await?;
    let (entry, host) = (cluster.node("n1")?, cluster.node("n2")?);
    ensure!(Command::new("ip").args("route add local 203.0.113.0/24 dev lo".split(' ')).status()?.success());
    host.write("/srv/clients.py", include_str!("clients.py"))?;
    let mounts = host.run("for one in /usr /lib* /srv; do printf '%s:%s:ro, ' $one $one; done").await?;
    cluster.deploy("app", &STACK.replace("MOUNTS", &mounts)).await?;
    for to in [port_of(1, WEB), port_of(2, WEB), port_of(1, BRIEF)] {
        eventually("the port responds", async || ask_tcp(client(1), to).await).await?;
    }
    check_other_clients(entry, host).await?;
    let brief = RoutedInstance::find(&cluster, "app_brief").await?;
    check_forged_tags(&RoutedInstance::find(&cluster, "app_hiding").await?, &brief).await?;
    check_reused_ports(entry, &brief).await?;
    host.run(&format!("iptables -I DOCKER-USER -s {} -j REJECT", client(200))).await?;
    ensure!(ask_tcp(client(200), port_of(1, BRIEF)).await.is_err(), "another node admits a banned client");
    eventually("others are admitted", async || ask_tcp(client(201), port_of(1, BRIEF)).await).await?;
    check_changes_under_load(&cluster).await?;
    cluster.skein(&["cluster", "config", "--set", "networking.encryption=off"]).await?;
    succeeds(entry, "ip -details link show skein0 | grep vxlan").await?;
    eventually("TCP passes VXLAN", async || ask_tcp(client(1), port_of(1, WEB)).await).await?;
    eventually("UDP passes VXLAN", async || ask_udp(client(1), port_of(1, WEB)).await).await?;
    cluster.machines.passed();
    Ok(())
}

async fn check_other_clients(entry: &Machine, host: &Machine) -> Result<()> {
    let hidden = async || seen_as(connect(client(1), port_of(1, HIDING)).await?).await;
    ensure!(eventually("the port responds", hidden).await?.starts_with("10.248."));
    entry.run("ip address add fd00::1 dev lo nodad").await?;
    let seen: std::net::Ipv4Addr = seen_from_machine(entry, &format!("[fd00::1]:{WEB}")).await?.parse()?;
    ensure!(seen.octets()[0] >= 240, "an IPv6 client appears as {seen}");
    let passthrough = "import contextlib, socket, ssl
hello = ssl.MemoryBIO()
with contextlib.suppress(ssl.SSLWantReadError):
    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), hello, False, 'tls.example').do_handshake()
server = socket.create_connection(('10.0.0.1', 443))
server.sendall(hello.read())
assert server.recv(9) == b'10.0.0.2 '";
    host.run(&format!("python3 -c \"{passthrough}\"")).await.map(drop)
}

async fn check_forged_tags(forger: &RoutedInstance, server: &RoutedInstance) -> Result<()> {
    let settings = synthetic_view(1, 1).settings.context("settings")?;
    let tag = ClientTag::new(client(99), server.address, &settings).context("a tag")?;
    let outside = TcpSocket::new_v4()?;
    tag.attach(&outside)?;
    ensure!(seen_as(outside.connect(port_of(2, WEB)).await?).await? == "10.0.0.254");
    let (sender, receiver) = (forger.udp(forger.address)?, server.udp(server.address)?);
    tag.attach(&sender)?;
    sender.send_to(b"forged", receiver.local_addr()?)?;
    forger.udp(forger.address)?.send_to(b"honest", receiver.local_addr()?)?;
    ensure!(receiver.recv_from(&mut [0; 9])?.1.ip() == forger.address, "a container can forge its address");
    Ok(())
}

/// An unanswered SYN leaves a translation for port 50000, which the kernel then prefers to the odd port.
async fn check_reused_ports(entry: &Machine, server: &RoutedInstance) -> Result<()> {
    let use_ports =
        async |range: &str| entry.run(&format!("sysctl net.ipv4.ip_local_port_range='{range}'")).await;
    let (to, host, inside) =
        (port_of(1, BRIEF), &server.machine, format!("nsenter -n -t {} iptables", server.pid));
    host.run(&format!("{inside} -A INPUT -s {} -j DROP", client(2))).await?;
    use_ports("50000 50000").await?;
    ensure!(ask_tcp(client(2), to).await.is_err());
    use_ports("50000 50001").await?;
    host.run(&format!("{inside} -F INPUT")).await?;
    eventually("another port is used", async || ask_tcp(client(3), to).await).await?;
    let local = async || seen_from_machine(entry, &format!("127.0.0.1:{BRIEF}")).await;
    let seen = eventually("another port is used", local).await?;
    ensure!(seen.starts_with("10.248."), "a local client appears as {seen}");
    host.run("nft list chain ip skein client_check | grep 'packets [1-9]'").await?;
    for number in 4..7 {
        eventually("a UDP port is reused", async || ask_udp(client(number), to).await).await?;
    }
    use_ports("50100 52000").await.map(drop)
}

/// No TCP request may fail, although SYNs are lost, both agents restart, and the instance is replaced.
async fn check_changes_under_load(cluster: &Deployment) -> Result<()> {
    let loss = "add table ip loss; add chain ip loss out { type filter hook postrouting priority 200; }
        add rule ip loss out tcp dport 7 tcp flags syn numgen inc mod 50 0 drop
        add rule ip loss out tcp sport 7 tcp flags == syn | ack numgen inc mod 50 0 drop";
    // More sessions than one of the agent's queues holds.
    let mut sessions = Vec::new();
    for number in (1..=150).chain(1..=150) {
        let mut stream = connect(client(number), port_of(1, WEB)).await?;
        stream.write_u8(0).await?;
        stream.read_exact(&mut vec![0; client(number).to_string().len() + 2]).await?;
        sessions.push((client(number), stream));
    }
    cluster.node("n2")?.run(&format!("nft '{loss}'")).await?;
    let is_done = Cell::new(false);
    let load = async |number: u8| {
        let (to, mut pace) = (port_of(1 + number % 2, WEB), interval(Duration::from_millis(500)));
        while !is_done.get() {
            pace.tick().await;
            ask_tcp(client(number), to).await?;
            eventually("a datagram is answered", async || ask_udp(client(number), to).await).await?;
        }
        anyhow::Ok(())
    };
    let changes = async {
        for agent in &cluster.agents {
            agent.machine.run("systemctl restart skein-agent").await?;
        }
        for (from, stream) in sessions {
            ensure!(seen_as(stream).await.context("a session has ended")? == from.to_string());
        }
        cluster.skein(&["service", "restart", "app_web"]).await?;
        is_done.set(true);
        Ok(())
    };
    tokio::try_join!(try_join_all((10..42).map(load)), changes).map(drop)
}

pub async fn docker_user_restricts_published_ports_and_routes() -> Result<()> {
    let cluster = start(1).await?;
    let node = cluster.node("n1")?;
    let file = "services: { web: { image: 'skein-sample:v1', ports: ['81:8080'], x-skein: { routes: [{ path: /, port: 8080 }] } } }";
    cluster.deploy("app", file).await?;
    let expect = async |expected: [bool; 3]| {
        let check = async || {
            for (port, is_open) in [80, 81, 7070].into_iter().zip(expected) {
                ensure!(TcpStream::connect(port_of(1, port)).await.is_ok() == is_open, "port {port}");
            }
            Ok(())
        };
        eventually(&format!("the open ports are {expected:?}"), check).await
    };
    eventually("the route responds", async || http::get("10.0.0.1:80", "/").await).await?;
    node.run(
        "iptables -I DOCKER-USER -p tcp -m conntrack --ctorigdstport 81 -j REJECT --reject-with tcp-reset",
    )
    .await?;
    expect([true, false, true]).await?;
    node.run("iptables -F INPUT; iptables -I DOCKER-USER -p tcp -j REJECT --reject-with tcp-reset").await?;
    expect([false, false, true]).await?;
    node.run("curl -sf http://127.0.0.1:81/").await?;
    node.run("iptables -A INPUT -p tcp --dport 81 -j REJECT --reject-with tcp-reset; iptables -I DOCKER-USER -j ACCEPT").await?;
    expect([true, false, true]).await?;
    cluster.agents[0].stop().await?;
    ensure!(!node.run("skein-agent uninstall; iptables -S").await?.contains("SKEIN"));
    cluster.machines.passed();
    Ok(())
}
