//! The services of the soak test. Like most services of users, they declare no probe, reservation or update policy.

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Result, ensure};
use skein_proto::v1::RestartCondition;

use super::LIMIT;
use crate::{
    client::spec::service,
    deployment::{Deployment, cloud::POOL},
    http,
    machines::{SHARED, docker::InspectedContainer},
    wait,
};

pub const SERVICE_NAME: &str = "io.skein.service-name";
pub const ROUTE_PORT: u16 = 80;
pub const API_PORT: u16 = 8091;

/// Never changes.
pub const STILL: &str = "still";
/// Is scaled all the time.
pub const BUSY: &str = "busy";
/// Receives the clients' requests.
pub const WEB: &str = "shop_web";
/// Is autoscaled.
pub const API: &str = "shop_api";
pub const NAMED: &str = "data_named";
pub const WRITER: &str = "data_writer";
/// Shares the volume of [`WRITER`].
pub const READER: &str = "data_reader";
pub const ANONYMOUS: &str = "data_anonymous";
pub const IMAGE: &str = "data_image";
pub const BIND: &str = "data_bind";

pub const STILL_REPLICAS: usize = 6;
pub const WEB_REPLICAS: usize = 3;
/// The services with a constant number of replicas.
pub const STEADY: [(&str, usize); 8] = [
    (STILL, STILL_REPLICAS),
    (WEB, WEB_REPLICAS),
    (NAMED, 1),
    (WRITER, 1),
    (READER, 1),
    (ANONYMOUS, 1),
    (IMAGE, 1),
    (BIND, 1),
];
/// The services that wait for their node, because it has their named volume.
pub const PINNED: &[&str] = &[NAMED, WRITER, READER];
/// The services that [`deploy_data`] updates. The others would start with new volumes, as in Swarm.
pub const VERSIONED: &[&str] = &[NAMED, WRITER, READER, BIND];

/// The stack of the stateless services.
#[derive(Debug, Clone, Copy, Default)]
pub struct Shop {
    pub version: u32,
    pub migration_fails: bool,
    /// The path `/slow` leads to [`API`] instead of [`WEB`].
    pub routes_api: bool,
}

impl Shop {
    pub async fn deploy(self, cluster: &Deployment) -> Result<()> {
        let (version, exit_code) = (self.version, u8::from(self.migration_fails));
        let route = if self.routes_api { "{ path: /slow, port: 8080 }" } else { "" };
        let text = format!(
            "services:
  web:
    image: skein-sample:v1
    environment: {{ NAME: '{version}' }}
    pre_start: [{{ command: [exit, '{exit_code}'] }}]
    deploy: {{ replicas: {WEB_REPLICAS} }}
    x-skein: {{ routes: [{{ port: 8080 }}] }}
  api:
    image: skein-sample:v1
    environment: {{ NAME: api }}
    ports: ['{API_PORT}:8080']
    x-skein:
      routes: [{route}]
      balance: {{ mode: http }}
      autoscale: {{ min: 1, max: 3, mode: reactive, targets: {{ requests: 10 }}, down: {{ window: 5s }}, burst: {{ window: 5s }} }}
"
        );
        cluster.deploy("shop", &text).await
    }
}

/// Deploys the stack with one service for each kind of volume.
pub async fn deploy_data(cluster: &Deployment, version: u32) -> Result<()> {
    let text = format!(
        "x-versioned: &versioned {{ image: 'skein-sample:v1', environment: {{ NAME: '{version}' }} }}
services:
  named: {{ <<: *versioned, volumes: ['own:/data'] }}
  writer: {{ <<: *versioned, volumes: ['common:/data'] }}
  reader: {{ <<: *versioned, volumes: ['common:/data'] }}
  bind: {{ <<: *versioned, volumes: ['/srv:/data'] }}
  anonymous: {{ image: 'skein-sample:v1', volumes: [/data] }}
  image: {{ image: 'with-volume:v1' }}
volumes: {{ own: {{}}, common: {{}} }}
"
    );
    cluster.deploy("data", &text).await
}

/// Configures backups, and deploys all services.
pub async fn deploy(cluster: &Deployment) -> Result<()> {
    fs::write(cluster.directory().join("password"), "the password of the backups")?;
    fs::create_dir(cluster.directory().join("backups"))?;
    cluster.skein(&["secret", "set", "volume-backup-password", "./password"]).await?;
    cluster
        .skein(&["cluster", "config", "--set", &format!("volume_backups.location={SHARED}/backups")])
        .await?;
    let push = r"printf 'FROM skein-sample:v1\nVOLUME /data\n' | docker build --tag with-volume:v1 -
        skein image push with-volume:v1 --stack data";
    cluster.node("n1")?.run(push).await?;

    // Their containers are killed often, and recovery should not wait for a backoff.
    let restarting = |name| service(name).restart(RestartCondition::Any, Duration::from_millis(100), None);
    cluster.client.apply(restarting(STILL).replicas(STILL_REPLICAS.try_into()?)).await?;
    cluster.client.apply(restarting(BUSY).replicas(3).constraint(&format!("node.pool != {POOL}"))).await?;
    tokio::try_join!(Shop::default().deploy(cluster), deploy_data(cluster, 0))?;
    recovered(cluster).await
}

/// Removes all services, and waits until no container is left.
pub async fn remove(cluster: &Deployment) -> Result<()> {
    cluster.skein(&["service", "rm", STILL, BUSY]).await?;
    cluster.skein(&["stack", "rm", "shop", "data"]).await?;
    cluster.no_containers(LIMIT).await
}

/// Waits until all nodes and the [`STEADY`] services are ready, and every node reaches every replica of [`WEB`].
pub async fn recovered(cluster: &Deployment) -> Result<()> {
    cluster.all_nodes_ready().await?;
    converged(cluster, &STEADY).await?;
    for edge in cluster.published(ROUTE_PORT).await? {
        let mut reached = BTreeSet::new();
        wait::until(&format!("{edge} reaches every replica"), LIMIT, async || {
            reached
                .insert(response_field(&edge, "/", "hostname").await.map_err(|error| format!("{error:#}"))?);
            wait::expect(reached.len() == WEB_REPLICAS, || format!("{reached:?}"))
        })
        .await?;
    }
    Ok(())
}

/// Waits until each service has this many ready instances, and Docker runs exactly their containers.
pub async fn converged(cluster: &Deployment, services: &[(&str, usize)]) -> Result<()> {
    let compare = async || {
        let containers = cluster.containers().await?;
        for (service, count) in services {
            let ready = cluster.ready(service, *count, LIMIT / 3).await?;
            let ready: BTreeSet<_> =
                ready.iter().filter_map(|one| Some(&one.observed.as_ref()?.container_id)).collect();
            let running: BTreeSet<_> = of_service(&containers, service).map(|one| &one.id).collect();
            ensure!(ready == running, "{service}: {ready:?} are ready, but {running:?} run");
        }
        Ok(())
    };
    wait::until("the services converge", LIMIT, async || {
        compare().await.map_err(|error| format!("{error:#}"))
    })
    .await
}

pub fn of_service<'a>(
    containers: &'a [InspectedContainer],
    service: &str,
) -> impl Iterator<Item = &'a InspectedContainer> {
    containers.iter().filter(move |container| container.label(SERVICE_NAME) == service)
}

/// Returns a field of the JSON with which the sample identifies itself.
pub async fn response_field(address: &str, path: &str, field: &str) -> Result<String> {
    let response: serde_json::Value = serde_json::from_str(&http::get(address, path).await?)?;
    Ok(response[field].as_str().unwrap_or_default().to_owned())
}
