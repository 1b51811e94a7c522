//! Injects process and network faults into three masters, and prints what their clients lost: `make chaos`.
//!
//! The exit code is 0 only if no guarantee was violated. See `skein_tests::chaos` for the faults and the checks.

use std::{process::ExitCode, time::Instant};

use anyhow::Result;
use clap::{Args, ValueEnum as _};
use skein_tests::{
    chaos::{self, ChaosCase},
    machines,
};

#[derive(Debug, Args)]
pub struct ChaosArgs {
    /// Which faults; all of them when none is named.
    cases: Vec<ChaosCase>,
    /// Repetitions of each fault, with other times and victims.
    #[arg(long, default_value_t = 3)]
    seeds: u64,
    /// The first of these seeds.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub fn run(arguments: &ChaosArgs) -> ExitCode {
    match machines::isolated(async || break_everything(arguments).await) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("chaos: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn break_everything(arguments: &ChaosArgs) -> Result<bool> {
    let cases = if arguments.cases.is_empty() { ChaosCase::value_variants() } else { &arguments.cases };
    println!("| case             | seeds |   writes |    reads |  longest | violations |");
    println!("|                  |       |          |          |    pause |            |");
    println!("|------------------|-------|----------|----------|----------|------------|");
    let mut is_clean = true;
    for case in cases {
        let began = Instant::now();
        let report = chaos::run(*case, arguments.seed, arguments.seeds).await?;
        println!("| {:<16} {report}", case.to_string());
        report.violations.iter().for_each(|violation| println!("    {violation}"));
        is_clean &= report.violations.is_empty();
        eprintln!("{case}: {:.0?}", began.elapsed());
    }
    Ok(is_clean)
}
