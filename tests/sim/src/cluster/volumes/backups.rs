//! Simulates volume backups and restores: the leader's loop, the work of agents, and the repository.
//!
//! Invariant: the master's loop (`skein_master_leader::volumes`) makes the decisions. The planner's tests cover failures
//! of the repository, dumps and retention.

use std::{sync::Arc, time::Duration};

use skein_common::access::Caller;
use skein_common::{NodeId, VolumeTaskId, instance::Slot, service::BackupMethod};
use skein_master_leader::volumes::VolumeLoop;
use skein_master_planner::volume_tasks::{
    StepResult, Transition,
    catalog::Snapshot,
    restore_request::{Replica, RestoreRequest, check_node},
};
use skein_master_state::{
    CommandKind,
    storage::volume_tasks::{TaskStep, VolumeTask, VolumeWork},
};

use crate::{
    cluster::{ProposalOrigin, SimCluster, SimEvent, engine::Rows},
    promise::Promise,
};

const PERIOD: u64 = 1_000;
const FIRST: Slot = Slot::Number(1);

/// The leader's memory of volume tasks.
#[derive(Debug, Default)]
pub struct VolumeDriver {
    requests: Vec<(VolumeWork, NodeId)>,
    tasks: VolumeLoop<()>,
    is_committing: bool,
}

impl SimCluster {
    pub(in crate::cluster) fn request_backup(&mut self, name: &str) -> Option<()> {
        let state = &self.raft.state;
        let service = state.service_by_name(name).filter(|service| service.spec.has_local_volumes())?.id;
        let node = state.volumes().data_node(service, FIRST)?;
        self.request_task(VolumeWork::Backup { service, slot: FIRST, fresh_start: false }, node)
    }

    pub(in crate::cluster) fn back_up_all(&mut self) -> Option<String> {
        let services = self.raft.state.services().filter(|one| one.owner.is_none());
        let mut names: Vec<_> = services.map(|one| one.spec.name.clone()).collect();
        names.retain(|name| self.request_backup(name).is_some());
        (!names.is_empty()).then(|| format!("back up {}", names.join(", ")))
    }

    pub(in crate::cluster) fn request_restore(&mut self, name: &str, to: Option<NodeId>) -> Option<()> {
        let (state, request) = (&self.raft.state, RestoreRequest::default());
        let replica = Replica::new(state, state.service_by_name(name)?, FIRST);
        let node = to.or(replica.node(state))?;
        check_node(&replica, state.node(node)?).ok()?;
        let backups =
            self.repository.iter().map(|(backup, _)| backup).filter(|backup| backup.service == name);
        let backup =
            request.select(state, replica.name.clone(), &backups.cloned().collect::<Vec<_>>(), true).ok()?;
        let (work, _) = request.replace(state, &Caller::Root, &replica, &backup, node).ok()?;
        self.request_task(VolumeWork::Restore(work), node)
    }

    fn request_task(&mut self, work: VolumeWork, node: NodeId) -> Option<()> {
        self.masters[self.raft.leader?].leads.as_mut()?.volumes.requests.push((work, node));
        Some(())
    }

    pub(in crate::cluster) fn drive_volumes(&mut self, master: usize, term: u64) {
        if self.leader(master, term).is_none() {
            return;
        }
        self.after(PERIOD, PERIOD + 1, SimEvent::DriveVolumes { master, term });
        self.advance_volumes(master, term);
    }

    fn advance_volumes(&mut self, master: usize, term: u64) {
        if let Some(Transition { update, calls_agent }) = self.next_transition(master) {
            let origin = ProposalOrigin::Volumes { call: update.task.clone().filter(|_| calls_agent) };
            self.propose_as("volumes", master, term, CommandKind::VolumeTask(update), origin);
        }
    }

    fn next_transition(&mut self, master: usize) -> Option<Transition> {
        let (now, id) = (self.master_time(master), VolumeTaskId::from_random(self.dice.bits()));
        let leader =
            self.masters[master].leads.as_deref_mut().filter(|leader| !leader.volumes.is_committing)?;
        let (driver, agents) =
            (&mut leader.volumes, leader.sessions.keys().map(|node| (self.nodes[*node].id, true)));
        driver.tasks.close_outdated_calls(&leader.state);
        let planner = driver.tasks.planner(Arc::new(leader.state.clone()), agents.collect(), now);
        // Once the faults are over, the user accepts the data that a failed restore has left.
        let mut failed =
            planner.state.volumes().stopped_slots().filter(|(.., cause)| self.calm && !cause.is_under_way());
        let next = driver
            .tasks
            .next(&planner, Duration::from_millis(self.now), id)
            .or_else(|| driver.requests.pop().and_then(|(work, node)| planner.submit(id, work, node).ok()))
            .or_else(|| failed.find_map(|(service, slot, _)| planner.accept_data((service, slot)).ok()));
        driver.is_committing = next.is_some();
        next
    }

