//! Tests of the Docker runtime against a real daemon.
//!
//! Invariant: every container is labelled with a cluster id unique to its test, and is removed when the test finishes,
//! even after a panic. Without a daemon or the sample image, every test fails with setup instructions.

// clippy.toml allows `expect` only inside `#[test]` functions, not in their helpers.
#![allow(clippy::expect_used)]

mod conflicts;
mod events;
mod exec;
mod exits;
#[path = "../session/keys.rs"]
#[allow(dead_code, clippy::unwrap_used)] // a part of it is used here
mod keys;
mod lifecycle;
mod logs;
mod mapping;
#[path = "../../../tests/src/ports.rs"]
#[allow(dead_code)] // a part of it is used here
mod ports;
mod probes;
mod sandbox;
#[path = "../session/scripted.rs"]
#[allow(dead_code, clippy::unwrap_used, clippy::panic)] // a part of it is used here
mod scripted;
mod stats;
mod streams;
mod volumes;
