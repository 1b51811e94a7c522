//! The test harness of Skein.
//!
//! Invariant: the harness makes no decisions for the cluster. It only starts it, sends requests, causes faults and
//! waits. Only `wait` sleeps. Everything that a test starts is stopped when the test finishes.

pub mod bench;
pub mod chaos;
pub mod client;
pub mod cluster;
pub mod deployment;
pub mod hosted;
pub mod http;
pub mod machines;
pub mod ports;
pub mod process;
pub mod soak;
pub mod tools;
pub mod traffic;
pub mod upgrade;
pub mod wait;
