//! The instance state machine: every transition between `(attempt, phase)` pairs that the masters record.
//!
//! Invariant: the transition function is pure and total. Progress is monotonic, and a terminal phase is final. `apply`
//! changes an instance's phase only through [`next`], so the table in docs/design/instance-lifecycle.md is complete.
//!
//! The desired state advances separately (`desired`: Run, Stop, Remove). See `observe` for the other parts of a report.

use skein_common::instance::{AttemptProgress, DesiredState, InstancePhase};

/// An event that can change the phase of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressEvent {
    /// A node was chosen.
    Placed,
    /// The instance should no longer run.
    Unwanted,
    /// Its agent reports this progress.
    Reported(AttemptProgress),
    /// Its agent reports that nothing of the instance is left.
    Gone,
    /// Its node is removed from the cluster.
    NodeRemoved,
}

/// The result of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressOutcome {
    /// The phase does not change.
    Stays,
    Becomes(AttemptProgress),
    /// The record is deleted.
    Forgotten,
}

/// Computes the result of an event. `desired` is the current desired state. For an instance without a service it is
/// `Remove`.
#[must_use]
pub fn next(now: AttemptProgress, desired: DesiredState, input: ProgressEvent) -> ProgressOutcome {
    let is_over = now.phase.is_terminal();
    match (input, desired) {
        (ProgressEvent::NodeRemoved, _) | (ProgressEvent::Gone, DesiredState::Remove) => {
            ProgressOutcome::Forgotten
        }
        // The instance never started, so no agent will report its termination.
        (ProgressEvent::Unwanted, _) if now.phase == InstancePhase::Pending => ProgressOutcome::Forgotten,
        (ProgressEvent::Placed, _) if now.phase == InstancePhase::Pending => to(now, InstancePhase::Assigned),
        (ProgressEvent::Reported(progress), _) if !is_over && progress > now => {
            ProgressOutcome::Becomes(progress)
        }
        (ProgressEvent::Gone, DesiredState::Run) if !is_over => to(now, InstancePhase::Failed),
        (ProgressEvent::Gone, DesiredState::Stop) if !is_over => to(now, InstancePhase::Stopped),
        (
            ProgressEvent::Unwanted
            | ProgressEvent::Placed
            | ProgressEvent::Reported(_)
            | ProgressEvent::Gone,
            _,
        ) => ProgressOutcome::Stays,
    }
}

const fn to(now: AttemptProgress, phase: InstancePhase) -> ProgressOutcome {
    ProgressOutcome::Becomes(AttemptProgress { phase, ..now })
}

/// The transition table: phase before, phase after (`None` = the record is deleted), and the reason.
#[must_use]
pub fn rules() -> Vec<(AttemptProgress, Option<AttemptProgress>, &'static str)> {
    let from = |phase| AttemptProgress { attempt: 1, phase };
    let becomes = |(desired, input, why): (DesiredState, ProgressEvent, &'static str)| {
        // Without a node there is no agent that could report.
        let is_local = matches!(input, ProgressEvent::Placed | ProgressEvent::Unwanted);
        let known = move |phase: &InstancePhase| *phase != InstancePhase::Pending || is_local;
        InstancePhase::ALL.into_iter().filter(known).map(from).filter_map(move |now| {
            match next(now, desired, input) {
                ProgressOutcome::Stays => None,
                ProgressOutcome::Becomes(progress) => Some((now, Some(progress), why)),
                ProgressOutcome::Forgotten => Some((now, None, why)),
            }
        })
    };
    let reports = InstancePhase::ALL.into_iter().filter(|phase| *phase > InstancePhase::Assigned);
    let reports = reports.map(|phase| (DesiredState::Run, ProgressEvent::Reported(from(phase)), REPORTED));
    INPUTS.into_iter().chain(reports).flat_map(becomes).collect()
}

const REPORTED: &str = "its agent reported it; intermediate phases may be skipped";
const INPUTS: [(DesiredState, ProgressEvent, &str); 7] = [
    (DesiredState::Run, ProgressEvent::Placed, "the planner chose a node"),
    (DesiredState::Stop, ProgressEvent::Unwanted, "it is no longer desired and was never scheduled"),
    (DesiredState::Run, ProgressEvent::Gone, "it should be running, but its agent has no record of it"),
    (DesiredState::Stop, ProgressEvent::Gone, "it should stop, and its agent has no record of it"),
    (
        DesiredState::Remove,
        ProgressEvent::Gone,
        "it should be removed, or its service was deleted, and the node has cleaned it up",
    ),
    (DesiredState::Run, ProgressEvent::NodeRemoved, "its node was removed from the cluster"),
    (
        DesiredState::Run,
        ProgressEvent::Reported(AttemptProgress { attempt: 3, phase: InstancePhase::Assigned }),
        "its agent reported a later attempt, in any phase",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs() -> impl Iterator<Item = (DesiredState, ProgressEvent)> {
        let reports = (1..4).flat_map(|attempt| {
            InstancePhase::ALL
                .into_iter()
                .map(move |phase| ProgressEvent::Reported(AttemptProgress { attempt, phase }))
        });
        let others =
            [ProgressEvent::Placed, ProgressEvent::Unwanted, ProgressEvent::Gone, ProgressEvent::NodeRemoved];
        others.into_iter().chain(reports).flat_map(|input| {
            [DesiredState::Run, DesiredState::Stop, DesiredState::Remove]
                .into_iter()
                .map(move |desired| (desired, input))
        })
    }

    #[test]
    fn progress_is_monotonic_and_terminal_phases_are_final() {
        for now in InstancePhase::ALL.map(|phase| AttemptProgress { attempt: 2, phase }) {
            for (desired, input) in inputs() {
                let ProgressOutcome::Becomes(then) = next(now, desired, input) else { continue };
                assert!(now < then, "{now} → {then}: {input:?}");
                assert!(!now.phase.is_terminal(), "{now} → {then}: {input:?}");
                assert_eq!(next(then, desired, input), ProgressOutcome::Stays, "once is enough: {input:?}");
            }
        }
    }
}
