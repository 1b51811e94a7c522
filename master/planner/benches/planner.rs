//! Benchmarks planner passes in a large cluster, and preemption from the request to the last placement.
//!
//! ```text
//! cargo bench -p skein-master-planner --features testing --bench planner
//! ```
//!
//! See `placement` for a benchmark of the scheduler alone.

#![allow(clippy::disallowed_methods, clippy::print_stdout, clippy::expect_used)] // it measures

use std::time::{Duration, Instant};

use skein_common::{
    InstanceId,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus},
    service::{DisruptionBudget, ServiceSpec},
};
use skein_master_planner::{
    PlanScope,
    testing::{Cluster, GIB, Planning, node, replicated, reserving},
};
use skein_master_state::{CommandKind, command::AgentInstanceReport};

const NODES: usize = 5_000;
const PASSES: usize = 21;

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(0);
    for number in 1..=NODES {
        let mut node = node(&format!("n{number}"));
        (node.capacity.cpu_millis, node.capacity.memory_bytes) = (64_000, 256 * GIB);
        cluster.add_node(node);
    }
    cluster
}

fn with_priority(spec: ServiceSpec, priority: u8) -> ServiceSpec {
    let mut spec = ServiceSpec { disruption: Some(DisruptionBudget::MaxUnavailable(100_000)), ..spec };
    spec.placement.priority = priority;
    spec
}

/// Median over passes on the same state.
fn pass(cluster: &mut Cluster, scope: &PlanScope) -> (Duration, usize) {
    let mut times = Vec::new();
    let mut placed = 0;
    for _ in 0..PASSES {
        let began = Instant::now();
        let plan = cluster.plan_for(scope).plan;
        times.push(began.elapsed());
        placed = plan.place.len() + plan.create.iter().filter(|new| new.placed.is_some()).count();
    }
    times.sort_unstable();
    (times[PASSES / 2], placed)
}

fn print_result(name: &str, target: &str, (time, placed): (Duration, usize)) {
    println!("{name:<60}{placed:>8}{:>12.2}{target:>12}", time.as_secs_f64() * 1e3);
}

fn terminate_instance(cluster: &mut Cluster, id: InstanceId, phase: InstancePhase) -> PlanScope {
    let instance = cluster.state.instance(id).expect("it runs");
    let progress = AttemptProgress { attempt: 1, phase };
    let news = ReportedStatus::Observed(ObservedState::of(progress, cluster.now));
    let report = AgentInstanceReport { node: instance.node.expect("a node"), instance: id, news };
    PlanScope::of(&cluster.accept(CommandKind::Observe { reports: vec![report] }).changes)
}

/// 100,000 instances are running, and 1,000 instances of 100 services do not fit on any node.
fn passes() {
    let mut cluster = cluster();
    let services: Vec<_> = (0..200)
        .map(|number| cluster.create(reserving(replicated(&format!("s{number}"), 500), 1_000, GIB)))
        .collect();
    cluster.settle();
    for number in 0..100 {
        cluster.create(reserving(replicated(&format!("large{number}"), 10), 64_000, GIB));
    }
    cluster.settle();
    assert_eq!(cluster.state.pending().count(), 1_000);
    let first = cluster.live(services[0])[0].id;
    let scope = terminate_instance(&mut cluster, first, InstancePhase::Rejected);
    print_result("an instance ended", "few ms", pass(&mut cluster, &scope));
    cluster.settle();
    let new = PlanScope::of(&cluster.accept(join()).changes);
    print_result("a node joined", "", pass(&mut cluster, &new));
    print_result("everything", "", pass(&mut cluster, &PlanScope::All));
}

fn join() -> CommandKind {
    let id = skein_common::NodeId::from_random(1);
    CommandKind::RegisterNode { id, description: node("new").into(), incarnation: 1, replaces: None }
}

/// Every node is full of lower-priority instances. Measures planning and applying until all new instances are placed.
fn preemption() {
    const WANTED: u32 = 4_000;
    let mut cluster = cluster();
    let count = u32::try_from(NODES).expect("not so many");
    cluster.create(with_priority(reserving(replicated("low", count), 40_000, GIB), 10));
    cluster.settle();
    let high = cluster.create(with_priority(reserving(replicated("high", WANTED), 30_000, GIB), 90));
    let mut spent = Duration::ZERO;
    loop {
        let began = Instant::now();
        let plan = cluster.plan().plan;
        if !plan.is_empty() {
            cluster.accept(CommandKind::Plan(plan));
        }
        spent += began.elapsed();
        let placed = cluster.live(high).iter().filter(|instance| instance.node.is_some()).count();
        if placed == WANTED as usize {
            break;
        }
        cluster.run_agents();
    }
    let per_second = f64::from(WANTED) / spent.as_secs_f64();
    println!(
        "\n5,000 nodes, others are preempted for {WANTED}: planned and applied in {spent:.0?}, {per_second:.0} per second (target 20,000)"
    );
}

fn main() {
    println!(
        "{:<60}{:>8}{:>12}{:>12}",
        "one pass, 5,000 nodes, 100,000 run, 1,000 wait; after", "placed", "ms", "target"
    );
    passes();
    preemption();
}
