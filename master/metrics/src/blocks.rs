//! Decides which blocks of stored metrics a master keeps, fetches, summarizes and reads.
//!
//! Invariant: a block is immutable, and holds what one leader recorded in one span of time. Of two blocks with the same
//! span and epoch, the one that covers more wins. Masters therefore converge, in whatever order they exchange blocks.
//!
//! See `master/src/measurements/stored` for the files.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use skein_common::Timestamp;

use crate::{frames::align, series::RECORD_EVERY};

/// The size limit of all blocks on one master.
pub const MAX_STORED_BYTES: u64 = 512 << 20;
/// One day, and a margin for the windows of a query over the last day.
const KEEP_SAMPLES: Duration = Duration::from_hours(25);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// Every recording. The leader writes these blocks.
    Samples,
    /// Means and peaks, which each master derives from its samples.
    Summaries,
}

impl Tier {
    #[must_use]
    pub const fn resolution(self) -> Duration {
        match self {
            Self::Samples => RECORD_EVERY,
            Self::Summaries => Duration::from_mins(5),
        }
    }

    #[must_use]
    pub const fn span(self) -> Duration {
        match self {
            Self::Samples => Self::Summaries.resolution(),
            Self::Summaries => Duration::from_hours(6),
        }
    }

    const fn extension(self) -> &'static str {
        match self {
            Self::Samples => "samples",
            Self::Summaries => "summaries",
        }
    }
}

/// Identifies a block. It is displayed as the file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockId {
    pub tier: Tier,
    pub start: Timestamp,
    /// The tag of the leader's epoch. Each epoch starts without samples, so it must not replace another's block.
    pub epoch: u64,
    /// For samples, the seconds from the start to the last recording. For summaries, the sum over their samples.
    pub coverage: u64,
}

impl BlockId {
    /// The block that ends with the recording at this time.
    #[must_use]
    pub fn of_recording(at: Timestamp, epoch: u64) -> Self {
        let start = align(at, Tier::Samples.span());
        Self { tier: Tier::Samples, start, epoch, coverage: at.since(start).as_secs() + 1 }
    }

    /// Accepts only names that this type displays.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (numbers, extension) = name.split_once('.')?;
        let tier = [Tier::Samples, Tier::Summaries].into_iter().find(|tier| tier.extension() == extension)?;
        let mut numbers = numbers.split('-').map_while(|number| number.parse::<u64>().ok());
        let id = Self {
            tier,
            start: Timestamp::from_unix_ms(numbers.next()?),
            epoch: numbers.next()?,
            coverage: numbers.next()?,
        };
        (id.coverage <= tier.span().as_secs() && id.to_string() == name).then_some(id)
    }

    fn end(self) -> Timestamp {
        self.start + self.tier.span()
    }
}

impl fmt::Display for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}.{}", self.start.unix_ms(), self.epoch, self.coverage, self.tier.extension())
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Retention {
    pub keep: Duration,
    pub max_bytes: u64,
    pub now: Timestamp,
}

/// The blocks of one epoch within the span of one summary.
#[derive(Default)]
struct Period {
    summary: Option<BlockId>,
    samples: Vec<BlockId>,
    /// The coverage of all samples.
    sampled: u64,
}

impl Period {
    fn summarized(&self) -> u64 {
        self.summary.map_or(0, |summary| summary.coverage)
    }
}

/// Blocks with their sizes in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BlockSet(pub BTreeMap<BlockId, u64>);

impl BlockSet {
    /// The blocks that no other block replaces, oldest first within each tier.
    fn current(&self) -> Vec<(BlockId, u64)> {
        let latest: BTreeMap<_, _> =
            self.0.iter().map(|(id, bytes)| ((id.tier, id.start, id.epoch), (*id, *bytes))).collect();
        latest.into_values().collect()
    }

    fn periods(&self) -> BTreeMap<(Timestamp, u64), Period> {
        let mut periods = BTreeMap::<_, Period>::new();
        for (id, _) in self.current() {
            let period = periods.entry((align(id.start, Tier::Summaries.span()), id.epoch)).or_default();
            match id.tier {
                Tier::Summaries => period.summary = Some(id),
                Tier::Samples => {
                    period.samples.push(id);
                    period.sampled += id.coverage;
                }
            }
        }
        periods
    }

    /// The blocks to keep. Age is the number of later spans that have data, so a clock jump erases nothing.
    #[must_use]
    pub fn retained(&self, Retention { keep, max_bytes, now }: Retention) -> Self {
        let mut blocks = if keep.is_zero() { Vec::new() } else { self.current() };
        // Blocks from a clock that was ahead must not displace new ones.
        blocks.sort_by_key(|(id, _)| (id.start > now + Tier::Samples.span(), Reverse(*id)));
        let (mut kept, mut total) = (Self::default(), 0_u64);
        for (tier, keep, max_bytes) in
            [(Tier::Samples, keep.min(KEEP_SAMPLES), max_bytes / 2), (Tier::Summaries, keep, max_bytes)]
        {
            let (max_spans, mut spans) =
                (keep.as_secs().div_ceil(tier.span().as_secs()) + 1, BTreeSet::new());
            for (id, bytes) in blocks.iter().filter(|(id, _)| id.tier == tier) {
                spans.insert(id.start);
                if spans.len() as u64 > max_spans || total.saturating_add(*bytes) > max_bytes {
                    break;
                }
                total += bytes;
                kept.0.insert(*id, *bytes);
            }
        }
        kept
    }

    /// The blocks of another master that this one lacks and would keep, latest first.
    #[must_use]
    pub fn wanted_from(&self, mut other: Self, retention: Retention) -> Vec<BlockId> {
        other.0.extend(&self.0);
        let mut wanted: Vec<_> =
            other.retained(retention).0.into_keys().filter(|id| !self.0.contains_key(id)).collect();
        wanted.sort_by_key(|id| Reverse(id.start));
        wanted
    }

    /// The summaries to write, each with its samples. A summary is written again if more samples arrive.
    #[must_use]
    pub fn due_summaries(&self, retention: Retention) -> Vec<(BlockId, Vec<BlockId>)> {
        let due = |((start, epoch), period): ((Timestamp, u64), Period)| {
            let id = BlockId { tier: Tier::Summaries, start, epoch, coverage: period.sampled };
            let is_due = period.sampled > period.summarized()
                && id.end() + Tier::Samples.span() <= retention.now
                && !self.wanted_from(Self([(id, 0)].into()), retention).is_empty();
            is_due.then_some((id, period.samples))
        };
        self.periods().into_iter().filter_map(due).collect()
    }

    /// Whether reading only samples misses nothing since this time.
    #[must_use]
    pub fn has_samples_since(&self, from: Timestamp) -> bool {
        self.0.keys().next().is_some_and(|oldest| oldest.tier == Tier::Samples && oldest.start <= from)
            || self.periods().values().all(|period| period.sampled >= period.summarized())
    }

    /// The blocks that a query reads. Samples stand in for a summary that is missing or outdated.
    #[must_use]
    pub fn covering(&self, tier: Tier, from: Timestamp, to: Timestamp) -> Vec<BlockId> {
        let blocks = self.periods().into_values().flat_map(|period| match period.summary {
            Some(summary) if tier == Tier::Summaries && summary.coverage >= period.sampled => vec![summary],
            _ => period.samples,
        });
        blocks.filter(|id| id.start <= to && id.end() > from).collect()
    }
}

#[cfg(test)]
mod tests;
