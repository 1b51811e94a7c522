//! Tests the commands that install scripts use, with Docker Compose as the reference.

use std::fs;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::{Machine, MachineSet},
    tools,
};

use super::{LIMIT, laptop, log_in};

/// Every command that can change something.
const CHANGES: [&str; 17] = [
    "up -d --build --force-recreate --remove-orphans -t 1",
    "create --force-recreate",
    "scale db=3",
    "rollback",
    "down -v",
    "stop",
    "start",
    "restart",
    "kill",
    "rm -fs",
    "pull",
    "build",
    "run --rm setup",
    "exec db touch /tmp/dry",
    "cp key db:/tmp/dry",
    "attach db",
    "wait --down-project check",
];

async fn install(laptop: &Machine, compose: &str) -> Result<()> {
    laptop.write("installer.sh", include_str!("installer.sh"))?;
    let output = laptop.output_within(LIMIT, &format!("bash installer.sh {compose}")).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

pub async fn docker_compose_runs_the_installer() -> Result<()> {
    let machines = MachineSet::new()?;
    fs::copy(tools::unpacked("compose/bin/docker-compose", "compose")?, machines.shared().join("compose"))?;
    install(&laptop(&machines).await?, "/mnt/compose").await?;
    machines.passed();
    Ok(())
}

pub async fn the_installer_runs_and_a_dry_run_changes_nothing() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let skein = log_in(&cluster, &["--role", "operator"]).await?;
    let laptop = laptop(&cluster.machines).await?;
    install(&laptop, &format!("{skein} compose")).await?;
    let compose = async |line: &str| laptop.run(&format!("cd installer && {skein} compose {line}")).await;

    let added =
        "services: { new: { build: { dockerfile_inline: 'FROM box:1' }, volumes: ['./word:/word:ro'] } }";
    laptop.write("installer/compose.override.yaml", added)?;
    laptop.write("installer/key", "key3")?;
    let snapshot = async || {
        let mut seen = compose("ps -a --format '{{.Name}} {{.ID}} {{.State}}'").await?;
        for line in ["stack history installer -q", "image ls -q", "secret ls -o json"] {
            seen += &laptop.run(&format!("{skein} {line}")).await?;
        }
        anyhow::Ok(
            seen + &compose("exec -T db ls /tmp").await? + &laptop.run("docker images -q | sort").await?,
        )
    };
    let before = snapshot().await?;
    for line in CHANGES {
        ensure!(compose(&format!("--dry-run {line}")).await?.contains("would"), "{line}");
    }
    compose("down --dry-run").await?;
    let after = snapshot().await?;
    ensure!(after == before, "before:\n{before}\nafter:\n{after}");

    ensure!(compose("events --json --since 1h --until 0s db").await?.contains("ServiceCreated"));
    compose("down").await?;
    ensure!(compose("logs --all").await?.contains("prepared"));
    let denied = cluster.masters[0].machine.run("runuser -u nobody -- skein service ls 2>&1 || true").await?;
    ensure!(denied.contains("skein login") && !denied.contains("skein init"), "{denied}");
    cluster.finish(&[]).await
}
