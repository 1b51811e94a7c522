//! The command line of the long tests and the benchmarks, and of the processes that they start.
//!
//! They share one binary, because linking the harness takes seconds after every change.

mod balance_peer;
mod bench;
mod chaos;
mod soak;
mod upgrade;

use std::process::ExitCode;

use clap::Parser;
use mimalloc::MiMalloc;

/// Leaves more of the machine to the measured processes.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

#[derive(Debug, Parser)]
#[command(about = "Long tests and benchmarks of Skein")]
enum HarnessCommand {
    /// Run the balancer alone, a backend for it, or its clients
    #[command(subcommand)]
    BalancePeer(balance_peer::BalancePeerCommand),
    /// Measure Skein: each figure is the median of its rounds (least…greatest)
    Bench(bench::BenchArgs),
    /// Break masters and their network while clients write, read and watch
    Chaos(chaos::ChaosArgs),
    /// Mix user operations and outages under load, and check requests, containers and data
    Soak(soak::SoakArgs),
    /// Upgrade masters and agents one after the other while clients write and send requests
    Upgrade(upgrade::UpgradeTestArgs),
}

fn main() -> ExitCode {
    match HarnessCommand::parse() {
        HarnessCommand::BalancePeer(arguments) => balance_peer::run(arguments),
        HarnessCommand::Bench(arguments) => bench::run(&arguments),
        HarnessCommand::Chaos(arguments) => chaos::run(&arguments),
        HarnessCommand::Soak(arguments) => soak::run(&arguments),
        HarnessCommand::Upgrade(arguments) => upgrade::run(&arguments),
    }
}
