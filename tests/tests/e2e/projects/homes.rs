//! Tests projects that are deployed from a node, whose paths are mounted in place.

use std::fs;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::SHARED,
};

use super::{LIMIT, log_in};

/// Runs a function of `homes.sh` on the first node.
async fn run(nodes: usize, story: &str) -> Result<()> {
    let cluster = Deployment::start(1, nodes, &DeploymentSetup::default()).await?;
    fs::write(cluster.directory().join("password"), "a password")?;
    cluster.skein(&["secret", "set", "volume-backup-password", "password"]).await?;
    cluster.skein(&["backup", "disable"]).await?;
    cluster.skein(&["cluster", "config", "--set", &format!("volume_backups.location={SHARED}")]).await?;
    log_in(&cluster, &["--role", "operator"]).await?;
    for agent in &cluster.agents {
        agent.machine.import_busybox().await?;
    }
    let server = &cluster.agents[0].machine;
    server.write("homes.sh", include_str!("homes.sh"))?;
    let names = Vec::from_iter(cluster.agents.iter().map(|agent| agent.machine.name())).join(" ");
    let output = server.output_within(LIMIT * 2, &format!("bash homes.sh {story} {names} 2>&1")).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    cluster.machines.passed();
    Ok(())
}

pub async fn a_project_on_a_node_stays_in_its_directory() -> Result<()> {
    run(1, "stays").await
}

pub async fn data_moves_between_volumes_and_homes() -> Result<()> {
    run(2, "moves").await
}
