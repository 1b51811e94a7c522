//! The samples of the last few minutes, kept for a leader that has not received them.
//!
//! Invariant: the history is bounded in age and in size. Samples are spaced about as far apart as a leader records
//! them. Cheap to clone.
//!
//! See `session` for which leader receives them.

use std::{sync::Arc, time::Duration};

use imbl::Vector;
use skein_common::metric::usage::{HostUsage, InstanceUsage};

/// Leaders record every 15 s.
const APART: Duration = Duration::from_secs(14);
/// As long as leaders retain per-instance metrics.
const KEEP: Duration = Duration::from_mins(15);
/// The maximum number of instance samples in the whole history, at about 150 bytes each.
const SAMPLES: usize = 4_096;

/// The usage at one point in time.
#[derive(Debug, Clone, PartialEq)]
pub struct UsageSnapshot {
    pub host: HostUsage,
    pub instances: Vec<InstanceUsage>,
}

/// Oldest first.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct History {
    moments: Vector<Arc<UsageSnapshot>>,
    samples: usize,
}

impl History {
    /// Adds a moment if enough time has passed since the last one.
    pub fn note(&mut self, host: HostUsage, instances: impl IntoIterator<Item = InstanceUsage>) {
        let last = self.moments.last().map(|last| last.host.at);
        // The clock was set back, so the earlier moments are no longer in the past.
        if last.is_some_and(|last| last > host.at) {
            *self = Self::default();
        } else if last.is_some_and(|last| host.at.since(last) < APART) {
            return;
        }
        let instances: Vec<_> = instances.into_iter().collect();
        self.samples += instances.len();
        self.moments.push_back(Arc::new(UsageSnapshot { host, instances }));
        let is_over = |oldest: &Arc<UsageSnapshot>| host.at.since(oldest.host.at) > KEEP;
        while self.samples > SAMPLES || self.moments.front().is_some_and(is_over) {
            let Some(oldest) = self.moments.pop_front() else { return };
            self.samples -= oldest.instances.len();
        }
    }

    pub fn moments(&self) -> impl ExactSizeIterator<Item = &Arc<UsageSnapshot>> {
        self.moments.iter()
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{InstanceId, Timestamp};

    use super::*;

    fn noted(history: &mut History, seconds: u64, instances: u64) {
        let at = Timestamp::from_unix_ms(1_000_000 + seconds * 1_000);
        let idle = (0..instances).map(|number| InstanceUsage::idle(InstanceId::from_random(number), at));
        history.note(HostUsage { at, ..HostUsage::default() }, idle);
    }

    #[test]
    fn history_retains_15_minutes() {
        let mut history = History::default();
        for round in 0..200 {
            noted(&mut history, round * 10, 50);
        }
        let all: Vec<_> = history.moments().map(|moment| moment.host.at).collect();
        let (first, last) = (all[0], all[all.len() - 1]);
        assert_eq!((all.len(), last.since(first)), (46, Duration::from_mins(15)), "every 20 s");
        assert!(history.samples == 46 * 50 && history.samples <= SAMPLES);
        noted(&mut history, 5, 1);
        assert_eq!(history.moments().len(), 1, "the clock was set back");
    }

    #[test]
    fn history_is_bounded_by_sample_count() {
        let mut history = History::default();
        for round in 0..20 {
            noted(&mut history, round * 20, 1_000);
        }
        assert_eq!((history.moments().len(), history.samples), (4, 4_000));
        noted(&mut history, 1_000, 5_000);
        assert_eq!(history.moments().len(), 0, "more than there is room for");
    }
}
