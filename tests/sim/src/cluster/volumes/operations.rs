//! Simulates `skein volume restore --node`, whose client exits once the operation has started, and checks its restores.

use std::collections::BTreeSet;

use skein_common::{NodeId, OperationId, instance::Slot, node::Liveness};
use skein_master_planner::volume_tasks::{
    ReplicaKey, Transition, VolumePlanner, catalog::Snapshot, node_restore::NodeRestoreRequest,
};
use skein_master_state::{
    Command, CommandKind,
    storage::{
        operations::{OperationKind, OperationState},
        volume_tasks::{TaskStep, VolumeEffect},
    },
};

use crate::{cluster::SimCluster, promise::Promise};

const PROMISE: Promise = Promise::NodeRestoresKeepNewerData;

#[derive(Debug, Default)]
pub struct NodeRestores {
    /// The nodes whose restore the user has yet to request.
    pub(super) requests: Vec<NodeId>,
    restored: BTreeSet<(OperationId, ReplicaKey)>,
    /// The operations whose node has been up since they started.
    outdated: BTreeSet<OperationId>,
}

/// The user confirms a preview that restores something, and only first replicas, whose rows the model can follow.
pub(super) fn start(
    planner: &VolumePlanner,
    id: OperationId,
    node: NodeId,
    backups: &[Snapshot],
) -> Option<Transition> {
    let request =
        NodeRestoreRequest { id, fingerprint: 0, node, to: None, at: None, from_cluster: "", deployer: None };
    let operation = planner.plan_node_restore(&request, backups).ok()?;
    let saved = operation.steps.iter().filter(|step| step.backup().is_some());
    let slots: BTreeSet<_> = saved.filter_map(|step| Some(step.replica()?.1)).collect();
    (slots == BTreeSet::from([Slot::Number(1)])).then(|| planner.start_operation(operation))
}

impl SimCluster {
    pub(in crate::cluster) fn restore_lost_node(&mut self) -> Option<String> {
        let node = self.raft.state.nodes().find(|node| node.liveness == Liveness::Down)?;
        self.node_restores.requests.push(node.id);
        Some(format!("restore the data of {}", node.description.name))
    }

    /// Follows each command that was accepted.
    pub(in crate::cluster) fn check_node_restores(&mut self, command: &Command) {
        let state = &self.raft.state;
        let outdated = state.volume_tasks().active_operations().filter(|operation| {
            operation
                .lost_node()
                .and_then(|id| state.node(id))
                .is_some_and(|node| node.liveness == Liveness::Ready)
        });
        self.node_restores.outdated.extend(outdated.map(|operation| operation.id));
        let CommandKind::VolumeTask(update) = &command.kind else { return };
        for effect in &update.effects {
            let VolumeEffect::Operation(operation) = effect else { continue };
            if let OperationKind::BackUpStack(_) | OperationKind::RestoreStack = operation.kind {
                continue;
            }
            match operation.state() {
                OperationState::Succeeded => self.count_event("OperationSucceeded"),
                OperationState::Canceled => self.count_event("OperationCanceled"),
                _ => {}
            }
            let Some(task) = update.task.as_ref().filter(|task| task.step == TaskStep::Succeeded) else {
                continue;
            };
            self.coverage.check(PROMISE);
            if task
                .work
                .replica()
                .is_some_and(|replica| !self.node_restores.restored.insert((operation.id, replica)))
            {
                self.violate(PROMISE, format!("{} is restored twice", task.target));
            }
            if self.node_restores.outdated.contains(&operation.id) {
                self.violate(PROMISE, format!("{} is restored although its node has returned", task.target));
            }
        }
    }
}
