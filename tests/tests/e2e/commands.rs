//! Tests `pre_start` steps, `skein run`, and the container settings that only `docker compose` files have.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);

/// The step reads a file in `/srv/gate`. A named pipe there blocks it until the test writes to the pipe.
fn migrating(tag: &str, file: &str) -> String {
    format!(
        "services:
  web:
    image: skein-sample:{tag}
    volumes: ['/srv/gate:/gate']
    deploy: {{ update_config: {{ monitor: 0s }} }}
    pre_start: [{{ command: [cat, /gate/{file}] }}]"
    )
}

async fn running_containers(cluster: &Deployment, count: usize) -> Result<()> {
    wait::until(&format!("{count} containers run"), LIMIT, async || {
        let listed =
            cluster.agents[0].machine.run("docker ps -q").await.map_err(|error| format!("{error:#}"))?;
        wait::expect(listed.lines().count() == count, || listed.clone())
    })
    .await
}

pub async fn a_pre_start_step_runs_once_when_the_leader_is_killed() -> Result<()> {
    let cluster = Deployment::start(3, 1, &DeploymentSetup::default()).await?;
    let node = cluster.node("n1")?;
    node.run("mkdir -p /srv/gate; touch /srv/gate/open; mkfifo /srv/gate/pipe").await?;
    cluster.deploy("shop", &migrating("v1", "open")).await?;
    let old = cluster.container_of(&cluster.ready("shop_web", 1, LIMIT).await?[0]).await?;

    let failure = cluster
        .deploy("shop", &migrating("v2", "missing"))
        .await
        .err()
        .context("a failed deployment")?
        .to_string();
    ensure!(
        failure.contains("pre_start step 1 of 1 failed") && failure.contains("| skein-sample: No such file"),
        "{failure}"
    );

    let text = migrating("v2", "pipe");
    let fail_over = async {
        running_containers(&cluster, 2).await?;
        cluster.masters[cluster.leader().await?].kill().await?;
        cluster.leader().await?;
        cluster.check_untouched(&[old]).await?;
        // A second run of the step would block forever.
        node.run("echo migrated > /srv/gate/pipe").await
    };
    tokio::try_join!(cluster.deploy("shop", &text), fail_over)?;
    ensure!(cluster.ready("shop_web", 1, LIMIT).await?[0].image == "skein-sample:v2");
    let mut runs = cluster.client.runs("shop_web").await?;
    runs.retain(|run| run.pre_start_run.is_some_and(|step| step.generation == 3));
    ensure!(runs.len() == 1, "{runs:?}");
    ensure!(cluster.skein(&["logs", "--no-prefix", &runs[0].id]).await? == "migrated\n");

    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::LOST_QUORUM, warnings::TORN_WRITE]).await
}

const TOOLS: &str = "services:
  web:
    image: skein-sample:v1
    init: true
    ports: ['8080:8080']
    environment: { MODE: live }
    shm_size: 7m
    security_opt: [no-new-privileges]
    volumes: ['./shop.yaml:/sent:ro']
    deploy: { update_config: { monitor: 0s } }
    x-skein: { send_files: true }
";

pub async fn one_off_commands_have_the_settings_of_their_service() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    cluster.deploy("shop", TOOLS).await?;
    let (node, run) = (cluster.node("n1")?, "skein run");
    for (arguments, code, expected) in [
        ("shop_web show MODE", 0, "live"),
        ("shop_web -- exit 7", 7, ""),
        ("shop_web cat /sent", 0, TOOLS),
        ("shop_web cat /proc/mounts", 0, "size=7168k"),
        ("shop_web cat /proc/self/status", 0, "NoNewPrivs:\t1"),
        ("shop_web cat /dev/extra", 1, "No such file"),
        ("--user missing shop_web exit 0", 1, "unable to find user"),
    ] {
        let output = node.output(&format!("{run} {arguments} 2>&1")).await?;
        ensure!(
            output.status.code() == Some(code) && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{arguments}: {output:?}"
        );
    }
    node.run(&format!(
        "cd /tmp; head -c 1000000 /dev/urandom > in; {run} -i shop_web cat < in > out; cmp in out"
    ))
    .await?;
    ensure!(cluster.client.runs("shop_web").await?.iter().all(|run| run.deleting));

    let client = node.run(&format!("{run} shop_web sleep > /dev/null 2>&1 & echo $!")).await?;
    running_containers(&cluster, 2).await?;
    node.run(&format!("kill -9 {client}")).await?;
    running_containers(&cluster, 1).await?;

    cluster.skein(&["cluster", "config", "--set", "containers.host_access=true"]).await?;
    cluster.deploy("shop", &format!("{TOOLS}    devices: ['/dev/null:/dev/extra']\n")).await?;
    cluster.skein(&["run", "shop_web", "cat", "/dev/extra"]).await?;

    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
