//! Measures the routed network between two nodes, next to Swarm's overlay on the same machines.
//!
//! The compared paths take turns in each round. CPU time is that of the whole host, including client and server, so
//! the host must be otherwise idle.

mod path;

use std::{
    fs::{self, File},
    net::IpAddr,
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::task::block_in_place;

use self::path::{NetworkPath, PORT};
use super::{
    BenchSettings,
    results::{BenchTarget, ResultTable},
};
use crate::{
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    tools, wait,
};

const LIMIT: Duration = Duration::from_secs(60);

/// # Errors
/// When a path carries no traffic.
pub async fn measure(plan: &BenchSettings) -> Result<Vec<ResultTable>> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let (one, two) = (cluster.node("n1")?, cluster.node("n2")?);
    tokio::try_join!(deploy(&cluster), start_swarm(one, two))?;
    let (client, _) = container(one, "label=io.skein.service-name=bench_client").await?;
    let (server, address) = container(two, "label=io.skein.service-name=bench_server").await?;
    let (proxied, _) = container(two, "label=io.skein.service-name=bench_proxied").await?;
    let (swarm_client, _) = container(one, "name=overlay").await?;
    let (swarm_server, swarm_address) = container(two, "name=overlay").await?;
    let direct = || {
        [
            NetworkPath::new(&client, &server, address),
            NetworkPath::new(&swarm_client, &swarm_server, swarm_address),
        ]
    };

    let tunnel = wait_for_tunnel(&cluster, &["wireguard", "wireguard-go"]).await?;
    let overlay = format!("plain overlay of {}", super::docker_version(one).await?);
    let encrypted = async || {
        let version = if tunnel == "wireguard-go" { "wireguard-go --version" } else { "uname -sr" };
        let by = one.run(&format!("{version} | head -1")).await?;
        anyhow::Ok(ResultTable::new(format!("Between two nodes, encrypted by {}", by.trim()), &overlay))
    };
    let mut tables = vec![compare(encrypted().await?, direct(), plan).await?];
    if tunnel == "wireguard-go" {
        for node in [one, two] {
            let current = tools::unpacked("current-wireguard/usr/bin/wireguard-go", "rivals")?;
            fs::copy(current, node.path("/usr/local/bin/wireguard-go"))?;
            node.run("systemctl restart skein-tunnel").await?;
        }
        tables.push(compare(encrypted().await?, direct(), plan).await?);
    }

    cluster.skein(&["cluster", "config", "--set", "networking.encryption=off"]).await?;
    wait_for_tunnel(&cluster, &["vxlan"]).await?;
    let mut plain =
        compare(ResultTable::new("Between two nodes, not encrypted", &overlay), direct(), plan).await?;
    plain.lines[0].target = Some(BenchTarget::TimesBeside(0.8));

    let address_of =
        async |service| anyhow::Ok(cluster.client.service(service).await?.virtual_address.parse()?);
    let paths = [
        NetworkPath::new(&client, &server, address_of("bench_server").await?),
        NetworkPath::new(&client, &proxied, address_of("bench_proxied").await?),
    ];
    let mut kernel =
        compare(ResultTable::new("A service address on the kernel path", "proxy"), paths, plan).await?;
    for line in &mut kernel.lines[2..] {
        line.target = Some(BenchTarget::AtMostTimesBeside(0.6));
    }
    cluster.machines.passed();
    drop(cluster);
    tables.extend([plain, kernel, super::endpoint_change::measure().await?]);
    Ok(tables)
}

/// Waits until `skein node ls` shows one of these implementations for both nodes, and returns it.
async fn wait_for_tunnel(cluster: &Deployment, wanted: &[&str]) -> Result<String> {
    wait::until(&format!("the tunnel is one of {wanted:?}"), LIMIT, async || {
        let nodes =
            cluster.skein(&["node", "ls", "-o", "wide"]).await.map_err(|error| format!("{error:#}"))?;
        match nodes.split_whitespace().filter(|word| wanted.contains(word)).collect::<Vec<_>>()[..] {
            [first, _] => Ok(first.to_owned()),
            _ => Err(nodes.clone()),
        }
    })
    .await
}

async fn deploy(cluster: &Deployment) -> Result<()> {
    let on = |node| {
        format!(
            "image: 'skein-sample:v1', deploy: {{ placement: {{ constraints: [node.hostname == {node}] }} }}"
        )
    };
    let (one, two) = (on("n1"), on("n2"));
    // A balancer setting selects the proxy.
    let file = format!(
        "services:
          client: {{ {one} }}
          server: {{ {two} }}
          proxied: {{ {two}, expose: ['{PORT}'], x-skein: {{ balance: {{ mode: tcp }} }} }}"
    );
    cluster.deploy("bench", &file).await
}

async fn start_swarm(manager: &Machine, worker: &Machine) -> Result<()> {
    let address = manager.address();
    // The default pool contains the machines' own network.
    manager
        .run(&format!("docker swarm init --advertise-addr {address} --default-addr-pool 10.100.0.0/16"))
        .await?;
    let token = manager.run("docker swarm join-token --quiet worker").await?;
    worker.run(&format!("docker swarm join --token {} {address}", token.trim())).await?;
    manager.run("docker network create --driver overlay --attachable bench").await?;
    for node in [manager, worker] {
        node.run("docker run --detach --name overlay --network bench skein-sample:v1").await?;
    }
    Ok(())
}

/// Returns the network namespace and the address of the container that this filter selects.
async fn container(node: &Machine, filter: &str) -> Result<(File, IpAddr)> {
    let fields = "{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let output = node
        .run(&format!("docker inspect --format '{fields}' $(docker ps --quiet --filter {filter})"))
        .await?;
    let (pid, address) = output.trim().split_once(' ').with_context(|| format!("{filter}: {output}"))?;
    Ok((File::open(node.path(&format!("/proc/{pid}/ns/net")))?, address.parse()?))
}

async fn compare(
    mut table: ResultTable,
    mut paths: [NetworkPath<'_>; 2],
    plan: &BenchSettings,
) -> Result<ResultTable> {
    for path in &paths {
        wait::until("the path is open", LIMIT, async || {
            block_in_place(|| path.connect()).map_err(|error| format!("{error:#}"))
        })
        .await?;
    }
    for _ in 0..plan.rounds {
        block_in_place(|| paths.iter_mut().try_for_each(|path| path.measure_round(plan.load)))?;
    }
    let [ours, other] = paths;
    table.add("one TCP stream", ours.throughput, Some(other.throughput), None);
    table.add("round trip", ours.round_trip, Some(other.round_trip), None);
    table.add("CPU per GB", ours.cpu_per_gigabyte, Some(other.cpu_per_gigabyte), None);
    table.add("CPU per round trip", ours.cpu_per_round_trip, Some(other.cpu_per_round_trip), None);
    Ok(table)
}
