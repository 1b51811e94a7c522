//! Compares the committed writes of three masters with three etcd members, and a secured cluster with an unsecured one,
//! using the same clients and values.
//!
//! A write to Skein goes through the whole API: it is decoded, validated, proposed, flushed on two of three disks,
//! applied, and the object is returned. It changes a label of a service without instances.
//!
//! Invariant: both systems run all the time and are measured alternately, so that other load affects both.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_common::access::Digest;
use skein_proto::v1::{Route, ServiceSpec, UpdateServiceRequest};
use skein_security::tls::{self, SuccessorPin};

use super::{
    BenchSettings,
    etcd::{self, EtcdCluster},
    load::{self, RequestTemplate, TargetServer, WriteLoadResult},
    process_usage,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{
    client::spec,
    deployment::{Deployment, DeploymentSetup},
};

const CLIENTS: [usize; 3] = [1, 16, 256];
/// The lowest expected ratio to etcd's rate for each of these.
const TARGETS: [f64; 3] = [1.0, 1.7, 2.0];
const MANY_SERVICES: usize = 1_500;
const VALUE_BYTES: usize = 256;
/// Parts of a round. The speed of a shared machine changes within seconds, so the sides take short turns.
const TURNS: u32 = 4;
/// The user whose token the clients of a secured cluster have.
const USER: &str = "bench";

/// A directory with the binaries of another build, which then takes the place of etcd.
const BASELINE: &str = "SKEIN_BENCH_BASELINE_DIR";

/// One of the two compared systems.
struct SystemUnderTest {
    /// The leader.
    server: TargetServer,
    pids: Vec<u32>,
    templates: Vec<RequestTemplate>,
}

impl SystemUnderTest {
    async fn load(&self, clients: usize, time: Duration, measured: &mut WriteMeasurements) -> Result<()> {
        let before = self.spent()?;
        let load = load::run(&self.server, self.templates[..clients].to_vec(), time).await?;
        measured.add(&load, self.spent()? - before);
        Ok(())
    }

    /// Returns the CPU time of all members in seconds.
    fn spent(&self) -> Result<f64> {
        self.pids.iter().map(|pid| process_usage::cpu_time_used(*pid)).sum()
    }
}

struct WriteMeasurements {
    rate: BenchMeasurement,
    median: BenchMeasurement,
    slowest: BenchMeasurement,
    /// CPU usage of all members, without the clients.
    cpu: BenchMeasurement,
}

impl WriteMeasurements {
    fn new() -> Self {
        Self {
            rate: BenchMeasurement::new(MeasurementUnit::PerSecond),
            median: BenchMeasurement::new(MeasurementUnit::Milliseconds),
            slowest: BenchMeasurement::new(MeasurementUnit::Milliseconds),
            cpu: BenchMeasurement::new(MeasurementUnit::Microseconds),
        }
    }

    fn add(&mut self, load: &WriteLoadResult, cpu_seconds: f64) {
        self.rate.add(load.per_second);
        self.median.add_time(load.median);
        self.slowest.add_time(load.slowest_hundredth);
        self.cpu.add(cpu_seconds * 1e6 / load.written);
    }
}

async fn measure_alternately(
    ours: &SystemUnderTest,
    theirs: &SystemUnderTest,
    clients: usize,
    plan: &BenchSettings,
) -> Result<(WriteMeasurements, WriteMeasurements)> {
    let mut measured = (WriteMeasurements::new(), WriteMeasurements::new());
    for _ in (0..plan.rounds).flat_map(|_| 0..TURNS) {
        theirs.load(clients, plan.load / TURNS, &mut measured.1).await?;
        ours.load(clients, plan.load / TURNS, &mut measured.0).await?;
    }
    Ok(measured)
}

/// Measures Skein against etcd.
///
/// # Errors
/// When one of the clusters does not work.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    if let Some(directory) = std::env::var_os(BASELINE) {
        let setup = DeploymentSetup { earlier: Some(directory.into()), ..crate::bench::options() };
        return Box::pin(compare_clusters(plan, &setup, "other build")).await;
    }
    let skein = Deployment::start(3, 0, &crate::bench::options()).await?;
    let etcd = EtcdCluster::start(&skein).await?;
    let counts = plan.clients.map_or(CLIENTS.to_vec(), |clients| vec![clients]);
    let most = counts.iter().copied().max().unwrap_or_default();
    let ours = masters(&skein, &services(most), true).await?;
    let value = "v".repeat(VALUE_BYTES);
    let theirs = SystemUnderTest {
        server: etcd.leader.clone(),
        pids: etcd.pids()?,
        templates: (0..most).map(|number| etcd::put(number, &value)).collect::<Result<_>>()?,
    };
    let mut table =
        ResultTable::new("Committed writes, 256 bytes, three members, fsync and TLS", etcd.version().await?);
    for clients in counts {
        let (skein, etcd) = measure_alternately(&ours, &theirs, clients, plan).await?;
        let usual = CLIENTS.iter().position(|count| *count == clients);
        let target = usual.map(|index| BenchTarget::TimesBeside(TARGETS[index]));
        table.add(format!("{clients} clients: writes"), skein.rate, Some(etcd.rate), target);
        table.add(format!("{clients} clients: p50"), skein.median, Some(etcd.median), None);
        table.add(
            format!("{clients} clients: p99"),
            skein.slowest,
            Some(etcd.slowest),
            (clients > 1).then_some(BenchTarget::AtMostTimesBeside(1.0)),
        );
        table.add(format!("{clients} clients: CPU of a write"), skein.cpu, Some(etcd.cpu), None);
    }
    skein.machines.passed();
    Ok(table)
}

