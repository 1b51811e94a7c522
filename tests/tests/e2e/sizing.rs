//! Tests sizing with real usage, for services that declare neither reservations nor probes.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skein_proto::v1::{
    AutoscaleDecision, AutoscaleStatusRequest, autoscale_service_client::AutoscaleServiceClient,
};
use skein_tests::{
    deployment::{
        Deployment, DeploymentSetup,
        cloud::{self, TestCloud},
    },
    traffic::{Traffic, TrafficShape},
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);
const SCALES_WITHIN: Duration = Duration::from_secs(240);

pub async fn containers_are_resized_in_place_and_overrides_deploy() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let stack = "services:
  plain: { image: 'skein-sample:v1' }
  web:
    image: skein-sample:v1
    mem_limit: 32M
    ports: ['8080:8080']
    x-skein: { sizing: { auto: true, min: { cpus: '0.5' }, max: { memory: 100M } } }
";
    fs::write(cluster.directory().join("compose.yaml"), stack)?;
    cluster.skein(&["cluster", "config", "--set", "monitoring.interval=2s"]).await?;
    cluster.skein(&["stack", "deploy", "-c", "compose.yaml", "shop"]).await?;
    let (node, before) = (cluster.node("n1")?, cluster.containers().await?);
    let until = async |setting: &str, is_right: fn(u64) -> bool| {
        let inspect =
            format!("docker inspect -f '{{{{.HostConfig.{setting}}}}}' $(docker ps -q -f name=shop_web)");
        wait::until(setting, LIMIT, async || {
            let value = node.run(&inspect).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(value.trim().parse().is_ok_and(is_right), || value.clone())
        })
        .await
    };
    until("CpuShares", |shares| shares > 500).await?;
    cluster.check_untouched(&before).await?;

    let web = cluster.ready("shop_web", 1, LIMIT).await?.remove(0);
    ensure!(cluster.get_from(&web, "/fill?mib=64").await.is_err(), "the limit is not enforced");
    until("Memory", |bytes| bytes == 100 << 20).await?;

    fs::write(
        cluster.directory().join("sizes.yaml"),
        cluster.skein(&["recommend", "shop", "--compose", "--quiet"]).await?,
    )?;
    cluster.skein(&["stack", "deploy", "-c", "compose.yaml", "-c", "sizes.yaml", "shop"]).await?;
    let sizes: Value = serde_json::from_str(&cluster.skein(&["recommend", "-o", "json", "--quiet"]).await?)?;
    ensure!(sizes[0]["declared"]["memoryBytes"] == sizes[0]["recommended"]["memoryBytes"], "{sizes}");
    ensure!(sizes[1]["oomKills"] == 1, "{sizes}");
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[&["out of memory"]]).await
}

pub async fn load_alone_grows_one_node_to_three_and_back() -> Result<()> {
    follow_load("", 3).await
}

pub async fn autoscaling_without_reservations_grows_one_node_to_three_and_back() -> Result<()> {
    follow_load("autoscale: { max: 3, targets: { cpu_cores: 0.1 }, down: { window: 10s } }", 1).await
}

/// The service has `idle_replicas` without load, and three under load. `scaling` is a key of `x-skein`, or empty.
async fn follow_load(scaling: &str, idle_replicas: usize) -> Result<()> {
    // Test machines share the host's processors, so each offers only 0.2 cores.
    let reserve = format!("reserve-cpu = '{}.8'", std::thread::available_parallelism()?.get() - 1);
    let setup = DeploymentSetup {
        master: cloud::MASTER_SETTING,
        agent: reserve.leak(),
        ..DeploymentSetup::default()
    };
    let cluster = Deployment::start(1, 1, &setup).await?;
    cluster.machines.prioritize()?;
    let cloud = TestCloud::install(&cluster).await?.with_agent_settings(setup.agent);
    cloud.serve_during(Box::pin(grow_and_shrink(&cluster, &cloud, scaling, idle_replicas))).await?;
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}

async fn grow_and_shrink(
    cluster: &Deployment,
    cloud: &TestCloud<'_>,
    scaling: &str,
    idle_replicas: usize,
) -> Result<()> {
    cloud.create_pool(2).await?;
    // Any two replicas must exceed a node. The default algorithm would spare those with a persistent connection.
    let stack = format!(
        "services:
  web:
    image: skein-sample:v1
    ports: ['8080:8080']
    deploy: {{ replicas: {idle_replicas} }}
    x-skein:
      balance: {{ algorithm: round_robin }}
      {scaling}"
    );
    cluster.deploy("shop", &stack).await?;
    let addresses = cluster.published(8080).await?;
    let traffic = Traffic::start(&addresses, TrafficShape { kept: 2, per_second: 10, fresh_per_second: 2 });
    let (node, address) = (cluster.node("n1")?, addresses.first().context("an address")?);
    wait_for_end_of_startup(cluster).await?;
    // The port is balanced by connection, so a single one would load only one replica.
    let client = "curl -s --rate 9/s -H 'Connection: close'";
    node.run(&format!("systemd-run --unit load {client} 'http://{address}/burn?ms=75&n=[1-5000]'")).await?;
    let until_on = async |count: usize| {
        wait::until(&format!("the replicas use {count} nodes"), SCALES_WITHIN, async || {
            let ready = cluster
                .ready("shop_web", count.max(idle_replicas), LIMIT)
                .await
                .map_err(|error| format!("{error:#}"))?;
            let used = std::collections::BTreeSet::from_iter(ready.iter().map(|one| &one.node_name));
            let machines = 1 + cloud.machines().iter().filter(|machine| machine.is_on()).count();
            wait::expect(used.len() == count && machines == count, || {
                format!("{used:?} of {machines} machines")
            })
        })
        .await
    };
    until_on(3).await?;
    node.run("systemctl stop load").await?;
    until_on(1).await?;
    let counts = traffic.stop().await;
    ensure!(counts.failed == 0 && counts.answered > 0, "{counts:#?}");
    ensure!(cloud.machines().len() == 2, "{}", cluster.skein(&["pool", "history", cloud::POOL]).await?);
    Ok(())
}

/// Load that begins together with a service can look like the cost of its startup, for which the autoscaler adds nothing.
async fn wait_for_end_of_startup(cluster: &Deployment) -> Result<()> {
    wait::until("the autoscaler counts the CPU usage", LIMIT, async || {
        let status = cluster.client.call(|channel| async move {
            AutoscaleServiceClient::new(channel).status(AutoscaleStatusRequest::default()).await
        });
        let services = status.await.map_err(|error| error.to_string())?.services;
        let counts = |decision: &AutoscaleDecision| {
            decision.proposals.iter().any(|one| one.replicas.is_some() && one.unready == 0)
        };
        let all_count = services.iter().all(|service| service.decision.as_ref().is_some_and(counts));
        wait::expect(all_count, || format!("{services:?}"))
    })
    .await
}
