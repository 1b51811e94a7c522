//! Decides which instance gives way when a node runs out of memory.
//!
//! The kernel kills a process only when it cannot reclaim anything. Before that, a node can spend minutes evicting and
//! rereading executables. The agent therefore kills an instance as soon as the node thrashes, and sets OOM scores for
//! the shortages that the kernel notices first.
//!
//! Invariant: the agent never kills an instance that is within its reservation or has a negative `oom_score_adj`. Unless
//! its priority is low, a steady instance is not killed in place of a larger process outside of Skein.

use std::cmp::Reverse;

use skein_common::{
    instance::{InstanceCause, assignment::Assignment},
    placement::{DEFAULT_PRIORITY, MAX_PRIORITY},
};

/// Memory is low when less than this is available. The code of running programs counts as available, so a node starts to
/// thrash well above zero.
const LOW_BYTES: u64 = 256 << 20;
/// The bounds of that threshold, as percentages of the node's memory.
const LOW_PERCENT: (u64, u64) = (2, 15);
/// The share of time in which processes wait for memory on a thrashing node.
const THRASHING_PERMILLE: u16 = 200;
/// Killing an instance that uses less than this percentage of the node's memory would not end a shortage.
const NEGLIGIBLE_PERCENT: u64 = 1;
/// Usage is steady if it rises by no more than this, plus a tenth, from one sample to the next.
const STEADY_BYTES: u64 = 16 << 20;

/// The memory of a node, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeMemory {
    pub total: u64,
    /// Includes reclaimable cache and free swap space.
    pub available: u64,
    /// The recent share of time in which a process waited for memory.
    pub waiting_permille: u16,
    /// The kernel has recently reclaimed memory for the node as a whole, rather than for a container's limit.
    pub is_reclaiming: bool,
}

impl NodeMemory {
    /// No sign is enough alone. The ZFS cache does not count as available, and a container also waits for memory
    /// at its own limit.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        let percent = self.total / 100;
        let low = LOW_BYTES.clamp(percent * LOW_PERCENT.0, percent * LOW_PERCENT.1);
        self.available < low && self.is_reclaiming && self.waiting_permille >= THRASHING_PERMILLE
    }
}

/// A kill that the container's exit status does not show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryKill {
    /// The agent kills the whole container, which uses this many bytes.
    Container { used: u64 },
    /// The kernel has killed a process, and the container keeps running.
    Process,
}

impl MemoryKill {
    pub(crate) fn describe(self, assignment: &Assignment) -> (InstanceCause, String) {
        let reserved = assignment.resources.reservation.memory_bytes >> 20;
        match (self, assignment.resources.limit.memory_bytes >> 20) {
            (Self::Container { used }, _) => (
                InstanceCause::NodeOutOfMemory,
                format!(
                    "killed because the node ran out of memory: it used {} MiB and reserves {reserved} MiB",
                    used >> 20
                ),
            ),
            (Self::Process, 0) => (
                InstanceCause::NodeOutOfMemory,
                "a process was killed because the node ran out of memory".to_owned(),
            ),
            (Self::Process, limit) => (
                InstanceCause::OutOfMemory,
                format!("a process ran out of memory and was killed; the container's limit is {limit} MiB"),
            ),
        }
    }
}

/// The unreclaimable memory of an instance. What it uses steadily counts as its reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    pub bytes: u64,
    pub is_growing: bool,
}

impl MemoryUse {
    /// The usage after another sample.
    #[must_use]
    pub const fn followed_by(self, bytes: u64) -> Self {
        Self { bytes, is_growing: bytes.saturating_sub(self.bytes) > self.bytes / 10 + STEADY_BYTES }
    }

    fn goes_first(self, assignment: &Assignment) -> bool {
        self.is_growing || priority(assignment) < DEFAULT_PRIORITY
    }
}

/// The `oom_score_adj` of an instance.
///
/// The kernel adds a process's share of the memory in thousandths, and kills the highest sum. Instances above their
/// reservation that grow or have a low priority get 600 to 1000, which size rarely outweighs. Others keep Docker's 0.
#[must_use]
pub fn oom_score(assignment: &Assignment, used: MemoryUse) -> i32 {
    let reserved = assignment.resources.reservation.memory_bytes;
    match assignment.container.oom_score_adj {
        0 if (reserved == 0 || used.bytes > reserved) && used.goes_first(assignment) => {
            1_000 - 4 * i32::from(priority(assignment))
        }
        declared => declared,
    }
}

/// Ranks an instance as the victim of a shortage: the lowest value goes first. `None` = it is spared.
///
/// `all_instances` is the memory that the node's instances use together. The kernel compares processes rather than
/// containers, so only the `largest_process` of a steady instance counts against it.
#[must_use]
pub fn victim_rank(
    assignment: &Assignment,
    used: MemoryUse,
    largest_process: u64,
    all_instances: u64,
    node: &NodeMemory,
) -> Option<(u8, Reverse<u64>)> {
    let excess = used.bytes.saturating_sub(assignment.resources.reservation.memory_bytes);
    let helps = used.bytes >= node.total / 100 * NEGLIGIBLE_PERCENT;
    let foreign = node.total.saturating_sub(node.available).saturating_sub(all_instances);
    let goes_first = used.goes_first(assignment);
    let size = if goes_first { used.bytes } else { used.bytes.min(largest_process) };
    (excess > 0 && helps && assignment.container.oom_score_adj >= 0 && (goes_first || size > foreign))
        .then(|| (priority(assignment), Reverse(excess.min(size))))
}

fn priority(assignment: &Assignment) -> u8 {
    assignment.priority.unwrap_or(DEFAULT_PRIORITY).min(MAX_PRIORITY)
}
