//! The history of an instance, which `skein instance events` shows.
//!
//! Invariant: the history is bounded, and only `apply` writes it, so it survives a failover together with the instance.
//! The steps that lead up to running are collapsed into one entry, the latest.
//!
//! See `event` for the events of other objects.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{AttemptProgress, DesiredState, InstanceCause, InstancePhase};
use crate::{Revision, Timestamp};

/// Maximum number of entries. The oldest are removed first, except the very first one.
pub const MAX_TRANSITIONS: usize = 16;
/// Maximum length of a cause in bytes.
const MAX_CAUSE: usize = 160;

/// Which component wrote a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransitionAuthor {
    User,
    /// The agent of the instance's node.
    Agent,
    /// A controller of the leader.
    Masters,
}

/// One transition of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceTransition {
    /// Time by the masters' clock.
    pub at: Timestamp,
    pub revision: Revision,
    pub progress: AttemptProgress,
    pub desired: DesiredState,
    /// Ready and serving.
    pub ready: bool,
    pub author: TransitionAuthor,
    /// The reason; empty when there is none.
    pub cause: Box<str>,
    /// See [`super::ObservedState::reported_cause`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_cause: Option<InstanceCause>,
}

/// The transitions of an instance, oldest first. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InstanceHistory(Arc<Vec<InstanceTransition>>);

impl InstanceHistory {
    pub fn iter(&self) -> impl Iterator<Item = &InstanceTransition> {
        self.0.iter()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The transition since which the instance should not run.
    #[must_use]
    pub fn retirement(&self) -> Option<&InstanceTransition> {
        self.0.iter().rev().take_while(|step| step.desired > DesiredState::Run).last()
    }

    /// Whether the instance has returned to its slot after it was kept for a rollback.
    #[must_use]
    pub fn has_returned(&self) -> bool {
        !self.0.is_sorted_by_key(|step| step.desired)
    }

    /// Returns the history with one more transition.
    #[must_use]
    pub fn with_transition(&self, mut next: InstanceTransition) -> Self {
        if next.cause.len() > MAX_CAUSE {
            let end = next.cause.floor_char_boundary(MAX_CAUSE);
            next.cause = next.cause[..end].into();
        }
        let replaces = self.0.last().is_some_and(|last| last.is_on_the_way_to(&next));
        let kept = self.0.len() - usize::from(replaces);
        // The first entry stays, because it shows where the history begins.
        let dropped = (kept + 1).saturating_sub(MAX_TRANSITIONS);
        let mut all = Vec::with_capacity(kept + 1 - dropped);
        all.extend(self.0.iter().take(kept).take(1).cloned());
        all.extend(self.0.iter().take(kept).skip(1 + dropped).cloned());
        all.push(next);
        Self(Arc::new(all))
    }
}

impl InstanceTransition {
    /// Whether this is an earlier step of the same attempt towards running, without information of its own.
    fn is_on_the_way_to(&self, next: &Self) -> bool {
        let (from, to) = (self.progress, next.progress);
        from.attempt == to.attempt
            && (InstancePhase::Pulling..=InstancePhase::Running).contains(&from.phase)
            && to.phase <= InstancePhase::Ready
            && self.desired == next.desired
            && self.cause.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(revision: u64, attempt: u32, phase: InstancePhase, cause: &str) -> InstanceTransition {
        InstanceTransition {
            at: Timestamp::from_unix_ms(revision),
            revision: Revision(revision),
            progress: AttemptProgress { attempt, phase },
            desired: DesiredState::Run,
            ready: phase == InstancePhase::Ready,
            author: TransitionAuthor::Agent,
            cause: cause.into(),
            reported_cause: None,
        }
    }

    #[test]
    fn startup_steps_collapse_unless_they_have_a_cause() {
        let mut history = InstanceHistory::default();
        for (revision, (attempt, phase, cause)) in (1..).zip([
            (1, InstancePhase::Assigned, ""),
            (1, InstancePhase::Pulling, ""),
            (1, InstancePhase::Starting, "no such image"),
            (1, InstancePhase::Running, ""),
            (1, InstancePhase::Ready, ""),
            (2, InstancePhase::Assigned, "exit code 1"),
            (2, InstancePhase::Ready, ""),
        ]) {
            history = history.with_transition(step(revision, attempt, phase, cause));
        }
        let told: Vec<_> = history.iter().map(|one| (one.revision.0, one.progress.phase)).collect();
        let expected = [
            (1, InstancePhase::Assigned),
            (3, InstancePhase::Starting),
            (5, InstancePhase::Ready),
            (6, InstancePhase::Assigned),
            (7, InstancePhase::Ready),
        ];
        assert_eq!(told, expected);
    }

    #[test]
    fn history_is_bounded_and_keeps_its_first_entry() {
        let mut history = InstanceHistory::default();
        for attempt in 1..100 {
            history = history.with_transition(step(
                attempt.into(),
                attempt,
                InstancePhase::Assigned,
                &"x".repeat(1000),
            ));
            assert!(history.len() <= MAX_TRANSITIONS);
        }
        let revisions: Vec<_> = history.iter().map(|one| one.revision.0).collect();
        assert_eq!((revisions[0], revisions[1], revisions[15]), (1, 85, 99));
        assert!(history.iter().all(|one| one.cause.len() == MAX_CAUSE));
    }
}
