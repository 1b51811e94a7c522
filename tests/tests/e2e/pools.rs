//! Tests a node pool whose provider is a program. It starts and stops real agents on this machine as services need
//! them, and the leader is killed in between.
//!
//! Invariant tested throughout: no instance is lost, no node is created twice, and only nodes that the provider started
//! are ended.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skein_proto::v1;
use skein_tests::{
    deployment::{Deployment, Flags},
    process,
    spec::service,
    wait, warnings,
    watch::{Watcher, is_ready},
};

const LIMIT: Duration = Duration::from_secs(60);

/// The folder of the provider. Dropping it ends the provider's agents.
struct Provider {
    folder: PathBuf,
}

impl Provider {
    fn lines(&self, name: &str) -> usize {
        fs::read_to_string(self.folder.join("burst").join(name)).map_or(0, |text| text.lines().count())
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let Ok(nodes) = fs::read_dir(self.folder.join("burst")) else { return };
        for node in nodes.flatten() {
            let name = node.file_name().to_string_lossy().into_owned();
            // The program records which processes it has started.
            let _ = Command::new(script())
                .args([self.folder.as_os_str(), "skein-agent".as_ref()])
                .env("SKEIN_POOL", "burst")
                .env("SKEIN_ACTION", "delete")
                .env("SKEIN_NODE", name)
                .status();
        }
    }
}

fn script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/pools/local-pool")
}

async fn pool(cluster: &Deployment) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.skein(&["pool", "inspect", "burst", "-o", "json"]).await?)?)
}

fn phases(pool: &Value) -> Vec<String> {
    let nodes = pool["nodes"].as_array().cloned().unwrap_or_default();
    nodes.iter().map(|node| node["phase"].as_str().unwrap_or_default().to_owned()).collect()
}

/// Waits until the phases of the pool's nodes are as expected.
async fn until(cluster: &Deployment, what: &str, wanted: impl Fn(&[String]) -> bool) -> Result<()> {
    wait::until(what, LIMIT, async || {
        let pool = pool(cluster).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(wanted(&phases(&pool)), || format!("{:?} {}", phases(&pool), pool["note"]))
    })
    .await
}

async fn start() -> Result<(Deployment, Provider)> {
    let programs = script().parent().context("a folder")?.canonicalize()?;
    let master = vec!["--provider-dir".to_owned(), programs.to_string_lossy().into_owned()];
    let cluster = Deployment::start(3, 1, &Flags { master, ..Flags::default() }).await?;
    let provider = Provider { folder: cluster.folder().join("pool") };
    let node = cluster.client.nodes().await?.into_iter().next().context("a node")?;
    let capacity = node.description.and_then(|description| description.capacity).context("a capacity")?;
    let agent = process::binary("skein-agent")?;
    let words = format!("local-pool {} {}", provider.folder.display(), agent.display());
    let file = cluster.folder().join("pool.yaml");
    let (cpus, memory) = (capacity.cpu_millis as f64 / 1_000.0, capacity.memory_bytes);
    fs::write(
        &file,
        format!(
            "pools:
  burst:
    provider:
      exec:
        create: {words} --advertise-address 127.0.0.1 --proxy-threads 0 --dns-address off
        delete: {words}
        list: {words}
    max: 3
    template: {{cpus: '{cpus}', memory: {memory}}}
    quiet: 3s
    cooldown: 2s
    call_timeout: 15s
    backoff: 1s
    headroom: 0%
"
        ),
    )?;
    cluster.skein(&["pool", "apply", "-f", file.to_str().context("a path")?]).await?;
    let mut web = v1::ServiceSpec::from(service("web").replicas(1));
    // Two of these instances do not fit on one node.
    let reservation = v1::Resources { cpu_millis: capacity.cpu_millis * 6 / 10, memory_bytes: 0 };
    web.resources = Some(v1::ResourceRequirements { reservation: Some(reservation), ..Default::default() });
    cluster.client.apply(web).await?;
    cluster.ready("web", 1, LIMIT).await?;
    Ok((cluster, provider))
}

