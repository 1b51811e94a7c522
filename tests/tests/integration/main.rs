//! Integration tests: three real masters with real gRPC in one process, and agents with simulated containers. One file
//! for each subject. `tidy` checks the project's sources and documents.
//!
//! Invariant: the system assigns the ports, and every wait has a condition. All tests are one executable, because
//! linking is the most expensive part of building them.
//! See `e2e` for tests with Docker, and `sim` for thousands of random faults.

#![allow(clippy::expect_used, clippy::unwrap_used)] // the allowance for tests does not reach their helper functions

mod binaries;
mod clients;
mod compose;
mod exec;
mod failover;
mod jobs;
mod logs;
mod nodes;
mod rebalance;
mod recovery;
mod reflection;
mod rollouts;
mod service;
mod tidy;
mod traffic;
mod transfers;
