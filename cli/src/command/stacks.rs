//! Commands that deploy and manage the services of Compose files as a whole.

pub mod apply;
pub mod compose;
pub mod plan;
pub mod stack;
