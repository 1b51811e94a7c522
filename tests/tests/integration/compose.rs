//! Tests that the flags of `skein compose` have their effect, with the real CLI and in-memory engines.

mod availability;
mod deployments;
mod docker_compose;
mod docker_habits;
mod instance_names;
mod large_stacks;
mod outcomes;
mod preparation;
mod readiness;
mod renewal;
mod restarts;
mod stack_commands;

use std::{fs, os::unix::fs::PermissionsExt as _, process::Output, time::Duration};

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

    async fn output(&self, line: &str) -> Result<Output> {
        let (words, master) = (Vec::from_iter(line.split(' ')), self.cluster.api_address(0));
        // The only `docker` is the one that a test writes to the directory.
        let path = self.directory.path().to_string_lossy();
        let environment = [("SKEIN_MASTERS", master.as_str()), ("PATH", &*path)];
        process::run("skein", &words, &environment, self.directory.path()).await
    }

    /// Returns the output, or the errors if the command fails.
    async fn run(&self, line: &str) -> Result<Result<String, String>> {
        let output = self.output(line).await?;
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
async fn the_scale_flag_overrides_the_count_of_a_removed_autoscaler() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1', x-skein: { autoscale: { min: 2, max: 3 } } }").await?;
    shop.write("web: { image: 'a:1' }")?;
    for (line, replicas) in [("compose up -d", 2), ("compose up -d --scale web=1", 1)] {
        shop.succeeds(line).await?;
        assert_eq!(shop.succeeds("compose ps -q").await?.lines().count(), replicas, "{line}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_waits_for_the_replicas_that_the_scale_flag_adds_after_an_autoscaler() -> Result<()> {
    let shop =
        Shop::up("web: { image: 'a:1', scale: 3, x-skein: { autoscale: { min: 1, max: 1 } } }").await?;
    shop.write("web: { image: 'a:1', scale: 3 }")?;
    shop.succeeds("compose up -d").await?;
    let engine = shop.cluster.engine("n1")?;
    assert_eq!(engine.running(), 1);
    engine.set_faults(|faults| faults.latency.start = std::time::Duration::from_secs(2));
    shop.succeeds("compose up -d --scale web=3").await?;
    assert_eq!(engine.running(), 3);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_recreate_still_removes_orphans_and_waits() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1', scale: 2 }, old: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:2' }")?;
    shop.succeeds("compose up -d --no-recreate --remove-orphans").await?;
    assert_eq!(shop.succeeds("compose ps --format {{.Service}}={{.Image}}").await?, "db=a:1\n");
    assert!(shop.succeeds("stack export shop").await?.contains("a:1"));

    let health = ContainerHealth::Unhealthy { output: "migrating".to_owned() };
    shop.cluster.engine("n1")?.set_faults(|faults| faults.health = Some(health));
    shop.fails("compose up -d --wait-timeout 3", "shop_db").await?;
    shop.fails("compose up --no-recreate --wait --wait-timeout 1", "shop_db").await?;
    wait_for(&shop, "{{.Health}}", "unhealthy").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_recreate_starts_stopped_services_with_their_settings() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.succeeds("compose stop").await?;
    shop.write("db: { image: 'a:2' }, web: { image: 'a:2', depends_on: [db] }")?;
    shop.succeeds("compose create --no-recreate db").await?;
    shop.succeeds("compose --dry-run up --no-recreate").await?;
    assert_eq!(shop.succeeds("compose ps --services --status running").await?, "");
    shop.succeeds("compose up -d --no-recreate").await?;
    let running = shop.succeeds("compose ps --status running --format {{.Service}}={{.Image}}").await?;
    assert_eq!(running, "db=a:1\nweb=a:2\n");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attached_up_fails_if_its_service_fails_after_the_deployment() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, check: { image: 'a:1', restart: 'no' }")?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_secs(3), 7)));
    shop.fails("compose up check", "check").await?;
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_secs(1), 0)));
    shop.succeeds("compose up --no-recreate check").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_run_does_not_execute_pre_start_steps() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, web: { image: 'a:1', pre_start: [{ command: migrate }] }")?;
    shop.succeeds("compose run -d web shell").await?;
    shop.cluster.containers_running(2).await?;
    assert!(!shop.succeeds("events").await?.contains("pre-start"));
    shop.fails("compose up -d --wait-timeout 2", "pre_start step 1").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_run_does_not_switch_off_a_service_that_is_deployed_concurrently() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let (other, master) = (tempfile::tempdir()?, shop.cluster.api_address(0));
    let file = shop.directory.path().join("compose.yaml");
    let (file, environment) = (file.to_string_lossy(), [("SKEIN_MASTERS", master.as_str())]);
    for round in 0..8 {
        let key = format!("web{round}");
        shop.write(&format!("{key}: {{ image: 'a:1' }}"))?;
        let (run, up) = (["compose", "-f", &file, "run", "-d", &key], format!("compose up -d {key}"));
        tokio::try_join!(shop.succeeds(&up), process::run("skein", &run, &environment, other.path()))?;
        shop.cluster.ready(&format!("shop_{key}"), 1).await?;
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cp_does_not_skip_a_replica_without_a_container() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1', deploy: { placement: { max_replicas_per_node: 1 } } }").await?;
    shop.succeeds("service scale shop_web=2 --detach").await?;
    wait_for(&shop, "{{.Name}}", "shop-web-2").await?;
    shop.fails("compose cp .env web:/tmp", "shop_web.2 has no reachable container").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_and_up_revive_only_the_replica_that_has_failed() -> Result<()> {
    let shop = Shop::up("worker: { image: 'a:1', scale: 2 }").await?;
    for line in ["compose start", "compose up -d"] {
        let before = shop.cluster.ready("shop_worker", 2).await?;
        shop.cluster.end_container(&before[0], 1).await?;
        wait_for(&shop, "{{.State}}", "exited").await?;
        shop.succeeds(line).await?;
        assert!(
            shop.cluster.ready("shop_worker", 2).await?.iter().any(|one| one.id == before[1].id),
            "{line}"
        );
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_never_pulled_image_is_sent_if_a_node_lacks_it_and_no_service_has_run_it() -> Result<()> {
    let mut shop = Shop::up("db: { image: 'old:1', pull_policy: never }").await?;
    shop.succeeds("compose stop").await?;
    shop.cluster.add_agent(&[]).await?;
    shop.write(
        "db: { image: 'old:1', pull_policy: never }, web: { image: 'new:1', pull_policy: never }, \
         cache: { image: 'everywhere:1', pull_policy: never }",
    )?;
    shop.succeeds("compose create web").await?;
    for image in ["old:1", "new:1"] {
        shop.cluster.engine("n2")?.remove_image(image);
    }
    // This Docker has built every image, and exports none.
    let docker = shop.directory.path().join("docker");
    fs::write(&docker, "#!/bin/sh\n[ $1 = image ] && echo '[{\"Id\": \"sha256:0\"}]'")?;
    fs::set_permissions(&docker, fs::Permissions::from_mode(0o755))?;
    shop.succeeds("compose create db cache").await?;
    shop.fails("compose create web", "cannot export new:1").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_skips_services_that_are_not_deployed() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, web: { image: 'a:1' }")?;
    assert_eq!(shop.succeeds("compose restart web").await?, "");
    shop.fails("compose restart wbe", "did you mean web").await?;
    shop.fails("compose start web", "has not deployed web").await?;
    shop.succeeds("compose down").await?;
    shop.succeeds("compose restart").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_includes_a_sidecar_that_would_stay_down_and_reports_an_edited_config() -> Result<()> {
    let shop =
        Shop::up("vpn: { image: 'a:1' }, app: { image: 'a:1', network_mode: 'service:vpn', restart: 'no' }")
            .await?;
    assert!(shop.succeeds("compose restart vpn").await?.contains("shop_app restarting"));
    let edited = "{ services: { vpn: { configs: [own] } }, configs: { own: { content: new } } }";
    fs::write(shop.directory.path().join("compose.override.yaml"), edited)?;
    let errors = String::from_utf8(shop.output("compose start").await?.stderr)?;
    assert!(errors.contains("differs from the deployed version"), "{errors}");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_fails_if_it_does_not_apply_an_edited_config() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let write = |content: &str| {
        let text = format!(
            "{{ services: {{ db: {{ configs: [own] }} }}, configs: {{ own: {{ content: {content} }} }} }}"
        );
        fs::write(shop.directory.path().join("compose.override.yaml"), text)
    };
    write("old")?;
    shop.succeeds("compose up -d").await?;
    shop.succeeds("compose restart").await?;
    write("new")?;
    shop.fails("compose restart", "not with your file").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn down_lets_a_command_finish() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }, web: { image: 'a:1' }").await?;
    let run = shop.succeeds("compose run -d web export").await?;
    shop.cluster.ready(run.trim(), 1).await?;
    shop.succeeds("compose down").await?;
    let left = shop.succeeds("service ls").await?;
    assert!(left.contains("shop_web") && !left.contains("shop_db"), "{left}");
    shop.cluster.containers_running(1).await?;
    shop.succeeds("compose down --remove-orphans").await?;
    shop.cluster.containers_running(0).await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_script_runs_again_only_with_the_next_command() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, seed: { image: 'a:1', command: seed }")?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_millis(200), 7)));
    shop.fails("compose up seed", "seed").await?;
    assert!(shop.succeeds("service ps shop_seed").await?.contains("without a restart key"));
    let errors = shop.run("compose up -d seed").await?.expect_err("the script fails again");
    assert!(errors.contains("shop_seed.1 has failed") && !errors.contains("rollback"), "{errors}");
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_millis(200), 0)));
    shop.succeeds("compose up seed").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_with_capitals_is_converted_unless_its_stack_exists() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    fs::remove_file(shop.directory.path().join(".env"))?;
    let write =
        |name: &str| fs::write(shop.directory.path().join("compose.override.yaml"), format!("name: {name}"));
    write("Shop")?;
    assert_eq!(shop.succeeds("compose ps --format {{.Instance}}").await?, "shop_db.1\n");
    write("Blog")?;
    shop.succeeds("compose -p Blog up -d").await?;
    assert_eq!(shop.succeeds("compose ps --format {{.Instance}}").await?, "Blog_db.1\n");
    shop.succeeds("compose down -v").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_recreate_scales_a_stopped_service_first_and_lets_it_exit() -> Result<()> {
    let shop = Shop::up("tests: { image: 'a:1', scale: 3 }").await?;
    shop.succeeds("compose stop").await?;
    shop.write("tests: { image: 'a:1' }")?;
    let engine = shop.cluster.engine("n1")?;
    let before = engine.calls().start;
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_secs(1), 7)));
    shop.fails("compose up --no-recreate --exit-code-from tests", "exited with code 7").await?;
    assert_eq!(engine.calls().start, before + 1);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_of_another_file_are_neither_stopped_nor_removed() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }, tests: { image: 'a:1' }").await?;
    shop.write("tests: { image: 'a:1' }")?;
    for command in ["stop", "kill", "rm -fs", "down", "down"] {
        shop.succeeds(&format!("compose {command}")).await?;
        assert_eq!(shop.succeeds("compose ps --services --status running").await?, "db\n", "{command}");
    }
    shop.succeeds("compose down --remove-orphans").await?;
    assert_eq!(shop.succeeds("compose ps -a --services").await?, "");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exit_aborts_even_if_the_container_would_restart() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, tests: { image: 'a:1', restart: always }")?;
    // The command sees the exit during the next start, so its stop ends that container with another code.
    let second = Duration::from_secs(1);
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| (faults.latency.start, faults.exit_after) = (second, Some((second, 7))));
    shop.fails("compose up --exit-code-from tests tests", "exited with code 7").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_can_wait_for_a_service_that_was_not_deployed_as_a_job() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write(
        "migrate: { image: 'a:1' }, tests: { image: 'a:1', profiles: [ci], \
         depends_on: { migrate: { condition: service_completed_successfully } } }",
    )?;
    shop.cluster.engine("n1")?.set_faults(|faults| faults.exit_after = Some((Duration::from_secs(1), 0)));
    shop.succeeds("compose up migrate").await?;
    let errors = String::from_utf8(shop.output("compose run -d tests").await?.stderr)?;
    ensure!(errors.contains("shop_migrate created"), "{errors}");
    shop.cluster.stop().await
}

async fn wait_for(shop: &Shop, format: &str, value: &str) -> Result<()> {
    wait::until("ps shows the value", Duration::from_secs(30), async || {
        let shown = shop
            .succeeds(&format!("compose ps -a --format {format}"))
            .await
            .map_err(|error| error.to_string())?;
        wait::expect(shown.lines().any(|line| line == value), || shown.clone())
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
