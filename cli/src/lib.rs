//! The `skein` command.
//!
//! Invariant: this crate reaches a cluster only through the public API.
//! Deliberately not here: Compose files (`cli/compose`), tables and JSON (`cli/output`), replays (`cli/simulate`).

pub mod api;
pub mod app;
pub mod args;
pub mod command;
pub mod completion;
mod compose_files;
pub mod connection;
mod contexts;
mod convergence;
mod difference;
mod docker;
pub mod failure;
pub mod files;
mod formation;
mod live;
pub mod masters;
mod names;
mod progress;
mod run;
mod swarm;
mod target;
pub mod terminal;
pub mod watch;

pub use run::{World, run};
pub use skein_compose::{self as compose, suggest};
pub use skein_output as output;
