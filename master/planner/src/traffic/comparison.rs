//! The sequential test that compares the failed requests of a new version with those of the previous one.
//!
//! A likelihood ratio alone would blame a release for any burst of errors, because requests do not fail independently.
//! The failures must therefore also last: either most requests fail for some seconds, or many still do when the worst
//! moments are left out.
//!
//! Invariant: verdicts depend only on the recorded samples. Without requests to both versions, there is none.

use std::{collections::VecDeque, time::Duration};

use skein_common::service::traffic::{RequestTally, TrafficJudgment, TrafficVerdict};

const MIN_FAILURES: u64 = 10;
const SUSPICIOUS_FAILURES: u64 = 3;
const MIN_LIKELIHOOD_RATIO: f64 = 1_000.0;
/// A much worse version fails this many times as often as the previous one, and at least [`MIN_FAILURE_RATIO`].
const MUCH_WORSE: f64 = 3.0;
const MIN_FAILURE_RATIO: f64 = 0.02;
/// Any number of requests may fail for this long, as in a cold start.
const BURST: Duration = Duration::from_secs(3);
const SLOT_SECONDS: u64 = 2;
/// Number of slots that are left out. Two bursts fit in them.
const WORST_SLOTS: usize = 6;
/// Number of requests to each version before a release has passed.
const MIN_REQUESTS: u64 = 100;
/// A version has recovered once it shows a tenth of this many expected failures.
const EXPECTED_FAILURES: f64 = 20.0;
/// Bounds the memory for a rollout that waits for a user.
const MAX_SAMPLES: usize = 4_096;

/// The requests that the balancers have reported since the previous sample.
#[derive(Debug, Clone, Copy, Default)]
pub struct TrafficSample {
    pub at: Duration,
    /// A request to the new version is known to have failed after this time.
    pub failed_after: Duration,
    pub new: RequestTally,
    pub previous: RequestTally,
}

#[derive(Debug, Default)]
pub struct VersionComparison {
    /// The requests to the previous version before the first sample.
    baseline: RequestTally,
    /// The previous version was failing when it was last used.
    was_failing: bool,
    /// Kept because later requests dilute an outage, which then looks like a constant share of failures.
    has_worked: bool,
    samples: VecDeque<TrafficSample>,
}

impl VersionComparison {
    #[must_use]
    pub fn new(baseline: RequestTally) -> Self {
        Self { baseline, ..Self::default() }
    }

