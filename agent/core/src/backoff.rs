//! Backoff: how long to wait before a retry.
//!
//! Invariant: every delay is bounded. The restart delay depends on the number of failures, with up to 25 % jitter
//! derived from the instance and its attempt. Containers that failed together therefore do not restart together, and
//! the delay is the same wherever it is computed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, Timestamp, random::SplitMix64, service::RestartPolicy, time::backoff::Backoff,
};

/// The delay before the second restart, which doubles from then on (Kubernetes starts at 10 s, with the first restart).
const RESTART_FIRST: Duration = Duration::from_secs(1);
const RESTART_LONGEST: Duration = Duration::from_secs(5 * 60);
/// If a container ran this long, its failure is assumed to have a new cause and the backoff resets (as in Kubernetes).
const RESTART_FORGIVEN_AFTER: Duration = Duration::from_secs(10 * 60);
/// For pulls: a registry that works again is noticed within a minute.
pub const PULL: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(60) };
/// For instances that this node cannot run at the moment: a disk may be mounted late, a port may become free.
pub const REFUSED: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(30) };
/// For steps to which the engine did not respond.
pub const ENGINE: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };

/// The delay before the next attempt after `streak` restarts without a long run between them. A constant delay is used
/// without jitter.
#[must_use]
pub fn before_restart(policy: &RestartPolicy, streak: u32, of: InstanceId, attempt: u32) -> Duration {
    // A policy that sets a delay applies it to the first restart, too.
    let (first, failures) = match (policy.delay, policy.max_delay) {
        (Some(delay), None) => return delay,
        (Some(delay), Some(_)) => (delay, streak.saturating_add(1)),
        (None, _) => (RESTART_FIRST, streak),
    };
    let whole = Backoff { initial: first, max: longest_restart(policy) }.after(failures);
    let [part, ..] = SplitMix64::new(of.get() ^ u64::from(attempt).rotate_left(32)).next_u64().to_le_bytes();
    whole - whole / 4 * u32::from(part) / 255
}

/// The policy's maximum delay.
#[must_use]
pub fn longest_restart(policy: &RestartPolicy) -> Duration {
    policy.max_delay.or(policy.delay).unwrap_or(RESTART_LONGEST)
}

/// An attempt that runs this long resets the count of consecutive failures.
#[must_use]
pub fn backoff_reset_after(policy: &RestartPolicy) -> Duration {
    policy.reset_after.unwrap_or(RESTART_FORGIVEN_AFTER)
}

/// The number of consecutive failures, and the time of the next retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackoffState {
    pub failures: u32,
    pub not_before: Timestamp,
}

impl BackoffState {
    pub fn fail(&mut self, waits: Backoff, now: Timestamp) {
        self.failures = self.failures.saturating_add(1);
        self.not_before = now + waits.after(self.failures);
    }

    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn wait(policy: &RestartPolicy, streak: u32, id: u64) -> Duration {
        before_restart(policy, streak, InstanceId::from_random(id), 3)
    }

    #[test]
    fn restart_delay_grows_exponentially() {
        let policy = RestartPolicy::default();
        for (streak, seconds) in
            [(0, 0), (1, 1), (2, 2), (3, 4), (9, 256), (10, 300), (40, 300), (u32::MAX, 300)]
        {
            let whole = Duration::from_secs(seconds);
            let waits: Vec<_> = (1..200).map(|id| wait(&policy, streak, id)).collect();
            assert!(waits.iter().all(|wait| (whole * 3 / 4..=whole).contains(wait)), "streak {streak}");
            assert_eq!(waits, (1..200).map(|id| wait(&policy, streak, id)).collect::<Vec<_>>());
            let different: BTreeSet<_> = waits.iter().collect();
            assert!(seconds == 0 || different.len() > 50, "{} waits for 199 instances", different.len());
            assert!(longest_restart(&policy) >= whole);
        }
        let attempts: BTreeSet<_> =
            (1..20).map(|attempt| before_restart(&policy, 9, InstanceId::from_random(1), attempt)).collect();
        assert!(attempts.len() > 15, "each attempt waits its own time");
        let fixed = RestartPolicy { delay: Some(Duration::from_secs(7)), ..policy };
        for streak in [0, 1, 40] {
            assert_eq!(wait(&fixed, streak, 5), Duration::from_secs(7));
        }
    }

    #[test]
    fn policy_sets_the_initial_and_maximum_delay() {
        let seconds = |count: Option<u64>| count.map(Duration::from_secs);
        for (delay, max_delay, waits) in [
            (None, Some(3), [0, 1, 2, 3, 3]),
            (Some(2), Some(10), [2, 4, 8, 10, 10]),
            (Some(2), Some(2), [2, 2, 2, 2, 2]),
        ] {
            let (delay, max_delay) = (seconds(delay), seconds(max_delay));
            let policy = RestartPolicy { delay, max_delay, ..RestartPolicy::default() };
            for (streak, whole) in (0..).zip(waits.map(Duration::from_secs)) {
                let wait = wait(&policy, streak, 5);
                assert!((whole * 3 / 4..=whole).contains(&wait), "{policy:?}: {wait:?} after {streak}");
                assert!(longest_restart(&policy) >= whole);
            }
        }
    }
}
