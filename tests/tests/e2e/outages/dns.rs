//! A site whose records in BIND follow the nodes, through the loss of each server and a rolling reboot.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use skein_tests::{
    http,
    machines::{Machine, MachineSet, nodes_ready, voters},
    wait,
};
use tokio::time::{sleep, timeout};

use crate::install::{
    over_ssh::share_packages,
    setup::{fails, shows},
};

const TTL: Duration = Duration::from_secs(3);
const RECOVERY: Duration = Duration::from_secs(10);
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
const LIMIT: Duration = Duration::from_mins(5);
/// Without their scripts, which would start a name server on every machine.
const UNPACK: &str = "for package in /mnt/bind/*.deb; do dpkg-deb --fsys-tarfile $package | tar -x --keep-directory-symlink -C /; done";
const NAME_SERVER: &str = r#"
mkdir -p /srv/zone; cd /srv/zone
tsig-keygen skein | tee key >/mnt/key; tsig-keygen skein >/mnt/wrong-key
printf '%s\n' '$TTL 300' '@ SOA ns admin 1 1h 1h 1d 1h' '@ NS ns' 'ns A 10.0.0.9' 'shop A 10.0.0.1' 'shop TXT kept' >zone
echo 'include "/srv/zone/key"; options { directory "/srv/zone"; recursion no; dnssec-validation no; }; controls {};
zone "example" { type primary; file "zone"; update-policy { grant skein name shop.example A AAAA; }; };' >named.conf
systemd-run --unit named-test /usr/sbin/named -g -n 1 -c /srv/zone/named.conf"#;
const DEPLOY: &str = "skein stack deploy --wait-monitor 0s -c - shop <<'END'
services:
  web:
    image: skein-sample:v1
    deploy: { replicas: 3 }
    x-skein: { routes: [{ port: 8080 }, { host: shop.example, port: 8080 }] }
END";
const SET: &str = "skein cluster entry-point set rfc2136 shop.example --option server=10.0.0.9 --ttl 3";
const RESOLVE: &str = "dig +short @127.0.0.1 shop.example";

/// The client's requests.
#[derive(Default)]
struct Visits {
    last_sent: Option<Instant>,
    /// When each request without a result was sent.
    pending: Vec<Instant>,
    /// When each failed request was sent, and why it failed.
    failures: Vec<(Instant, String)>,
}

type SharedVisits = Arc<Mutex<Visits>>;

/// Keeps each answer for the TTL, and uses all of its addresses, because a client may choose any.
async fn visit(name_server: &Machine, visits: &SharedVisits) -> Result<()> {
    loop {
        let (expiry, answer) = (Instant::now() + TTL, name_server.run(RESOLVE).await?);
        ensure!(!answer.is_empty(), "the name has no address");
        while Instant::now() < expiry {
            for address in answer.lines() {
                let (address, visits, sent) = (format!("{address}:80"), visits.clone(), Instant::now());
                visits.lock().pending.push(sent);
                visits.lock().last_sent = Some(sent);
                tokio::spawn(async move {
                    let response = timeout(REQUEST_LIMIT, http::get(&address, "/")).await;
                    let mut visits = visits.lock();
                    visits.pending.retain(|other| *other != sent);
                    if !matches!(&response, Ok(Ok(_))) {
                        visits.failures.push((sent, format!("{address}: {response:?}")));
                    }
                });
            }
            sleep(Duration::from_millis(100)).await; // polls: the site
        }
    }
}

/// Waits for the results of all requests that the client sends until `end`, and takes the failures so far.
async fn failures_until(visits: &SharedVisits, end: Instant) -> Result<Vec<(Instant, String)>> {
    wait::until("the client's requests have results", LIMIT, async || {
        let Visits { last_sent, pending, failures } = &mut *visits.lock();
        let is_complete = *last_sent > Some(end) && pending.iter().all(|sent| *sent > end);
        wait::expect(is_complete, || format!("{} are pending", pending.len()))?;
        Ok(std::mem::take(failures))
    })
    .await
}

async fn loses_nothing(visits: &SharedVisits, cause: &str, period: Duration) -> Result<()> {
    let failures = failures_until(visits, Instant::now() + period).await?;
    ensure!(failures.is_empty(), "{cause} lost requests: {failures:?}");
    Ok(())
}

async fn resolves_to(name_server: &Machine, count: usize) -> Result<()> {
    wait::until(&format!("the name has {count} addresses"), LIMIT, async || {
        let answer = name_server.run(RESOLVE).await.map_err(|error| error.to_string())?;
        wait::expect(answer.lines().count() == count, || answer.clone())
    })
    .await
}

