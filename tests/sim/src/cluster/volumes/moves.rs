//! Simulates `skein node drain --move-data` and `skein volume move --live`, whose clients exit once the operation has started.
//!
//! Invariant: the last pass copies the rows that the source has at that moment. The ledger in `data` then finds any row
//! that was written later, or a replica that starts on the wrong copy.

use std::collections::BTreeSet;

use skein_common::{NodeId, OperationId, node::Availability};
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_planner::{
    volume_move::{MoveRequest, services_with_data},
    volume_tasks::{
        OperationKey, StepResult, Transition, VolumePlanner, moves::requests::services_to_move,
        retirement::RetirementRequest,
    },
};
use skein_master_state::{
    Command, CommandKind,
    storage::{
        operations::{NodeDrain, NodeRetirement},
        volume_backups::{VolumeChange, VolumeCommand},
        volume_tasks::{MoveWork, TaskStep, VolumeEffect, VolumeTask, VolumeWork},
    },
};

use crate::{
    cluster::{SimCluster, SimEvent, user::UserCommand},
    promise::Promise,
};

/// A request that the leader has yet to plan.
#[derive(Debug)]
pub(super) enum RequestedMove {
    Drain(NodeDrain),
    Retire(NodeRetirement),
    Data { target: String, from: NodeId, to: NodeId },
}

pub(super) fn start(planner: &VolumePlanner, id: OperationId, request: &RequestedMove) -> Option<Transition> {
    let key = OperationKey { id, fingerprint: 0 };
    let operation = match request {
        RequestedMove::Drain(drain) => planner.plan_drain(key, *drain, false, &[]),
        &RequestedMove::Retire(retirement) => planner
            .plan_retirement(key, RetirementRequest { retirement, accepts_change: false, master: None }),
        RequestedMove::Data { target, from, to } => {
            let request = MoveRequest { target, from: Some(*from), to: *to, accepts_change: false };
            planner.plan_data_move(key, request, true)
        }
    };
    Some(planner.start_operation(operation.ok()?))
}

fn select<T>(mut items: Vec<T>, number: usize) -> Option<T> {
    Some(items.swap_remove(number.checked_rem(items.len())?))
}

impl SimCluster {
    pub(in crate::cluster) fn drain_with_data(&mut self, number: usize) -> Option<String> {
        let used = self.machines().filter(|node| !self.nodes[*node].stored.is_empty());
        self.drain_as_operation(select(used.collect(), number)?, true)
    }

    /// The masters reject a plain drain of such a node, so the CLI starts an operation.
    pub(in crate::cluster) fn has_highly_available_data(&self, node: usize) -> bool {
        services_to_move(&self.raft.state, self.nodes[node].id, false).next().is_some()
    }

    pub(in crate::cluster) fn drain_as_operation(&mut self, node: usize, moves_all: bool) -> Option<String> {
        let drain = NodeDrain { node: self.nodes[node].id, moves_all, within: None };
        self.request_move(RequestedMove::Drain(drain))?;
        let which = if moves_all { "" } else { "highly available " };
        Some(format!("drain {} with its {which}data", self.nodes[node].name))
    }

    pub(in crate::cluster) fn move_data(&mut self, target: usize, to: usize) -> Option<String> {
        let (state, mut found) = (&self.raft.state, BTreeSet::new());
        for from in self.machines() {
            for service in services_with_data(state, self.nodes[from].id).filter(|one| one.owner.is_none()) {
                let stack = Some(service.spec.stack()).filter(|stack| !stack.is_empty());
                found.insert((stack.unwrap_or(&service.spec.name).to_owned(), from));
            }
        }
        let (target, from) = select(Vec::from_iter(found), target)?;
        let to = select(self.machines().filter(|node| *node != from).collect(), to)?;
        let (from, to) = (&self.nodes[from], &self.nodes[to]);
        let line = format!("move the data of {target} from {} to {}", from.name, to.name);
        self.request_move(RequestedMove::Data { target, from: from.id, to: to.id }).map(|()| line)
    }

