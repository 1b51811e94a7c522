//! A site on three machines, set up as the manual describes: a replicated web service, PostgreSQL with Patroni, and an
//! entry point. Clients keep writing while machines reboot or lose power. The tests print the outages that they saw.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    client::RetryingClient,
    http,
    machines::{Machine, MachineSet, form, join, manual::ManualPage, nodes_ready},
    tools,
    traffic::{OUTAGE_TIMEOUT, Traffic, TrafficShape},
    wait,
};

use super::reboots::readiness;

const LIMIT: Duration = Duration::from_mins(4);
const ROLLING_LIMIT: Duration = Duration::from_mins(12);
const ENTRY_POINT: &str = "operate/entry-point.md";
const POSTGRES: &str = "deploy/postgres-ha.md";
const SHARED_ADDRESS: &str = "10.0.0.100:80";
const FRONT: &str = r#"
services:
  web:
    image: skein-sample:v1
    environment: { UDP_PORT: "5353" }
    ports: ["8053:5353/udp"]
    deploy: { replicas: 3 }
    x-skein: { routes: [{ port: 8080 }] }
"#;

struct Site {
    machines: MachineSet,
    nodes: Vec<Machine>,
    /// Runs the CLI and the load balancer.
    outside: Machine,
    sent: Cell<u32>,
    acknowledged: RefCell<Vec<String>>,
}

