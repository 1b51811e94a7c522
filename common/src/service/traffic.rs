//! What the responses of a service have shown about its latest release.
//!
//! Invariant: plain data. See `traffic` in `master/planner` for how a verdict is reached.

use std::{fmt, iter::Sum, ops::Add, time::Duration};

use serde::{Deserialize, Serialize};

/// How long a release is still judged after its rollout, and how much earlier traffic it is compared with.
pub const TRAFFIC_WATCH: Duration = Duration::from_mins(10);
/// The default monitoring period of a release whose requests fail. A small share of failures takes this long to judge.
pub const SUSPECT_MONITOR: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RequestTally {
    pub requests: u64,
    pub failed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficVerdict {
    Passed,
    /// The version worked at first. The cause may be elsewhere, so this only raises an alert.
    Degraded,
    Failed,
    /// The version fails more often than the previous one, but not yet for long enough to be judged.
    Suspected,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficJudgment {
    pub verdict: TrafficVerdict,
    pub new: RequestTally,
    pub previous: RequestTally,
}

impl RequestTally {
    /// Zero without requests.
    #[must_use]
    pub fn failure_ratio(self) -> f64 {
        self.failed as f64 / self.requests.max(1) as f64
    }
}

/// Saturates, because the values come from other nodes.
impl Add for RequestTally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            failed: self.failed.saturating_add(other.failed),
        }
    }
}

impl Sum for RequestTally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), Add::add)
    }
}

impl fmt::Display for TrafficJudgment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { new, previous, .. } = self;
        write!(
            f,
            "{} of {} requests failed; the previous version: {} of {}",
            new.failed, new.requests, previous.failed, previous.requests
        )
    }
}
