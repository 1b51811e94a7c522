//! Upgrades an application of Debian's Django, Celery, PostgreSQL and Redis under load.
//!
//! Invariant tested: no request fails, and every task, migration and seed runs exactly once. The evidence is the
//! application's table `runs`.

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    machines::Machine,
    traffic::{Traffic, TrafficShape},
    wait,
};

use super::{LIMIT, log_in};

pub const FIRST_RELEASE: [(&str, &str); 7] = [
    ("compose.yaml", include_str!("django/compose.yaml")),
    ("shop/__init__.py", ""),
    ("shop/app.py", include_str!("django/app.py")),
    ("shop/entrypoint.sh", include_str!("django/entrypoint.sh")),
    ("shop/settings.py", include_str!("django/settings.py")),
    ("shop/migrations/__init__.py", ""),
    ("shop/migrations/0001_initial.py", include_str!("django/0001_initial.py")),
];
/// Three orders per second keep the worker's two processes busy most of the time.
const LOAD: TrafficShape = TrafficShape { kept: 2, per_second: 4, fresh_per_second: 2 };

struct ShopCheckout {
    laptop: Machine,
    skein: &'static str,
}

impl ShopCheckout {
    async fn create(cluster: &Deployment) -> Result<Self> {
        let skein = log_in(cluster, &["--role", "operator"]).await?;
        let laptop = cluster.machines.add("laptop", 9).await?;
        laptop.load_images("django").await?;
        laptop.run("mkdir -p shop/shop/migrations").await?;
        for (path, content) in FIRST_RELEASE {
            laptop.write(&format!("shop/{path}"), content)?;
        }
        Ok(Self { laptop, skein })
    }

    async fn compose(&self, arguments: &str) -> Result<String> {
        let script = format!("cd shop && {} compose {arguments}", self.skein);
        let output = self.laptop.output_within(LIMIT, &script).await?;
        ensure!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn wait_for_rows(&self, query: &str, expected: &str) -> Result<()> {
        wait::until(&format!("{query} returns {expected:?}"), LIMIT, async || {
            let rows = self.compose(&format!("exec -T db psql -h db -Atc \"{query}\"")).await;
            let rows = rows.map_err(|error| format!("{error:#}"))?;
            wait::expect(rows.trim() == expected, || rows.clone())
        })
        .await
    }

    async fn wait_for_orders_and_shipments(&self, release: u8) -> Result<()> {
        for kind in ["order", "shipment"] {
            let query =
                format!("SELECT count(*) >= 20 FROM runs WHERE kind = '{kind}' AND release = {release}");
            self.wait_for_rows(&query, "t").await?;
        }
        Ok(())
    }
}

pub async fn an_upgrade_under_load_runs_no_task_or_migration_twice() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let shop = ShopCheckout::create(&cluster).await?;
    for command in ["build", "run --rm web migrate", "up seed", "up -d"] {
        shop.compose(command).await?;
    }
    let traffic = Traffic::start(&cluster.published(8000).await?, LOAD);
    shop.wait_for_orders_and_shipments(1).await?;

    shop.laptop.write("shop/shop/migrations/0002_note.py", include_str!("django/0002_note.py"))?;
    shop.laptop.run("echo 'RELEASE = 2' >>shop/shop/settings.py").await?;
    shop.compose("build").await?;
    shop.compose("run --rm web migrate").await?;
    // The migration used the new image, while the services still run the old one.
    shop.wait_for_rows("SELECT kind FROM runs WHERE release = 2", "migration").await?;
    shop.compose("up -d").await?;
    shop.wait_for_orders_and_shipments(2).await?;
    let requests = traffic.stop().await;

    let irregular_orders = "SELECT name, array_agg(kind) FROM runs WHERE kind NOT IN ('migration', 'seed') \
        GROUP BY name HAVING array_agg(kind ORDER BY kind) <> '{order,shipment,task}'";
    shop.wait_for_rows(irregular_orders, "").await?;
    let one_shots = "SELECT name FROM runs WHERE kind IN ('migration', 'seed') ORDER BY name";
    shop.wait_for_rows(one_shots, "catalog\ninitial\nnote").await?;
    ensure!(requests.failed == 0, "{requests:?}");
    shop.compose("down --volumes").await?;
    cluster.machines.passed();
    Ok(())
}

