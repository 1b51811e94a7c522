//! Tests of the Docker runtime against a real daemon.
//!
//! Invariant: every container is labelled with a cluster id unique to its test, and is removed when the test finishes,
//! even after a panic. Without a daemon or the sample image, every test fails with setup instructions.

mod conflicts;
mod events;
mod exec;
mod exits;
mod lifecycle;
mod logs;
mod mapping;
mod probes;
mod sandbox;
mod stats;
mod streams;
mod volumes;
