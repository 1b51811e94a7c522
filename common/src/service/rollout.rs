//! A rollout: the gradual replacement of instances after their service's spec has changed.
//!
//! The state of the instances shows which ones have been replaced. Only *decisions* are stored (paused, promoted,
//! rolled back), so that a new leader can continue.
//!
//! Invariant: a rollout belongs to exactly one generation. A new generation starts a new rollout.

use serde::{Deserialize, Serialize};

use super::{
    Generation, UpdatePolicy,
    traffic::{TrafficJudgment, TrafficVerdict},
};
use crate::{Revision, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The generation that all instances should run.
    pub generation: Generation,
    /// The target of an automatic rollback: the last generation whose rollout was complete.
    pub from: Generation,
    pub phase: RolloutPhase,
    /// The rollout returns to an earlier spec.
    pub is_rollback: bool,
    /// The canaries were accepted.
    pub promoted: bool,
    /// Why the rollout is paused or has failed; empty when there is no reason to report.
    pub reason: String,
    /// The slow or failed image pull that the rollout waits for; empty when there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub pull: String,
    pub started_at: Timestamp,
    /// Time of the last decision. The progress deadline counts from here.
    pub changed_at: Timestamp,
    /// Failures before this revision are ignored. It is the start of the rollout, or its last resumption.
    pub since: Revision,
    /// When rollouts replaced each other before one was complete: `since` of the first one. `None` = this is the first,
    /// or a user has resumed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished_since: Option<Revision>,
    /// Why the masters rolled back automatically. `None` = a user made the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back_because: Option<String>,
    /// `None` = not judged. An automatic rollback keeps the judgment that has caused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Box<TrafficJudgment>>,
    /// It brings the image of an update, which may migrate data without a user's knowledge. A failure only pauses it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_update: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RolloutPhase {
    /// Instances are being replaced.
    Running,
    /// The canaries are Ready. The rollout waits until a user promotes it or rolls it back.
    AwaitingPromotion,
    /// No more instances are replaced until a user resumes the rollout or rolls it back.
    Paused,
    /// All instances run the generation and have been monitored.
    Completed,
}

/// A user's command to a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutControl {
    Pause,
    Resume,
    /// Accepts the canaries and continues.
    Promote,
    /// Rolls back to a stored generation, including its access rules; `None` = the previous one.
    Undo {
        to: Option<Generation>,
    },
    /// Like `Undo`, but keeps the stricter access rules of both generations.
    Revert {
        to: Option<Generation>,
    },
}

impl Rollout {
    #[must_use]
    pub const fn begin(
        generation: Generation,
        from: Generation,
        is_rollback: bool,
        at: Timestamp,
        since: Revision,
    ) -> Self {
        Self {
            generation,
            from,
            phase: RolloutPhase::Running,
            is_rollback,
            promoted: false,
            reason: String::new(),
            pull: String::new(),
            started_at: at,
            changed_at: at,
            since,
            unfinished_since: None,
            rolled_back_because: None,
            traffic: None,
            is_update: false,
        }
    }

    /// The judgment, while the generation fails much more often than the previous one did.
    #[must_use]
    pub fn failing_traffic(&self) -> Option<&TrafficJudgment> {
        let judgment = self.traffic.as_deref().filter(|_| !self.is_rollback);
        judgment.filter(|one| matches!(one.verdict, TrafficVerdict::Degraded | TrafficVerdict::Failed))
    }

    #[must_use]
    pub fn is_suspected(&self) -> bool {
        self.traffic.as_ref().is_some_and(|one| one.verdict == TrafficVerdict::Suspected)
    }

    /// Like [`Self::failing_traffic`], if the release is to blame.
    #[must_use]
    pub fn failed_traffic(&self) -> Option<&TrafficJudgment> {
        self.failing_traffic().filter(|one| one.verdict == TrafficVerdict::Failed)
    }

    /// Revision since which rollouts have been replacing instances without one of them being complete.
    #[must_use]
    pub fn disrupts_since(&self) -> Revision {
        self.unfinished_since.unwrap_or(self.since)
    }

    /// Whether the rollout begins with canaries that must be promoted.
    #[must_use]
    pub const fn has_canaries(&self, policy: &UpdatePolicy) -> bool {
        policy.canary > 0 && !self.promoted && !self.is_rollback
    }

    /// Whether the rollout waits for a user before it replaces more instances.
    #[must_use]
    pub const fn is_waiting_for_user(&self) -> bool {
        matches!(self.phase, RolloutPhase::Paused | RolloutPhase::AwaitingPromotion)
    }

    #[must_use]
    pub const fn is_in_progress(&self) -> bool {
        !matches!(self.phase, RolloutPhase::Completed)
    }
}

named!(RolloutPhase {
    Running: "running",
    AwaitingPromotion: "awaiting promotion",
    Paused: "paused",
    Completed: "completed"
});
