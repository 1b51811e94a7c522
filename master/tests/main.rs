//! The integration tests of the master. They are one binary, because linking dominates their build time.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used)] // clippy allows these only in `#[test]` functions

mod cluster;
#[path = "../../tests/src/data_directory.rs"]
mod data_directory;
#[path = "../../tests/src/ports.rs"]
#[allow(dead_code)] // a part of it is used here
mod ports;
mod raft_store;
