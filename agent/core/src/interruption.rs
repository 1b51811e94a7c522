//! Distinguishes a process that exited on its own from one that was stopped externally.
//!
//! A process that is told to stop usually exits with code 0. Judged by the exit code alone, a job interrupted by a
//! reboot would count as completed, and a service with the restart policy `on-failure` would never be restarted.
//!
//! Invariant: an interrupted attempt does not count as a failure; the instance continues with its next attempt.
//!
//! See `agent/src/runtime` for how the evidence is gathered, and `record` for the consequences.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};
use skein_common::Timestamp;

/// The engine may need this much time beyond the grace period until a killed container has exited.
const SLACK: Duration = Duration::from_secs(10);
/// The service manager logs a stop after it has sent the signal.
const LOG_DELAY: Duration = Duration::from_secs(1);

/// Why a container stopped, if it neither exited on its own nor was stopped by the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Interruption {
    /// Its machine or its container engine was shut down.
    Shutdown,
    /// It was stopped outside Skein, for example with `docker stop`.
    Stopped,
    /// The node's address is no longer the one to which the container's ports are bound.
    Moved,
    /// Its network interface is gone, or the container whose namespace it shares has exited.
    Detached,
    /// It exited with code 0 soon after a signal other than its stop signal. This is never stored: it counts as
    /// [`Self::Stopped`] or as a normal exit.
    Signalled,
}

/// What the engine knows about a container's exit. Times are by the engine's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitEvidence {
    pub finished_at: Timestamp,
    /// `None` = not known.
    pub engine_started_at: Option<Timestamp>,
    /// When the container was last sent a signal that asks it to stop; `None` = not known.
    pub signalled_at: Option<Timestamp>,
    /// How long the container may take to exit after its stop signal.
    pub stop_grace: Duration,
}

/// From when the engine was ready until it was told to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineRun {
    pub ready_at: Timestamp,
    pub stopped_at: Timestamp,
}

impl ExitEvidence {
    /// Whether one of the engine's earlier `runs` shows that it did not stop the container. A job would otherwise run
    /// again only because the agent was away when it finished.
    #[must_use]
    pub fn precedes_shutdown(self, runs: &[EngineRun]) -> bool {
        runs.iter().any(|run| {
            self.engine_started_at.is_some_and(|started| run.stopped_at <= started)
                && run.ready_at < self.finished_at
                && self.finished_at + LOG_DELAY <= run.stopped_at
        })
    }
}

impl Interruption {
    /// Returns what stopped the container; `None` = it exited on its own.
    #[must_use]
    pub fn of(end: ExitEvidence) -> Option<Self> {
        if end.engine_started_at.is_some_and(|started| end.finished_at <= started) {
            return Some(Self::Shutdown);
        }
        let by_signal = |at: Timestamp| end.finished_at <= at + end.stop_grace.saturating_add(SLACK);
        end.signalled_at.is_some_and(by_signal).then_some(Self::Stopped)
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Shutdown => "the machine or its container engine was restarted",
            Self::Stopped | Self::Signalled => "the container was stopped from outside Skein",
            Self::Detached => "the container has lost its network or process namespace",
            Self::Moved => "the node's address changed",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exit_during_an_earlier_run_precedes_the_shutdown() {
        let at = |seconds: u64| Timestamp::from_unix_ms(seconds * 1_000);
        let runs = [(10, 20), (30, 40), (50, 60)]
            .map(|(ready, stopped)| EngineRun { ready_at: at(ready), stopped_at: at(stopped) });
        for (finished, expected) in
            [(5, false), (15, true), (20, false), (25, false), (35, true), (55, false)]
        {
            let end = ExitEvidence {
                finished_at: at(finished),
                engine_started_at: Some(at(56)),
                signalled_at: None,
                stop_grace: Duration::ZERO,
            };
            assert_eq!(end.precedes_shutdown(&runs), expected, "{finished}");
        }
    }

    #[test]
    fn normal_exit_is_not_an_interruption() {
        let at = Timestamp::from_unix_ms;
        for (finished, engine_started, signalled, expected) in [
            (50_000, None, None, None),
            (50_000, Some(40_000), None, None),
            (50_000, Some(50_000), None, Some(Interruption::Shutdown)),
            (50_000, Some(90_000), None, Some(Interruption::Shutdown)),
            (50_000, Some(90_000), Some(49_000), Some(Interruption::Shutdown)),
            (50_000, Some(40_000), Some(49_900), Some(Interruption::Stopped)),
            // The engine records the signal after it has sent it.
            (50_000, Some(40_000), Some(50_001), Some(Interruption::Stopped)),
            (50_000, Some(40_000), Some(37_000), Some(Interruption::Stopped)),
            // It kept running after a signal, which it may have ignored.
            (50_000, Some(40_000), Some(36_999), None),
        ] {
            let end = ExitEvidence {
                finished_at: at(finished),
                engine_started_at: engine_started.map(at),
                signalled_at: signalled.map(at),
                stop_grace: Duration::from_secs(3),
            };
            assert_eq!(Interruption::of(end), expected, "{end:?}");
        }
    }
}
