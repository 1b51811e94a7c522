//! The test harness of Skein.
//!
//! Invariant: the harness makes no decisions for the cluster. It only starts it, sends requests, causes faults and
//! waits. Only `wait` sleeps. Everything that a test starts is stopped when the test finishes.

pub mod bench;
pub mod chaos;
pub mod client;
pub mod cloud;
pub mod cluster;
pub mod continuity;
pub mod deployment;
pub mod docker;
pub mod hosted;
pub mod http;
pub mod kill_latency;
pub mod log;
pub mod machines;
pub mod manual;
pub mod ports;
pub mod process;
pub mod reflection;
pub mod soak;
pub mod spec;
pub mod status;
pub mod tools;
pub mod traffic;
pub mod upgrade;
pub mod wait;
pub mod wall_clock;
pub mod warnings;
pub mod watch;
pub mod writer;