/// Measures a secured cluster against a plaintext one.
///
/// # Errors
/// When one of the clusters does not work.
pub async fn encryption(plan: &BenchSettings) -> Result<ResultTable> {
    compare_clusters(plan, &DeploymentSetup { secured: false, ..crate::bench::options() }, "plain text").await
}

/// Measures a cluster with many services against one that has only the services that are written. All have a route on
/// the same port.
///
/// # Errors
/// When one of the clusters does not work.
pub async fn many_services(plan: &BenchSettings) -> Result<ResultTable> {
    let clients = plan.clients.unwrap_or(CLIENTS[1]);
    let large = Deployment::start(3, 0, &crate::bench::options()).await?;
    let small = Deployment::start(3, 0, &crate::bench::options()).await?;
    let create = async |number| large.client.apply(routed_service(number)).await.map(drop);
    stream::iter(clients..MANY_SERVICES).map(Ok).try_for_each_concurrent(CLIENTS[1], create).await?;
    let written: Vec<_> = (0..clients).map(routed_service).collect();
    let (ours, theirs) = (masters(&large, &written, true).await?, masters(&small, &written, true).await?);
    let (many, few) = measure_alternately(&ours, &theirs, clients, plan).await?;
    let title = format!("Committed writes with {MANY_SERVICES} services, {clients} clients");
    let mut table = ResultTable::new(title, format!("{clients} services"));
    table.add("writes", many.rate, Some(few.rate), None);
    table.add("CPU of a write", many.cpu, Some(few.cpu), Some(BenchTarget::AtMostTimesBeside(1.2)));
    large.machines.passed();
    small.machines.passed();
    Ok(table)
}

async fn compare_clusters(plan: &BenchSettings, setup: &DeploymentSetup, name: &str) -> Result<ResultTable> {
    let secured = Deployment::start(3, 0, &crate::bench::options()).await?;
    let other = Deployment::start(3, 0, setup).await?;
    let counts = plan.clients.map_or(CLIENTS.to_vec(), |clients| vec![clients]);
    let most = counts.iter().copied().max().unwrap_or_default();
    let ours = masters(&secured, &services(most), true).await?;
    let theirs = masters(&other, &services(most), setup.secured).await?;
    let mut table = ResultTable::new("Committed writes of a secured cluster, 256 bytes, three masters", name);
    for clients in counts {
        let (with, without) = measure_alternately(&ours, &theirs, clients, plan).await?;
        let target = Some(BenchTarget::TimesBeside(0.9));
        table.add(format!("{clients} clients: writes"), with.rate, Some(without.rate), target);
        table.add(format!("{clients} clients: CPU of a write"), with.cpu, Some(without.cpu), None);
    }
    secured.machines.passed();
    other.machines.passed();
    Ok(table)
}

/// Creates a service for each client, and returns the masters as one side.
async fn masters(
    cluster: &Deployment,
    services: &[ServiceSpec],
    is_secured: bool,
) -> Result<SystemUnderTest> {
    for spec in services {
        cluster.client.apply(spec.clone()).await?;
    }
    let value = "v".repeat(VALUE_BYTES);
    let address = cluster.api_addresses().swap_remove(cluster.leader().await?);
    let pids = cluster.masters.iter().map(|master| master.pid().context("the master runs"));
    Ok(SystemUnderTest {
        server: if is_secured {
            log_in(cluster, address).await?
        } else {
            TargetServer { address, tls: None, token: None }
        },
        pids: pids.collect::<Result<_>>()?,
        templates: services.iter().map(|spec| update(spec.clone(), &value)).collect::<Result<_>>()?,
    })
}

/// Creates a user with a token.
async fn log_in(cluster: &Deployment, address: String) -> Result<TargetServer> {
    cluster.skein(&["user", "add", USER, "--role", "operator"]).await?;
    let created = cluster.skein(&["token", "create", USER, "-o", "json"]).await?;
    let created: serde_json::Value = serde_json::from_str(&created)?;
    let field = |name: &str| created[name].as_str().with_context(|| format!("{name} in {created}"));
    let pin = field("clusterPin")?.parse::<Digest>()?;
    Ok(TargetServer {
        address,
        tls: Some(Arc::new(tls::api_client(pin, None, SuccessorPin::default())?)),
        token: Some(field("token")?.to_owned()),
    })
}

fn services(count: usize) -> Vec<ServiceSpec> {
    (0..count).map(|number| spec::service(&format!("bench-{number}")).replicas(0).build()).collect()
}

fn routed_service(number: usize) -> ServiceSpec {
    let name = format!("bench-{number}");
    let route = Route { host: format!("{name}.example"), port: 8080, ..Route::default() };
    ServiceSpec { routes: vec![route], ..spec::service(&name).port(8080).replicas(0).build() }
}

/// Returns writes that set a label to a new value each time.
fn update(mut spec: ServiceSpec, value: &str) -> Result<RequestTemplate> {
    spec.labels.insert("value".to_owned(), value.to_owned());
    let request = UpdateServiceRequest {
        service: spec.name.clone(),
        spec: Some(spec),
        ..UpdateServiceRequest::default()
    };
    RequestTemplate::new("/skein.v1.ServiceService/UpdateService", &request, value)
}
