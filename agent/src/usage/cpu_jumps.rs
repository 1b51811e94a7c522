//! Reads the CPU time of autoscaled containers every second, between their full samples.
//!
//! Invariant: a new report is published only for a container's first usage, during a jump, and at its end. The averages
//! of the rounds stay unchanged.

use std::{collections::HashMap, sync::Arc, time::Duration};

use skein_agent_core::demand_jump::CpuWatch;
use tokio::{task, time::Instant};

use super::{RunningContainer, UsageSampler, usage};

const EVERY: Duration = Duration::from_secs(1);
/// The least time over which the first usage of a new container is averaged.
const FIRST_USAGE_OVER: Duration = Duration::from_millis(1_500);

pub(super) struct CpuWatches {
    read_at: Instant,
    by_container: HashMap<String, CpuWatch>,
}

impl CpuWatches {
    pub(super) fn new() -> Self {
        Self { read_at: Instant::now(), by_container: HashMap::new() }
    }

    pub(super) fn due_at(&self) -> Instant {
        self.read_at + EVERY
    }
}

impl UsageSampler {
    pub(super) fn is_autoscaled(&self, container: &RunningContainer) -> bool {
        container
            .assignment
            .as_ref()
            .is_some_and(|one| self.monitoring.borrow().autoscaled.contains(&one.service))
    }

    /// Measures the containers that have no usage yet, because the next round can be a whole interval away.
    async fn measure_new(&mut self, watched: &[RunningContainer]) -> bool {
        let new = watched.iter().filter(|one| !self.usage.contains_key(&one.instance));
        let (known, sampled) = (self.usage.len(), self.sample(new.cloned().collect()).await);
        for (one, sample) in sampled {
            let first = self.samples.get(&one.container);
            let first = first
                .filter(|first| first.cpu <= sample.cpu && sample.at.since(first.at) >= FIRST_USAGE_OVER);
            let usage = first.and_then(|first| usage(one.instance, first, &sample));
            self.usage.extend(usage.map(|usage| (one.instance, usage)));
        }
        self.usage.len() > known
    }

    pub(super) async fn watch_cpu(&mut self) {
        let running = self.running.borrow().clone();
        let watched = Vec::from_iter(running.iter().filter(|one| self.is_autoscaled(one)).cloned());
        let mut has_changed = self.measure_new(&watched).await;
        let runtime = Arc::clone(&self.runtime);
        let read = move |one: RunningContainer| Some((runtime.cpu_time(&one.container)?, one));
        let times = task::spawn_blocking(move || Vec::from_iter(watched.into_iter().filter_map(read))).await;
        let mut before = std::mem::replace(&mut self.cpu, CpuWatches::new());
        for (total, one) in times.unwrap_or_default() {
            let mut watch = before.by_container.remove(&one.container).unwrap_or_default();
            watch.record(total, self.cpu.read_at - before.read_at);
            if let Some(usage) = self.usage.get_mut(&one.instance) {
                let jump = watch.jump_from(usage.cpu_millis);
                has_changed |= std::mem::replace(&mut usage.cpu_jump_millis, jump) != jump;
            }
            self.cpu.by_container.insert(one.container, watch);
        }
        if has_changed {
            self.report(self.last_host(), &running);
        }
    }
}
