//! Obtains and renews certificates through ACME (RFC 8555), once for the whole cluster.
//!
//! Invariant: every step starts from the replicated state and the ACME server's view of the order, so a leader can fail
//! at any point. [`schedule`] decides what is due, and the [`Issuer`] performs it through an [`Environment`].
//!
//! See `controllers/certificates.rs` in the `master` crate for the loop, and `agent/balancer` for HTTP-01 responses.

mod environment;
mod error;
mod issuer;
mod order;
pub mod schedule;
mod transport;

pub use environment::{DnsAction, Environment};
pub use issuer::Issuer;
pub use transport::parse_retry_after;

#[cfg(test)]
mod tests;