const HEALTH_CHECK: &str = r#"
services:
  web:
    healthcheck:
      test: [CMD, python3, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/health')"]
      interval: 5s
      start_period: 2m
    deploy: { update_config: { monitor: 20s } }
"#;

pub async fn a_release_with_a_missing_column_is_rolled_back() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let shop = ShopCheckout::create(&cluster).await?;
    shop.laptop.write("shop/compose.override.yaml", HEALTH_CHECK)?;
    shop.laptop.run("echo 'x-skein: { availability: high }' >>shop/compose.yaml").await?;
    for command in ["build web", "run --rm web migrate", "up -d web"] {
        shop.compose(command).await?;
    }
    let addresses = cluster.published(8000).await?;
    let traffic = Traffic::start(&addresses, TrafficShape { kept: 0, per_second: 0, fresh_per_second: 20 });
    wait::until("the first release has served", LIMIT, async || {
        let requests = traffic.counts();
        wait::expect(requests.answered >= 100, || format!("{requests:?}"))
    })
    .await?;

    // The release reads a column, but lacks the migration that adds it.
    let view = r#"urlpatterns[0] = path("", lambda _: connection.cursor().execute("SELECT note FROM runs") or index(_))"#;
    shop.laptop.write("shop/shop/app.py", format!("{}{view}\n", include_str!("django/app.py")))?;
    shop.laptop.run("echo 'RELEASE = 2' >>shop/shop/settings.py").await?;
    let failure = shop.compose("up --build --wait web").await.err().map(|error| format!("{error:#}"));
    let failure = failure.unwrap_or_default();
    ensure!(failure.contains("requests failed; the previous version: "), "{failure}");
    ensure!(traffic.stop().await.failed >= 10);
    for _ in 0..10 {
        let page = http::get(&addresses[0], "/").await?;
        ensure!(page.ends_with('1'), "{page}");
    }
    shop.compose("down --volumes").await?;
    cluster.machines.passed();
    Ok(())
}

const MIGRATION_SERVICE: &str = "  migrate: { <<: *app, command: migrate, restart: 'no' }\n  seed:\n";
const AFTER_MIGRATION: &str =
    "services: { web: { depends_on: { migrate: { condition: service_completed_successfully } } } }";
const SECOND_MIGRATION: &str = "shop/shop/migrations/0002_note.py";

pub async fn a_rehearsal_stops_a_migration_that_fails_on_real_rows() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let shop = ShopCheckout::create(&cluster).await?;
    shop.laptop.write("shop/compose.yaml", FIRST_RELEASE[0].1.replace("  seed:\n", MIGRATION_SERVICE))?;
    shop.laptop.write("shop/compose.override.yaml", AFTER_MIGRATION)?;
    shop.compose("up -d web").await?;
    let addresses = cluster.published(8000).await?;
    let traffic = Traffic::start(&addresses, LOAD);
    shop.wait_for_rows("SELECT count(*) > 1 FROM runs WHERE kind = 'order'", "t").await?;
    let before = cluster.containers().await?;

    // In an empty database, the two rows that the migrations add are unique.
    let good = include_str!("django/0002_note.py");
    let bad = good.replace("ALTER TABLE runs ADD note text", "CREATE UNIQUE INDEX ON runs (kind, release)");
    shop.laptop.write(SECOND_MIGRATION, bad)?;
    shop.laptop.run("echo 'RELEASE = 2' >>shop/shop/settings.py").await?;
    let failure = shop.compose("up -d --build --rehearse --keep-failed web").await.err();
    let failure = failure.map(|error| format!("{error:#}")).unwrap_or_default();
    println!("{failure}");
    ensure!(failure.contains("the rehearsal failed") && failure.contains("is duplicated"), "no failing log");
    cluster.check_untouched(&before).await?;
    let notes = "SELECT count(*) FROM runs WHERE name = 'note'";
    ensure!(shop.compose(&format!("exec -T db psql -h db -Atc \"{notes}\"")).await?.trim() == "0");
    let kept = cluster.skein(&["exec", "shop-rehearsal_db", "--", "psql", "-h", "db", "-Atc", notes]).await?;
    ensure!(kept.trim() == "1", "the copy has {kept} rows of the migration");
    cluster.skein(&["stack", "rm", "shop-rehearsal"]).await?;
    ensure!(traffic.counts().failed == 0, "during the rehearsal: {:?}", traffic.counts());

    shop.laptop.write(SECOND_MIGRATION, good)?;
    shop.compose("up -d --build --rehearse web").await?;
    shop.wait_for_rows("SELECT count(*) > 0 FROM runs WHERE kind = 'order' AND release = 2", "t").await?;
    let requests = traffic.stop().await;
    shop.wait_for_rows(notes, "1").await?;
    ensure!(requests.failed == 0, "{requests:?}");
    wait::until("no volume of a copy remains", LIMIT, async || {
        let volumes = cluster.skein(&["volume", "ls", "-q"]).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(!volumes.contains("rehearsal"), || volumes.clone())
    })
    .await?;
    cluster.machines.passed();
    Ok(())
}
