//! Compares the agent's balancer with HAProxy and nginx.
//!
//! Invariant: all three run on one machine with the same threads, instances and clients. They take turns, so that other
//! load on the host affects all of them. A failed request fails the benchmark.

mod case;
mod load;
mod rivals;
pub(super) mod routes;
pub(super) mod spread;
pub(super) mod uneven;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

pub use self::case::BalanceCase;
use self::rivals::BalancerProduct;
use super::{
    BenchSettings, process_usage,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    tools,
};

const CLIENTS: usize = 64;
const IDLE_CONNECTIONS: usize = 5_000;

/// # Errors
/// When a program is not installed, or a request fails.
pub async fn measure(plan: &BenchSettings) -> Result<Vec<ResultTable>> {
    for program in ["nginx", "wrk", "h2load"] {
        tools::find(program, "rivals")?;
    }
    let (remote, local): (Vec<_>, Vec<_>) =
        plan.cases.iter().copied().partition(|case| *case == BalanceCase::Remote);
    let mut tables = Vec::new();
    for (nodes, cases) in [(1, local), (2, remote)] {
        if !cases.is_empty() {
            tables.extend(Box::pin(measure_cases(plan, nodes, &cases)).await?);
        }
    }
    Ok(tables)
}

async fn measure_cases(
    plan: &BenchSettings,
    nodes: usize,
    cases: &[BalanceCase],
) -> Result<Vec<ResultTable>> {
    let cluster = Deployment::start(1, nodes, &DeploymentSetup::default()).await?;
    let machine = &cluster.agents[0].machine;
    rivals::install_haproxy(machine).await?;
    let backends = rivals::deploy_backends(&cluster).await?;
    let title = format!("Balancer, {CLIENTS} requests in flight, {} instances", backends.len());
    let mut tables: Vec<_> =
        rivals::versions(machine).await?.lines().map(|rival| ResultTable::new(&title, rival)).collect();
    let mut hiding = None;
    for &case in cases {
        eprintln!("  {case} ...");
        rivals::restart_balancers(machine, case.threads(), &backends).await?;
        let mut all = Vec::new();
        for &product in case.products() {
            all.push(BalancerResults::warm_up(machine, product, case).await?);
        }
        // The speed of a shared machine changes within seconds, so turns are short, and Skein's is next to each rival's.
        for turn in 0..plan.rounds * 2 {
            for index in if turn % 2 == 0 { [1, 0, 2] } else { [2, 0, 1] } {
                if let Some(results) = all.get_mut(index) {
                    results.round(plan.load / 4).await?;
                }
            }
        }
        if matches!(case, BalanceCase::Http | BalanceCase::Tcp) {
            // A second measurement of the agent would reuse the memory of the first.
            for results in all.iter_mut().filter(|one| one.product != BalancerProduct::SkeinHidingClients) {
                results.hold_idle_connections().await?;
            }
        }
        for (table, rival) in tables.iter_mut().zip(&all[1..]) {
            let table = match rival.product {
                BalancerProduct::SkeinHidingClients => {
                    hiding.insert(ResultTable::new(&title, "keep_client_address: false"))
                }
                _ => table,
            };
            all[0].compare(rival, table);
        }
    }
    tables.extend(hiding);
    cluster.machines.passed();
    Ok(tables)
}

/// The measurements of one balancer in one case.
struct BalancerResults<'a> {
    machine: &'a Machine,
    product: BalancerProduct,
    case: BalanceCase,
    rate: BenchMeasurement,
    cpu: BenchMeasurement,
    p99: BenchMeasurement,
    idle: BenchMeasurement,
}

impl<'a> BalancerResults<'a> {
    /// Sends load once, so that connections to the instances are open and the memory use is stable.
    async fn warm_up(machine: &'a Machine, product: BalancerProduct, case: BalanceCase) -> Result<Self> {
        case.load(machine, product, Duration::from_secs(1)).await?;
        Ok(Self {
            machine,
            product,
            case,
            rate: BenchMeasurement::new(MeasurementUnit::PerSecond),
            cpu: BenchMeasurement::new(MeasurementUnit::Microseconds),
            p99: BenchMeasurement::new(MeasurementUnit::Milliseconds),
            idle: BenchMeasurement::new(MeasurementUnit::Kilobytes),
        })
    }

    fn usage(&self, of_process: fn(u32) -> Result<f64>) -> Result<f64> {
        self.product.pids(self.machine)?.into_iter().map(of_process).sum()
    }

    async fn round(&mut self, time: Duration) -> Result<()> {
        let before = self.usage(process_usage::cpu_time_used)?;
        let load = self.case.load(self.machine, self.product, time).await?;
        let spent = self.usage(process_usage::cpu_time_used)? - before;
        ensure!(spent > 0.0, "the measured process of {:?} did not handle the requests", self.product);
        self.cpu.add(spent * 1e6 / load.answered as f64);
        self.rate.add(load.per_second());
        if let Some(p99) = load.p99 {
            self.p99.add_time(p99);
        }
        Ok(())
    }

    async fn hold_idle_connections(&mut self) -> Result<()> {
        let address = format!("{}:{}", self.machine.address(), self.case.port(self.product)).parse()?;
        let before = self.usage(process_usage::private_memory)?;
        let open = load::idle(address, IDLE_CONNECTIONS).await.context("open idle connections")?;
        self.idle.add((self.usage(process_usage::private_memory)? - before) * 1e3 / open.len() as f64);
        Ok(())
    }

    fn compare(&self, rival: &Self, table: &mut ResultTable) {
        use BenchTarget::{AtMost, AtMostTimesBeside, TimesBeside};
        let (rate, cpu, idle) = match (self.case, rival.product) {
            (BalanceCase::Http, BalancerProduct::Haproxy) => (Some(0.9), Some(0.9), Some(4.0)),
            (BalanceCase::Http, _) => (Some(0.85), Some(1.0), None),
            (_, BalancerProduct::SkeinHidingClients) => (None, Some(1.05), None),
            (BalanceCase::Tcp, _) => (Some(0.9), Some(1.1), Some(20.0)),
            (_, BalancerProduct::Haproxy) => (None, Some(1.0), None),
            _ => (None, None, None),
        };
        let p99 = (rival.product == BalancerProduct::Haproxy && rate.is_some()).then_some(1.2);
        for (what, ours, theirs, target) in [
            ("requests", &self.rate, &rival.rate, rate.map(TimesBeside)),
            ("CPU per request", &self.cpu, &rival.cpu, cpu.map(AtMostTimesBeside)),
            ("p99", &self.p99, &rival.p99, p99.map(AtMostTimesBeside)),
            ("memory per idle connection", &self.idle, &rival.idle, idle.map(AtMost)),
        ] {
            if ours.median().and(theirs.median()).is_some() {
                table.add(format!("{}: {what}", self.case), ours.clone(), Some(theirs.clone()), target);
            }
        }
    }
}
