//! Keys, certificates, tokens and encryption of a cluster, and connections that use them.
//!
//! A cluster has one *cluster key*, which only masters hold. Masters prove to each other that they hold it. Its authority
//! signs the certificates with which masters answer agents, users and programs. Nodes are known by their public keys, and
//! users by tokens; the replicated state lists both as digests.
//!
//! Invariant: algorithms are named in one place ([`tls`]), because the defaults of the libraries cost ten times as much.
//! Secrets never appear in `Debug` output.
//! Deliberately not here: who may do what (`skein-master-state`), which connections exist (`master`, `agent`, `cli`).

mod authority;
pub mod cluster_key;
pub mod connect;
pub mod crypto;
pub mod issue_certificates;
pub mod key_pair;
pub mod sealing;
pub mod tls;
pub mod token;

pub use cluster_key::ClusterKey;
pub use connect::Trust;
pub use token::{Purpose, TokenText};
