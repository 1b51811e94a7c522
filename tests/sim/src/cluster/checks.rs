//! Judges the whole cluster. A promise about one feature is checked next to its model.

pub(super) mod alerts;
pub(super) mod availability;
pub(super) mod check;
pub(super) mod convergence;
pub(super) mod failures;
mod forecasts;
pub(super) mod interruptions;
mod kept_containers;
pub(super) mod liveness;
pub(super) mod pace;
pub(super) mod plans;
pub(super) mod room;
