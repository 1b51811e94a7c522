//! Benchmarks one autoscaler pass: 1,000 services with three instances each on 100 nodes. Each service receives
//! requests on three nodes.
//!
//! ```text
//! cargo bench -p skein-master-autoscaler --bench autoscale
//! ```

#![allow(clippy::disallowed_methods, clippy::print_stdout)] // it measures

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use skein_common::{
    InstanceId, NodeId, ServiceId,
    instance::{Instance, InstancePhase},
    metric::{
        load::{FrontLoad, InstanceLoad, LatencyHistogram, LoadReport, PortLoad, RequestCounts},
        usage::InstanceUsage,
    },
    service::{AutoscaleMetric, AutoscalePolicy, Protocol, ServiceSpec},
};
use skein_master_autoscaler::{Autoscaler, Observations};
use skein_master_planner::testing::{Cluster, Planning, node, replicated, reserving};
use skein_master_state::CommandKind;

const SERVICES: usize = 1_000;
const NODES: usize = 100;
/// Load reports per node between two passes.
const REPORTS: usize = 2;
const PASSES: u32 = 100;
const PASS: Duration = Duration::from_secs(5);

fn main() {
    let mut cluster = Cluster::new(0);
    for number in 0..NODES {
        let mut node = node(&format!("n{number}"));
        (node.balances, node.capacity.cpu_millis) = (true, 100_000);
        cluster.add_node(node);
    }
    let policy = AutoscalePolicy::new(20).with(AutoscaleMetric::Requests, 50).with(AutoscaleMetric::Cpu, 70);
    let services: Vec<ServiceId> = (0..SERVICES)
        .map(|number| {
            let spec = reserving(replicated(&format!("s{number}"), 3), 100, 0);
            cluster.create(ServiceSpec { autoscale: Some(Box::new(policy.clone())), ..spec })
        })
        .collect();
    cluster.settle();
    let running =
        cluster.state.instances().filter(|one| one.observed.progress.phase == InstancePhase::Ready).count();
    let nodes: Vec<NodeId> = cluster.state.nodes().map(|node| node.id).collect();
    let mut keeper = Autoscaler::default();
    let (mut spent, mut longest, mut steps) = (Duration::ZERO, Duration::ZERO, 0);
    let mut foreseen = Duration::ZERO;
    for pass in 0..PASSES {
        cluster.pass(PASS);
        let reports = reports(&services, &nodes, cluster.now);
        let now = cluster.now;
        let usage = |instance: &Instance| Some(sample(instance.id, now));
        let external = BTreeMap::new();
        let sight = Observations { now, reports: &reports, usage: &usage, external: &external };
        let began = Instant::now();
        let decisions = keeper.pass(&cluster.state, &sight);
        let took = began.elapsed();
        (spent, longest, steps) = (spent + took, longest.max(took), steps + decisions.len());
        let began = Instant::now();
        let recorded = keeper.update_forecasts(&cluster.state, &sight);
        foreseen += began.elapsed();
        let recorded = recorded.map(|(bucket, demands)| CommandKind::RecordDemand { bucket, demands });
        recorded.into_iter().for_each(|kind| drop(cluster.apply(kind)));
        if pass == 30 {
            let refits = keeper.refits(&cluster.state, None, now);
            let began = Instant::now();
            for refit in &refits {
                let built = refit.run();
                keeper.install(refit, built);
            }
            println!("{} forecasters built in {:.1?}", refits.len(), began.elapsed());
        }
        if !decisions.is_empty() {
            cluster.apply(CommandKind::Autoscale { decisions });
        }
    }
    println!(
        "{SERVICES} services, {running} instances, {NODES} nodes: a pass takes {:.2?} on average, {longest:.2?} at most; \
         {steps} steps; minutes go into the models in {:.2?} a pass on average",
        spent / PASSES,
        foreseen / PASSES
    );
}

fn reports(
    services: &[ServiceId],
    nodes: &[NodeId],
    at: skein_common::Timestamp,
) -> Vec<(NodeId, Arc<LoadReport>)> {
    let mut reports = Vec::new();
    for (number, node) in nodes.iter().enumerate() {
        let own = services
            .iter()
            .enumerate()
            .filter(|(index, _)| (0..3).any(|hop| (index + hop * 33) % NODES == number));
        let ports: Vec<PortLoad> = own.map(|(_, service)| port(*service)).collect();
        for _ in 0..REPORTS {
            let report = LoadReport { at, interval: PASS / 2, ports: ports.clone() };
            reports.push((*node, Arc::new(report)));
        }
    }
    reports
}

fn port(service: ServiceId) -> PortLoad {
    let mut latencies = LatencyHistogram::default();
    (1..20).for_each(|step| latencies.record(Duration::from_millis(step)));
    let counts = RequestCounts { tries: 100, latencies, ..RequestCounts::default() };
    let instance = |number| InstanceLoad {
        instance: InstanceId::from_random(number),
        in_flight: 2,
        unanswered: 0,
        streams: 0,
        out: None,
        counts: counts.clone(),
    };
    PortLoad {
        service,
        container_port: 80,
        protocol: Protocol::Tcp,
        published: None,
        front: FrontLoad::default(),
        instances: (0..3).map(instance).collect(),
    }
}

fn sample(instance: InstanceId, at: skein_common::Timestamp) -> InstanceUsage {
    InstanceUsage { cpu_millis: 60, memory_bytes: 1 << 20, ..InstanceUsage::idle(instance, at) }
}
