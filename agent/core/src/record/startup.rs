//! Establishes that a project's container without a check does not crash at startup. Commands wait for this.
//!
//! Invariant: the evidence is an inspection that began after the startup period. The absence of an exit event is none,
//! because events can be late or lost.

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, Timestamp,
    instance::{InstancePhase, STARTUP_PERIOD, assignment::Assignment},
};

use super::InstanceRecord;

/// An inspection to make. Its result must be passed to [`crate::NodeState::checked_startup`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartupCheck {
    pub instance: InstanceId,
    pub container: String,
    attempt: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartupWatch {
    attempt: u32,
    has_passed: bool,
    #[serde(skip)]
    next: NextCheck,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum NextCheck {
    #[default]
    Unscheduled,
    At(Timestamp),
    InFlight,
}

impl InstanceRecord {
    /// Returns the check that must start now, or when it is due.
    pub(crate) fn watch_startup(
        &mut self,
        assignment: &Assignment,
        now: Timestamp,
    ) -> (Option<StartupCheck>, Option<Timestamp>) {
        let (attempt, spec) = (self.attempt(), &assignment.container);
        if !self.is_up() || !spec.is_in_project() || spec.has_readiness_check() {
            return (None, None);
        }
        if self.stayed_up().is_none() {
            self.startup = Some(StartupWatch { attempt, has_passed: false, next: NextCheck::Unscheduled });
            self.touch(now);
        }
        let Some(watch) = self.startup.as_mut().filter(|watch| !watch.has_passed) else {
            return (None, None);
        };
        let due = match watch.next {
            NextCheck::Unscheduled => now + STARTUP_PERIOD,
            NextCheck::At(due) => due,
            NextCheck::InFlight => return (None, None),
        };
        if now < due {
            watch.next = NextCheck::At(due);
            return (None, Some(due));
        }
        watch.next = NextCheck::InFlight;
        (
            Some(StartupCheck { instance: assignment.instance, container: self.container.clone(), attempt }),
            None,
        )
    }

    pub(crate) fn checked_startup(&mut self, check: &StartupCheck, is_running: bool, now: Timestamp) {
        if let Some(watch) = self.startup.as_mut().filter(|watch| watch.attempt == check.attempt) {
            watch.next = NextCheck::Unscheduled;
            if is_running {
                watch.has_passed = true;
                self.touch(now);
            }
        }
    }

    /// See `ObservedState::stayed_up`.
    pub(super) fn stayed_up(&self) -> Option<bool> {
        self.startup
            .filter(|watch| watch.attempt == self.attempt() && self.is_up())
            .map(|watch| watch.has_passed)
    }

    const fn is_up(&self) -> bool {
        matches!(self.phase(), InstancePhase::Running | InstancePhase::Ready)
    }
}
