//! Explains why no node was found, for example "3 nodes: 2 insufficient memory, 1 drained".
//!
//! Invariant: the message depends only on the counts, so an unchanged cluster yields the same message and no new
//! commit.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{PlacementItem, Scheduler, filter::FilterReason, fleet::share, work::GroupContext};

impl Scheduler<'_> {
    /// Why no node can take this instance of the group now.
    pub(super) fn diagnose(&self, work: &GroupContext<'_>, item: &PlacementItem) -> String {
        let mut counts = BTreeMap::<FilterReason, usize>::new();
        self.refusals(work, Some(item)).for_each(|(_, refusal)| *counts.entry(refusal).or_default() += 1);
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let counted =
            Vec::from_iter(counts.iter().map(|(refusal, count)| format!("{count} {refusal}"))).join(", ");
        let text = match counts.iter().map(|(_, count)| count).sum::<usize>() {
            0 => "there are no nodes".to_owned(),
            1 => format!("1 node: {counted}"),
            nodes => format!("{nodes} nodes: {counted}"),
        };
        self.limits(work).iter().fold(text, |text, limit| format!("{text}; largest node has {limit}"))
    }

    /// Requirements of the instance that even the largest node cannot meet when it is empty.
    fn limits(&self, work: &GroupContext<'_>) -> Vec<String> {
        let (need, largest) = (&work.need, self.fleet.largest);
        if self.fleet.rooms.is_empty() {
            return Vec::new();
        }
        let mut limits = Vec::new();
        if largest.cpu_millis < need.reservation.cpu_millis {
            limits.push(format!("{} cores", share(largest.cpu_millis, 1_000)));
        }
        if largest.memory_bytes < need.reservation.memory_bytes {
            limits.push(format!("{:.1} GiB of memory", share(largest.memory_bytes, 1 << 30)));
        }
        let max_pids = self.fleet.max_pids();
        if max_pids < need.pids {
            limits.push(format!("{max_pids} pids"));
        }
        for ask in &need.asks {
            let most = self.fleet.max_devices(ask);
            if most < usize::from(ask.count) {
                limits.push(format!("{most} {}", self.fleet.names.text(ask.name)));
            }
        }
        limits
    }
}
