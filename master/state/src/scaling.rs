//! What the state records about replica counts and the measured sizes of services.

pub mod scaling_decision;
pub mod sizing;
