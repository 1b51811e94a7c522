//! Tests that a project's containers live as they do in Docker. The scripts run on the only node.

use std::fs;

use anyhow::{Result, ensure};
use skein_tests::deployment::{Deployment, DeploymentSetup};

use super::{LIMIT, log_in};

async fn start(part: &str) -> Result<(Deployment, &'static str)> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    cluster.skein(&["backup", "disable"]).await?;
    let skein = log_in(&cluster, &["--role", "operator"]).await?;
    cluster.agents[0].machine.import_busybox().await?;
    fs::write(cluster.machines.shared().join("containers.sh"), include_str!("containers.sh"))?;
    run(&cluster, skein, part).await?;
    Ok((cluster, skein))
}

async fn run(cluster: &Deployment, skein: &str, part: &str) -> Result<()> {
    let output = cluster.agents[0]
        .machine
        .output_within(LIMIT, &format!("bash /mnt/containers.sh {part} {skein} 2>&1"))
        .await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

pub async fn a_container_keeps_its_name_files_and_log() -> Result<()> {
    let (cluster, skein) = start("deploy").await?;
    run(&cluster, skein, "commands").await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}

pub async fn a_kept_container_passes_every_guard_after_a_reboot() -> Result<()> {
    let (cluster, skein) = start("deploy").await?;
    run(&cluster, skein, "guards").await?;
    cluster.agents[0].machine.power_off().await?;
    cluster.agents[0].machine.boot().await?;
    run(&cluster, skein, "rebooted").await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn a_sidecar_follows_the_processes_of_its_service() -> Result<()> {
    start("processes").await?.0.machines.passed();
    Ok(())
}

pub async fn a_pause_lasts_until_a_user_ends_it() -> Result<()> {
    start("pauses").await?.0.machines.passed();
    Ok(())
}

pub async fn ports_pass_to_a_run_and_to_another_project() -> Result<()> {
    start("ports").await?.0.machines.passed();
    Ok(())
}

pub async fn docker_run_joins_exactly_one_network() -> Result<()> {
    start("guests").await?.0.machines.passed();
    Ok(())
}

pub async fn docker_runs_skein_as_its_compose_plugin() -> Result<()> {
    start("plugin").await?.0.machines.passed();
    Ok(())
}

pub async fn watch_applies_edits_and_keeps_other_files() -> Result<()> {
    start("watches").await?.0.machines.passed();
    Ok(())
}

pub async fn a_release_is_retagged_committed_and_retired() -> Result<()> {
    start("releases").await?.0.machines.passed();
    Ok(())
}

pub async fn files_copied_after_create_are_there_at_the_start() -> Result<()> {
    start("restores").await?.0.machines.passed();
    Ok(())
}
