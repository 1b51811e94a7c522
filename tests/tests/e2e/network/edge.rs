//! Tests the entry points of a node with real processes and real Docker: a port in `mode: host`, and a front load
//! balancer that sends the client address in a PROXY header.
//!
//! See `agent/balancer` (`tests/proxy_header`) for the headers that instances receive.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_agent_core::proxy_protocol;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http, wait,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const LIMIT: Duration = Duration::from_secs(40);
const HOST: u16 = 8097;
const INGRESS: u16 = 8098;
const CLIENT: &str = "203.0.113.7:4711";
const FILE: &str = "services:
  bound:
    image: skein-sample:v1
    ports: [{ target: 8080, published: 8097, mode: host }]
  behind:
    image: skein-sample:v1
    ports: [\"8098:8080\"]
    x-skein: { balance: { mode: http, access_log: true, proxy_from: [10.0.0.254/32] } }
";

/// Sends one request as a front load balancer does.
async fn get_with_proxy_header(at: &str) -> Result<String> {
    let mut stream = TcpStream::connect(at).await?;
    stream.write_all(&proxy_protocol::header(CLIENT.parse()?, at.parse()?)).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: behind\r\nconnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

pub async fn host_mode_ports_and_proxy_protocol_work() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let file = cluster.directory().join("edge.yaml");
    std::fs::write(&file, FILE)?;
    cluster.skein(&["stack", "deploy", "-c", &file.display().to_string(), "edge"]).await?;
    for service in ["edge_bound", "edge_behind"] {
        cluster.ready(service, 1, LIMIT).await?;
    }
    let bound = format!("{}:{HOST}", cluster.ingresses()[0]);
    wait::until("the node's port answers", LIMIT, async || {
        http::get(&bound, "/").await.map_err(|error| format!("{error:#}"))
    })
    .await?;
    let behind = format!("{}:{INGRESS}", cluster.ingresses()[0]);
    let answer = wait::until("the published port answers", LIMIT, async || {
        get_with_proxy_header(&behind).await.map_err(|error| format!("{error:#}"))
    })
    .await?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    ensure!(http::get(&behind, "/").await.is_err(), "who is trusted must say for whom it connects");
    let agent = &cluster.agents[0];
    wait::until("the access log names the client", LIMIT, async || {
        wait::expect(agent.output().contains(&format!("\"client\":\"{CLIENT}\"")), || agent.tail())
    })
    .await?;
    cluster.skein(&["stack", "rm", "edge"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
