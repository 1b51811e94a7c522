//! Checks the node that runs with `--proxy-threads 0`, to which the leader sends the network in another message.
//!
//! Such a node has no name server. Its containers are reached by name, and reach others by address.

use anyhow::{Context as _, Result};
use skein_proto::v1::Instance;

use super::{BALANCERS, LIMIT, PORT, REPLICAS, SAMPLE_PORT, WEB};
use crate::{deployment::Deployment, wait};

/// The only instance of this service is on the node without a balancer.
const INNER: &str = "shop_inner";
/// Runs on a node with a balancer, and only during a check.
const NEWCOMER: &str = "shop_newcomer";

/// Turns the last node's balancer off, and deploys [`WEB`] and the services of the check.
pub(super) async fn deploy(cluster: &Deployment) -> Result<()> {
    let agent = &cluster.agents[BALANCERS];
    agent.stop().await?;
    agent.configure("proxy-threads = 0")?;
    agent.start().await?;
    wait::until("a node has no balancer", LIMIT, async || {
        let nodes = cluster.client.nodes().await.map_err(|status| status.to_string())?;
        let has_none = nodes.iter().filter_map(|node| node.description.as_ref()).any(|node| !node.balances);
        wait::expect(has_none, || "all nodes have one".to_owned())
    })
    .await?;
    cluster.all_nodes_ready().await?;
    let (first, last) = (cluster.agents[0].name(), agent.name());
    let stack = format!(
        "services:
  web:
    image: skein-sample:v1
    ports: ['{PORT}:{SAMPLE_PORT}']
    deploy: {{ replicas: {REPLICAS} }}
  inner:
    image: skein-sample:v1
    deploy: {{ placement: {{ constraints: [node.name == {last}] }} }}
  newcomer:
    image: skein-sample:v1
    deploy: {{ replicas: 0, placement: {{ constraints: [node.name == {first}] }} }}
"
    );
    cluster.deploy("shop", &stack).await
}

/// Uses a new instance, which the node can know only if it still receives updates.
pub(super) async fn check_connections(cluster: &Deployment) -> Result<()> {
    cluster.skein(&["service", "scale", &format!("{NEWCOMER}=1")]).await?;
    let only = async |service| cluster.ready(service, 1, LIMIT).await?.pop().context("no instance");
    let (inner, newcomer) = (only(INNER).await?, only(NEWCOMER).await?);
    reaches(cluster, &newcomer, "inner").await?;
    reaches(cluster, &inner, &newcomer.address).await?;
    for web in cluster.ready(WEB, REPLICAS, LIMIT).await? {
        reaches(cluster, &inner, &web.address).await?;
    }
    cluster.skein(&["service", "scale", &format!("{NEWCOMER}=0")]).await.map(drop)
}

async fn reaches(cluster: &Deployment, from: &Instance, host: &str) -> Result<()> {
    let (machine, container) = (cluster.node(&from.node_name)?, cluster.container_of(from).await?);
    let request = format!("docker exec {} /skein-sample get http://{host}:{SAMPLE_PORT}/", container.id);
    wait::until(&format!("{} reaches {host}", from.name), LIMIT, async || {
        machine.run(&request).await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await
}
