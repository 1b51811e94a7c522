//! Checks every pair of instances in a routed cluster against the Compose files, and what other machines can see.
//!
//! Invariant: every closed path has an open counterpart with the same command, so a broken probe cannot pass.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    machines::docker::InspectedContainer,
    wait,
};
use tokio::{net::TcpStream, time::timeout};

const LIMIT: Duration = Duration::from_secs(60);
/// `api` has a balancer setting, so its port 8080 leads to the proxy. All other ports take the kernel path.
const SHOP: &str = "
x-sample: &sample { image: 'skein-sample:v1', environment: { UDP_PORT: '5353' } }
services:
  web: { <<: *sample, networks: [public, front], ports: ['80:8080'] }
  api: { <<: *sample, networks: [front, back], expose: ['8080'], x-skein: { balance: { mode: http } } }
  db: { <<: *sample, networks: [back], expose: ['8080'], deploy: { replicas: 2, placement: { max_replicas_per_node: 1 } } }
networks: { public: { name: public }, front: {}, back: { internal: true } }
";
const BLOG: &str = "
x-sample: &sample { image: 'skein-sample:v1', environment: { UDP_PORT: '5353' } }
services:
  proxy: { <<: *sample, networks: [public, default] }
  db: { <<: *sample }
networks: { public: { external: true } }
";
/// The different services that have a network in common.
const CONNECTED: [(&str, &str); 4] = [
    ("shop_web", "shop_api"),
    ("shop_api", "shop_db"),
    ("shop_web", "blog_proxy"),
    ("blog_proxy", "blog_db"),
];

struct TestedInstance {
    service: &'static str,
    slot: u32,
    address: String,
    service_address: String,
    container: InspectedContainer,
}

impl TestedInstance {
    fn shares_network_with(&self, other: &Self) -> bool {
        let (one, other) = (self.service, other.service);
        one == other || CONNECTED.contains(&(one, other)) || CONNECTED.contains(&(other, one))
    }

    /// The sample's commands for every way to this instance.
    fn probes(&self) -> [String; 7] {
        let Self { service, slot, address, service_address, .. } = self;
        [
            format!("get http://{address}:8080/"),
            format!("get http://{service_address}:8080/"),
            format!("ask {address}:5353 hello"),
            format!("ask {service_address}:5353 hello"),
            format!("resolve {service}"),
            format!("resolve tasks.{service}"),
            format!("get http://{service}-{slot}:8080/"),
        ]
    }

    /// Much cheaper than `docker exec`.
    fn sample(&self) -> String {
        format!("nsenter --target {} --net --mount /skein-sample", self.container.pid)
    }

    /// Runs the probes concurrently, and returns those that succeed.
    async fn try_all(&self, cluster: &Deployment, probes: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        let sample = self.sample();
        let lines: Vec<_> =
            probes.iter().map(|probe| format!("{sample} {probe} >&2 && echo {probe} &")).collect();
        let output =
            cluster.node(&self.container.machine)?.run(&format!("{} wait", lines.join("\n"))).await?;
        Ok(output.lines().map(str::to_owned).collect())
    }
}

pub async fn services_reach_exactly_those_in_their_networks() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.deploy("shop", SHOP).await?;
    cluster.deploy("blog", BLOG).await?;
    let all = instances(&cluster).await?;
    try_join_all(all.iter().map(|from| check_paths(&cluster, from, &all))).await?;
    check_open_ports(&cluster).await?;
    check_wire(&cluster, &all).await?;

    // Closed paths stay closed while the agents restore their rules.
    try_join_all(cluster.agents.iter().map(|agent| agent.machine.run("nft flush ruleset"))).await?;
    try_join_all(all.iter().map(|from| check_paths(&cluster, from, &all))).await?;
    cluster.machines.passed();
    Ok(())
}

