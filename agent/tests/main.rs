//! The integration tests of the agent. They are one binary, because linking dominates their build time.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used)] // clippy allows these only in `#[test]` functions

mod docker;
mod docker_faults;
mod keys;
#[path = "../../tests/src/ports.rs"]
#[allow(dead_code)] // a part of it is used here
mod ports;
mod scripted;
mod session;
mod usage;
