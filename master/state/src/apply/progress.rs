//! The instance state machine: every transition between `(attempt, phase)` pairs that the masters record.
//!
//! Invariant: the transition function is pure and total. Progress is monotonic, and a terminal phase is final. `apply`
//! changes an instance's phase only through [`next`], so the table in docs/design/instance-lifecycle.md is complete.
//!
//! The desired state advances separately (`desired`: Run, Stop, Remove). See `observe` for the other parts of a report.

use skein_common::instance::{Desired, Phase, Progress};

/// An event that can change the phase of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// A node was chosen.
    Placed,
    /// The instance should no longer run.
    Unwanted,
    /// Its agent reports this progress.
    Reported(Progress),
    /// Its agent reports that nothing of the instance is left.
    Gone,
    /// Its node is removed from the cluster.
    NodeRemoved,
}

/// The result of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// The phase does not change.
    Stays,
    Becomes(Progress),
    /// The record is deleted.
    Forgotten,
}

/// Computes the result of an event. `desired` is the current desired state. For an instance without a service it is
/// `Remove`.
#[must_use]
pub fn next(now: Progress, desired: Desired, input: Input) -> Next {
    let is_over = now.phase.is_terminal();
    match (input, desired) {
        (Input::NodeRemoved, _) | (Input::Gone, Desired::Remove) => Next::Forgotten,
        // The instance never started, so no agent will report its termination.
        (Input::Unwanted, _) if now.phase == Phase::Pending => Next::Forgotten,
        (Input::Placed, _) if now.phase == Phase::Pending => to(now, Phase::Assigned),
        (Input::Reported(progress), _) if !is_over && progress > now => Next::Becomes(progress),
        (Input::Gone, Desired::Run) if !is_over => to(now, Phase::Failed),
        (Input::Gone, Desired::Stop) if !is_over => to(now, Phase::Stopped),
        (Input::Unwanted | Input::Placed | Input::Reported(_) | Input::Gone, _) => Next::Stays,
    }
}

const fn to(now: Progress, phase: Phase) -> Next {
    Next::Becomes(Progress { phase, ..now })
}

/// The transition table: phase before, phase after (`None` = the record is deleted), and the reason.
#[must_use]
pub fn rules() -> Vec<(Progress, Option<Progress>, &'static str)> {
    let from = |phase| Progress { attempt: 1, phase };
    let becomes = |(desired, input, why): (Desired, Input, &'static str)| {
        // Without a node there is no agent that could report. No transition leads to Draining.
        let is_local = matches!(input, Input::Placed | Input::Unwanted);
        let known = move |phase: &Phase| (*phase != Phase::Pending || is_local) && *phase != Phase::Draining;
        Phase::ALL.into_iter().filter(known).map(from).filter_map(move |now| {
            match next(now, desired, input) {
                Next::Stays => None,
                Next::Becomes(progress) => Some((now, Some(progress), why)),
                Next::Forgotten => Some((now, None, why)),
            }
        })
    };
    let reports =
        Phase::ALL.into_iter().filter(|phase| *phase > Phase::Assigned && *phase != Phase::Draining);
    let reports = reports.map(|phase| (Desired::Run, Input::Reported(from(phase)), REPORTED));
    INPUTS.into_iter().chain(reports).flat_map(becomes).collect()
}

const REPORTED: &str = "its agent reported it; phases in between may be skipped";
const INPUTS: [(Desired, Input, &str); 7] = [
    (Desired::Run, Input::Placed, "the planner chose a node"),
    (Desired::Stop, Input::Unwanted, "it is no longer wanted, and never had a node"),
    (Desired::Run, Input::Gone, "it should run, but its agent does not know it"),
    (Desired::Stop, Input::Gone, "it should stop, and its agent does not know it"),
    (
        Desired::Remove,
        Input::Gone,
        "it should be removed, or its service is gone, and nothing of it is left on the node",
    ),
    (Desired::Run, Input::NodeRemoved, "its node was removed from the cluster"),
    (
        Desired::Run,
        Input::Reported(Progress { attempt: 3, phase: Phase::Assigned }),
        "its agent reported a later attempt, in any phase",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs() -> impl Iterator<Item = (Desired, Input)> {
        let reports = (1..4).flat_map(|attempt| {
            Phase::ALL.into_iter().map(move |phase| Input::Reported(Progress { attempt, phase }))
        });
        let others = [Input::Placed, Input::Unwanted, Input::Gone, Input::NodeRemoved];
        others.into_iter().chain(reports).flat_map(|input| {
            [Desired::Run, Desired::Stop, Desired::Remove].into_iter().map(move |desired| (desired, input))
        })
    }

    #[test]
    fn progress_only_grows_and_the_end_is_final() {
        for now in Phase::ALL.map(|phase| Progress { attempt: 2, phase }) {
            for (desired, input) in inputs() {
                let Next::Becomes(then) = next(now, desired, input) else { continue };
                assert!(now < then, "{now} → {then}: {input:?}");
                assert!(!now.phase.is_terminal(), "{now} → {then}: {input:?}");
                assert_eq!(next(then, desired, input), Next::Stays, "once is enough: {input:?}");
            }
        }
    }
}
