//! Breaks the processes and the network of three masters, and prints what their clients lost: `make chaos`.
//!
//! Invariant: the exit code is 0 only if no promise was broken. The network of the machine is not changed: this program
//! starts itself again in a network of its own.
//! Deliberately not here: the faults and the checks (`skein_tests::chaos`).

use std::{
    process::{Command, ExitCode},
    time::Instant,
};

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum as _};
use skein_tests::chaos::{self, Case, network};

#[derive(Debug, Args)]
pub struct Arguments {
    /// Which faults; all of them when none is named.
    cases: Vec<Case>,
    /// Repetitions of each fault, with other times and victims.
    #[arg(long, default_value_t = 3)]
    seeds: u64,
    /// The first of these seeds.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// This process is in a network of its own.
    #[arg(long, hide = true)]
    inside: bool,
}

pub fn run(arguments: &Arguments) -> ExitCode {
    let ended = if arguments.inside { break_everything(arguments) } else { start_inside() };
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("chaos: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs this program again in a new network.
fn start_inside() -> Result<bool> {
    let network = network::create_own()?;
    let ended = Command::new("nsenter")
        .args(network::inside(&network))
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .arg("--inside")
        .status()
        .context("start nsenter");
    network::delete_own(&network)?;
    Ok(ended?.success())
}

#[tokio::main]
async fn break_everything(arguments: &Arguments) -> Result<bool> {
    let cases = if arguments.cases.is_empty() { Case::value_variants() } else { &arguments.cases };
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
