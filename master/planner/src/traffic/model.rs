//! A seeded model of the requests during a release, for tests and benchmarks of [`VersionComparison`].
//!
//! One balancer reports every two seconds, and early for the first failures. Replicas are replaced start-first, the
//! second one five seconds after the first.

use std::{mem, ops::Range, time::Duration};

use skein_common::service::traffic::{RequestTally, TrafficVerdict};

use super::comparison::{TrafficSample, VersionComparison};

/// All times are milliseconds since the new version began to receive requests.
const TICK: u64 = 250;
const HEARTBEAT: u64 = 2_000;
const EARLY_REPORTS: u32 = 24;
const ROLLOUT: u64 = 5_000;
const END: u64 = ROLLOUT + 600_000;

#[derive(Debug, Clone, Default)]
pub struct ModeledRelease {
    pub requests_per_second: u64,
    /// Of 1,000 requests, how many fail in the previous and in the new version.
    pub previous_permille: u64,
    pub new_permille: u64,
    /// When every request to the new version fails.
    pub bursts: Vec<Range<u64>>,
    /// When every request to either version fails.
    pub outage: Range<u64>,
    /// When the leader's memory is lost.
    pub leader_change: Option<u64>,
}

/// Knuth's linear congruential generator.
#[derive(Debug)]
pub struct ModelDice(pub u64);

impl ModelDice {
    pub const fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

impl ModeledRelease {
    /// A version that always fails, at 20 requests per second.
    #[must_use]
    pub fn broken() -> Self {
        Self { requests_per_second: 20, new_permille: 1_000, ..Self::default() }
    }

    /// A version with 5% errors after one with 0.1%, at 100 requests per second.
    #[must_use]
    pub fn flaky() -> Self {
        Self { requests_per_second: 100, previous_permille: 1, new_permille: 50, ..Self::default() }
    }

    /// When the release gets the verdict `Failed`. `None` = not within the watch.
    pub fn rejected_after(&self, dice: &mut ModelDice) -> Option<Duration> {
        let requests = self.requests_per_second * 600;
        let baseline = RequestTally { requests, failed: requests * self.previous_permille / 1_000 };
        let (mut comparison, mut sample) = (VersionComparison::new(baseline), TrafficSample::default());
        let (phase, mut reported, mut early) = (dice.below(HEARTBEAT / TICK) * TICK, 0, EARLY_REPORTS);
        for now in (1..=END / TICK).map(|tick| tick * TICK) {
            if self.leader_change.is_some_and(|at| (now - TICK..now).contains(&at)) {
                comparison = VersionComparison::default();
            }
            self.serve(now - TICK, &mut sample, dice);
            let has_failed = sample.new.failed > 0;
            if now % HEARTBEAT == phase || (has_failed && early > 0) {
                early = early.saturating_sub(has_failed.into());
                let began = mem::replace(&mut reported, now);
                let [at, failed_after] = [now, if has_failed { began } else { 0 }].map(Duration::from_millis);
                comparison.record(TrafficSample { at, failed_after, ..mem::take(&mut sample) });
                if has_failed && comparison.judge().is_some_and(|one| one.verdict == TrafficVerdict::Failed) {
                    return Some(at);
                }
            }
        }
        None
    }

    /// Adds the requests of one tick.
    fn serve(&self, from: u64, sample: &mut TrafficSample, dice: &mut ModelDice) {
        for _ in 0..(self.requests_per_second * TICK + dice.below(1_000)) / 1_000 {
            let at = from + dice.below(TICK);
            let is_new = at >= ROLLOUT || dice.below(2) == 0;
            let (tally, permille) = if is_new {
                (&mut sample.new, self.new_permille)
            } else {
                (&mut sample.previous, self.previous_permille)
            };
            let is_burst = is_new && self.bursts.iter().any(|burst| burst.contains(&at));
            let fails = is_burst || self.outage.contains(&at) || dice.below(1_000) < permille;
            *tally = *tally + RequestTally { requests: 1, failed: fails.into() };
        }
    }

    /// A version that is as good as the previous one, with a cold start and two bursts of errors. One in four meets a
    /// database outage of up to two minutes, and one in four a leader change.
    pub fn good(dice: &mut ModelDice) -> Self {
        let first = 10_000 + dice.below(END / 2);
        let starts = [0, first, first + 10_000 + dice.below(END / 2)];
        let (outage, permille) = (dice.below(END), dice.below(3) * dice.below(15));
        Self {
            requests_per_second: 1 << dice.below(7),
            previous_permille: permille,
            new_permille: permille,
            bursts: starts.map(|from| from..from + dice.below(3_000)).into(),
            outage: outage..outage + if dice.below(4) == 0 { dice.below(120_000) } else { 0 },
            leader_change: (dice.below(4) == 0).then(|| dice.below(END)),
        }
    }
}
