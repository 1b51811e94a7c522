//! Tests with real processes and real Docker that a plaintext cluster is secured and its key is then rotated, while
//! users write and read, and clients of a service send requests.
//!
//! Invariant tested: no call and no request fails, and no container is touched.
//! See `master/tests/cluster` for the calls of each step.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::PortSpec;
use skein_tests::{
    client::{
        RetryingClient, reason,
        spec::service,
        writer::{BackgroundWriter, LAST_WRITES},
    },
    deployment::{Deployment, DeploymentSetup},
    machines::{SHARED, SystemdUnit},
    process::{self, warnings},
    traffic::{Traffic, TrafficShape},
    wait,
};

const LIMIT: Duration = Duration::from_secs(40);
const PORT: u16 = 8092;
const SHAPE: TrafficShape = TrafficShape { kept: 4, per_second: 100, fresh_per_second: 20 };
const KEY: &str = "cluster.key";

/// Starts a service with a published port, and clients that send requests to it on every node.
async fn serve(cluster: &Deployment) -> Result<Traffic> {
    let mut spec = skein_proto::v1::ServiceSpec::from(service("web").replicas(2));
    spec.ports.push(PortSpec { container_port: 8080, published_port: PORT.into(), ..PortSpec::default() });
    cluster.client.apply(spec).await?;
    cluster.ready("web", 2, LIMIT).await?;
    let edges = cluster.published(PORT).await?;
    Ok(Traffic::start(&edges, SHAPE))
}

/// Copies the cluster key to a master, and restarts it, as the manual says.
async fn give_key(master: &SystemdUnit) -> Result<()> {
    master.machine.run(&format!("install -o skein -m 600 {SHARED}/{KEY} /var/lib/skein/master/")).await?;
    master.stop().await?;
    master.start().await?;
    let client = RetryingClient::new([master.socket()]);
    wait::until("the master follows or leads", LIMIT, async || {
        let status = client.status(0).await.map_err(|status| status.to_string())?;
        wait::expect(!status.leader.is_empty(), || format!("{status:?}"))
    })
    .await
}

async fn stop(writer: BackgroundWriter) -> Result<()> {
    let (written, breaches) = writer.stop().await?;
    println!("{written} services written and read");
    ensure!(breaches.is_empty() && written >= LAST_WRITES, "{written} written; {breaches:#?}");
    Ok(())
}

pub async fn tls_migration_and_key_rotation_work_under_traffic() -> Result<()> {
    let mut cluster = Deployment::start(3, 2, &DeploymentSetup::plaintext_with_host_ports()).await?;
    let plain = cluster.client.clone();
    let traffic = serve(&cluster).await?;
    let containers = cluster.containers().await?;
    let writer = BackgroundWriter::start(plain.clone(), "plain");

    let made = process::run("skein-master", &["new-key", KEY], &[], cluster.directory()).await?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    for master in &cluster.masters {
        give_key(master).await?;
    }
    cluster.use_sockets();
    cluster.log_in("anna", &["--role", "operator"]).await?;
    stop(writer).await?;

    let writer = BackgroundWriter::start(cluster.client.clone(), "secured");
    wait::until("all nodes have keys, and plain text ends", LIMIT, async || {
        let ended = cluster.skein(&["cluster", "secure", "--finish"]).await;
        ended.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await?;
    let refused = plain.status(0).await.err().context("plain text is accepted")?;
    ensure!(reason(&refused).as_deref() == Some("TLS_REQUIRED"), "{refused}");
    cluster.skein_as("anna", &["service", "scale", "web=3"]).await?;
    cluster.ready("web", 3, LIMIT).await?;

    cluster.skein(&["cluster", "rotate-key"]).await?;
    cluster.skein_as("anna", &["service", "scale", "web=4"]).await?;
    cluster.ready("web", 4, LIMIT).await?;
    cluster.all_nodes_ready().await?;
    stop(writer).await?;
    let asked = traffic.stop().await;
    println!("{} requests answered", asked.answered);
    ensure!(asked.failed == 0 && asked.answered > 0, "{} failed: {:#?}", asked.failed, asked.reasons);
    cluster.check_untouched(&containers).await?;

    cluster.client.delete("web").await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}
