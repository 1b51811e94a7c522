//! The agent: runs containers on this node on behalf of the masters, and reports their status.
//!
//! Invariant: decisions are made in `skein-agent-core`; this crate executes them.

pub mod agent;
mod backup_files;
pub mod config;
pub mod configs_and_secrets;
mod connection;
pub mod credentials;
pub mod host;
pub mod identity;
mod images;
mod log_archive;
pub mod machine;
pub mod metrics;
mod migrate;
mod mirrors;
pub mod network;
mod project_files;
pub mod runtime;
mod session;
pub mod usage;
mod volume_tasks;
pub mod worker;

pub use volume_tasks::thaw_abandoned;
