//! Skein's domain types, which all other crates use.
//!
//! Invariant: no I/O, no clock, no randomness. Input is parsed and validated when a value is constructed, so code that
//! receives a value can rely on it.
//!
//! See `skein-proto` for the wire types. Decisions are made in `agent/core`, and in `master/planner` and its sibling
//! crates.

#[macro_use]
mod text_forms;

pub mod access;
pub mod alert;
pub mod batches;
pub mod cause;
pub mod cluster;
pub mod config;
pub mod endpoint;
pub mod error;
pub mod event;
pub mod exposure;
pub mod id;
pub mod image;
pub mod instance;
pub mod logs;
pub mod metric;
pub mod monitoring;
pub mod network;
pub mod node;
pub mod omit_defaults;
mod pattern;
pub mod placeholder;
pub mod placement;
pub mod pool;
pub mod random;
pub mod resources;
mod revision;
pub mod routed;
pub mod service;
pub mod signal;
pub mod time;

pub use error::{FieldViolation, Violations};
pub use id::{
    ClusterId, ConfigId, InstanceId, NodeId, OperationId, PoolId, ServiceId, SessionId, SilenceId,
    VolumeTaskId,
};
pub use resources::Resources;
pub use revision::Revision;
pub use time::Timestamp;

/// Replaces a value that the caller may not read.
pub const REDACTED: &str = "<redacted>";
