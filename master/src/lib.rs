//! The master process: the API, agent sessions, and the leader's control loops.
//!
//! Invariant: the four pure crates (planner, autoscaler, metrics, state) make the decisions, and this crate executes
//! them. Invalid external input causes a typed error, never a panic.
//!
//! See `master/consensus` for Raft.

pub mod agent_streams;
pub mod backup;
mod blocking;
pub mod certificates;
pub mod config;
pub mod controllers;
pub mod current_call;
pub mod grpc;
pub mod http_client;
pub mod images;
pub mod leadership;

pub mod listener;
pub mod measurements;
pub mod notify;
pub mod outbox;
pub mod provider;
pub mod security;
pub mod server;
pub mod sessions;
pub mod status;
pub mod term_task_group;
pub mod volumes;
