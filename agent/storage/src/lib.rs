//! The storage helper, which keeps a node's copies of replicated volumes in the state that the masters' records demand.
//!
//! Invariant: the kernel holds all state that I/O depends on, so stopping the helper changes nothing for a mounted
//! volume. See `docs/design/replication.md`; the decisions are in `skein-storage-protocol`.

pub mod arbiter;
pub mod daemon;
pub mod handler;
pub mod host;
pub mod linux;
mod plan;
mod spec;
mod volume;
pub mod writers;
