//! A cluster's keys, certificates, tokens and encryption, and the connections that use them.
//!
//! A cluster has one *cluster key*, which only masters hold. Masters authenticate each other by proving that they hold
//! it. Its certificate authority signs the server certificates that masters present to agents and other clients. Nodes
//! are identified by their public keys and users by tokens; the replicated state stores digests of both.
//!
//! Invariant: algorithms are selected in one place ([`tls`]), because the libraries' defaults are ten times as
//! expensive. Secrets never appear in `Debug` output.
//!
//! See `skein-master-state` for authorization.

mod authority;
pub mod cluster_key;
pub mod connect;
pub mod crypto;
pub mod issue_certificates;
pub mod key_pair;
pub mod sealing;
pub mod site_certificate;
pub mod tls;
pub mod token;
pub mod unverified_tls;

pub use cluster_key::ClusterKey;
pub use connect::{ConnectionTrust, HandshakeFault};
pub use token::{TokenPurpose, TokenText};
