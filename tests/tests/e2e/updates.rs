//! Tests image updates with Debian's registry. The scripts run on the only node, as those of `copies` do.

use std::{fs, time::Duration};

use anyhow::Result;
use skein_tests::{deployment::Deployment, machines::Machine, tools};

use crate::{copies, images::start_registries};

const LIMIT: Duration = Duration::from_mins(20);

async fn start(images: &[&str]) -> Result<(Deployment, Machine)> {
    let (cluster, node) = copies::start(images).await?;
    start_registries(&cluster).await?;
    Ok((cluster, node))
}

async fn run(cluster: &Deployment, script: &str) -> Result<()> {
    copies::run(cluster, LIMIT, &[include_str!("updates/releases.sh"), script].concat(), "").await
}

pub async fn none_of_ten_bad_updates_stays_in_production() -> Result<()> {
    run(&start(&[]).await?.0, include_str!("updates/bad.sh")).await
}

pub async fn ten_good_updates_arrive_without_a_command() -> Result<()> {
    run(&start(&[]).await?.0, include_str!("updates/good.sh")).await
}

pub async fn a_tag_moves_across_two_releases_of_gitea() -> Result<()> {
    let binaries = [("old", "previous-gitea/bin/gitea"), ("new", "gitea/bin/gitea")];
    let (cluster, node) = start(&["gitea"]).await?;
    for (release, binary) in binaries {
        node.run(&format!("mkdir {release}")).await?;
        fs::copy(tools::unpacked(binary, "updates")?, node.path(&format!("{release}/gitea")))?;
        node.write(&format!("{release}/entrypoint"), include_str!("projects/gitea/entrypoint.sh"))?;
    }
    run(&cluster, include_str!("updates/gitea.sh")).await
}

pub async fn a_new_major_version_of_postgres_is_rejected_by_its_rehearsal() -> Result<()> {
    tools::unpacked("images/postgres-17.tar", "updates")?;
    run(&start(&["postgres", "postgres-17"]).await?.0, include_str!("updates/postgres.sh")).await
}
