//! Tests what a cluster does when the machine of a node loses power, reboots or freezes.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_proto::v1::Instance;
use skein_tests::{
    client::{spec::service, status::show_instances, watch::is_ready},
    deployment::{Deployment, DeploymentSetup},
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);

pub async fn a_node_that_loses_power_is_replaced_and_rejoins() -> Result<()> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    cluster.client.apply(service("web").replicas(3)).await?;
    cluster.ready("web", 3, LIMIT).await?;
    let mut others = cluster.containers().await?;
    others.retain(|container| container.machine != "n3");
    ensure!(others.len() == 2, "n3 has no instance");

    cluster.node("n3")?.power_off().await?;
    cluster.node_down("n3").await?;
    ready_where(&cluster, 3, |instance| instance.node_name != "n3").await?;

    cluster.node("n3")?.boot().await?;
    cluster.all_nodes_ready().await?;
    cluster.check_untouched(&others).await?;
    finish(cluster).await
}

pub async fn a_node_that_returns_in_time_restarts_its_instances_in_place() -> Result<()> {
    // A boot on a busy host can take longer than the default.
    let cluster = Deployment::start(
        1,
        2,
        &DeploymentSetup { master: "node-down-after = '2m'", ..DeploymentSetup::default() },
    )
    .await?;
    cluster.client.apply(service("web").port(8080).replicas(4)).await?;
    let mut before = cluster.ready("web", 4, LIMIT).await?;
    let mut others = cluster.containers().await?;
    others.retain(|container| container.machine == "n1");
    let node = cluster.node("n2")?;
    for is_orderly in [true, false] {
        if is_orderly {
            node.reboot().await?;
        } else {
            // Docker does not sync a container's state. If it lost the last start, the agent would repeat that attempt.
            node.run("sync").await?;
            node.power_off().await?;
            node.boot().await?;
        }
        let was_restarted = |now: &Instance| {
            let mut same = before.iter().filter(|old| old.id == now.id);
            now.node_name == "n2" && same.any(|old| attempt(now) > attempt(old))
        };
        ready_where(&cluster, 2, was_restarted).await?;
        before = cluster.ready("web", 4, LIMIT).await?;
        for instance in &before {
            wait::until("the instance responds", LIMIT, async || {
                cluster.get_from(instance, "/").await.map_err(|error| format!("{error:#}"))
            })
            .await?;
        }
    }
    cluster.check_untouched(&others).await?;
    finish(cluster).await
}

pub async fn a_frozen_node_is_replaced_and_removes_its_containers_later() -> Result<()> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    cluster.client.apply(service("web").replicas(3)).await?;
    cluster.ready("web", 3, LIMIT).await?;

    cluster.node("n3")?.freeze().await?;
    cluster.node_down("n3").await?;
    ready_where(&cluster, 3, |instance| instance.node_name != "n3").await?;

    cluster.node("n3")?.thaw().await?;
    cluster.all_nodes_ready().await?;
    wait::until("n3 has removed its container", LIMIT, async || {
        let all = cluster.all_containers().await.map_err(|error| format!("{error:#}"))?;
        wait::expect(all.iter().all(|container| container.machine != "n3"), || format!("{all:?}"))
    })
    .await?;
    finish(cluster).await
}

fn attempt(instance: &Instance) -> u32 {
    instance.observed.as_ref().map_or(0, |observed| observed.attempt)
}

/// Waits until exactly `count` Ready instances meet the condition.
async fn ready_where(
    cluster: &Deployment,
    count: usize,
    condition: impl Fn(&Instance) -> bool,
) -> Result<()> {
    wait::until(&format!("{count} instances are ready"), LIMIT, async || {
        let all = cluster.client.instances("web").await.map_err(|status| status.to_string())?;
        let found = all.iter().filter(|instance| is_ready(instance) && condition(instance)).count();
        wait::expect(found == count, || show_instances(&all))
    })
    .await
}

async fn finish(cluster: Deployment) -> Result<()> {
    cluster.client.delete("web").await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