async fn instances(cluster: &Deployment) -> Result<Vec<TestedInstance>> {
    let mut all = Vec::new();
    for (service, count) in
        [("shop_web", 1), ("shop_api", 1), ("shop_db", 2), ("blog_proxy", 1), ("blog_db", 1)]
    {
        for instance in cluster.ready(service, count, LIMIT).await? {
            let container = cluster.container_of(&instance).await?;
            let address = format!("nsenter --target {} --net hostname --all-ip-addresses", container.pid);
            let address = cluster.node(&container.machine)?.run(&address).await?.trim().to_owned();
            let service_address = cluster.client.service(service).await?.virtual_address;
            all.push(TestedInstance { service, slot: instance.slot, address, service_address, container });
        }
    }
    Ok(all)
}

/// An open path may need several tries. A closed one must never work, including after the open ones did.
async fn check_paths(cluster: &Deployment, from: &TestedInstance, all: &[TestedInstance]) -> Result<()> {
    let (mut open, mut closed) = (BTreeSet::new(), BTreeSet::new());
    for to in all {
        (if from.shares_network_with(to) { &mut open } else { &mut closed }).extend(to.probes());
    }
    let outside = cluster.ingresses().into_iter().map(|node| format!("get http://{node}/"));
    let mut closed_with_rules = closed.clone();
    (if from.service == "shop_db" { &mut closed_with_rules } else { &mut open }).extend(outside);
    let opening = wait::until(from.service, LIMIT, async || {
        open = &open - &from.try_all(cluster, &open).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(open.is_empty(), || format!("these fail: {open:?}"))
    });
    let then_closed = async {
        opening.await?;
        from.try_all(cluster, &closed_with_rules).await
    };
    let (early, late) = tokio::try_join!(from.try_all(cluster, &closed), then_closed)?;
    ensure!(early.is_empty() && late.is_empty(), "{} can {early:?}, then {late:?}", from.service);
    Ok(())
}

/// Of all ports that have a socket on a node, another machine reaches only the published one and the tunnel.
async fn check_open_ports(cluster: &Deployment) -> Result<()> {
    let node = cluster.node("n2")?;
    let address = node.address();
    let listening = async |flag: &str| {
        let sockets =
            node.run(&format!("ss --no-header --numeric --listening {flag} | awk '{{ print $4 }}'")).await?;
        let sockets = sockets.lines().filter_map(|socket| socket.rsplit_once(':'));
        let public = sockets.filter(|(at, _)| ["*", "0.0.0.0", "[::]", &address].contains(at));
        anyhow::Ok(public.map(|(_, port)| port.to_owned()).collect::<BTreeSet<_>>())
    };
    http::get(&format!("{address}:80"), "/").await?;
    for port in
        listening("--tcp").await?.iter().map(String::as_str).chain(["8080"]).filter(|port| *port != "80")
    {
        let connected =
            timeout(Duration::from_secs(1), TcpStream::connect(format!("{address}:{port}"))).await;
        ensure!(!matches!(connected, Ok(Ok(_))), "port {port} is open");
    }
    // Clients also have UDP sockets for a moment.
    wait::until("only the tunnel has a UDP port", LIMIT, async || {
        let ports = listening("--udp").await.map_err(|error| format!("{error:#}"))?;
        wait::expect(ports.iter().eq(["7072"]), || format!("{ports:?}"))
    })
    .await
}

/// A capture shows a request to the published port, and not the earlier one between two instances.
async fn check_wire(cluster: &Deployment, all: &[TestedInstance]) -> Result<()> {
    let db = |node: &str| all.iter().find(|one| one.service == "shop_db" && one.container.machine == node);
    let (from, to) = db("n1").zip(db("n2")).context("a db on each node")?;
    let script = format!(
        "tcpdump -i eth0 -nlA -s 2000 --immediate-mode -Z root >/tmp/capture 2>&1 &
        until grep -qs listening /tmp/capture; do kill -0 $!; sleep 0.05; done
        {} get http://{}:8080/?confidential >&2
        until grep -q readable /tmp/capture; do curl -sf http://{}/?readable >&2; done
        kill $!
        cat /tmp/capture",
        from.sample(),
        to.address,
        cluster.node("n2")?.address(),
    );
    let capture = cluster.node("n1")?.run(&script).await?;
    ensure!(capture.contains(".7072: UDP") && !capture.contains("confidential"), "{capture}");
    Ok(())
}
