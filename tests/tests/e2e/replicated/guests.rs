//! The package with real DRBD and Docker in two guests, and three databases under load.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::{Machine, guest::Guest, voters},
    postgres::PostgresConnection,
    wait,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::{interval, timeout},
};

use super::in_sync;
use crate::install::release::share_packages;

/// The guests are emulated.
const LIMIT: Duration = Duration::from_mins(15);
const STATEMENT_LIMIT: Duration = Duration::from_secs(20);
const SLOW_MASTERS: &str = "election-timeout = '4s'\nheartbeat-interval = '500ms'\nnode-down-after = '30s'";
const GUESTS: [(&str, u8); 2] = [("a", 8), ("b", 9)];
const STACK: &str = include_str!("databases.yaml");

struct Database {
    name: &'static str,
    port: u16,
    /// Its result ends with `ok` or `OK` if the database is intact.
    check: &'static str,
    acknowledged: Mutex<Vec<u32>>,
}

enum Connection {
    Postgres(PostgresConnection),
    /// To the database's command-line client, which exits at the first error.
    Lines(BufReader<TcpStream>),
}

impl Connection {
    /// Returns the last line of the result.
    async fn ask(&mut self, sql: &str) -> Result<String> {
        let stream = match self {
            Self::Postgres(connection) => return connection.ask(sql).await,
            Self::Lines(stream) => stream,
        };
        stream.write_all(format!("{sql}; SELECT 'end';\n").as_bytes()).await?;
        let (mut lines, mut last) = (stream.lines(), String::new());
        while let Some(line) = timeout(STATEMENT_LIMIT, lines.next_line()).await?? {
            if line == "end" {
                return Ok(last);
            }
            last = line;
        }
        anyhow::bail!("{sql}: {last}")
    }
}

impl Database {
    fn all() -> [Arc<Self>; 3] {
        let postgres = "CREATE EXTENSION IF NOT EXISTS amcheck; SELECT bt_index_check('orders_pkey', true); SELECT 'ok' \
            WHERE NOT EXISTS (SELECT FROM verify_heapam('orders'))";
        let all = [
            ("postgres", 5432, postgres),
            ("mariadb", 5433, "CHECK TABLE orders EXTENDED"),
            ("sqlite", 5434, "PRAGMA integrity_check"),
        ];
        all.map(|(name, port, check)| Arc::new(Self { name, port, check, acknowledged: Mutex::default() }))
    }

    /// Connects through whichever guest responds first.
    async fn connect(&self) -> Result<Connection> {
        let attempts = GUESTS.map(|(_, number)| {
            Box::pin(async move {
                let address = format!("10.0.0.{number}:{}", self.port);
                let mut connection = match self.name {
                    "postgres" => Connection::Postgres(PostgresConnection::open(&address).await?),
                    _ => Connection::Lines(BufReader::new(TcpStream::connect(address).await?)),
                };
                connection.ask("SELECT 1").await.map(|_| connection)
            })
        });
        Ok(timeout(STATEMENT_LIMIT / 4, futures_util::future::select_ok(attempts)).await??.0)
    }

    async fn ask(&self, sql: &str) -> Result<String> {
        wait::until(&format!("{} responds", self.name), LIMIT, async || {
            async { self.connect().await?.ask(sql).await }.await.map_err(|error| format!("{error:#}"))
        })
        .await
    }

    /// Never returns.
    async fn write(self: Arc<Self>) {
        let (mut numbers, mut pace) = (1.., interval(Duration::from_secs(1)));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            pace.tick().await;
            let Ok(mut connection) = self.connect().await else { continue };
            for number in numbers.by_ref() {
                if connection.ask(&format!("INSERT INTO orders VALUES ({number})")).await.is_err() {
                    break;
                }
                self.acknowledged.lock().push(number);
                pace.tick().await;
            }
        }
    }

    /// Waits for further writes, and checks that the database is intact and has all acknowledged ones.
    async fn audit(&self, since: Instant, fault: &str) -> Result<()> {
        let before = self.acknowledged.lock().len();
        let writes = async |more: usize| {
            let is_writing =
                async || wait::expect(self.acknowledged.lock().len() > before + more, String::new);
            wait::until(&format!("{} accepts writes", self.name), LIMIT, is_writing).await
        };
        writes(1).await?;
        let outage = since.elapsed();
        writes(10).await?;
        let numbers = Vec::from_iter(self.acknowledged.lock().iter().map(u32::to_string));
        let found =
            self.ask(&format!("SELECT count(*) FROM orders WHERE id IN ({})", numbers.join(","))).await?;
        ensure!(
            found == numbers.len().to_string(),
            "{fault}: {} has {found} of {} rows",
            self.name,
            numbers.len()
        );
        let verdict = self.ask(self.check).await?;
        ensure!(verdict.to_lowercase().ends_with("ok"), "{fault}: {} is damaged: {verdict}", self.name);
        println!("{fault}: {} accepts writes after {outage:.0?}, and has all {found} rows", self.name);
        Ok(())
    }
}

