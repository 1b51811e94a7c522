//! Runs seeds of the simulator from the command line.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use skein_sim::{Promise, SimCluster, SimOutcome, StoredStory, Workload};

/// Simulate clusters, count the checks and excuses, and explain the first seed that breaks each promise.
#[derive(Parser)]
struct Args {
    /// The first seed.
    #[arg(default_value_t = 0)]
    seed: u64,
    /// Play a stored story instead of seeds.
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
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
    /// Write the whole story and the trace of each violation to this directory, as soon as it is found.
    #[arg(long, value_name = "DIRECTORY")]
    save: Option<PathBuf>,
}

fn save(directory: &Path, seed: u64, outcome: &SimOutcome) {
    for (promise, violation) in &outcome.violations {
        let file = directory.join(format!("{seed}-{promise:?}.txt"));
        let text = format!("{}\n\n{}\n", violation.trace.join("\n"), violation.story.join("\n"));
        if let Err(error) = fs::create_dir_all(directory).and_then(|()| fs::write(&file, text)) {
            eprintln!("{}: {error}", file.display());
        }
    }
}

fn replay(file: &Path, with_trace: bool) -> Result<ExitCode, Box<dyn Error>> {
    let stored: StoredStory = fs::read_to_string(file)?.parse()?;
    let outcome = SimCluster::play(&stored.story);
    println!("{}\n{:?}", outcome.coverage, outcome.happened);
    for violation in outcome.violations.values() {
        let trace = violation.trace.iter().filter(|_| with_trace);
        trace.chain(&violation.story).for_each(|line| println!("{line}"));
    }
    Ok(if outcome.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(file) = &args.replay {
        return replay(file, args.trace).unwrap_or_else(|error| {
            eprintln!("{}: {error}", file.display());
            ExitCode::FAILURE
        });
    }
    let survey = args.workload.survey_with((args.seed..).take(args.count), |seed, outcome| {
        args.save.iter().for_each(|directory| save(directory, seed, outcome));
    });
    println!("{}\n{:?}", survey.coverage, survey.happened);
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
