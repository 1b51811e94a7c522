//! Keeps a node responsive when it runs out of memory: maintains OOM scores, and kills an instance if the node
//! thrashes.
//!
//! Invariant: a kill needs neither the engine nor a master, because both may be stalled.
//!
//! See `memory_shortage` in `agent/core` for the decisions.

use std::{collections::HashMap, fs, sync::Arc, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use skein_agent_core::memory_shortage::{MemoryKill, MemoryUse, NodeMemory, oom_score, victim_rank};
use skein_common::instance::assignment::Assignment;
use tokio::{
    sync::watch,
    time::{self, Instant},
};

use super::WorkerHandle;
use crate::{
    host::kernel_stats::{Stalls, fields},
    runtime::{ContainerRuntime, ContainerSample},
    usage::{UsageCounters, UsageReport},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a victim's memory to be released, before another victim is chosen.
const RECOVERY: Duration = Duration::from_secs(3);
/// A container that has grown is sampled again after this time, so that it does not stay the first victim for long.
const GROWTH_RECHECK: Duration = Duration::from_secs(4);
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct MemoryGuard {
    runtime: Arc<dyn ContainerRuntime>,
    worker: WorkerHandle,
    /// By the engine's id.
    containers: HashMap<String, GuardedContainer>,
    /// The previous reading of the node's stall times.
    stalls: (Instant, Stalls),
    /// The previous counts of pages scanned by kswapd, and of allocations that had to reclaim.
    reclaims: [Option<u64>; 3],
}

#[derive(Clone, Copy)]
struct GuardedContainer {
    score: i32,
    used: MemoryUse,
    sampled_at: Instant,
    oom_kills: u64,
}

impl MemoryGuard {
    pub(crate) fn new(runtime: Arc<dyn ContainerRuntime>, worker: WorkerHandle) -> Self {
        Self {
            runtime,
            worker,
            containers: HashMap::new(),
            stalls: (Instant::now(), Stalls::default()),
            reclaims: [None; 3],
        }
    }

    pub(crate) async fn run(mut self, mut usage: watch::Receiver<UsageReport>) {
        loop {
            time::sleep(CHECK_INTERVAL).await;
            if let Some(memory) = self.read_memory().filter(NodeMemory::is_exhausted) {
                self.kill_one(&memory).await;
                time::sleep(RECOVERY).await;
                // The stalls until now do not justify another kill.
                self.read_memory();
            }
            if usage.has_changed().unwrap_or_default() {
                let counters = Arc::clone(&usage.borrow_and_update().counters);
                self.follow_usage(&counters).await;
            }
            self.recheck_growth().await;
        }
    }

    /// `None` = the kernel does not measure stalls, or this is the first reading.
    fn read_memory(&mut self) -> Option<NodeMemory> {
        let stalls = Stalls::read(|resource| fs::read_to_string(format!("/proc/pressure/{resource}")).ok());
        let (then, earlier) = std::mem::replace(&mut self.stalls, (Instant::now(), stalls));
        let events = fs::read_to_string("/proc/vmstat").ok()?;
        let reclaims = fields(&events, ["pgscan_kswapd", "allocstall_normal", "allocstall_movable"]);
        let is_reclaiming = std::mem::replace(&mut self.reclaims, reclaims) != reclaims;
        let waiting_permille = stalls.pressure(&earlier, then.elapsed()).memory_permille?;
        let text = fs::read_to_string("/proc/meminfo").ok()?;
        let [total, available, swap] = fields(&text, ["MemTotal", "MemAvailable", "SwapFree"]);
        Some(NodeMemory {
            total: total? << 10,
            available: (available? + swap?) << 10,
            waiting_permille,
            is_reclaiming,
        })
    }

    async fn kill_one(&self, memory: &NodeMemory) {
        let running = self.worker.running().borrow().clone();
        let mut candidates = Vec::new();
        for one in running.iter().filter(|one| !self.runtime.processes(&one.container).is_empty()) {
            // The last round's samples would miss a sudden growth.
            let Some(bytes) = self.sample(&one.container).await else { continue };
            let before = self.containers.get(&one.container).map(|known| known.used).unwrap_or_default();
            let is_growing = before.is_growing || before.followed_by(bytes).is_growing;
            candidates.push((MemoryUse { bytes, is_growing }, one));
        }
        let total = candidates.iter().map(|(used, _)| used.bytes).sum();
        let ranked = candidates.into_iter().filter_map(|(used, one)| {
            let largest = self.largest_process(&one.container);
            Some((victim_rank(one.assignment.as_ref()?, used, largest, total, memory)?, used.bytes, one))
        });
        let Some((_, used, victim)) = ranked.min_by_key(|(rank, ..)| *rank) else { return };
        // The worker must know the cause before it sees the exit. It also stops the container if the signals fail.
        self.worker.record_memory_kill(victim, MemoryKill::Container { used }).await;
        for pid in self.runtime.processes(&victim.container).into_iter().filter_map(Pid::from_raw) {
            let _already_gone = kill_process(pid, Signal::KILL);
        }
        tracing::warn!(instance = %victim.instance, used, "the node is out of memory; killed an instance");
    }

    /// The resident bytes of the container's largest process, by which the kernel would judge it.
    fn largest_process(&self, container: &str) -> u64 {
        let resident = self.runtime.processes(container).into_iter().filter_map(|pid| {
            let [kibibytes] = fields(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?, ["VmRSS"]);
            kibibytes
        });
        resident.max().unwrap_or_default() << 10
    }

    /// Updates the scores of containers, and reports the kernel's kills.
    async fn follow_usage(&mut self, counters: &UsageCounters) {
        let before = std::mem::take(&mut self.containers);
        for (one, sample) in &counters.containers {
            let Some(assignment) = &one.assignment else { continue };
            let known = before.get(&one.container);
            let used = known.map(|known| known.used).unwrap_or_default().followed_by(unreclaimable(sample));
            let score = self.update_score(&one.container, assignment, used, known.map(|known| known.score));
            let oom_kills = sample.oom_kills.unwrap_or_default();
            if oom_kills > known.map_or(0, |known| known.oom_kills).max(one.oom_kills.into()) {
                self.worker.record_memory_kill(one, MemoryKill::Process).await;
            }
            self.containers.insert(
                one.container.clone(),
                GuardedContainer { score, used, sampled_at: Instant::now(), oom_kills },
            );
        }
    }

    async fn recheck_growth(&mut self) {
        let is_due =
            |known: &GuardedContainer| known.used.is_growing && known.sampled_at.elapsed() >= GROWTH_RECHECK;
        if !self.containers.values().any(is_due) {
            return;
        }
        let running = self.worker.running().borrow().clone();
        for one in running.iter() {
            // Without access to the processes, no score can be set, and a sample would need the engine.
            if let Some(known) = self.containers.get(&one.container).copied().filter(is_due)
                && let Some(assignment) = &one.assignment
                && !self.runtime.processes(&one.container).is_empty()
                && let Some(bytes) = self.sample(&one.container).await
            {
                let used = known.used.followed_by(bytes);
                let score = self.update_score(&one.container, assignment, used, Some(known.score));
                let sampled_at = Instant::now();
                self.containers
                    .insert(one.container.clone(), GuardedContainer { score, used, sampled_at, ..known });
            }
        }
    }

    async fn sample(&self, container: &str) -> Option<u64> {
        Some(unreclaimable(&time::timeout(SAMPLE_TIMEOUT, self.runtime.sample(container)).await.ok()?.ok()?))
    }

    fn update_score(
        &self,
        container: &str,
        assignment: &Assignment,
        used: MemoryUse,
        before: Option<i32>,
    ) -> i32 {
        let score = oom_score(assignment, used);
        if assignment.container.oom_score_adj == 0 && before != Some(score) {
            for pid in self.runtime.processes(container) {
                let _already_gone = fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
            }
        }
        score
    }
}

/// The kernel reclaims the file cache before it kills.
fn unreclaimable(sample: &ContainerSample) -> u64 {
    sample.memory.unreclaimable.or(sample.memory.anonymous).unwrap_or(sample.memory.working_set)
}
