//! The sample service for tests and the demo: a small HTTP server that reports its identity, and that can be told to be
//! slow, to fail, to use CPU, or to exit.
//!
//! It runs as PID 1 of an image built from scratch. It is therefore linked statically, needs no files and no shell, and
//! queries name servers itself.
//! It does not support TLS, request bodies or configuration files.

mod client;
mod config;
mod connections;
mod healthcheck;
mod http;
mod resolver;
mod routes;
mod server;
mod tool;

use std::process::ExitCode;

use config::{RunMode, SampleConfig};

/// sysexits.h: the command was used incorrectly.
const EXIT_USAGE: u8 = 64;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some(code) = tool::run(&arguments) {
        return code;
    }
    let config = match SampleConfig::load(arguments, |name| std::env::var(name).ok()) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("skein-sample: {error}");
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let done = match config.mode {
        RunMode::Help => {
            println!("{}", config::USAGE);
            Ok(())
        }
        RunMode::Healthcheck => healthcheck::check(config.port),
        RunMode::Serve => server::run(&config),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("skein-sample: {error}");
            ExitCode::FAILURE
        }
    }
}