async fn join_guests(cluster: &Deployment, master: &Machine) -> Result<Vec<Guest>> {
    share_packages(&cluster.machines, "deb").await?;
    master
        .run("cd /mnt; tar -cf guest.tar skein_*_amd64.deb -C /opt/images postgres.tar databases.tar")
        .await?;
    let archive = cluster.directory().join("guest.tar");
    let guests = try_join_all(GUESTS.map(async |(name, number)| {
        let guest = Guest::start(&cluster.machines, name, number, &archive).await?;
        guest.run("docker load -i postgres.tar; docker load -i databases.tar; rm *.tar").await?;
        guest.run("apt-get install --yes ./skein_*.deb; rm *.deb").await?;
        guest.run(&format!("cat >>/etc/skein/master.toml <<END\n{SLOW_MASTERS}\nEND")).await.map(|_| guest)
    }))
    .await?;
    for guest in &guests {
        let join = cluster.skein(&["cluster", "join-token", "master"]).await?;
        guest.run(&format!("{} --timeout 10m; sync", join.trim())).await?;
    }
    voters(master, 3).await?;
    Ok(guests)
}

/// Retries, because a guest can be too slow for the check of the requirements.
async fn up(master: &Machine) -> Result<()> {
    wait::until("the deployment", LIMIT, async || {
        let output = master.output_within(LIMIT, "skein compose up -d --wait-timeout 0 2>&1").await;
        let output = output.map_err(|error| format!("{error:#}"))?;
        wait::expect(output.status.success(), || String::from_utf8_lossy(&output.stdout).into_owned())
    })
    .await
}

/// Waits until both copies are current, and returns the primary and the standby.
async fn roles<'a>(master: &Machine, guests: &'a [Guest]) -> Result<[&'a Guest; 2]> {
    let [primary, _] = in_sync(master, LIMIT).await?;
    let position = GUESTS.iter().position(|(name, _)| *name == primary).context("the primary")?;
    Ok([&guests[position], &guests[1 - position]])
}

pub async fn three_databases_keep_every_row_on_real_drbd() -> Result<()> {
    let cluster =
        Deployment::start(1, 0, &DeploymentSetup { master: SLOW_MASTERS, ..DeploymentSetup::default() })
            .await?;
    let master = &cluster.masters[0].machine;
    let guests = &join_guests(&cluster, master).await?;
    master.write("compose.yaml", STACK)?;
    up(master).await?;
    // Under load, a guest is too slow for the check of its free space.
    master.write("compose.yaml", STACK.replace("80M", "128M"))?;
    up(master).await?;
    let [primary, _] = roles(master, guests).await?;
    let has_grown = "test $(df -m --output=size /run/skein-storage/volumes/*/mount | tail -1) -gt 300";
    wait::until("the growth", LIMIT, async || {
        primary.run(has_grown).await.map_err(|error| format!("{error:#}"))
    })
    .await?;

    let databases = Database::all();
    for database in &databases {
        database.ask("CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY)").await?;
        tokio::spawn(Arc::clone(database).write());
    }
    let audit = async |fault: &str, since: Instant| {
        try_join_all(databases.iter().map(|database| database.audit(since, fault))).await.map(drop)
    };
    audit("no fault", Instant::now()).await?;
    // The image of PostgreSQL does not sync its configuration.
    primary.run("sync").await?;

    for (role, fault) in ["power loss of the primary", "power loss of the standby"].into_iter().enumerate() {
        let lost = roles(master, guests).await?[role];
        lost.power_off().await?;
        audit(fault, Instant::now()).await?;
        lost.boot().await?;
    }

    let [primary, standby] = roles(master, guests).await?;
    primary.unplug()?;
    audit("partition of the primary", Instant::now()).await?;
    primary.plug()?;
    ensure!(roles(master, guests).await?[0].name() == standby.name(), "the standby has not taken over");
    audit("end of the partition", Instant::now()).await?;

    let since = Instant::now();
    master.run(&format!("skein node drain --detach {}", standby.name())).await?;
    wait::until("the handover", LIMIT, async || {
        let [now, _] = roles(master, guests).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(now.name() == primary.name(), String::new)
    })
    .await?;
    audit("drain", since).await?;
    master.run(&format!("skein node activate {}", standby.name())).await?;

    primary.run("systemctl restart skein-agent skein-storage").await?;
    audit("restart of the agent and the helper", Instant::now()).await?;

    roles(master, guests).await?;
    tokio::try_join!(master.power_off(), try_join_all(guests.iter().map(Guest::power_off)))?;
    let since = Instant::now();
    tokio::try_join!(master.boot(), try_join_all(guests.iter().map(Guest::boot)))?;
    audit("power loss of all", since).await?;
    roles(master, guests).await?;
    cluster.machines.passed();
    Ok(())
}