    pub(in crate::cluster) fn transition_committed(
        &mut self,
        master: usize,
        term: u64,
        call: Option<Arc<VolumeTask>>,
        is_accepted: bool,
    ) {
        let Some(leader) = self.leader(master, term) else { return };
        leader.volumes.is_committing = false;
        if let Some(task) = call.filter(|_| is_accepted) {
            leader.volumes.tasks.open_call(&task, ());
            self.after(200, 5_000, SimEvent::VolumeStep { master, term, task });
        }
        if is_accepted {
            self.check_holders();
            self.advance_volumes(master, term);
        }
    }

    /// An agent finishes a step, unless its call was closed.
    pub(in crate::cluster) fn finish_volume_step(&mut self, master: usize, term: u64, task: &VolumeTask) {
        let Some(leader) = self.leader(master, term) else { return };
        if leader.state.volume_tasks().get(task.id).is_none_or(|current| current.version != task.version) {
            return;
        }
        let node = self.nodes.iter().position(|node| node.id == task.node && node.is_connected());
        let result = if task.work == VolumeWork::Replicate {
            self.replicate()
        } else {
            node.map(|node| match self.perform_volume_step(node, task) {
                Some(()) => {
                    let snapshots = self.repository.iter().map(|(backup, _)| backup.clone()).collect();
                    StepResult::Done { snapshots, warnings: Vec::new() }
                }
                None => StepResult::Failed {
                    reason: "the volume is missing or in use".to_owned(),
                    unchanged: true,
                },
            })
        };
        if let Some(leader) = self.leader(master, term) {
            leader.volumes.tasks.end_call(task, result);
        }
    }

    fn perform_volume_step(&mut self, node: usize, task: &VolumeTask) -> Option<()> {
        match (&task.work, task.step) {
            (VolumeWork::Backup { service, .. }, TaskStep::Saving) => {
                let spec = self.raft.state.service(*service)?.spec.clone();
                let volume = &spec.container.mounts.first()?.source;
                let rows: Rows = self.nodes[node].engine.disk.get(volume)?.clone();
                let stops = spec.backup.as_ref().is_some_and(|policy| policy.method == BackupMethod::Stop);
                if stops {
                    self.coverage.check(Promise::BackupsAreConsistent);
                }
                if let Some(writer) = self.nodes[node].engine.user_of(volume).filter(|_| stops) {
                    self.violate(
                        Promise::BackupsAreConsistent,
                        format!("{writer} uses {volume} during its backup"),
                    );
                }
                self.save_on_holders(task)?;
                let is_own = |one: &Snapshot| one.service == spec.name && one.volumes.contains(volume);
                let previous =
                    self.repository.iter().rfind(|(one, _)| is_own(one)).map(|(_, rows)| rows.clone());
                self.check_backup(node, (&spec.name, volume), previous.as_ref(), &rows);
                let backup = Snapshot {
                    id: task.id.to_string(),
                    created_at: task.created_at,
                    service: spec.name.clone(),
                    slot: 1,
                    node: self.nodes[node].name.clone(),
                    volumes: vec![volume.clone()],
                    ..Snapshot::default()
                };
                self.repository.push((backup, rows));
            }
            (VolumeWork::Restore(restore), TaskStep::Writing) => {
                let (volume, source) = (restore.volumes.first()?, restore.backup.as_ref()?);
                self.can_read_backup(&source.id).then_some(())?;
                let (_, rows) = self.repository.iter().find(|(backup, _)| backup.id == source.id)?.clone();
                self.coverage.check(Promise::BackupsAreConsistent);
                self.nodes[node].stored.insert(volume.clone());
                if let Some(writer) = self.nodes[node].engine.user_of(volume) {
                    self.violate(
                        Promise::BackupsAreConsistent,
                        format!("{writer} uses {volume} during its restore"),
                    );
                }
                let home = self.raft.state.volumes().data_node(restore.service, restore.slot);
                let from = self.nodes.iter().position(|node| Some(node.id) == home);
                from.into_iter().for_each(|from| _ = self.nodes[from].stale.insert(volume.clone()));
                self.nodes[node].stale.remove(volume);
                self.bindings.record_restore(from, node, volume);
                self.data.record_restore(from, node, volume, &rows);
                self.nodes[node].engine.disk.insert(volume.clone(), rows);
            }
            _ => {}
        }
        Some(())
    }
}
