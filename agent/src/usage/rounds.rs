//! Schedules sampling rounds. One round covers everything that has the same interval.
//!
//! Invariant: on average, rounds run at their interval, and never so late that their samples appear stale. The caller
//! supplies the time and the random numbers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::monitoring::SamplingMode;
use tokio::time::Instant;

/// Each interval varies by up to this fraction, so that agents do not sample in lockstep.
const JITTER: f64 = 0.1;
/// The maximum random wait, because the autoscaler discards a sample after 45 s.
const LONGEST: Duration = Duration::from_secs(40);
/// A rate over a shorter time is meaningless.
const SHORTEST: Duration = Duration::from_millis(100);

/// The next round of each interval.
#[derive(Debug, Default)]
pub struct SamplingSchedule(BTreeMap<Duration, Instant>);

impl SamplingSchedule {
    /// Replaces the set of intervals; the first round of a new one is at `soon`.
    pub fn keep(&mut self, intervals: &BTreeSet<Duration>, soon: Instant) {
        self.0.retain(|interval, _| intervals.contains(interval));
        for interval in intervals {
            self.0.entry(*interval).or_insert(soon);
        }
    }

    /// Returns when the next round is due; `None` if there are no intervals.
    pub fn next(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }

    pub fn due(&self, now: Instant) -> BTreeSet<Duration> {
        self.0.iter().filter(|(_, at)| **at <= now).map(|(interval, _)| *interval).collect()
    }

    /// Records that the rounds in `due` have run, and schedules the next ones. `dice` is a random number in 0..1.
    pub fn done(&mut self, due: &BTreeSet<Duration>, now: Instant, sampling: SamplingMode, dice: f64) {
        for (interval, at) in self.0.iter_mut().filter(|(interval, _)| due.contains(interval)) {
            *at = now + wait(*interval, sampling, dice);
        }
    }
}

fn wait(interval: Duration, sampling: SamplingMode, dice: f64) -> Duration {
    match sampling {
        SamplingMode::Periodic => interval.mul_f64(1.0 - JITTER + 2.0 * JITTER * dice),
        // The inter-arrival times of a Poisson process are exponentially distributed.
        SamplingMode::Random => {
            let wait = uncut_mean(interval.as_secs_f64()) * -(1.0 - dice).ln();
            Duration::from_secs_f64(wait.clamp(SHORTEST.as_secs_f64(), LONGEST.as_secs_f64()))
        }
    }
}

/// Returns the mean of an exponential distribution that averages `mean` once it is capped at [`LONGEST`]: mean = uncut
/// · (1 − e^(−longest/uncut)).
fn uncut_mean(mean: f64) -> f64 {
    let longest = LONGEST.as_secs_f64();
    (0..64).fold(mean, |uncut, _| mean / (1.0 - (-longest / uncut).exp()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DICE: u32 = 10_000;

    fn waits(interval: u64, sampling: SamplingMode) -> Vec<f64> {
        let interval = Duration::from_secs(interval);
        let all = (0..DICE).map(|dice| wait(interval, sampling, (f64::from(dice) + 0.5) / f64::from(DICE)));
        all.map(|wait| wait.as_secs_f64()).collect()
    }

    #[test]
    fn mean_wait_equals_the_interval_in_both_modes() {
        for interval in [1, 5, 10, 20, 30] {
            let wanted = f64::from(u32::try_from(interval).expect("small"));
            for sampling in [SamplingMode::Periodic, SamplingMode::Random] {
                let waits = waits(interval, sampling);
                let mean = waits.iter().sum::<f64>() / f64::from(DICE);
                assert!((mean / wanted - 1.0).abs() < 0.01, "{sampling} {interval}: {mean}");
                assert!(waits.iter().all(|wait| *wait <= 40.0), "{sampling} {interval}");
            }
        }
    }

    #[test]
    fn periodic_waits_are_jittered_and_random_waits_exponential() {
        let periodic = waits(10, SamplingMode::Periodic);
        assert!(periodic.iter().all(|wait| (9.0..=11.0).contains(wait)));
        let random = waits(10, SamplingMode::Random);
        let below = random.iter().filter(|wait| **wait < 5.0).count();
        assert!((3_500..4_500).contains(&below), "{below}: 39 % are below half the mean");
    }

    #[test]
    fn intervals_are_scheduled_independently() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut rounds = SamplingSchedule::default();
        assert_eq!(rounds.next(), None);
        rounds.keep(&BTreeSet::from([5 * second, 10 * second]), start);
        let due = rounds.due(start);
        assert_eq!(due.len(), 2);
        rounds.done(&due, start, SamplingMode::Periodic, 0.5);
        assert_eq!(rounds.next(), Some(start + 5 * second));
        assert_eq!(rounds.due(start + 6 * second), BTreeSet::from([5 * second]));
        rounds.keep(&BTreeSet::from([10 * second]), start);
        assert_eq!(rounds.next(), Some(start + 10 * second), "what goes on keeps its time");
    }
}
