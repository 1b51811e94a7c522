//! Tests that commands end on what the containers do.

use std::{fs, process::Output, time::Duration};

use anyhow::{Result, ensure};
use skein_agent_core::container::ContainerHealth;
use skein_common::InstanceId;
use skein_tests::{process::TestProcess, wait};

use super::Shop;

const LIMIT: Duration = Duration::from_secs(60);

impl Shop {
    /// Waits until a container of the service runs.
    pub(super) async fn running(&self, key: &str) -> Result<InstanceId> {
        let (engine, name) = (self.cluster.engine("n1")?, format!("shop_{key}"));
        wait::until(&format!("{key} runs"), LIMIT, async || {
            let mut running = engine.containers().into_iter().filter(|one| one.status.is_running());
            let found = running.find(|one| one.identity.service_name == name);
            found.map(|one| one.identity.instance).ok_or_else(|| "no container".to_owned())
        })
        .await
    }

    /// Starts the command, and waits until a service is ready.
    async fn attached(&self, command: &str) -> Result<TestProcess> {
        let (master, directory) = (self.cluster.api_address(0), self.directory.path());
        let line = format!("-m {master} compose --project-directory {} {command}", directory.display());
        let mut up = TestProcess::new("up", "skein", line.split(' ').map(Into::into).collect(), directory)?;
        up.start()?;
        wait::until("up is attached", LIMIT, async || {
            wait::expect(up.output().contains("1/1 ready"), || up.tail())
        })
        .await?;
        Ok(up)
    }

