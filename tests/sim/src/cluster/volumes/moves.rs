//! Simulates `skein node drain --move-data`, whose client exits once the operation has started.
//!
//! Invariant: the last pass copies the rows that the source has at that moment. The ledger in `data` then finds any row
//! that was written later, or a replica that starts on the wrong copy.

use skein_common::{NodeId, OperationId, node::Availability};
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_planner::volume_tasks::{
    StepResult, Transition, VolumePlanner, moves::requests::OperationKey,
};
use skein_master_state::{
    Command, CommandKind,
    storage::{
        operations::NodeDrain,
        volume_tasks::{MoveWork, TaskStep, VolumeEffect, VolumeTask},
    },
};

use crate::{cluster::SimCluster, promise::Promise};

pub(super) fn start(planner: &VolumePlanner, id: OperationId, node: NodeId) -> Option<Transition> {
    let drain = NodeDrain { node, moves_all: true, within: None };
    let operation = planner.plan_drain(OperationKey { id, fingerprint: 0 }, drain, false, &[]).ok()?;
    Some(planner.start_operation(operation))
}

impl SimCluster {
    pub(in crate::cluster) fn drain_with_data(&mut self, machine: usize) -> Option<String> {
        let node = self.nodes.get(machine)?;
        self.masters[self.raft.leader?].leads.as_mut()?.volumes.drains.push(node.id);
        Some(format!("drain {} with its data", node.name))
    }

    /// `None` = a stream was lost.
    pub(super) fn perform_move(
        &mut self,
        (master, epoch): (usize, LeaderEpoch),
        task: &VolumeTask,
        work: &MoveWork,
    ) -> Option<StepResult> {
        let was_open = self.leader(master, epoch)?.volumes.streams.remove(&task.id);
        let connected = |id| self.nodes.iter().position(|node| node.id == id && node.is_connected());
        let (from, to) = (connected(work.from)?, connected(task.node)?);
        if task.step == TaskStep::Copying {
            self.leader(master, epoch)?.volumes.streams.insert(task.id);
        } else {
            was_open.then_some(())?;
            for volume in &work.volumes {
                self.coverage.check(Promise::BackupsAreConsistent);
                if let Some(writer) = self.nodes[from].engine.user_of(volume) {
                    self.violate(
                        Promise::BackupsAreConsistent,
                        format!("{writer} uses {volume} during its last pass"),
                    );
                }
                let rows = self.nodes[from].engine.disk.get(volume).cloned().unwrap_or_default();
                self.nodes[to].engine.disk.insert(volume.clone(), rows);
                self.nodes[to].stored.insert(volume.clone());
            }
        }
        Some(StepResult::Done { snapshots: Vec::new(), warnings: Vec::new(), moved_aside: Vec::new() })
    }

    /// Follows each command that was accepted.
    pub(in crate::cluster) fn record_moves(&mut self, command: &Command) {
        let CommandKind::VolumeTask(update) = &command.kind else { return };
        if let Some(task) = update.task.as_ref().filter(|task| task.work.name() == "move") {
            self.count_event(&format!("Move{:?}", task.step));
        }
        let position = |this: &Self, id| this.nodes.iter().position(|node| node.id == id);
        for effect in &update.effects {
            match effect {
                VolumeEffect::Moved(moved) => {
                    let Some((from, to)) = position(self, moved.from).zip(position(self, moved.to)) else {
                        continue;
                    };
                    for volume in &moved.volumes {
                        self.nodes[from].stale.insert(volume.clone());
                        self.nodes[to].stale.remove(volume);
                        self.bindings.record_restore(Some(from), to, volume);
                        self.data.record_move(from, to, volume);
                    }
                }
                VolumeEffect::Availability { node, availability, .. } => {
                    self.user.availability.insert(*node, *availability);
                    let drained = position(self, *node).filter(|_| *availability == Availability::Drained);
                    drained.into_iter().for_each(|node| self.nodes[node].drained_until = u64::MAX);
                }
                _ => {}
            }
        }
    }
}
