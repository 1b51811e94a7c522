//! Injects faults into the processes, machines and network of three masters, while clients write, read and watch.
//!
//! Invariant: each case starts with a new cluster and ends with a healed one. What the clients saw is compared with
//! what a single machine could have returned.
//! See `soak` for faults of containers and agents, and `sim` for thousands of random faults in the decision logic.

mod fault;
mod history;
mod replicas;
mod stall;

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result};
use rand::{SeedableRng as _, rngs::StdRng};

pub use self::fault::ChaosCase;
use self::history::HistoryRecorder;
use crate::deployment::{Deployment, DeploymentSetup};

/// Number of faults per case and seed.
const STRIKES: usize = 3;

/// One line of the table.
#[derive(Debug, Default)]
pub struct CaseReport {
    pub seeds: u64,
    pub acknowledged: u64,
    pub reads: u64,
    /// The longest time in which no write was acknowledged.
    pub longest_gap: Duration,
    /// Each violated guarantee, with its seed.
    pub violations: Vec<String>,
}

/// Runs one case with several seeds, starting with the first one.
///
/// # Errors
/// When the masters cannot be started or do not recover.
pub async fn run(case: ChaosCase, first_seed: u64, seeds: u64) -> Result<CaseReport> {
    let mut report = CaseReport { seeds, ..CaseReport::default() };
    for seed in first_seed..first_seed.saturating_add(seeds) {
        let context = || format!("{case}, seed {seed}");
        let history = run_once(case, seed).await.with_context(context)?;
        report.acknowledged += history.acknowledged;
        report.reads += history.reads;
        report.longest_gap = report.longest_gap.max(history.longest_gap);
        report.violations.extend(history.violations.into_iter().map(|one| format!("{}: {one}", context())));
    }
    Ok(report)
}

async fn run_once(case: ChaosCase, seed: u64) -> Result<history::HistorySummary> {
    let mut random = StdRng::seed_from_u64(seed);
    let takes_backups = case == ChaosCase::StallLeader;
    let masters =
        Deployment::start(fault::MASTERS, takes_backups.into(), &DeploymentSetup::default()).await?;
    if takes_backups {
        stall::prepare(&masters).await?;
    }
    let history = HistoryRecorder::begin(masters.client.clone()).await?;
    for _ in 0..STRIKES {
        fault::inject_and_repair(case, &masters, &mut random).await?;
        masters.leader().await.context("the masters do not recover")?;
        // Lets the clients observe the state after the fault.
        history.progress().await?;
    }
    let record = history.end().await;
    if takes_backups {
        masters.skein(&["stack", "rm", "app"]).await?;
    }
    let summary = record.compare(&replicas::converged(&masters).await?);
    if summary.violations.is_empty() {
        masters.machines.passed();
    }
    Ok(summary)
}

impl fmt::Display for CaseReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "| {:>5} | {:>8} | {:>8} | {:>8.1?} | {:>10} |",
            self.seeds,
            self.acknowledged,
            self.reads,
            self.longest_gap,
            self.violations.len()
        )
    }
}
