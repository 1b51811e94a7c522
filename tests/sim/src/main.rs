//! Runs seeds of the simulator from the command line.

use std::process::ExitCode;

use clap::Parser;
use skein_sim::{Promise, Workload};

/// Simulate clusters, count the checks and excuses, and explain the first seed that breaks each promise.
#[derive(Parser)]
struct Args {
    /// The first seed.
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    count: usize,
    #[arg(long, value_enum, default_value_t = Workload::Story)]
    workload: Workload,
    /// Fail only for this promise.
    #[arg(long, value_enum)]
    promise: Option<Promise>,
    /// Also print the latest commits and engine calls.
    #[arg(long)]
    trace: bool,
    /// List the failing seeds without shrinking the first, which takes dozens of runs.
    #[arg(long)]
    list: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let survey = args.workload.survey((args.seed..).take(args.count));
    println!("{}", survey.coverage);
    let mut code = ExitCode::SUCCESS;
    for (promise, seeds) in survey.violations {
        println!("{promise:?}: broken by {} of {} seeds", seeds.len(), args.count);
        if args.promise.is_none_or(|only| only == promise) {
            seeds.iter().for_each(|(seed, message)| println!("  seed {seed}: {message}"));
            if !args.list {
                println!("{}\n", args.workload.explain(seeds[0].0, promise, args.trace));
            }
            code = ExitCode::FAILURE;
        }
    }
    code
}