async fn start_site(machines: &MachineSet) -> Result<(Machine, [Machine; 3])> {
    share_packages(machines, "bind")?;
    let name_server = machines.add_without_skein("ns", 9).await?;
    name_server.run(&format!("{UNPACK}; {NAME_SERVER}")).await?;
    let add = async |name, number| {
        let server = machines.add(name, number).await?;
        server.load_images("sample").await?;
        server.run(&format!("{UNPACK}; echo 10.0.0.1 shop.example >>/etc/hosts; sync")).await.map(|_| server)
    };
    let servers: [Machine; 3] = tokio::try_join!(add("a", 1), add("b", 2), add("c", 3))?.into();
    let commands = servers[0].run("skein init").await?;
    for server in &servers[1..] {
        server
            .run(commands.lines().find(|line| line.contains("skein join")).context("no join command")?)
            .await?;
    }
    servers[0].run(DEPLOY).await?;
    Ok((name_server, servers))
}

async fn configure(name_server: &Machine, server: &Machine) -> Result<()> {
    shows(server, "skein doctor", "shop.example resolves only to a").await?;
    shows(server, "skein explain availability shop --node a", "resolves only to this node").await?;
    fails(server, &format!("{SET} --secret-file /mnt/key"), "no ready node has a public address").await?;
    fails(server, &format!("{SET} --private --secret-file /mnt/wrong-key"), "settings stay as they were")
        .await?;
    server.run(&format!("{SET} --private --secret-file /mnt/key")).await?;
    resolves_to(name_server, 3).await?;
    shows(name_server, &format!("{RESOLVE} TXT"), "kept").await?;
    shows(server, "skein doctor", "follows the ready nodes").await?;
    server
        .run("skein cluster config --set traffic.leave_delay=1s --set maintenance.settle_time=1s")
        .await
        .map(drop)
}

async fn lose_each(name_server: &Machine, servers: &[Machine; 3], visits: &SharedVisits) -> Result<()> {
    for (index, server) in servers.iter().enumerate() {
        let other = &servers[(index + 1) % 3];
        // The loss of the leader is the slowest case.
        let leader = if index == 1 { other } else { server };
        other.run(&format!("skein cluster transfer-leadership {}", leader.name())).await?;
        // A new leader gives the nodes time to connect, so it would notice the loss later.
        loses_nothing(visits, "a change of the leader", RECOVERY).await?;
        let lost_at = Instant::now();
        server.power_off().await?;
        resolves_to(name_server, 2).await?;
        let withdrawal = lost_at.elapsed();
        // Beyond the limit for as long as the client keeps an answer, so that late failures show.
        let failed = failures_until(visits, lost_at + RECOVERY + 2 * TTL).await?;
        let (sent, last) = failed.into_iter().max().context("the client did not notice the loss")?;
        let outage = sent.duration_since(lost_at);
        println!(
            "{}, leader {}: withdrawn after {withdrawal:.1?}, served after {outage:.1?}",
            server.name(),
            leader.name()
        );
        ensure!(outage < RECOVERY + TTL, "{last}");
        server.boot().await?;
        resolves_to(name_server, 3).await?;
        voters(other, 3).await?;
        nodes_ready(other, &["a", "b", "c"]).await?;
        loses_nothing(visits, "a returning node", TTL).await?;
    }
    Ok(())
}

async fn reboot_all(name_server: &Machine, servers: &[Machine; 3]) -> Result<()> {
    servers[0].run("skein node reboot --all --detach").await?;
    let reboot = async |server: &Machine| {
        server.shuts_down(2 * LIMIT).await?;
        server.boot().await
    };
    try_join_all(servers.iter().map(reboot)).await?;
    resolves_to(name_server, 3).await
}

pub async fn visitors_follow_the_nodes_through_losses_and_reboots() -> Result<()> {
    let machines = MachineSet::new()?;
    machines.prioritize()?;
    let (name_server, servers) = &start_site(&machines).await?;
    configure(name_server, &servers[0]).await?;
    let visits = SharedVisits::default();
    let story = async {
        reboot_all(name_server, servers).await?;
        loses_nothing(&visits, "a rolling reboot", 2 * TTL).await?;
        lose_each(name_server, servers, &visits).await
    };
    tokio::select! {
        result = visit(name_server, &visits) => result?,
        result = story => result?,
    }
    name_server.run("systemctl stop named-test").await?;
    shows(&servers[0], "skein doctor", "the provider of shop.example fails").await?;
    fails(&servers[0], "skein node drain b --traffic --wait-timeout 2s", "provider, which fails").await?;
    servers[0].run("skein node label c io.skein.public-address=none").await?;
    shows(&servers[0], "skein cluster entry-point status", "=none gives no usable address").await?;
    fails(&servers[0], "skein node retire a --dry-run", "the only ready node").await?;
    shows(&servers[0], "skein node drain a --traffic --wait-timeout 1s", "visitors still go to a").await?;
    machines.passed();
    Ok(())
}
