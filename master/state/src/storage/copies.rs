//! The steps that make a sealed copy of a stack, and the results of drills.
//!
//! Invariant: a result is small, and outlives the copy and its logs.
//!
//! See `volume_tasks::copies` in `master/planner` for the transitions.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use skein_common::{ServiceId, Timestamp, instance::Slot};

use super::volume_backups::BackupSource;
use crate::workloads::deployments::DeployStack;

/// The steps of a copy in their order. Backups may precede them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyStep {
    /// Restores the backup of this replica of the source.
    Restore {
        service: ServiceId,
        slot: Slot,
        /// `None` = an earlier step takes it, or there is none.
        backup: Option<BackupSource>,
        /// The service of the copy that receives it, on the step's node.
        into: String,
    },
    /// Starts only the services that load dumps, and their dependencies.
    StartLoaders,
    /// Starts all services. A rehearsal deploys this version, which is dropped once that has begun.
    Start(Option<Arc<DeployStack>>),
    /// Runs this command in the service that is the step's target.
    Check(Vec<String>),
    /// Records the result, and removes a copy that is no longer wanted. Nothing cancels it. Its target is the copy, and
    /// its notes are the omitted services.
    Finish { keeps_failed: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StackDrills {
    pub last: Option<Drill>,
    /// When and why a later drill was canceled or could not start. That says nothing about the backups.
    pub postponed: Option<(Timestamp, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    pub at: Timestamp,
    pub outcome: DrillOutcome,
    /// Until the copy's deployment had succeeded; `None` = the drill has failed.
    pub restore_time: Option<Duration>,
    /// When the oldest of its backups was taken.
    pub backup_at: Option<Timestamp>,
    /// Each omitted service, with the reason.
    pub not_tested: Vec<String>,
    /// The step that failed, and why.
    pub problem: String,
    pub log: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillOutcome {
    Checked,
    /// No service has a check.
    Started,
    Failed,
}

impl DrillOutcome {
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Checked => "restored and checked",
            Self::Started => "restored and started",
            Self::Failed => "failed",
        }
    }
}
