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

#[derive(Debug, Parser)]
#[command(about = "Long tests and benchmarks of Skein")]
enum Command {
    /// Run the balancer alone, a backend for it, or its clients
    #[command(subcommand)]
    BalancePeer(balance_peer::Arguments),
    /// Measure Skein: each figure is the median of its rounds (least…greatest)
    Bench(bench::Arguments),
    /// Break masters and their network while clients write, read and watch
    Chaos(chaos::Arguments),
    /// Kill everything at random under a running scale loop, then check the damage
    Soak(soak::Arguments),
    /// Upgrade masters and agents one after the other while clients write and send requests
    Upgrade(upgrade::Arguments),
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::BalancePeer(arguments) => balance_peer::run(arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Chaos(arguments) => chaos::run(&arguments),
        Command::Soak(arguments) => soak::run(&arguments),
        Command::Upgrade(arguments) => upgrade::run(&arguments),
    }
}
