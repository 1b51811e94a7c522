//! Follows pages of the manual on separate machines, one file for each page.
//!
//! Invariant tested: every command of such a page works in its order and has the effect that the page describes. A
//! command that no test follows makes the test fail.

pub mod addresses;
pub mod api;
pub mod backup;
pub mod grpcurl;
pub mod lost_masters;
pub mod migration;
pub mod nodes;
pub mod project_recovery;
pub mod rebuild;
pub mod tutorial;

use std::time::Duration;

use anyhow::Result;
use skein_tests::{
    client::{RetryingClient, status},
    machines::{Machine, MachineSet, docker::InspectedContainer, form, join},
};

const LIMIT: Duration = Duration::from_secs(60);

/// Starts a cluster with the masters `m1` to `m3` at 10.0.0.1 to 10.0.0.3, and the node `n1` at 10.0.0.11.
async fn three_masters_and_a_node(machines: &MachineSet) -> Result<[Machine; 4]> {
    let add = |name, number| machines.add(name, number);
    let (m1, m2, m3, node) = tokio::try_join!(add("m1", 1), add("m2", 2), add("m3", 3), add("n1", 11))?;
    form(&[&m1, &m2, &m3]).await?;
    join(&node, &m1).await?;
    Ok([m1, m2, m3, node])
}

fn client(master: &Machine) -> RetryingClient {
    RetryingClient::new([master.master().socket()])
}

/// Waits until the cluster of this master has exactly this many ready instances of a service.
async fn ready(master: &Machine, service: &str, count: usize) -> Result<()> {
    status::ready(&client(master), service, count, LIMIT).await.map(drop)
}

async fn containers(node: &Machine) -> Result<Vec<InspectedContainer>> {
    node.docker().await?.with_labels(&[]).await
}

/// Stops a master, and deletes its data.
async fn lose_data(master: &Machine) -> Result<()> {
    master.master().kill().await?;
    master.run("rm -r /var/lib/skein").await.map(drop)
}
