//! Tests configs and commands with real Docker: files in containers, an edit that causes a rollout, restarts without
//! masters, and `skein exec`.
//!
//! Invariant tested: a container reads the content that its generation was deployed with, and no file is left on the
//! nodes at the end.
//! See `agent/tests/docker/exec.rs` for terminals.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(40);

/// Writes the example with this content of its file.
fn compose(cluster: &Deployment, content: &str) -> Result<String> {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/configs");
    let file = cluster.directory().join("compose.yaml");
    fs::copy(example.join("compose.yaml"), &file)?;
    fs::write(cluster.directory().join("app.conf"), content)?;
    Ok(file.to_str().context("a path in UTF-8")?.to_owned())
}

async fn reads(cluster: &Deployment, content: &str) -> Result<()> {
    wait::until("every instance reads it", LIMIT, async || {
        for target in ["app_web.1", "app_web.2"] {
            let cat = ["exec", target, "--", "/skein-sample", "cat", "/etc/app.conf"];
            let read = cluster.skein(&cat).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(read == content, || format!("{target} reads {read:?}"))?;
        }
        Ok(())
    })
    .await
}

/// Returns the files of configs on all nodes.
async fn kept(cluster: &Deployment) -> Result<String> {
    let mut found = String::new();
    for agent in &cluster.agents {
        found += &agent.machine.run("find /var/lib/skein/agent -path '*/configs/*' -type f").await?;
    }
    Ok(found)
}

pub async fn config_edits_roll_out_and_restarts_work_without_masters() -> Result<()> {
    let cluster = Deployment::start(3, 2, &DeploymentSetup::default()).await?;
    let file = compose(&cluster, "colour = blue\n")?;
    let plan = cluster.skein(&["stack", "deploy", "-c", &file, "--dry-run", "app"]).await?;
    ensure!(plan.contains("config app_app-") && plan.contains("app_web would be created"), "{plan}");
    cluster.skein(&["stack", "deploy", "-c", &file, "app"]).await?;
    reads(&cluster, "colour = blue\n").await?;
    let motto = cluster.skein(&["exec", "app_web.2", "--", "/skein-sample", "cat", "/motto"]).await?;
    ensure!(motto.starts_with("2 of app_web, on n"), "{motto}");
    let before = cluster.containers().await?;
    cluster.skein(&["stack", "deploy", "-c", &file, "app"]).await?;
    cluster.check_untouched(&before).await?;

    compose(&cluster, "colour = red\n")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "app"]).await?;
    reads(&cluster, "colour = red\n").await?;
    let listed = cluster.skein(&["config", "ls", "-o", "name"]).await?;
    ensure!(listed.lines().count() == 3, "both versions are kept to go back to: {listed}");
    for config in listed.lines() {
        let refused = cluster.skein(&["config", "rm", config]).await.err().context("it is in use")?;
        ensure!(format!("{refused:#}").contains("is used by service app_web"), "{refused:#}");
    }
    cluster.skein(&["service", "rollback", "app_web"]).await?;
    reads(&cluster, "colour = blue\n").await?;

    // Checks the exit code, output and input of commands.
    let failed = cluster.skein(&["exec", "app_web", "--", "/skein-sample", "exit", "9"]).await;
    ensure!(
        format!("{:#}", failed.err().context("exit code 9")?).contains("exit status: 9"),
        "its exit code"
    );
    let uid = cluster.skein(&["exec", "-u", "7", "app_web.2", "/skein-sample", "show", "uid"]).await?;
    ensure!(uid == "7\n", "{uid}");

    // Without masters, a killed container restarts with its files.
    for master in &cluster.masters {
        master.kill().await?;
    }
    let before = cluster.containers().await?;
    let victim = before.first().context("a container")?;
    cluster.kill_container(victim).await?;
    wait::until("another container runs in its place", LIMIT, async || {
        let now = cluster.containers().await.map_err(|error| format!("{error:#}"))?;
        let is_new = now.len() == 2 && now.iter().all(|container| container.id != victim.id);
        wait::expect(is_new, || format!("{now:?}"))
    })
    .await?;
    for master in &cluster.masters {
        master.start().await?;
    }
    cluster.leader().await?;
    reads(&cluster, "colour = blue\n").await?;

    ensure!(!kept(&cluster).await?.is_empty(), "the nodes have no files");
    cluster.skein(&["stack", "rm", "app"]).await?;
    let left = cluster.skein(&["config", "ls", "-o", "name"]).await?;
    ensure!(left.is_empty(), "{left}");
    wait::until("no file is left", LIMIT, async || {
        let left = kept(&cluster).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(left.is_empty(), || format!("{left:?}"))
    })
    .await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}
