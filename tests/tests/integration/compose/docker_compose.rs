//! Tests what changes when the CLI is called as `docker-compose`, and that `skein compose` stays as it is.

use std::{
    fs,
    os::unix::{fs::symlink, net::UnixListener},
    path::PathBuf,
    process::Output,
    time::Duration,
};

use anyhow::{Result, ensure};
use skein_agent::runtime::ExecCompletion;
use skein_agent_core::container::{ContainerHealth, ContainerStatus};
use skein_tests::{
    process::{self, TestProcess},
    wait,
};

use super::Shop;

const LIMIT: Duration = Duration::from_secs(60);

impl Shop {
    fn link(&self) -> Result<PathBuf> {
        let link = self.directory.path().join("docker-compose");
        if !link.exists() {
            symlink(process::binary("skein")?, &link)?;
        }
        Ok(link)
    }

    async fn docker_output(&self, line: &str, variables: &[(&str, &str)]) -> Result<Output> {
        let (words, master) = (Vec::from_iter(line.split(' ')), self.cluster.api_address(0));
        let path = self.directory.path().to_string_lossy();
        let own = [("SKEIN_MASTERS", master.as_str()), ("PATH", &*path), ("DOCKER_CONFIG", &*path)];
        let link = self.link()?.to_string_lossy().into_owned();
        process::run(&link, &words, &[&own, variables].concat(), self.directory.path()).await
    }

    /// Returns the standard output of a command that must succeed.
    async fn docker(&self, line: &str) -> Result<String> {
        let output = self.docker_output(line, &[]).await?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_succeeds_once_the_containers_have_started() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| faults.health = Some(ContainerHealth::Starting));
    shop.write("db: { image: 'a:2', healthcheck: { test: slow } }")?;
    assert_eq!(shop.docker("up -d").await?, "");
    assert_eq!(shop.docker("ps --format {{.Image}},{{.Health}}").await?, "a:2,starting\n");

    engine.set_faults(|faults| (faults.health, faults.exit_after) = (None, Some((Duration::ZERO, 7))));
    let step = |name: &str, required: bool| {
        let condition = format!("{{ condition: service_completed_successfully, required: {required} }}");
        format!(
            "{name}: {{ image: 'a:1' }}, after-{name}: {{ image: 'a:1', depends_on: {{ {name}: {condition} }} }}"
        )
    };
    shop.write(&step("optional", false))?;
    shop.docker("up -d").await?;
    shop.write(&step("required", true))?;
    assert_eq!(shop.docker_output("up -d", &[]).await?.status.code(), Some(1));

    let failure = ExecCompletion { exit_code: 127, output: String::new() };
    engine.set_faults(|faults| (faults.exit_after, faults.exec) = (None, Some(failure)));
    shop.write("hooked: { image: 'a:1', post_start: [{ command: missing }] }")?;
    assert_eq!(shop.docker_output("up -d", &[]).await?.status.code(), Some(1));

    engine.set_faults(|faults| faults.fail_start = Some("no such program".into()));
    shop.write("new: { image: 'a:1' }")?;
    let output = shop.docker_output("up -d", &[]).await?;
    ensure!(String::from_utf8(output.stderr)?.contains("no such program") && !output.status.success());
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_migration_fails_up_although_its_dependent_runs() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let web = "web: { image: 'a:1', depends_on: { migrate: { condition: service_completed_successfully } } }";
    for code in [0, 1] {
        shop.write(&format!("migrate: {{ image: 'a:{code}' }}, {web}"))?;
        let output = shop.with_exit(shop.docker_output("up -d", &[]), "migrate", 0, code.into()).await?;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attached_up_has_the_output_and_the_code_of_docker_compose() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, tests: { image: 'a:1' }")?;
    let output = shop.with_exit(shop.docker_output("up tests", &[]), "tests", 1, 3).await?;
    ensure!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8(output.stdout)?, "tests-1  | line 1\ntests-1 exited with code 3\n");
    assert_eq!(shop.with_exit(shop.output("compose up tests"), "tests", 1, 3).await?.status.code(), Some(1));
    assert_eq!(shop.docker_output("up --no-such-flag", &[]).await?.status.code(), Some(1));
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signal_stops_the_listed_services() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, web: { image: 'a:1', depends_on: [db] }")?;
    let (engine, directory) = (shop.cluster.engine("n1")?, shop.directory.path());
    let line =
        format!("-m {} --project-directory {} up web", shop.cluster.api_address(0), directory.display());
    let mut up =
        TestProcess::foreign("up", &shop.link()?, line.split(' ').map(Into::into).collect(), directory);
    up.start()?;
    ensure!(engine.write_log_line(shop.running("web").await?, "serving"));
    wait::until("up is attached", LIMIT, async || {
        wait::expect(up.output().contains("serving"), || up.tail())
    })
    .await?;
    assert_eq!(up.end().await?.code(), Some(130), "{}", up.output());
    assert_eq!(shop.docker("ps --services").await?, "db\n");

