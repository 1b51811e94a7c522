//! Explains why no node was found, for example "3 nodes: 2 insufficient memory, 1 drained".
//!
//! Invariant: the message depends only on the counts, so an unchanged cluster yields the same message and no new
//! commit.

use std::collections::BTreeMap;

use skein_common::resources::ResourceKind;

use super::{PlacementItem, Scheduler, filter::FilterReason, work::GroupContext};

/// Number of rejected nodes, by reason.
#[derive(Debug, Default)]
pub(super) struct FilterCounts {
    counts: BTreeMap<FilterReason, usize>,
    /// The latest reason is counted here first, because neighbouring nodes mostly share it.
    last: Option<(FilterReason, usize)>,
}

impl FilterCounts {
    pub(super) fn add(&mut self, refusal: FilterReason) {
        match &mut self.last {
            Some((last, count)) if *last == refusal => *count += 1,
            last => {
                let before = last.replace((refusal, 1));
                self.note(before);
            }
        }
    }

    fn note(&mut self, refused: Option<(FilterReason, usize)>) {
        if let Some((refusal, count)) = refused {
            *self.counts.entry(refusal).or_default() += count;
        }
    }

    /// Most frequent reason first.
    pub(super) fn reasons(mut self) -> Vec<(FilterReason, usize)> {
        let last = self.last.take();
        self.note(last);
        let mut reasons: Vec<_> = self.counts.into_iter().collect();
        reasons.sort_by(|(_, a), (_, b)| b.cmp(a));
        reasons
    }
}

impl Scheduler<'_> {
    /// Why no node can take this instance of the group now.
    pub(super) fn diagnose(&self, work: &GroupContext<'_>, item: &PlacementItem) -> String {
        let mut tally = FilterCounts::default();
        for position in 0..self.fleet.rooms.len() {
            let elsewhere = self.belongs_elsewhere(item, position);
            if let Some(refusal) = elsewhere.or_else(|| self.refusal(work, position)) {
                tally.add(refusal);
            }
        }
        let mut text = format_reasons(&tally.reasons());
        for limit in self.limits(work) {
            text.push_str("; ");
            text.push_str(&limit);
        }
        text
    }

    /// Requirements of the instance that even the largest node cannot meet when it is empty.
    fn limits(&self, work: &GroupContext<'_>) -> Vec<String> {
        let (need, largest) = (&work.need, self.fleet.largest());
        if self.fleet.rooms.is_empty() {
            return Vec::new();
        }
        let mut limits = Vec::new();
        if largest.cpu_millis < need.reservation.cpu_millis {
            limits.push(amount(ResourceKind::Cpu, largest.cpu_millis));
        }
        if largest.memory_bytes < need.reservation.memory_bytes {
            limits.push(amount(ResourceKind::Memory, largest.memory_bytes));
        }
        let max_pids = self.fleet.max_pids();
        if max_pids < need.pids {
            limits.push(format!("largest node has {max_pids} pids"));
        }
        for ask in &need.asks {
            let most = self.fleet.max_devices(ask);
            if most < usize::from(ask.count) {
                limits.push(format!("largest node has {most} {}", self.fleet.names.text(ask.name)));
            }
        }
        limits
    }
}

#[allow(clippy::cast_precision_loss)] // for reading
fn amount(kind: ResourceKind, amount: u64) -> String {
    match kind {
        ResourceKind::Cpu => format!("largest node has {} cores", amount as f64 / 1_000.0),
        ResourceKind::Memory => {
            format!("largest node has {:.1} GiB of memory", amount as f64 / f64::from(1 << 30))
        }
    }
}

/// Most frequent reason first.
fn format_reasons(reasons: &[(FilterReason, usize)]) -> String {
    let nodes: usize = reasons.iter().map(|(_, count)| count).sum();
    if nodes == 0 {
        return "there are no nodes".to_owned();
    }
    let counted: Vec<_> = reasons.iter().map(|(refusal, count)| format!("{count} {refusal}")).collect();
    format!("{nodes} {}: {}", if nodes == 1 { "node" } else { "nodes" }, counted.join(", "))
}
