//! A master with a memory limit, and many clients without a token.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, stream};
use h2::{SendStream, client::ResponseFuture};
use hyper::{Request, body::Bytes};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use skein_security::{TokenText, tls};
use skein_tests::{
    client::spec::service,
    deployment::{Deployment, DeploymentSetup},
    machines::join_token,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const CLIENTS: usize = 1000;
const LIMIT: Duration = Duration::from_secs(60);

/// Opens a connection, and starts a login that never finishes.
async fn start_login(
    address: &str,
    connector: &TlsConnector,
    body: Bytes,
) -> Result<(ResponseFuture, SendStream<Bytes>)> {
    let stream = connector.connect(tls::server_name(false), TcpStream::connect(address).await?).await?;
    let (client, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let request = Request::post("https://api.skein/skein.v1.AccessService/Login")
        .header("content-type", "application/grpc")
        .body(())?;
    let (response, mut sender) = client.ready().await?.send_request(request, false)?;
    sender.send_data(body, false)?;
    Ok((response, sender))
}

pub async fn a_master_with_256_mb_serves_an_admin_during_1000_unfinished_calls() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let (master, address) = (&cluster.masters[0], cluster.api_addresses().remove(0));
    master.machine.run("systemctl set-property --runtime skein-master MemoryMax=256M").await?;
    let pid = master.pid().context("the master runs")?;
    cluster.log_in("anna", &["--role", "admin"]).await?;
    let join = join_token(&cluster.skein(&["cluster", "join-token", "node"]).await?)?;
    let pin = join.split('@').next().unwrap_or_default().parse::<TokenText>()?.pin.context("a pin")?;
    let connector = TlsConnector::from(Arc::new(tls::api_client(pin, None, tls::SuccessorPin::default())?));

    // Messages that would take 1 GB together, then messages within the size limit. Each lacks its last byte.
    let mut held = Vec::new();
    for bytes in [1_000_000_u32, 100] {
        let body =
            Bytes::from([&[0][..], &(bytes + 1).to_be_bytes(), &vec![0; usize::try_from(bytes)?]].concat());
        let attempts = stream::iter(0..2 * CLIENTS).map(|_| start_login(&address, &connector, body.clone()));
        // A connection can be evicted during its handshake.
        let calls: Vec<_> =
            attempts.buffer_unordered(4).filter_map(async |call| call.ok()).take(CLIENTS).collect().await;
        ensure!(calls.len() == CLIENTS, "only {} clients connected: {}", calls.len(), master.tail());
        held.push(calls);
        // A new connection from the same address as the anonymous clients.
        ensure!(cluster.skein_as("anna", &["user", "ls"]).await?.contains("anna"));
    }
    cluster.agents[0].stop().await?;
    cluster.agents[0].start().await?;
    cluster.client.apply(service("web").replicas(1)).await?;
    cluster.ready("web", 1, LIMIT).await?;

    ensure!(master.pid() == Some(pid), "the master was killed: {}", master.tail());
    // This also covers hosts that swap, or that lack the memory controller.
    let peak = master
        .machine
        .run("awk '/VmHWM/ { print $2 }' /proc/$(systemctl show -P MainPID skein-master)/status")
        .await?;
    println!("peak memory of the master: {} KiB", peak.trim());
    ensure!(peak.trim().parse::<u64>()? < 256 * 1024);
    drop(held);
    cluster.client.delete("web").await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
