//! A sealed copy of the story's project, and what interrupts it.

use serde::{Deserialize, Serialize};
use skein_master_state::seal::CopyPurpose;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAction {
    pub purpose: CopyPurpose,
    /// It happens once the step at this position has begun.
    pub interruption: Option<(usize, Interruption)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateAction {
    pub crashes: bool,
    /// The positions count the steps of the rehearsal first.
    pub interruption: Option<(usize, Interruption)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Interruption {
    CrashLeader,
    Cancel,
    /// The machine that receives the copy's first volume loses power.
    PowerOff,
}
