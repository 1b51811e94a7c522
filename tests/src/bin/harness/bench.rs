//! Measures and prints the tables of `make bench`.
//!
//! Invariant: the exit code is 0 if everything could be measured, whatever the results are, and otherwise 1.
//! `tests/bench.sh` builds the measured binaries.

use std::{panic, process::ExitCode, time::Instant};

use anyhow::anyhow;
use clap::{Args, ValueEnum as _};
use skein_tests::{
    bench::{BalanceCase, BenchSettings, BenchmarkKind},
    machines,
};

#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Which tables; all of them when none is named.
    benches: Vec<BenchmarkKind>,
    /// One short round of everything.
    #[arg(long)]
    quick: bool,
    /// Rounds of each figure.
    #[arg(long)]
    rounds: Option<usize>,
    /// Clients that write; 1, 16 and 256 in turn when not given.
    #[arg(long)]
    clients: Option<usize>,
    /// Agents in the cluster of `scale`.
    #[arg(long)]
    nodes: Option<usize>,
    /// Instances that `scale` deploys.
    #[arg(long)]
    instances: Option<usize>,
    /// The cases of `balance`, separated by commas.
    #[arg(long, value_delimiter = ',', default_values_t = BalanceCase::value_variants().to_vec())]
    cases: Vec<BalanceCase>,
    /// Times the leader is killed. Each kind of machine is powered off half as often.
    #[arg(long)]
    kills: Option<usize>,
    /// Backups of PostgreSQL in `backups`; with 0, only the pauses with a cold cache are measured.
    #[arg(long)]
    backups: Option<usize>,
}

pub fn run(arguments: &BenchArgs) -> ExitCode {
    let mut plan = if arguments.quick { BenchSettings::QUICK } else { BenchSettings::FULL };
    plan.rounds = arguments.rounds.unwrap_or(plan.rounds).max(1);
    plan.kills = arguments.kills.unwrap_or(plan.kills).max(1);
    plan.backups = arguments.backups.unwrap_or(plan.backups);
    plan.nodes = arguments.nodes.unwrap_or(plan.nodes).max(1);
    plan.instances = arguments.instances.unwrap_or(plan.instances);
    plan.clients = arguments.clients;
    plan.cases.clone_from(&arguments.cases);
    let benches = match arguments.benches.as_slice() {
        [] => BenchmarkKind::value_variants(),
        named => named,
    };
    let mut failed = Vec::new();
    for bench in benches {
        eprintln!("measuring {bench:?} ...");
        let begin = Instant::now();
        let measured = panic::catch_unwind(|| machines::isolated(async || bench.measure(&plan).await));
        match measured.unwrap_or_else(|_| Err(anyhow!("it panicked"))) {
            Ok(tables) => tables.iter().for_each(|table| print!("{table}")),
            Err(error) => {
                failed.push(bench);
                eprintln!("{bench:?} could not be measured: {error:?}");
            }
        }
        eprintln!("{bench:?} took {:.0?}", begin.elapsed());
    }
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("not measured: {failed:?}");
    ExitCode::FAILURE
}
