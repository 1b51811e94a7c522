//! The integration tests of the agent's decisions. They are one binary, because linking dominates their build time.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used)] // clippy allows these only in `#[test]` functions

mod assignments;
mod deadlines;
mod early_health;
mod leftovers;
mod lifecycle;
mod listening;
mod memory_shortage;
mod model;
mod probes;
mod projects;
mod properties;
mod restarts;
mod shutdown;
