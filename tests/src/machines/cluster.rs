//! Forms a secured cluster step by step, as the manual describes it for the settings of the package.
//!
//! See `deployment` for a whole cluster with one call.

use std::time::Duration;

use anyhow::{Context as _, Result};
use skein_proto::v1::{Liveness, MemberRole};

use super::machine::Machine;
use crate::{
    client::{RetryingClient, status::show_nodes},
    wait,
};

const LIMIT: Duration = Duration::from_secs(30);

/// Starts the masters. The first one bootstraps the cluster, and the others join it.
pub async fn form(masters: &[&Machine]) -> Result<()> {
    let (first, others) = masters.split_first().context("a master")?;
    first.master().enable().await?;
    voters(first, 1).await?;
    for (count, other) in (2..).zip(others) {
        configure_join(other, &join_token(&first.run("skein cluster join-token master").await?)?)?;
        other.master().enable().await?;
        voters(first, count).await?;
    }
    Ok(())
}

/// Makes a master join with this token at its next start.
pub fn configure_join(machine: &Machine, token: &str) -> Result<()> {
    machine.master().set("join", token)?;
    machine.master().unset(&["new", "initial-masters"])
}

/// Loads the sample images, starts the agent, and waits until it has joined the cluster of this master.
pub async fn join(node: &Machine, master: &Machine) -> Result<()> {
    node.load_images("sample").await?;
    node.agent().set("join", &join_token(&master.run("skein cluster join-token node").await?)?)?;
    node.agent().enable().await?;
    nodes_ready(master, &[node.name()]).await
}

/// Returns the token in the output of `skein cluster join-token`.
pub fn join_token(output: &str) -> Result<String> {
    let token = output.split_whitespace().find(|word| word.starts_with("skj_"));
    token.map(str::to_owned).with_context(|| format!("no token in {output:?}"))
}

/// Waits until the cluster of this master has a leader and exactly this many voters.
pub async fn voters(master: &Machine, count: usize) -> Result<()> {
    let client = RetryingClient::new([master.master().socket()]);
    wait::until(&format!("{count} masters vote"), LIMIT, async || {
        let status = client.status(0).await.map_err(|status| status.to_string())?;
        let voters = status.members.iter().filter(|member| member.role() == MemberRole::Voter).count();
        wait::expect(voters == count && !status.leader.is_empty(), || format!("{status:?}"))
    })
    .await
}

/// Waits until at least these nodes are ready.
pub async fn nodes_ready(master: &Machine, names: &[&str]) -> Result<()> {
    let client = RetryingClient::new([master.master().socket()]);
    wait::until(&format!("{names:?} are ready"), LIMIT, async || {
        let nodes = client.nodes().await.map_err(|status| status.to_string())?;
        let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready);
        let ready: Vec<_> = ready.filter_map(|node| node.description.as_ref()).collect();
        let is_ready = |name: &&str| ready.iter().any(|node| node.name == *name);
        wait::expect(names.iter().all(is_ready), || show_nodes(&nodes))
    })
    .await
}
