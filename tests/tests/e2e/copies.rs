//! Tests sealed copies: clones, restore drills and rehearsals. The scripts run on the only node.
//!
//! See `projects/django.rs` for a rehearsal under load.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    tools,
};

use crate::projects::django::FIRST_RELEASE;

const SHORT: Duration = Duration::from_mins(5);
const LONG: Duration = Duration::from_mins(17);

/// Starts one node with these images. Only the tests take backups after the first ones.
pub async fn start(images: &[&str]) -> Result<(Deployment, Machine)> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let node = cluster.node("n1")?.clone();
    node.import_busybox().await?;
    for name in images {
        node.output_within(SHORT, &format!("docker load --input /opt/images/{name}.tar")).await?;
    }
    cluster.skein(&["backup", "enable", "--schedule", "@yearly"]).await?;
    Ok((cluster, node))
}

/// Runs a script after `checks.sh`. Its output goes to a file, so that a timeout does not lose it.
pub async fn run(cluster: &Deployment, limit: Duration, script: &str, arguments: &str) -> Result<()> {
    let node = cluster.node("n1")?;
    node.write("script.sh", [include_str!("copies/checks.sh"), script, "finish\n"].concat())?;
    let result = node.output_within(limit, &format!("bash script.sh {arguments} >script.log 2>&1")).await;
    println!("{}", node.read("script.log")?);
    let output = result?;
    ensure!(output.status.success(), "failed checks:\n{}", node.read("failures").unwrap_or_default());
    cluster.machines.passed();
    Ok(())
}

pub async fn a_clone_has_the_data_and_reaches_nothing() -> Result<()> {
    let (cluster, node) = start(&[]).await?;
    let outside = cluster.machines.add_without_skein("outside", 9).await?;
    for machine in [&outside, &node] {
        machine.write("receiver.py", include_str!("copies/receiver.py"))?;
        machine.run("systemd-run python3 ~/receiver.py").await?;
    }
    run(
        &cluster,
        SHORT,
        include_str!("copies/clone.sh"),
        &format!("{} {}", outside.address(), node.address()),
    )
    .await
}

pub async fn drills_detect_ten_faults() -> Result<()> {
    run(&start(&["postgres"]).await?.0, LONG, include_str!("copies/faults.sh"), "").await
}

const APPLICATIONS: &str = include_str!("copies/applications.sh");

pub async fn drills_pass_for_wordpress() -> Result<()> {
    let (cluster, node) = start(&["wordpress"]).await?;
    node.run("mkdir -p blog/site").await?;
    node.write("blog/compose.yaml", include_str!("manual/migration/compose.yaml"))?;
    node.write("blog/site/config-default.php", include_str!("manual/migration/config-default.php"))?;
    node.write("blog/site/publish.php", include_str!("manual/migration/publish.php"))?;
    run(&cluster, LONG, APPLICATIONS, "wordpress").await
}

pub async fn drills_pass_for_django() -> Result<()> {
    let (cluster, node) = start(&["django"]).await?;
    node.run("mkdir -p shop/shop/migrations").await?;
    for (path, content) in FIRST_RELEASE {
        node.write(&format!("shop/{path}"), content)?;
    }
    run(&cluster, LONG, APPLICATIONS, "django").await
}

pub async fn drills_pass_for_gitea_prometheus_and_a_registry() -> Result<()> {
    let (cluster, node) = start(&["gitea"]).await?;
    node.run("mkdir -p image forge/nginx").await?;
    fs::copy(tools::unpacked("gitea/bin/gitea", "gitea")?, node.path("image/gitea"))?;
    fs::copy(tools::find("prometheus", "prometheus")?, node.path("image/prometheus"))?;
    fs::copy(tools::find("docker-registry", "registry")?, node.path("image/registry"))?;
    node.write("image/entrypoint", include_str!("projects/gitea/entrypoint.sh"))?;
    node.write("forge/compose.yaml", include_str!("projects/gitea/compose.yaml"))?;
    node.run("printf '%s\\n' 'FROM skein-gitea:v1' 'COPY . /usr/bin/' >image/Dockerfile").await?;
    node.run("docker build --quiet --tag forge:1 image").await?;
    run(&cluster, LONG, APPLICATIONS, "gitea_with_postgres gitea_with_sqlite prometheus registry").await
}
