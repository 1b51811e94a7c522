//! Turns messages into typed causes, so that no decision depends on their wording.
//!
//! Invariant: only these modules look into a message of the container engine or of a stored record. See
//! [`crate::instance::InstanceCause`] for the causes that agents report.

mod engine;
pub mod recorded;
mod registry;

pub use self::{engine::EngineCause, registry::RegistryRefusal};
