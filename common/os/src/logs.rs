//! Logging to standard error.
//!
//! Invariant: only `main` initializes logging, and only once. Daemons that run inside a test do not initialize it.

use std::io::IsTerminal as _;

use clap::ValueEnum;
use serde::Deserialize;
use tracing_subscriber::{EnvFilter, filter::Directive};

/// The log output format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Sets up logging. `SKEIN_LOG` selects log lines with the syntax of `RUST_LOG`. `default` applies when it is not set,
/// `always` applies in any case.
pub fn init(format: LogFormat, default: &str, always: Option<Directive>) {
    let filter = EnvFilter::try_from_env("SKEIN_LOG").unwrap_or_else(|_| EnvFilter::new(default));
    let filter = always.into_iter().fold(filter, EnvFilter::add_directive);
    let logs = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    match format {
        LogFormat::Text => logs.init(),
        LogFormat::Json => logs.json().init(),
    }
}
