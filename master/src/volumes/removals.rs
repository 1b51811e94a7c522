//! Deletes the volumes of removed stacks.
//!
//! Invariant: a volume that cannot be deleted now is reported and kept. It is never deleted later, when the stack may be
//! using it again. A new leader repeats the deletions that have no verdict.

use std::collections::BTreeMap;
use std::{error::Error, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use skein_common::NodeId;
use skein_master_planner::volume_tasks::removal::{belongs_to_others, replica_needing};
use skein_master_state::{
    CommandKind,
    storage::volume_tasks::VolumeEffect,
    workloads::lifecycle::{RemovalPhase, RemovalVerdict, StackRemoval},
};
use tokio::time::sleep;

use super::{LeaderVolumes, VolumeError};

/// Minimum time between two passes.
const PAUSE: Duration = Duration::from_millis(100);
const CONCURRENT_NODES: usize = 64;

impl LeaderVolumes {
    /// Runs until the store closes.
    pub(super) async fn finish_removals(self: &Arc<Self>) {
        let mut changed = self.store.changed();
        loop {
            changed.mark_unchanged();
            let due = self.due_removals();
            if due.is_empty() && changed.changed().await.is_err() {
                return;
            }
            join_all(due.into_iter().map(|(stack, removal)| self.finish_removal(stack, removal))).await;
            sleep(PAUSE).await;
        }
    }

    fn due_removals(&self) -> Vec<(String, StackRemoval)> {
        let state = self.store.snapshot();
        let due = state.removals().filter(|(_, removal)| removal.phase == RemovalPhase::Volumes);
        due.map(|(stack, removal)| (stack.clone(), removal.clone())).collect()
    }

    async fn finish_removal(self: &Arc<Self>, stack: String, removal: StackRemoval) {
        let nodes: Vec<_> = self.store.snapshot().nodes().map(|node| node.id).collect();
        let deletions = stream::iter(nodes).map(|node| self.delete_on(node, &stack, &removal));
        let mut verdict =
            RemovalVerdict { stack: stack.clone(), revision: removal.revision, ..RemovalVerdict::default() };
        for result in deletions.buffered(CONCURRENT_NODES).concat().await {
            match result {
                Ok(line) => verdict.removed.push(line),
                Err(error) => verdict.failures.push(error.to_string()),
            }
        }
        if let Err(error) = self.propose(CommandKind::ConcludeRemoval(verdict)).await {
            tracing::warn!(error = &error as &dyn Error, "result of a removal not committed; retrying");
        }
    }

    async fn delete_on(
        self: &Arc<Self>,
        node: NodeId,
        stack: &str,
        removal: &StackRemoval,
    ) -> Vec<Result<String, VolumeError>> {
        let mut volumes = match async { self.all_of_node(self.reach(&[node]).await?).await }.await {
            Ok(volumes) => volumes,
            Err(error) => return vec![Err(error)],
        };
        let state = self.store.snapshot();
        let own = state.volumes().mirrors().filter(|one| one.definition.stack == stack);
        let replicated = BTreeMap::from_iter(own.flat_map(|one| one.definition.directories()));
        volumes.retain(|volume| {
            removal.volumes.contains(replicated.get(&volume.name).copied().unwrap_or(&volume.name))
                && !belongs_to_others(&state, stack, node, &volume.name)
        });
        let (mut results, node_name) = (Vec::new(), state.node_name(node));
        for volume in volumes.iter().filter(|one| !one.left_behind) {
            let line = format!("{} removed from {node_name}", volume.name);
            results.push(self.remove(node, volume.name.clone()).await.map(|()| line));
        }
        // The records of a volume that was deleted in Docker would keep the next deployment from starting without it.
        let vanished = removal.volumes.iter().filter(|name| {
            volumes.iter().all(|one| one.name != **name)
                && state.volumes().all_data().any(|(_, one)| one.node == node && one.source == **name)
                && !belongs_to_others(&state, stack, node, name)
                && replica_needing(&state, node, name).is_none()
        });
        let effects: Vec<_> =
            vanished.map(|name| VolumeEffect::VolumeDeleted { node, volume: name.clone() }).collect();
        if !effects.is_empty() {
            results.extend(self.decide(|planner| Ok(Some(planner.record(effects)))).await.err().map(Err));
        }
        results
    }
}
