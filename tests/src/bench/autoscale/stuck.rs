//! Measures how long a replica that takes no more work holds up the service: one that hangs, and a worker that finishes
//! a long job after a scale-down.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    time::Instant,
};

use super::{GAP, LOAD_FOR, PROMPT, send};
use crate::{bench::remove, client::spec::SAMPLE_IMAGE, deployment::Deployment, wait};

const LIMIT: Duration = Duration::from_secs(60);
const WORKERS: &str = "docker ps -q --filter ancestor=box:1";

/// Stops the process of one of three replicas. Returns when the last request was sent that it did not answer.
pub(super) async fn hung_replica(cluster: &Deployment) -> Result<Duration> {
    let service = "ports: ['8080:8080'], deploy: { replicas: 3 }, x-skein: { balance: { mode: http } }";
    cluster.deploy("hang", &format!("services: {{ web: {{ image: '{SAMPLE_IMAGE}', {service} }} }}")).await?;
    let node = &cluster.agents[0].machine;
    let address = format!("{}:8080", node.address());
    send(None, &address, "/", GAP, PROMPT).await;
    let signal =
        async |name| node.run(&format!("docker kill --signal {name} $(docker ps -q | head -n 1)")).await;
    signal("STOP").await?;
    let exchanges = send(None, &address, "/", GAP, LOAD_FOR).await;
    signal("CONT").await?;
    remove(cluster, "hang_web").await?;
    Ok(exchanges.iter().rfind(|one| one.response.is_none()).context("no request has failed")?.sent)
}

/// Returns the time from a new message until a second worker runs, while the first one ignores its stop signal.
pub(super) async fn finishing_worker(cluster: &Deployment) -> Result<Duration> {
    let (node, messages) = (&cluster.agents[0].machine, Arc::new(Mutex::new(1)));
    node.import_busybox().await?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    let url = format!("http://{}:{}/", cluster.machines.test_address(), listener.local_addr()?.port());
    let queue = tokio::spawn(serve_queue_length(listener, Arc::clone(&messages)));
    let target = format!("{{ name: jobs, average_value: 1, json: {{ url: '{url}', pointer: /length }} }}");
    let worker = format!(
        "image: 'box:1', command: [sh, -c, 'trap \"\" TERM; sleep 3600'], stop_grace_period: 1h, \
         x-skein: {{ autoscale: {{ min: 0, max: 4, down: {{ window: 5s }}, targets: {{ external: [{target}] }} }} }}"
    );
    cluster.deploy("queue", &format!("services: {{ worker: {{ {worker} }} }}")).await?;
    *messages.lock() = 0;
    wait::until("the worker is scaled down", LIMIT, async || {
        let service = cluster.client.service("queue_worker").await.map_err(|status| status.to_string())?;
        wait::expect(service.status.unwrap_or_default().desired == 0, || "it is wanted".to_owned())
    })
    .await?;
    let begin = Instant::now();
    *messages.lock() = 1;
    wait::until("a second worker runs", LIMIT, async || {
        let running = node.run(WORKERS).await.map_err(|error| error.to_string())?;
        wait::expect(running.lines().count() == 2, || running.clone())
    })
    .await?;
    let took = begin.elapsed();
    queue.abort();
    cluster.client.scale("queue_worker", 0).await?;
    node.run(&format!("docker kill $({WORKERS})")).await?;
    remove(cluster, "queue_worker").await.map(|()| took)
}

async fn serve_queue_length(listener: TcpListener, messages: Arc<Mutex<u32>>) -> Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let _request = stream.read(&mut [0; 4096]).await?;
        let body = format!("{{\"length\": {}}}", messages.lock());
        stream
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
            .await?;
    }
}