    /// Lets the service print these lines and exit while the command is running.
    pub(super) async fn with_exit(
        &self,
        command: impl Future<Output = Result<Output>>,
        key: &str,
        lines: usize,
        code: i64,
    ) -> Result<Output> {
        let exit = async {
            let (instance, engine) = (self.running(key).await?, self.cluster.engine("n1")?);
            ensure!((1..=lines).all(|number| engine.write_log_line(instance, &format!("line {number}"))));
            ensure!(engine.exit(instance, code));
            Ok(())
        };
        Ok(tokio::try_join!(command, exit)?.0)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_shows_a_long_log_to_its_end() -> Result<()> {
    const LINES: usize = 20_000;
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, tests: { image: 'a:1' }")?;
    let output = shop.with_exit(shop.output("compose up tests"), "tests", LINES, 0).await?;
    let (lines, errors) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    ensure!(output.status.success() && errors.ends_with("shop_tests.1 exited with code 0\n"), "{errors}");
    assert_eq!(lines.matches("| line ").count(), LINES);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_exit_code_is_that_of_the_stopped_container() -> Result<()> {
    let shop = Shop::up("tests: { image: 'a:1' }").await?;
    shop.write("tests: { image: 'a:1' }, db: { image: 'a:1' }")?;
    // The container ignores the stop signal, and is killed.
    shop.cluster.engine("n1")?.set_faults(|faults| faults.latency.stop = LIMIT);
    let output = shop.with_exit(shop.output("compose up -t 1 --exit-code-from tests"), "db", 0, 3).await?;
    assert_eq!(output.status.code(), Some(137), "{output:?}");

    // The code of the container that exits first does not count.
    let engine = shop.cluster.engine("n1")?;
    for code in [3, 0] {
        engine.set_faults(|faults| faults.latency.stop = LIMIT);
        let exit = async {
            let (tests, db) = (shop.running("tests").await?, shop.running("db").await?);
            let stops = engine.calls().stop;
            ensure!(engine.exit(db, code));
            wait::until("a stop", LIMIT, async || wait::expect(engine.calls().stop > stops, String::new))
                .await?;
            ensure!(engine.exit(tests, 0));
            engine.set_faults(|faults| faults.latency.stop = Duration::ZERO);
            Ok(())
        };
        let (output, ()) = tokio::try_join!(shop.output("compose up -t 5 --exit-code-from tests"), exit)?;
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_up_ends_after_the_last_replica() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, many: { image: 'a:1', scale: 4 }")?;
    shop.cluster.engine("n1")?.set_faults(|faults| faults.exit_after = Some((Duration::from_millis(100), 0)));
    for _ in 0..4 {
        let output = shop.output("compose up many").await?;
        let exits = String::from_utf8_lossy(&output.stderr).matches("exited with code 0").count();
        ensure!(output.status.success() && exits == 4, "{output:?}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tests_that_end_their_server_and_then_exit_have_passed() -> Result<()> {
    let shop =
        Shop::up("app: { image: 'a:1', restart: 'no' }, tests: { image: 'a:1', restart: 'no' }").await?;
    let mut up = shop.attached("up --exit-code-from tests").await?;
    // Both exits fall between two of the command's looks at the cluster.
    up.signal("STOP")?;
    for key in ["app", "tests"] {
        ensure!(shop.cluster.engine("n1")?.exit(shop.running(key).await?, 0));
        wait::until("the masters know the exit", LIMIT, async || {
            let exited = shop.succeeds("compose ps --services --status exited").await.unwrap_or_default();
            wait::expect(exited.contains(key), || exited.clone())
        })
        .await?;
    }
    up.signal("CONT")?;
    assert_eq!(up.ended().await?.code(), Some(0), "{}", up.tail());
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_outlasts_a_stop_from_elsewhere() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| faults.latency.stop = Duration::from_secs(3));
    let mut up = shop.attached("up").await?;
    // An earlier stop would supersede the deployment, which fails `up`.
    wait::until("the deployment has ended", LIMIT, async || {
        let history = shop.succeeds("stack history shop").await.map_err(|error| error.to_string())?;
        wait::expect(!history.contains("in progress"), || history.clone())
    })
    .await?;
    let ended = async { Ok((up.ended().await?, engine.running())) };
    let ((status, running), _) = tokio::try_join!(ended, shop.succeeds("compose stop"))?;
    assert_eq!((status.code(), running), (Some(0), 0), "{}", up.output());
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unhealthy_dependency_fails_up_until_it_is_replaced() -> Result<()> {
    let shop = Shop::up("cache: { image: 'a:1' }").await?;
    let engine = shop.cluster.engine("n1")?;
    let write = |check: &str| {
        let web = "web: { image: 'a:1', depends_on: { db: { condition: service_healthy } } }";
        shop.write(&format!("db: {{ image: 'a:1', healthcheck: {{ test: {check} }} }}, {web}"))
    };
    write("typo")?;
    engine.set_faults(|faults| faults.health = Some(ContainerHealth::Unhealthy { output: "no file".into() }));
    for line in ["compose up -d", "compose up --wait", "compose up"] {
        shop.fails(line, "the dependency shop-db-1 is unhealthy").await?;
    }
    write("fixed")?;
    engine.set_faults(|faults| {
        (faults.health, faults.latency.stop) = (Some(ContainerHealth::Healthy), Duration::from_secs(1));
    });
    shop.succeeds("compose up -d").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_waits_for_a_slow_dependency_with_the_setting_of_an_upgraded_cluster() -> Result<()> {
    let shop = Shop::up("cache: { image: 'a:1' }").await?;
    let key = "compose.fail_on_unhealthy_dependency";
    let unset = shop.output(&format!("cluster config --unset {key} --unset volume_backups.schedule")).await?;
    let warnings = String::from_utf8(unset.stderr)?;
    ensure!(warnings.contains("stays true") && !warnings.contains("schedule"), "{warnings}");
    shop.succeeds(&format!("cluster config --set {key}=false")).await?;
    let web = "web: { image: 'a:1', depends_on: { db: { condition: service_healthy } } }";
    shop.write(&format!("db: {{ image: 'a:1', healthcheck: {{ test: check }} }}, {web}"))?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| faults.health = Some(ContainerHealth::Unhealthy { output: "loading".into() }));
    let output = shop.output("-o json compose up -d --wait-timeout 3").await?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("timed-out"), "{output:?}");
    engine.set_faults(|faults| faults.health = None);
    ensure!(engine.set_health(shop.running("db").await?, ContainerHealth::Healthy));
    shop.succeeds("compose up -d").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_detached_run_and_a_scale_down_return_with_their_result() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1', scale: 2 }").await?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| {
        (faults.latency.start, faults.latency.remove) = (Duration::from_secs(1), Duration::from_secs(2));
    });
    shop.succeeds("compose scale web=1").await?;
    assert_eq!(engine.containers().len(), 1);
    assert!(shop.succeeds("compose run -d web").await?.starts_with("shop_web-run-"));
    assert_eq!(engine.running(), 2);
    engine.set_faults(|faults| faults.reject_create = Some("no such device".into()));
    shop.fails("compose run -d web", "no such device").await?;
    engine.set_faults(|faults| {
        (faults.reject_create, faults.fail_start) = (None, Some("no such program".into()));
    });
    shop.fails("compose run -d web", "no such program").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_file_the_deployment_declares_dependents_and_volumes() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let (engine, directory) = (shop.cluster.engine("n1")?, shop.directory.path());
    engine.keep_volumes_in(directory);
    let volumes = [
        engine.foreign_volume("shop_rows")?,
        engine.foreign_volume("shop_archive")?,
        engine.foreign_volume("photos")?,
    ];
    let file = "services:
      db: { image: 'a:1', volumes: ['rows:/rows', 'archive:/archive', 'photos:/photos'] }
      web: { image: 'a:1', depends_on: { db: { restart: true } } }
volumes: { rows: {}, archive: { external: true, name: shop_archive }, photos: { name: photos } }";
    fs::write(directory.join("compose.yaml"), file)?;
    shop.succeeds("compose up -d").await?;
    fs::remove_file(directory.join("compose.yaml"))?;
    assert_eq!(shop.succeeds("compose restart db").await?, "shop_db restarting\nshop_web restarting\n");
    for _ in 0..2 {
        shop.succeeds("compose -p shop down --volumes").await?;
        assert_eq!(volumes.each_ref().map(|one| one.exists()), [false, true, true]);
    }
    fs::write(directory.join("stack.yaml"), "services: { db: { image: 'a:1' } }")?;
    shop.succeeds("stack deploy -d -c stack.yaml other").await?;
    shop.fails("compose -p other down --volumes", "no compose.yaml").await?;
    shop.cluster.stop().await
}