    pub fn record(&mut self, sample: TrafficSample) {
        if sample.previous.requests > 0 {
            self.was_failing = mostly_fails(sample.previous);
        }
        let can_merge = |last: &TrafficSample| {
            is_same_slot(last, &sample) && last.new.failed == 0 && sample.new.failed == 0
        };
        match self.samples.back_mut() {
            None if sample.new.requests == 0 => self.baseline = self.baseline + sample.previous,
            Some(last) if can_merge(last) => {
                (last.new, last.previous) = (last.new + sample.new, last.previous + sample.previous);
            }
            _ => self.samples.push_back(sample),
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Forgets the new version's requests so far. Only `kept` still counts.
    pub fn restart(&mut self, kept: RequestTally) {
        self.baseline = self.baseline + self.samples.drain(..).map(|one| one.previous).sum();
        self.has_worked = kept.requests > 0;
        self.samples.extend(self.has_worked.then(|| TrafficSample { new: kept, ..Default::default() }));
    }

    /// `None` = the release cannot be judged yet.
    pub fn judge(&mut self) -> Option<TrafficJudgment> {
        let samples: Vec<_> = self.samples.iter().copied().collect();
        let (new, concurrent) = totals(&samples);
        let previous = self.baseline + concurrent;
        let shared = samples.iter().rposition(|one| one.previous.requests > 0).map_or(0, |last| last + 1);
        let is_worse_alongside = lasting_failures(&samples[..shared])
            .any(|(new, alongside)| is_much_worse(new, alongside) && is_much_higher(new, previous));
        let worse_than_before = lasting_failures(&samples).find(|(new, alongside)| {
            !self.was_failing && is_much_worse(*new, previous) && is_much_higher(*new, *alongside)
        });
        let verdict = if is_worse_alongside {
            TrafficVerdict::Failed
        } else if let Some((failing, _)) = worse_than_before {
            self.has_worked = self.has_worked || has_worked(&samples, failing);
            if self.has_worked { TrafficVerdict::Degraded } else { TrafficVerdict::Failed }
        } else if new.requests.min(previous.requests) >= MIN_REQUESTS && !is_much_higher(new, previous) {
            TrafficVerdict::Passed
        } else if new.failed >= SUSPICIOUS_FAILURES
            && previous.requests > 0
            && !self.was_failing
            && is_much_higher(new, previous)
        {
            TrafficVerdict::Suspected
        } else {
            return None;
        };
        // The whole period would dilute a failure that has only just begun.
        let streak = failing_streak(&samples).filter(|_| verdict != TrafficVerdict::Passed);
        Some(TrafficJudgment { verdict, new: streak.map_or(new, |(new, _)| new), previous })
    }

    /// The latest requests, if they show that the version no longer fails as it did.
    #[must_use]
    pub fn recovery(&self, failing: RequestTally) -> Option<RequestTally> {
        let mut recent = RequestTally::default();
        for sample in self.samples.iter().rev() {
            recent = recent + sample.new;
            let expected = recent.requests as f64 * failing.failure_ratio();
            if expected >= EXPECTED_FAILURES {
                return (recent.failed as f64 * 10.0 <= expected).then_some(recent);
            }
        }
        None
    }
}

/// The requests to the new and to the previous version.
type Totals = (RequestTally, RequestTally);

fn totals(samples: &[TrafficSample]) -> Totals {
    (samples.iter().map(|one| one.new).sum(), samples.iter().map(|one| one.previous).sum())
}

const fn is_same_slot(one: &TrafficSample, other: &TrafficSample) -> bool {
    one.at.as_secs() / SLOT_SECONDS == other.at.as_secs() / SLOT_SECONDS
}

fn mostly_fails(tally: RequestTally) -> bool {
    tally.failure_ratio() >= 0.5
}

/// The periods whose failures no burst explains.
fn lasting_failures(samples: &[TrafficSample]) -> impl Iterator<Item = Totals> {
    let mut slots: Vec<_> = samples.chunk_by(is_same_slot).map(totals).collect();
    slots.sort_by_key(|(new, _)| new.failed);
    slots.truncate(slots.len().saturating_sub(WORST_SLOTS));
    let usual = (slots.iter().map(|slot| slot.0).sum(), slots.iter().map(|slot| slot.1).sum());
    failing_streak(samples).into_iter().chain([usual])
}

/// The latest requests, if most of them have been failing for longer than a burst.
fn failing_streak(samples: &[TrafficSample]) -> Option<Totals> {
    let worked = samples.iter().rposition(|one| one.new.requests > 0 && !mostly_fails(one.new));
    let since = &samples[worked.map_or(0, |last| last + 1)..];
    let streak = &since[since.iter().position(|one| one.new.failed > 0)?..];
    let began = streak.first()?.at;
    let after_burst = streak.iter().position(|one| one.failed_after >= began + BURST)?;
    // An outage of both versions can follow a burst immediately.
    let (new, alongside) = totals(&streak[after_burst..]);
    is_much_higher(new, alongside).then(|| totals(streak))
}

/// Whether the new version had a period with far fewer failures, as it has before its database goes down. This is a
/// CUSUM test for a quarter of the failure ratio. Each failure starts another attempt, which raises the threshold.
fn has_worked(samples: &[TrafficSample], failing: RequestTally) -> bool {
    let ratio = failing.failure_ratio().min(0.99);
    let (per_success, per_failure) = (((1.0 - ratio / 4.0) / (1.0 - ratio)).ln(), 0.25_f64.ln());
    let (threshold, mut score) = ((MIN_LIKELIHOOD_RATIO * failing.failed as f64).ln(), 0.0);
    samples.iter().any(|one| {
        let (failed, succeeded) =
            (one.new.failed as f64, one.new.requests.saturating_sub(one.new.failed) as f64);
        score = f64::max(0.0, score + succeeded * per_success + failed * per_failure);
        score > threshold
    })
}

fn is_much_higher(tally: RequestTally, reference: RequestTally) -> bool {
    tally.failure_ratio() >= (MUCH_WORSE * reference.failure_ratio()).max(MIN_FAILURE_RATIO)
}

/// Compares the likelihood of two failure ratios with that of a common one.
fn is_much_worse(tally: RequestTally, reference: RequestTally) -> bool {
    tally.failed >= MIN_FAILURES
        && is_much_higher(tally, reference)
        && log_likelihood(tally) + log_likelihood(reference) - log_likelihood(tally + reference)
            > MIN_LIKELIHOOD_RATIO.ln()
}

/// At the failure ratio that was observed.
fn log_likelihood(tally: RequestTally) -> f64 {
    let counts = [tally.failed, tally.requests.saturating_sub(tally.failed)];
    let term = |count: u64| count as f64 * (count as f64 / tally.requests as f64).ln();
    counts.into_iter().filter(|count| *count > 0).map(term).sum()
}
