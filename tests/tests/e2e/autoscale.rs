//! Tests autoscaling with real processes and real Docker.
//!
//! Invariant tested: after a tenfold increase of the load there are enough instances, and they are removed when the
//! load drops. No request fails, even when leaders are killed (-9). Each decision is applied once. A service that was
//! scaled to zero starts again for a request.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use skein_proto::v1::{self, ListDecisionsRequest, autoscale_service_client::AutoscaleServiceClient};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    process::warnings,
    traffic::{Traffic, TrafficShape},
    wait,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

const LIMIT: Duration = Duration::from_secs(60);
/// The request rate covers half a minute. The window and the burst of the example add to that.
const SHRINKS_WITHIN: Duration = Duration::from_secs(120);
const WEB: &str = "autoscale_web";
const RARE: &str = "autoscale_rare";
const CALM: TrafficShape = TrafficShape { kept: 3, per_second: 15, fresh_per_second: 2 };
/// Each connection waits for its response, so a busy host reaches this rate only with many connections.
const BUSY: TrafficShape = TrafficShape { kept: 60, per_second: 140, fresh_per_second: 5 };

async fn start(masters: usize) -> Result<(Deployment, Vec<String>)> {
    let cluster = Deployment::start(masters, 3, &DeploymentSetup::default()).await?;
    let file = cluster.example("autoscale.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "autoscale"]).await?;
    let edges = cluster.published(8088).await?;
    Ok((cluster, edges))
}

async fn replicas(cluster: &Deployment, service: &str) -> Result<(u32, u32), String> {
    let service = cluster.client.service(service).await.map_err(|status| status.to_string())?;
    let status = service.status.unwrap_or_default();
    Ok((status.desired, status.ready))
}

/// Waits until the service's desired and ready instance counts meet the condition.
async fn wait_for_replicas(
    cluster: &Deployment,
    service: &str,
    limit: Duration,
    is_so: impl Fn(u32, u32) -> bool,
) -> Result<(u32, u32)> {
    let result = wait::until(&format!("the number of {service}"), limit, async || {
        let (desired, ready) = replicas(cluster, service).await?;
        wait::expect(is_so(desired, ready), || format!("{ready} of {desired}"))?;
        Ok((desired, ready))
    })
    .await;
    match result {
        Ok(counts) => Ok(counts),
        Err(error) => Err(error.context(cluster.skein(&["autoscale", "explain", service]).await?)),
    }
}

/// Sends one request, and waits for the response without a timeout.
async fn ask(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: rare\r\nConnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Returns the decisions, oldest first.
async fn decisions(cluster: &Deployment, service: &str) -> Result<Vec<v1::AutoscaleDecision>> {
    let answer = cluster
        .client
        .call(|channel| async move {
            let request = ListDecisionsRequest { service: service.to_owned(), ..Default::default() };
            AutoscaleServiceClient::new(channel).list_decisions(request).await
        })
        .await?;
    Ok(answer.decisions.into_iter().rev().collect())
}

/// Checks that each change starts from the result of the previous one, so none was lost or applied twice.
fn check_chain(decisions: &[v1::AutoscaleDecision]) -> Result<()> {
    for pair in decisions.windows(2) {
        ensure!(pair[0].replicas == pair[1].from, "{} and then {}", pair[0].explanation, pair[1].explanation);
    }
    Ok(())
}

async fn end(cluster: Deployment) -> Result<()> {
    cluster.skein(&["stack", "rm", "autoscale"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

pub async fn tenfold_load_scales_up_and_back_down() -> Result<()> {
    let (cluster, edges) = start(1).await?;
    let calm = Traffic::start(&edges, CALM);
    wait_for_replicas(&cluster, WEB, LIMIT, |desired, ready| desired == 1 && ready == 1).await?;
    let (busy, began) = (Traffic::start(&edges, BUSY), Instant::now());
    wait_for_replicas(&cluster, WEB, LIMIT, |desired, ready| desired >= 7 && ready >= 7).await?;
    println!("enough were ready {:.1?} after the step", began.elapsed());
    let status = cluster.skein(&["autoscale", "status", WEB]).await?;
    ensure!(status.contains("requests") && status.contains(WEB), "{status}");
    let told = cluster.skein(&["autoscale", "explain", WEB]).await?;
    ensure!(told.contains("The policy allows 1 to 8"), "{told}");
    let events = cluster.skein(&["events"]).await?;
    ensure!(events.contains("ServiceScaled"), "{events}");
    let (busy, ended) = (busy.stop().await, Instant::now());
    wait_for_replicas(&cluster, WEB, SHRINKS_WITHIN, |desired, ready| desired == 1 && ready == 1).await?;
    println!("one was left {:.1?} after the end", ended.elapsed());
    let calm = calm.stop().await;
    for counts in [&busy, &calm] {
        ensure!(counts.failed == 0, "{counts:#?}");
    }
    let changes = decisions(&cluster, WEB).await?;
    check_chain(&changes)?;
    let history = cluster.skein(&["autoscale", "history", WEB]).await?;
    ensure!(history.lines().count() > changes.len(), "{history}");
    println!("{} and {} answered; {history}", calm.answered, busy.answered);
    end(cluster).await
}

pub async fn a_leader_failover_does_not_interrupt_scaling() -> Result<()> {
    let (cluster, edges) = start(3).await?;
    let calm = Traffic::start(&edges, CALM);
    let busy = Traffic::start(&edges, BUSY);
    wait_for_replicas(&cluster, WEB, LIMIT, |desired, _| desired > 1).await?;
    kill_leader(&cluster).await?;
    wait_for_replicas(&cluster, WEB, LIMIT, |desired, ready| desired >= 7 && ready >= 7).await?;
    let busy = busy.stop().await;
    kill_leader(&cluster).await?;
    let before = decisions(&cluster, WEB).await?;
    wait_for_replicas(&cluster, WEB, SHRINKS_WITHIN, |desired, _| desired < 7).await?;
    kill_leader(&cluster).await?;
    wait_for_replicas(&cluster, WEB, SHRINKS_WITHIN, |desired, ready| desired == 1 && ready == 1).await?;
    let calm = calm.stop().await;
    for counts in [&busy, &calm] {
        ensure!(counts.failed == 0, "{counts:#?}");
    }
    let changes = decisions(&cluster, WEB).await?;
    check_chain(&changes)?;
    ensure!(changes.len() > before.len(), "{changes:#?}");
    let shrunk = changes.windows(2).skip_while(|pair| pair[1].replicas >= pair[1].from);
    let grows = shrunk.filter(|pair| pair[1].replicas > pair[1].from).count();
    ensure!(grows == 0, "it grew again without a reason: {changes:#?}");
    end(cluster).await
}

async fn kill_leader(cluster: &Deployment) -> Result<()> {
    let leader = cluster.leader().await?;
    cluster.masters[leader].kill().await?;
    cluster.leader().await?;
    cluster.masters[leader].start().await?;
    cluster.all_nodes_ready().await
}

pub async fn an_idle_service_scales_to_zero_and_wakes_on_request() -> Result<()> {
    let (cluster, edges) = start(1).await?;
    let edge = edges[0].replace(":8088", ":8089");
    for round in 0..2 {
        wait_for_replicas(&cluster, RARE, SHRINKS_WITHIN, |desired, ready| desired == 0 && ready == 0)
            .await?;
        let asked = Instant::now();
        let answer = timeout(LIMIT, ask(&edge)).await??;
        println!("round {round}: a sleeping service answered after {:.1?}", asked.elapsed());
        ensure!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        wait_for_replicas(&cluster, RARE, LIMIT, |desired, _| desired >= 1).await?;
    }
    let changes = decisions(&cluster, RARE).await?;
    check_chain(&changes)?;
    ensure!(changes.iter().any(|one| one.from == 0 && one.replicas > 0), "{changes:#?}");
    end(cluster).await
}

pub async fn a_replica_that_is_no_longer_ready_gets_help() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let stack = "services:
  web:
    image: skein-sample:v1
    ports: ['8088:8080']
    x-skein:
      autoscale: { max: 2 }
      probes: { readiness: { http: { port: 8080, path: /healthz }, interval: 1s } }";
    cluster.deploy("autoscale", stack).await?;
    let edges = cluster.published(8088).await?;
    cluster.get_from(&cluster.ready(WEB, 1, LIMIT).await?[0], "/health?set=fail").await?;
    wait_for_replicas(&cluster, WEB, LIMIT, |_, ready| ready == 0).await?;
    let traffic = Traffic::start(&edges, CALM);
    wait_for_replicas(&cluster, WEB, LIMIT, |desired, ready| desired == 2 && ready == 1).await?;
    traffic.stop().await;
    let events = cluster.skein(&["events"]).await?;
    ensure!(events.contains("unserved requests"), "{events}");
    end(cluster).await
}

/// Each query of the worker's metric increases it.
const UNDECLARED: &str = "
x-base: &base { image: 'skein-sample:v1', environment: { SAMPLE_START_AFTER_MS: 3000 } }
services:
  web:
    <<: *base
    ports: ['8088:8080']
    deploy: { resources: { reservations: { memory: 64M } }, update_config: { order: start-first } }
  rare:
    <<: *base
    ports: ['8089:8080']
    deploy: { replicas: 0 }
    x-skein: { balance: { mode: http, timeouts: { hold: 60s } }, autoscale: { min: 0, max: 2 } }
  worker:
    <<: *base
    x-skein:
      priority: 0
      autoscale:
        max: 2
        targets: { external: { name: jobs, average_value: 0.1, json: { url: 'http://web:8080/', pointer: /requests } } }
";

pub async fn services_without_probes_wake_scale_and_move() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.deploy("autoscale", UNDECLARED).await?;
    let edges = cluster.published(8088).await?;
    let response = timeout(LIMIT, ask(&edges[0].replace(":8088", ":8089"))).await??;
    ensure!(response.starts_with("HTTP/1.1 200 "), "{response}");
    let explanation = cluster.skein(&["autoscale", "explain", RARE]).await?;
    ensure!(explanation.contains("0.5 cores per instance"), "{explanation}");

    for (service, count, expected) in [("autoscale_worker", 2, "1000"), (RARE, 1, "0"), (WEB, 1, "0")] {
        cluster.ready(service, count, LIMIT).await?;
        let score =
            cluster.skein(&["exec", service, "--", "/skein-sample", "cat", "/proc/1/oom_score_adj"]).await?;
        ensure!(score.trim() == expected, "{service} has the OOM score {score}");
    }

    cluster.skein(&["service", "rm", "autoscale_worker", RARE]).await?;
    let node = cluster.ready(WEB, 1, LIMIT).await?.remove(0).node_name;
    let traffic = Traffic::start(&edges, CALM);
    cluster.skein(&["node", "drain", &node]).await?;
    ensure!(cluster.ready(WEB, 1, LIMIT).await?[0].node_name != node, "the replica has not moved");
    let counts = traffic.stop().await;
    ensure!(counts.failed == 0 && counts.answered > 0, "{counts:#?}");
    end(cluster).await
}
