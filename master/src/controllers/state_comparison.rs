//! Periodically compares the masters' states, and repairs a master whose state has diverged.
//!
//! Invariant: a master's state is replaced at most once per [`REPLACE_EVERY`]. If it diverges again sooner, the
//! `MasterStateDiffers` alert fires. Nothing is written to the log while the states are equal and nothing changes.
//!
//! See `master/consensus` for how the correct state is determined and installed.

use std::{collections::BTreeMap, error::Error, time::Duration};

use skein_common::Revision;
use skein_master_consensus::{
    state_scans,
    store::{StateComparison, Store},
};
use tokio::time::{Instant, sleep};

/// Minimum interval between comparisons. Each comparison makes every master encode its whole state.
const COMPARE_EVERY: Duration = Duration::from_mins(1);
/// Minimum interval between replacements of one master's state, because each transfers the whole state.
const REPLACE_EVERY: Duration = Duration::from_mins(10);

pub async fn run(store: Store) {
    let mut comparer = StateComparer::new(store);
    let mut compared_at = Instant::now();
    loop {
        sleep(COMPARE_EVERY).await;
        let instances = comparer.store.snapshot().instance_count();
        if compared_at.elapsed() >= state_scans::interval(COMPARE_EVERY, instances) {
            comparer.pass().await;
            compared_at = Instant::now();
        }
    }
}

/// Compares the states, as the leader.
#[derive(Debug)]
pub struct StateComparer {
    store: Store,
    /// All states were equal at this revision.
    equal_at: Option<Revision>,
    replaced_at: BTreeMap<String, Instant>,
}

impl StateComparer {
    #[must_use]
    pub const fn new(store: Store) -> Self {
        Self { store, equal_at: None, replaced_at: BTreeMap::new() }
    }

    /// Compares the states, unless nothing has changed since they were last equal, and replaces those that differ.
    /// Returns the last comparison. Every replacement is followed by another comparison, which records it as an event
    /// and shows whether it helped.
    pub async fn pass(&mut self) -> Option<StateComparison> {
        if self.equal_at == Some(self.store.snapshot().revision()) {
            return None;
        }
        let mut replaced = Vec::new();
        loop {
            let comparison = match self.store.compare_states(replaced).await {
                Ok(comparison) => comparison,
                // A master does not support comparisons yet, or this master is no longer the leader.
                Err(error) => {
                    tracing::debug!(error = &error as &dyn Error, "cannot compare the states");
                    return None;
                }
            };
            let is_equal = comparison.differing.is_empty() && comparison.unknown.is_empty();
            self.equal_at = is_equal.then_some(comparison.revision);
            replaced = self.repair(&comparison).await;
            if replaced.is_empty() {
                return Some(comparison);
            }
        }
    }

    /// Returns the masters whose state was replaced.
    async fn repair(&mut self, comparison: &StateComparison) -> Vec<String> {
        if comparison.differing.is_empty() {
            return Vec::new();
        }
        let differing = comparison.differing.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let me = self.store.status().name;
        match &comparison.right {
            Some(right) if *right == me => {
                tracing::error!(
                    masters = differing,
                    "the state of these masters has diverged from the majority"
                );
                self.replace(comparison).await
            }
            Some(right) => {
                tracing::error!(leader = right, "this master's state has diverged; transferring leadership");
                if let Err(error) = self.store.transfer_leadership(Some(right)).await {
                    tracing::warn!(error = &error as &dyn Error, "leadership transfer failed");
                }
                Vec::new()
            }
            None => {
                tracing::error!(
                    masters = differing,
                    "states have diverged; cannot determine which is correct while a master is unreachable"
                );
                Vec::new()
            }
        }
    }

    async fn replace(&mut self, comparison: &StateComparison) -> Vec<String> {
        let mut replaced = Vec::new();
        for master in &comparison.differing {
            if self.replaced_at.get(master).is_some_and(|at| at.elapsed() < REPLACE_EVERY) {
                tracing::error!(
                    master,
                    "a master's state diverged again soon after it was replaced; check that master's machine"
                );
                continue;
            }
            self.replaced_at.insert(master.clone(), Instant::now());
            match self.store.replace_state_of(master, comparison.revision).await {
                Ok(()) => replaced.push(master.clone()),
                Err(error) => {
                    tracing::error!(master, error = &error as &dyn Error, "cannot replace the state");
                }
            }
        }
        replaced
    }
}
