//! What `skein simulate` computes: it replays recorded tables through the scheduler, the autoscaler and the alert rules
//! of the masters.
//!
//! Invariant: the same input and seed give the same result. Only the measured times of placements differ.
//! Deliberately not here: the decisions (`master/planner` and its siblings), files and flags (`cli`).

pub mod alert;
pub mod autoscale;
pub mod placement;
mod sheet;

/// The content of a file, with the name that messages give it.
#[derive(Debug, Clone, Copy)]
pub struct TextFile<'a> {
    pub name: &'a str,
    pub text: &'a str,
}
