//! The state machine of an attempt: every transition from one `(attempt, phase)` to the next.
//!
//! Invariant: pure and total. Progress is monotonic, and a terminal phase is final. Records advance only through
//! [`next`], so the table in docs/design/instance-lifecycle.md is complete.
//!
//! See `lifecycle` for the resulting actions, and `record` for the rest of an instance's state.

use skein_common::instance::{Phase, Progress};

/// The cause of a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Pull,
    Create,
    Start,
    Run,
    Serve,
    Ill,
    Unwanted,
    EndedAsWished,
    Completed,
    GivenUp,
    Refused,
    Restart,
    /// This later attempt exists.
    Later(u32),
}

/// Returns the progress after this cause; it is unchanged if the cause adds nothing.
#[must_use]
pub fn next(now: Progress, cause: Cause) -> Progress {
    if now.phase.is_terminal() {
        return now;
    }
    let phase = match cause {
        Cause::Pull => Phase::Pulling,
        Cause::Create => Phase::Creating,
        Cause::Start => Phase::Starting,
        Cause::Run => Phase::Running,
        Cause::Serve => Phase::Ready,
        Cause::Ill | Cause::Unwanted => Phase::Stopping,
        Cause::EndedAsWished | Cause::Completed => Phase::Stopped,
        Cause::GivenUp => Phase::Failed,
        Cause::Refused => Phase::Rejected,
        Cause::Restart => return later(now, now.attempt.saturating_add(1)),
        Cause::Later(attempt) => return later(now, attempt),
    };
    // Phases are declared in the order in which an attempt reaches them.
    Progress { phase: now.phase.max(phase), ..now }
}

fn later(now: Progress, attempt: u32) -> Progress {
    if attempt > now.attempt { Progress { attempt, phase: Phase::Assigned } } else { now }
}

/// Returns the transitions: a phase of the first attempt, the phase that follows, and the cause.
#[must_use]
pub fn rules() -> Vec<(Progress, Progress, &'static str)> {
    let phases =
        Phase::ALL.into_iter().filter(|phase| *phase >= Phase::Assigned && *phase != Phase::Draining);
    let from = |phase| Progress { attempt: 1, phase };
    CAUSES
        .iter()
        .flat_map(|(cause, text)| {
            phases.clone().map(move |phase| (from(phase), next(from(phase), *cause), *text))
        })
        .filter(|(from, to, _)| from != to)
        .collect()
}

const CAUSES: [(Cause, &str); 13] = [
    (Cause::Pull, "its image is missing and has to be pulled"),
    (Cause::Create, "its image is on the node, and its container is created"),
    (Cause::Start, "its container exists and is started"),
    (Cause::Run, "its process runs"),
    (
        Cause::Serve,
        "its process runs; health check and startup probe pass, and the readiness probe passed once",
    ),
    (Cause::Ill, "its health check, startup probe or liveness probe failed, and its container is stopped"),
    (Cause::Unwanted, "it should stop, and a container of it runs or could still start"),
    (Cause::EndedAsWished, "it should stop, and no container of it runs"),
    (Cause::Completed, "its container succeeded, and its restart policy asks for no further attempt"),
    (Cause::GivenUp, "it failed, and its restart policy allows no further attempt"),
    (Cause::Refused, "Docker refuses to start it, or its image cannot be had, so it cannot run on this node"),
    (Cause::Restart, "its container ended or disappeared, and its restart policy asks for another attempt"),
    (Cause::Later(3), "a later attempt exists: its container was found, or the masters know it"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_only_grows_and_the_end_is_final() {
        for phase in Phase::ALL {
            for (cause, text) in CAUSES {
                let now = Progress { attempt: 2, phase };
                let then = next(now, cause);
                assert!(now <= then, "{now} → {then}: {text}");
                assert!(!phase.is_terminal() || then == now, "{now} → {then}: {text}");
                assert_eq!(
                    next(then, cause) == then,
                    !matches!(cause, Cause::Restart) || phase.is_terminal(),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn an_earlier_attempt_is_no_news() {
        let now = Progress { attempt: 2, phase: Phase::Ready };
        assert_eq!(next(now, Cause::Later(1)), now);
        assert_eq!(next(now, Cause::Later(2)), now);
        assert_eq!(next(now, Cause::Later(5)), Progress { attempt: 5, phase: Phase::Assigned });
    }
}