async fn all_gone(cluster: &Deployment) -> Result<()> {
    until(cluster, "the nodes go again", <[String]>::is_empty).await?;
    wait::until("only the first node is left", LIMIT, async || {
        let nodes = cluster.client.nodes().await.map_err(|status| status.to_string())?;
        wait::expect(nodes.len() == 1, || format!("{} nodes", nodes.len()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_gets_its_nodes_and_they_go_again_whoever_leads() -> Result<()> {
    let (mut cluster, provider) = Box::pin(start()).await?;
    let watcher = Watcher::start(Arc::clone(&cluster.client), 3, 0, "web");
    let begun = Instant::now();
    cluster.client.scale("web", 3).await?;
    cluster.ready("web", 3, LIMIT).await?;
    eprintln!("a burst that needs two more nodes ran after {:.1} s", begun.elapsed().as_secs_f32());
    ensure!(provider.lines("created") == 2, "{} were made", provider.lines("created"));
    let history = cluster.skein(&["pool", "history", "burst"]).await?;
    ensure!(history.contains("capacity for web."), "{history}");

    // One of these instances runs on each node, and must move when its node is removed.
    let mut api = v1::ServiceSpec::from(service("api").replicas(3));
    let update = v1::UpdatePolicy { order: v1::UpdateOrder::StartFirst.into(), ..Default::default() };
    api.update = Some(update);
    cluster.client.apply(api).await?;
    let placed = cluster.ready("api", 3, LIMIT).await?;
    let nodes: std::collections::BTreeSet<_> = placed.iter().map(|instance| &instance.node_name).collect();
    ensure!(nodes.len() == 3, "{nodes:?}");
    let moved = Watcher::start(Arc::clone(&cluster.client), 3, 0, "api");

    cluster.client.scale("web", 1).await?;
    let begun = Instant::now();
    all_gone(&cluster).await?;
    eprintln!("they were gone again after {:.1} s", begun.elapsed().as_secs_f32());
    ensure!(provider.lines("deleted") == 2, "{} were deleted", provider.lines("deleted"));

    // The leader is killed while the pool grows …
    cluster.client.scale("web", 3).await?;
    until(&cluster, "nodes are asked for", |phases| !phases.is_empty()).await?;
    let leader = cluster.leader().await?;
    cluster.masters[leader].process.kill()?;
    cluster.ready("web", 3, LIMIT).await?;
    until(&cluster, "two nodes have joined", |phases| phases == ["POOL_PHASE_JOINED"; 2]).await?;
    ensure!(provider.lines("created") == 4, "{} were made", provider.lines("created"));
    cluster.masters[leader].process.start()?;

    // … and while it shrinks.
    cluster.client.scale("web", 1).await?;
    let leaving = ["POOL_PHASE_CORDONED", "POOL_PHASE_DRAINING", "POOL_PHASE_DELETING"];
    until(&cluster, "a node goes", |phases| phases.iter().any(|phase| leaving.contains(&phase.as_str())))
        .await?;
    let leader = cluster.leader().await?;
    cluster.masters[leader].process.kill()?;
    all_gone(&cluster).await?;
    cluster.masters[leader].process.start()?;
    ensure!(provider.lines("created") == 4, "{} were made", provider.lines("created"));
    ensure!(provider.lines("deleted") == 4, "{} were deleted", provider.lines("deleted"));
    let ready = cluster.ready("web", 1, LIMIT).await?;
    ensure!(ready.iter().all(is_ready));
    ensure!(watcher.fewest_ready(1) >= 1, "web was missing: {}", watcher.fewest_ready(1));

    cluster.ready("api", 3, LIMIT).await?;
    ensure!(moved.fewest_ready(3) >= 3, "api was missing: {}", moved.fewest_ready(3));

    cluster.skein(&["pool", "rm", "burst"]).await?;
    cluster.skein(&["service", "rm", "web", "api"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::LOST_QUORUM]).await
}