impl Site {
    async fn start() -> Result<Self> {
        let machines = MachineSet::new()?;
        machines
            .provide("example", &Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/postgres-ha"))?;
        for package in ["haproxy", "keepalived"] {
            machines.provide(package, &tools::unpacked(package, "failover")?)?;
        }
        let nodes =
            try_join_all([("n1", 1), ("n2", 2), ("n3", 3)].map(|(name, at)| machines.add(name, at))).await?;
        let outside = machines.add("outside", 9).await?;
        try_join_all(nodes.iter().map(load_patroni)).await?;
        form(&nodes.iter().collect::<Vec<_>>()).await?;
        for node in &nodes {
            join(node, &nodes[0]).await?;
            ManualPage::open(ENTRY_POINT)?.follow("Enable the health check", node).await?;
        }
        outside.run(&nodes[0].run("skein user add anna --role admin").await?).await?;
        outside.write("front.yaml", FRONT)?;
        outside.run("mkdir /mnt/backup; cp /opt/example/* .; skein stack deploy -c front.yaml front").await?;
        ManualPage::open("operate/volume-backups.md")?.follow("Choose a backup location", &outside).await?;
        let site = Self { machines, nodes, outside, sent: Cell::default(), acknowledged: RefCell::default() };
        let mut page = ManualPage::open(POSTGRES)?;
        // `tests/setup.sh` has built the image, because test machines cannot download packages.
        page.next("Deploy")?;
        site.explained(page.follow("Deploy", &site.outside).await).await?;
        site.healthy().await?;
        Ok(site)
    }

    /// Prints the state of the database after a failure.
    async fn explained<T>(&self, result: Result<T>) -> Result<T> {
        if result.is_err() {
            let script = "set +e; skein node ls; skein stack ps pg; for s in etcd db web; do skein logs --tail 30 pg_$s; done 2>&1";
            eprintln!("{}", String::from_utf8_lossy(&self.outside.output(script).await?.stdout));
        }
        result
    }

    /// Waits until all members are ready and one is the synchronous standby.
    async fn healthy(&self) -> Result<()> {
        let script = "sleep 2; skein service ls; [ $(skein service ls | grep -c ' 3/3 ') = 4 ]
            skein exec pg_db.1 -- patronictl list | grep 'Sync Standby'";
        let check = async || self.outside.run(script).await.map(drop).map_err(|error| format!("{error:#}"));
        self.explained(wait::until("the site is healthy", LIMIT, check).await).await
    }

    /// The number of the service's replica on this node.
    async fn slot(&self, service: &str, node: &Machine) -> Result<u32> {
        let instances = RetryingClient::new([node.master().socket()]).instances(service).await?;
        instances.iter().find(|one| one.node_name == node.name()).map(|one| one.slot).context("no replica")
    }

    async fn role(&self, node: &Machine) -> Result<String> {
        let member = format!("db-{}", self.slot("pg_db", node).await?);
        let script = format!("skein exec pg_db.1 -- patronictl list -f tsv | grep {member} | cut -f 4");
        Ok(self.outside.run(&script).await?.trim().to_owned())
    }

    async fn write(&self, address: &str) -> Result<String> {
        let note = format!("note {}", self.sent.replace(self.sent.get() + 1));
        http::post(address, "/notes", &note).await.inspect(|_| self.acknowledged.borrow_mut().push(note))
    }

    async fn accepts_writes(&self, address: &str) -> Result<()> {
        let write = async || self.write(address).await.map(drop).map_err(|error| format!("{error:#}"));
        wait::until("a write succeeds", LIMIT, write).await
    }

    /// Reads and writes through `address` during `event`, and then checks every acknowledged row.
    async fn under_load(
        &self,
        name: &str,
        address: &str,
        event: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        self.accepts_writes(address).await?;
        let is_over = Cell::new(false);
        let (result, pages, writes) = tokio::join!(
            async {
                let result = event.await;
                is_over.set(true);
                result
            },
            longest_gap(&is_over, async || http::get(address, "/").await),
            longest_gap(&is_over, async || self.write(address).await),
        );
        self.explained(result).await?;
        let rows = self.acknowledged.borrow().len();
        eprintln!("{name}: no page for {pages:.1?}, no write for {writes:.1?}; {rows} rows so far");
        ensure!(
            pages < Duration::from_secs(15) && writes < Duration::from_secs(90),
            "the outage is too long"
        );
        self.check_rows(address).await
    }

    async fn check_rows(&self, address: &str) -> Result<()> {
        let read = async || http::get(address, "/notes").await.map_err(|error| format!("{error:#}"));
        let stored = wait::until("the notes can be read", LIMIT, read).await?;
        let stored: BTreeSet<_> = stored.lines().collect();
        let mut lost = self.acknowledged.borrow().clone();
        lost.retain(|note| !stored.contains(note.as_str()));
        ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        Ok(())
    }

    /// Moves the shared address to the node, which is the worst case for its loss.
    async fn give_address_to(&self, holder: &Machine) -> Result<()> {
        let others = || self.nodes.iter().filter(|node| node.name() != holder.name());
        try_join_all(others().map(|node| node.run("systemctl stop keepalived"))).await?;
        holds_address(holder, true).await?;
        try_join_all(others().map(|node| node.run("systemctl start keepalived; sleep 4"))).await?;
        holds_address(holder, true).await
    }

    async fn cut_power(&self, node: &Machine) -> Result<()> {
        wait::let_pass(Duration::from_secs(3)).await;
        node.power_off().await?;
        self.accepts_writes(SHARED_ADDRESS).await?;
        wait::let_pass(Duration::from_secs(10)).await;
        node.boot().await?;
        try_join_all(self.nodes.iter().map(|node| node.run("systemctl start skein-master"))).await?;
        readiness(node, true).await?;
        nodes_ready(node, &["n1", "n2", "n3"]).await?;
        self.healthy().await
    }
}

async fn load_patroni(node: &Machine) -> Result<String> {
    node.load_images("patroni").await?;
    node.run("docker tag skein-patroni:v1 patroni:15").await
}

async fn holds_address(node: &Machine, holds: bool) -> Result<()> {
    wait::until(
        &format!("{} holds the shared address: {holds}", node.name()),
        Duration::from_secs(30),
        async || {
            let addresses =
                node.run("ip -brief address show eth0").await.map_err(|error| error.to_string())?;
            wait::expect(addresses.contains("10.0.0.100") == holds, || addresses.clone())
        },
    )
    .await
}

/// The longest time without a successful request.
async fn longest_gap(is_over: &Cell<bool>, request: impl AsyncFn() -> Result<String>) -> Duration {
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    while !is_over.get() {
        let has_succeeded = request().await.is_ok();
        longest = longest.max(last.elapsed());
        if has_succeeded {
            last = Instant::now();
        }
        wait::let_pass(Duration::from_millis(200)).await;
    }
    longest
}

pub async fn a_rolling_reboot_behind_haproxy_loses_nothing() -> Result<()> {
    let site = Site::start().await?;
    let (outside, address) = (&site.outside, format!("{}:80", site.outside.address()));
    outside
        .run("dpkg --install /opt/haproxy/*.deb; skein cluster config --set maintenance.settle_time=10s")
        .await?;
    ManualPage::open(ENTRY_POINT)?.follow("A load balancer", outside).await?;
    let mut page = ManualPage::open("operate/reboots.md")?;
    page.follow("Reboot after updates", outside).await?;
    let shape = TrafficShape { kept: 3, per_second: 15, fresh_per_second: 10 };
    let traffic = Traffic::start_with_timeout(std::slice::from_ref(&address), shape, OUTAGE_TIMEOUT);

    let command = async {
        let output = outside.output_within(ROLLING_LIMIT, &page.next("Rolling reboots")?.text).await?;
        eprintln!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "skein node reboot failed");
        Ok(())
    };
    let firmware = try_join_all(site.nodes.iter().map(async |node| {
        node.shuts_down(ROLLING_LIMIT).await?;
        ensure!(site.nodes.iter().filter(|node| node.is_on()).count() == 2, "two machines are down");
        node.boot().await
    }));
    site.under_load("rolling reboot", &address, async { tokio::try_join!(command, firmware).map(drop) })
        .await?;
    eprintln!("{:?}", traffic.counts());