    // Docker's CLI passes a signal on by closing the plugin's connection.
    let socket = directory.join("plugin.sock");
    let listener = UnixListener::bind(&socket)?;
    let variables = [
        ("DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND", "docker"),
        ("DOCKER_CLI_PLUGIN_SOCKET", &*socket.to_string_lossy()),
    ];
    let docker = std::thread::spawn(move || listener.accept().map(drop));
    assert_eq!(shop.docker_output("compose up", &variables).await?.status.code(), Some(130));
    ensure!(engine.running() == 0);
    wait::until("the plugin has connected", LIMIT, async || wait::expect(docker.is_finished(), String::new))
        .await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_a_container_that_stays_until_orphans_are_removed() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, tool: { image: 'a:1', profiles: [tools] }")?;
    let (engine, id) = (shop.cluster.engine("n1")?, shop.docker("run -d tool").await?);
    let containers = engine.containers();
    let run = containers.iter().find(|one| one.id == id.trim() && one.status.is_running());
    let run = run.ok_or_else(|| anyhow::anyhow!("{id} is not among {containers:?}"))?;
    let name = run.identity.service_name.replace('_', "-");
    assert!(shop.succeeds(&format!("explain instance {name}")).await?.contains(&run.identity.service_name));
    shop.docker("exec -T tool true").await?;
    shop.fails("compose exec -T tool true", "tool").await?;

    ensure!(engine.exit(run.identity.instance, 0));
    wait::until("up reports the run", LIMIT, async || {
        let output = shop.docker_output("up -d", &[]).await.map_err(|error| error.to_string())?;
        wait::expect(String::from_utf8_lossy(&output.stderr).contains("--remove-orphans"), || {
            format!("{output:?}")
        })
    })
    .await?;
    shop.write("web: { image: 'a:1' }")?;
    fs::write(shop.directory.path().join(".env"), "COMPOSE_PROJECT_NAME=shop\nCOMPOSE_REMOVE_ORPHANS=1")?;
    shop.succeeds("compose up -d").await?;
    assert_eq!(engine.containers().len(), 3);
    engine.set_faults(|faults| faults.latency.remove = Duration::from_secs(1));
    shop.docker("up -d").await?;
    assert_eq!(engine.containers().len(), 1);

    // Docker Compose does not read that variable for these commands.
    shop.write("other: { image: 'a:1' }")?;
    for line in ["create", "scale other=1", "run -d other"] {
        shop.docker(line).await?;
        assert!(shop.docker("ps --services").await?.contains("web"), "{line}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_and_the_lists_show_what_docker_compose_would() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1', expose: [5432] }").await?;
    fs::write(shop.directory.path().join("config.json"), r#"{"psFormat": "{{.Name}} {{.Ports}}"}"#)?;
    assert_eq!(shop.docker("ps").await?, "shop-db-1 5432/tcp\n");
    shop.docker("down").await?;
    shop.docker("create").await?;
    let states = Vec::from_iter(shop.cluster.engine("n1")?.containers().into_iter().map(|one| one.status));
    assert_eq!(states, [ContainerStatus::Created]);
    assert_eq!([shop.docker("ls -q").await?, shop.docker("ls -q --all").await?], ["", "shop\n"]);
    assert_eq!(shop.succeeds("compose ls -q").await?, "shop\n");
    let metadata: serde_json::Value =
        serde_json::from_str(&shop.docker("docker-cli-plugin-metadata").await?)?;
    assert_eq!(metadata["SchemaVersion"], "0.1.0");
    shop.cluster.stop().await
}
