//! Selects the endpoint of a service for the next request on this node.
//!
//! Invariant: a selection depends only on the endpoint set, its counters, the time and the random numbers, and never
//! blocks. The counters are atomics because the balancer's threads share them. Each counter is exact, and a slightly
//! stale value is good enough for a selection.
//!
//! See `agent/balancer` for sockets and HTTP. The leader determines the endpoints and their weights.

mod algorithms;
mod connection_reuse;
mod counters;
mod dice;
mod ejection;
mod endpoint_load;
mod endpoint_set;
pub mod http1;
mod locality;
mod retry_budget;

pub use self::{
    algorithms::{EndpointRequest, NoEndpoint},
    connection_reuse::IdleLimit,
    counters::Ending,
    dice::{Dice, key},
    endpoint_load::{Load, Outcome},
    endpoint_set::{Endpoint, EndpointSet, Lease, Member},
    retry_budget::RetryBudget,
};

#[cfg(test)]
mod tests;
