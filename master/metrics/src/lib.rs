//! The cluster's time series, expressions over them, and the rules that turn them into alerts.
//!
//! Invariant: no clocks, randomness, unordered maps or I/O. Samples and `now` are arguments.
//!
//! See `skein-master-state` for the replicated alerts, and the `master` crate for notification delivery and the
//! `/metrics` endpoint.

pub mod alerting;
pub mod backfill;
pub mod blocks;
pub mod catalogue;
pub mod expression;
pub mod frames;
pub mod instance_counters;
pub mod query;
pub mod series;
pub mod unrecorded;
