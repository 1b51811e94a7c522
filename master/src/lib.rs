//! The master process: the API, the sessions of agents, and the leader's control loops.
//!
//! Invariant: decisions are made in the four pure crates (planner, autoscaler, metrics, state); this crate carries them
//! out. Input from outside causes a typed error, never a panic.
//! Deliberately not here: Raft (`master/consensus`).

pub mod agent_streams;
pub mod backup;
mod blocking;
pub mod cluster_metrics;
pub mod coalescing_stream;
pub mod config;
pub mod controllers;
pub mod current_call;
pub mod grpc;
pub mod http_client;
pub mod join_tokens;
pub mod leadership;
pub mod listener;
pub mod load;
pub mod measurements;
pub mod notify;
pub mod outbox;
pub mod provider;
pub mod security;
pub mod server;
pub mod sessions;
pub mod status;
pub mod term_tasks;
pub mod usage;
pub mod volumes;
