//! What the state records about stacks and services besides their specs.

pub mod command_runs;
pub mod deployments;
pub mod handovers;
pub mod image_updates;
pub mod images;
pub mod lifecycle;
