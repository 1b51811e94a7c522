//! Tests that the flags of `skein compose` have their effect, with the real CLI and in-memory engines.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_agent_core::container::ContainerHealth;
use skein_tests::{cluster::InProcessCluster, process, wait};
use tempfile::TempDir;

/// The project `shop`, in a directory of another name.
struct Shop {
    cluster: InProcessCluster,
    directory: TempDir,
}

impl Shop {
    async fn up(services: &str) -> Result<Self> {
        let (cluster, directory) = (InProcessCluster::start(1, 1).await?, tempfile::tempdir()?);
        let shop = Self { cluster, directory };
        fs::write(shop.directory.path().join(".env"), "COMPOSE_PROJECT_NAME=shop")?;
        shop.write(services)?;
        shop.succeeds("compose up -d").await?;
        Ok(shop)
    }

    fn write(&self, services: &str) -> Result<()> {
        Ok(fs::write(self.directory.path().join("compose.yaml"), format!("services: {{ {services} }}"))?)
    }

    /// Returns the output, or the errors if the command fails.
    async fn run(&self, line: &str) -> Result<Result<String, String>> {
        let (words, master) = (Vec::from_iter(line.split(' ')), self.cluster.api_address(0));
        let output =
            process::run("skein", &words, &[("SKEIN_MASTERS", &master)], self.directory.path()).await?;
        Ok(if output.status.success() {
            Ok(String::from_utf8(output.stdout)?)
        } else {
            Err(String::from_utf8(output.stderr)?)
        })
    }

    async fn succeeds(&self, line: &str) -> Result<String> {
        self.run(line).await?.map_err(|errors| anyhow::anyhow!("{line}: {errors}"))
    }

    async fn fails(&self, line: &str, text: &str) -> Result<()> {
        let result = self.run(line).await?;
        ensure!(result.as_ref().is_err_and(|errors| errors.contains(text)), "{line}: {result:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_stops_only_services_whose_containers_change() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1', scale: 2 }, web: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, web: { image: 'a:2' }, new: { image: 'a:1' }")?;
    shop.succeeds("compose create").await?;
    shop.cluster.containers_running(1).await?;
    assert_eq!(shop.succeeds("compose ps --services --status running").await?, "db\n");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_recreate_still_removes_orphans_and_waits() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }, old: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:2' }")?;
    shop.succeeds("compose up -d --no-recreate --remove-orphans").await?;
    assert_eq!(shop.succeeds("compose ps --format {{.Service}}={{.Image}}").await?, "db=a:1\n");
    assert!(shop.succeeds("stack export shop").await?.contains("a:1"));

    let health = ContainerHealth::Unhealthy { output: "migrating".to_owned() };
    shop.cluster.engine("n1")?.set_faults(|faults| faults.health = Some(health));
    shop.fails("compose up -d --wait-timeout 3", "shop_db").await?;
    shop.fails("compose up --no-recreate --wait --wait-timeout 1", "shop_db").await?;
    wait_for_health(&shop, "unhealthy").await?;
    shop.cluster.stop().await
}

async fn wait_for_health(shop: &Shop, health: &str) -> Result<()> {
    wait::until("ps shows the health", Duration::from_secs(30), async || {
        let shown =
            shop.succeeds("compose ps --format {{.Health}}").await.map_err(|error| error.to_string())?;
        wait::expect(shown.lines().any(|line| line == health), || shown.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaling_an_autoscaled_service_is_rejected() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1', x-skein: { autoscale: { min: 1, max: 5 } } }").await?;
    shop.fails("compose scale web=3", "skein service scale shop_web=3").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_does_not_copy_a_project_that_a_variable_has_named() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.fails("apply -f compose.yaml", "--name shop").await?;
    assert_eq!(shop.succeeds("apply -f compose.yaml --name shop").await?, "shop_db unchanged\n");
    shop.cluster.stop().await
}
