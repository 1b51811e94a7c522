//! The test harness of Skein.
//!
//! Invariant: the harness makes no decisions for the cluster. It only starts it, sends requests, causes faults and
//! waits. Only `wait` sleeps. Everything that a test starts is stopped when the test finishes.

#[cfg(feature = "machines")]
pub mod bench;
#[cfg(feature = "machines")]
pub mod chaos;
pub mod client;
pub mod cluster;
mod data_directory;
#[cfg(feature = "machines")]
pub mod deployment;
pub mod hosted;
#[cfg(feature = "machines")]
pub mod http;
#[cfg(feature = "machines")]
pub mod machines;
pub mod ports;
#[cfg(feature = "machines")]
pub mod postgres;
pub mod process;
#[cfg(feature = "machines")]
pub mod soak;
pub mod tools;
pub mod traffic;
#[cfg(feature = "machines")]
pub mod upgrade;
pub mod wait;
