//! Applies changes to a service: its spec, generations, rollouts, replica count, stops and results.

pub(super) mod autoscale;
pub(super) mod completions;
pub(super) mod early_success;
pub(super) mod generation;
pub(super) mod history;
pub(super) mod job_updates;
pub(super) mod ports;
pub(super) mod project_homes;
pub(super) mod rollout;
pub(super) mod service;
pub(super) mod sizing;
pub(super) mod stops;
pub(super) mod traffic;