    outside.run("skein rebalance").await?;
    site.nodes[0].run("systemctl restart skein-agent").await?;
    let name = format!("plain reboot of the {}", site.role(&site.nodes[1]).await?);
    let reboot = async {
        site.nodes[1].reboot().await?;
        site.healthy().await
    };
    site.under_load(&name, &address, reboot).await?;
    let counts = traffic.stop().await;
    eprintln!("{counts:?}");
    ensure!(counts.failed == 0 && counts.answered > 1_000, "requests were lost");
    site.machines.passed();
    page.finish()
}

pub async fn power_losses_behind_keepalived_lose_no_row() -> Result<()> {
    let site = Site::start().await?;
    for node in &site.nodes {
        node.run("dpkg --install /opt/keepalived/*.deb").await?;
        let recipe = ManualPage::open(ENTRY_POINT)?.next("keepalived")?;
        recipe.replace(&format!("{}\n", node.address()), "10.0.0.1\n").run(node).await?;
        node.run("sync -f /").await?;
    }
    for node in &site.nodes {
        site.give_address_to(node).await?;
        let name = format!("power loss of the {}", site.role(node).await?);
        site.under_load(&name, SHARED_ADDRESS, site.cut_power(node)).await?;
    }

    let roles = try_join_all(site.nodes.iter().map(|node| site.role(node))).await?;
    let primary = &site.nodes[roles.iter().position(|role| role == "Leader").context("no primary")?];
    site.give_address_to(primary).await?;
    try_join_all(site.nodes.iter().map(|node| node.run("systemctl stop skein-master"))).await?;
    site.under_load("power loss of the Leader without masters", SHARED_ADDRESS, site.cut_power(primary))
        .await?;

    // A connected socket accepts the reply only from the shared address.
    site.outside.run("exec 3<>/dev/udp/10.0.0.100/8053; echo hello >&3; timeout 5 head -c 1 <&3").await?;
    site.give_address_to(primary).await?;
    site.outside.run(&format!("skein node drain {} --traffic --detach", primary.name())).await?;
    holds_address(primary, false).await?;
    site.outside.run(&format!("skein node activate {}", primary.name())).await?;
    readiness(primary, true).await?;
    site.machines.passed();
    Ok(())
}

pub async fn postgres_replaces_a_member_and_restores_into_an_empty_stack() -> Result<()> {
    let site = Site::start().await?;
    let (outside, lost, address) = (&site.outside, &site.nodes[2], "10.0.0.1:80");
    site.accepts_writes(address).await?;
    let (etcd, db) = (site.slot("pg_etcd", lost).await?, site.slot("pg_db", lost).await?);
    let mut page = ManualPage::section(POSTGRES, "Replace a lost machine")?;
    page.replace("pg_etcd.1", &format!("pg_etcd.{}", etcd % 3 + 1));
    page.replace("etcd-3", &format!("etcd-{etcd}"));
    page.replace("pg_db.3", &format!("pg_db.{db}"));
    lost.power_off().await?;
    let spare = site.machines.add("n4", 4).await?;
    load_patroni(&spare).await?;
    join(&spare, &site.nodes[0]).await?;
    page.follow("Replace a lost machine", outside).await?;
    site.healthy().await?;
    page.follow("Replace a lost machine", outside).await?;
    page.finish()?;

    let mut page = ManualPage::section(POSTGRES, "Back up and restore")?;
    page.follow("Back up and restore", outside).await?;
    site.check_rows(address).await?;
    outside.run("skein stack rm pg").await?;
    for node in [&site.nodes[0], &site.nodes[1], &spare] {
        node.run("until docker volume rm $(docker volume ls -q | grep ^pg_); do sleep 1; done").await?;
    }
    site.explained(
        outside
            .run("COMPOSE_PROFILES=proxy skein stack deploy --accept-storage-change -c compose.yaml pg")
            .await,
    )
    .await?;
    site.healthy().await?;
    ensure!(site.check_rows(address).await.is_err(), "the stack is not empty");
    page.follow("Back up and restore", outside).await?;
    site.check_rows(address).await?;
    let insert =
        "PGPASSWORD=$(cat /run/secrets/db_password) psql -h primary -c \"INSERT INTO notes VALUES (1)\"";
    outside.run(&format!("skein exec pg_db.1 -- sh -c '{insert}'")).await?;
    site.machines.passed();
    page.finish()
}
