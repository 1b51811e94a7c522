//! Determines which value a series had at any time, and when it did not exist.
//!
//! Invariant: a series ends with the first recording that lacks it, as it does with a staleness marker in Prometheus.
//! It therefore never overlaps a series that this recording introduces.

use std::{collections::BTreeSet, time::Duration};

use skein_common::Timestamp;

use crate::{
    frames::Frame,
    series::{RECORD_EVERY, STALE_AFTER},
};

/// Two times that are at most this far apart belong to the same recording.
pub(super) const JITTER: Duration = Duration::from_secs(RECORD_EVERY.as_secs().div_ceil(2));

/// A series had this value in [`from`, `until`).
#[derive(Debug, Clone, Copy)]
struct Stretch {
    from: Timestamp,
    until: Timestamp,
    value: f64,
}

/// The stretches of one series, oldest first and without overlaps.
#[derive(Debug)]
pub(super) struct Timeline(Vec<Stretch>);

/// What is known about the times of recordings.
pub(super) struct Recordings {
    /// When a series appeared or changed. Run-length encoding only approximates the other times.
    exact: BTreeSet<Timestamp>,
    leader_since: Timestamp,
    latest: Timestamp,
}

impl Recordings {
    pub(super) fn new<'a>(
        series: impl Iterator<Item = &'a [Frame]>,
        leader_since: Timestamp,
        latest: Timestamp,
    ) -> Self {
        let starts = series.flat_map(constant_parts).filter_map(<[Frame]>::first).map(Frame::first);
        Self { exact: starts.chain([latest]).collect(), leader_since, latest }
    }

    /// When a series ended whose last sample has this time.
    fn end_after(&self, last: Timestamp) -> Timestamp {
        let due = last + RECORD_EVERY;
        let next = self.exact.range(due - JITTER..due + JITTER).next().copied().unwrap_or(due);
        if last < self.leader_since {
            // What only the previous leader reported, such as its own leadership, is not current. Only a recording of
            // the new leader shows which series these are.
            if self.latest > last { next.min(self.leader_since) } else { next }
        } else if self.latest.since(last) < JITTER {
            last + STALE_AFTER
        } else {
            next
        }
    }
}

fn constant_parts(frames: &[Frame]) -> impl Iterator<Item = &[Frame]> {
    let bits = |frame: &Frame| (frame.mean.to_bits(), frame.peak.to_bits());
    frames.chunk_by(move |one, next| one.adjoins(next) && bits(one) == bits(next))
}

impl Timeline {
    pub(super) fn new(frames: &[Frame], value: impl Fn(&Frame) -> f64, recordings: &Recordings) -> Self {
        let mut parts = constant_parts(frames).filter_map(|part| part.first().zip(part.last())).peekable();
        let mut stretches = Vec::new();
        while let Some((first, last)) = parts.next() {
            let until = match parts.peek() {
                Some((next, _)) if last.adjoins(next) => next.first(),
                _ => recordings.end_after(last.at),
            };
            stretches.push(Stretch { from: first.first(), until, value: value(first) });
        }
        Self(stretches)
    }

    fn overlapping(&self, from: Timestamp, to: Timestamp) -> impl Iterator<Item = &Stretch> {
        let earlier = self.0.partition_point(|one| one.until <= from);
        self.0.iter().skip(earlier).take_while(move |one| one.from <= to)
    }

    pub(super) fn value_at(&self, at: Timestamp) -> Option<f64> {
        self.overlapping(at, at).next().map(|one| one.value)
    }

    pub(super) fn exists_between(&self, from: Timestamp, to: Timestamp) -> bool {
        self.overlapping(from, to).next().is_some()
    }

    /// The times in (`from`, `to`] at which the series appeared, changed or ended.
    pub(super) fn changes(&self, from: Timestamp, to: Timestamp) -> impl Iterator<Item = Timestamp> {
        let limits = self.overlapping(from, to).flat_map(|one| [one.from, one.until]);
        limits.filter(move |at| from < *at && *at <= to)
    }
}
