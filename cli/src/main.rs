//! The `skein` command.
//!
//! Invariant: this crate reaches a cluster only through the public API. See `master/compose` for Compose files,
//! `cli/output` for tables and JSON, and `cli/simulate` for simulations.

// First, so that all other modules see its macros.
#[macro_use]
mod failure;

mod api;
mod app;
mod args;
mod cache;
mod command;
mod completion;
mod compose_files;
mod connection;
mod conventions;
mod difference;
mod docker_compat;
mod files;
mod formation;
mod host;
mod images;
mod masters;
mod migrate;
mod names;
mod progress;
mod project;
mod restart;
mod run;
mod ssh_tunnel;
mod stop_timeout;
mod swarm;
mod target;
mod terminal;
mod time_argument;
mod transfer;
mod watch;

use std::{
    io::{self, Write as _},
    process::ExitCode,
};

use clap::CommandFactory as _;

use crate::args::Cli;

fn main() -> ExitCode {
    completion::complete_if_requested(Cli::command);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = writeln!(io::stderr(), "skein: {error}");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(run::run());
    // In-flight calls must not delay the exit.
    runtime.shutdown_background();
    ExitCode::from(code)
}