    /// After the loss of a destination, a replica cannot start while every machine has a stale copy of its volumes. The
    /// user then deletes those copies.
    pub(in crate::cluster) fn delete_blocking_copies(&mut self, stack: &str) {
        let state = self.raft.state.clone();
        for node in Vec::from_iter(self.machines()) {
            let id = self.nodes[node].id;
            for (service, slot, volumes) in state.volumes().former_copies_on(id) {
                let stale = state.volumes().former_copies(service, slot);
                if state.service(service).is_some_and(|one| one.spec.stack() == stack)
                    && state.volumes().data_node(service, slot).is_none()
                    && state.nodes().all(|one| stale.contains(&one.id))
                {
                    for volume in &volumes {
                        self.nodes[node].engine.disk.remove(volume);
                        self.nodes[node].stale.remove(volume);
                    }
                    self.narrate(&format!(
                        "delete the stale {} on {}",
                        volumes.join(", "),
                        self.nodes[node].name
                    ));
                    let change = VolumeChange::FormerCopyDeleted { node: id };
                    self.ask_and_wait(UserCommand::Send(
                        CommandKind::Volumes(VolumeCommand { service, slot, change }).into(),
                    ));
                }
            }
        }
    }

    pub(super) fn request_move(&mut self, request: RequestedMove) -> Option<()> {
        self.masters[self.raft.leader?].leads.as_mut()?.volumes.moves.push(request);
        Some(())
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
            if work.volumes.iter().any(|volume| self.has_revived_user(from, volume)) {
                return Some(StepResult::Failed { reason: "a volume is in use".to_owned(), unchanged: true });
            }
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
                VolumeEffect::Moved(moved) | VolumeEffect::MovedBack(moved) => {
                    let Some((from, to)) = position(self, moved.from).zip(position(self, moved.to)) else {
                        continue;
                    };
                    // The model knows an image's volume by the name of its service.
                    for service in moved.replicas.iter().filter_map(|(id, _)| self.raft.state.service(*id)) {
                        self.bindings.record_move(from, to, &service.spec.name);
                    }
                    for volume in &moved.volumes {
                        self.nodes[from].stale.insert(volume.clone());
                        self.nodes[to].stale.remove(volume);
                        self.bindings.record_move(from, to, volume);
                        self.data.record_move(from, to, volume);
                    }
                }
                // The destination has received the first copy, and perhaps the last changes.
                VolumeEffect::Replica(VolumeCommand {
                    change: VolumeChange::CopyAbandoned { node }, ..
                }) => {
                    let work = update.task.as_ref().map(|task| &task.work);
                    if let (Some(to), Some(VolumeWork::Move(work))) = (position(self, *node), work) {
                        self.nodes[to].stored.extend(work.volumes.iter().cloned());
                        self.nodes[to].stale.extend(work.volumes.iter().cloned());
                    }
                }
                VolumeEffect::Replica(VolumeCommand {
                    change: VolumeChange::RestoreFailed { unchanged: true, .. },
                    ..
                }) => _ = update.task.as_ref().and_then(|task| self.record_abandoned_restore(task)),
                VolumeEffect::Availability { node, availability, .. } => {
                    self.user.availability.insert(*node, *availability);
                    let drained = position(self, *node).filter(|_| *availability == Availability::Drained);
                    drained.into_iter().for_each(|node| self.nodes[node].drained_until = u64::MAX);
                    // The user has already activated the nodes that were drained earlier.
                    if self.calm {
                        self.after(0, 1, SimEvent::Activate);
                    }
                }
                VolumeEffect::LeaveTraffic(node) => self.record_departure(*node),
                VolumeEffect::NodeRetired(node) => self.shut_down_retired(*node),
                _ => {}
            }
        }
    }
}
