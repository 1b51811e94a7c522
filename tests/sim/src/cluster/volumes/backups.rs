//! Simulates volume backups and restores: the leader's loop, the work of agents, and the repository.
//!
//! Invariant: the master's loop (`skein_master_leader::volumes`) makes the decisions. The planner's tests cover failures
//! of the repository, dumps and retention.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::access::Caller;
use skein_common::{NodeId, OperationId, ServiceId, VolumeTaskId, instance::Slot, service::BackupMethod};
use skein_master_leader::{backup_turns::BackupTurns, epoch::LeaderEpoch, volumes::VolumeLoop};
use skein_master_planner::volume_tasks::{
    StepResult, Transition,
    catalog::Snapshot,
    restore_request::{Replica, RestoreRequest, check_node},
};
use skein_master_state::{
    CommandKind,
    state::volumes::anonymous_target,
    storage::volume_tasks::{BackupSource, RestoreWork, TaskStep, VolumeTask, VolumeWork},
};

use super::{copies::CopyCall, moves::RequestedMove};
use crate::{
    cluster::{
        ProposalOrigin, SimCluster, SimEvent,
        engine::{DirectoryKind, Rows},
        user::UserCommand,
    },
    promise::Promise,
};

const PERIOD: u64 = 1_000;
const FIRST: Slot = Slot::Number(1);

/// The leader's memory of volume tasks.
#[derive(Debug, Default)]
pub struct VolumeDriver {
    requests: Vec<(VolumeWork, NodeId)>,
    pub(super) moves: Vec<RequestedMove>,
    pub(super) copies: Vec<CopyCall>,
    /// The moves that are between their two passes.
    pub(super) streams: BTreeSet<VolumeTaskId>,
    tasks: VolumeLoop<()>,
    is_committing: bool,
    pub(super) turns: Option<BackupTurns>,
}

impl SimCluster {
    pub(in crate::cluster) fn request_backup(&mut self, name: &str) -> Option<()> {
        let state = &self.raft.state;
        let service = state.service_by_name(name).filter(|service| service.spec.has_local_volumes())?.id;
        let node = state.volumes().data_node(service, FIRST)?;
        self.request_task(
            VolumeWork::Backup { service, slot: FIRST, fresh_start: false, omits_host_paths: false },
            node,
        )
    }

    /// Follows the advice of `VolumeBackupSuspended`.
    pub(in crate::cluster) fn accept_new_volumes(&mut self) {
        let live = self.raft.state.instances().filter(|one| one.is_live());
        for (service, slot) in live.map(|one| (one.service, one.slot)).collect::<Vec<_>>() {
            self.request_fresh_start(service, slot);
        }
    }

    /// Only a volume that really lacks rows of its last backup is accepted, so a needless suspension keeps its alert.
    fn request_fresh_start(&mut self, service: ServiceId, slot: Slot) -> Option<()> {
        let state = &self.raft.state;
        state
            .volumes()
            .backups_of(service, slot)
            .failure
            .filter(|one| one.reason.contains("--fresh-start"))?;
        let (backup, saved) =
            self.repository.iter().rfind(|(one, _)| one.is_of_replica(state, (service, slot)))?;
        let volume = self.directory_of(service, backup.volumes.first()?)?;
        let node = state.volumes().data_node(service, slot)?;
        let rows = self.nodes.iter().find(|one| one.id == node)?.engine.disk.get(&volume);
        if rows.is_some_and(|rows| saved.is_subset(rows)) {
            return None;
        }
        let replica = state.slot_name(state.service(service)?, slot);
        self.narrate(&format!("back up {replica} with --fresh-start"));
        self.data.fresh_starts.insert(replica);
        self.request_task(
            VolumeWork::Backup { service, slot, fresh_start: true, omits_host_paths: false },
            node,
        )
    }

    pub(in crate::cluster) fn enable_backups(&mut self) -> String {
        if self.user.wants_backups_in_cluster {
            self.user.has_default_backups = true;
            return "let the agents take backups".to_owned();
        }
        let mut config = self.raft.state.settings().config.clone();
        Arc::make_mut(&mut config).volume_backups.schedule = Some("@daily".to_owned());
        self.ask(UserCommand::Send(Arc::new(CommandKind::ConfigureCluster { expected: None, config })));
        "enable backups of all data".to_owned()
    }

    /// Once backups are enabled, a volume to which a container writes has a backup, or a failure that users can see.
    pub(in crate::cluster) fn unconverged_backups(&self) -> Option<String> {
        let state = &self.raft.state;
        let is_scheduled = state.settings().config.volume_backups.active_schedule().is_some();
        (is_scheduled || self.user.has_default_backups).then_some(())?;
        let engines = self.nodes.iter().filter(|node| node.is_connected()).map(|node| &node.engine);
        engines.flat_map(|engine| engine.processes().map(move |one| (engine, one))).find_map(
            |(engine, (id, process))| {
                let volume = engine
                    .directory(id)
                    .filter(|one| one.kind == DirectoryKind::Volume && !one.is_read_only)?
                    .name;
                let service = state.service(process.service)?;
                let mut slots = state.volumes().known_slots(service.id).into_iter();
                let is_missing = !service.spec.mode.is_job()
                    && service.spec.has_local_volumes()
                    && !engine.disk.get(&volume)?.is_empty()
                    && self.repository.iter().all(|(backup, _)| !backup.volumes.contains(&volume))
                    && slots.all(|slot| state.volumes().backups_of(service.id, slot).failure.is_none());
                is_missing.then(|| format!("{volume} of {} has no backup", process.service_name))
            },
        )
    }

    /// The name on the simulated disk for a volume in a backup of the service.
    fn directory_of(&self, service: ServiceId, volume: &str) -> Option<String> {
        let (index, service) = (self.raft.state.volumes(), self.raft.state.service(service)?);
        let mut slots = index.data_by_name(&service.spec.name).flat_map(|(number, records)| {
            records
                .iter()
                .map(move |one| if number == 0 { Slot::Node(one.node) } else { Slot::Number(number) })
        });
        if let Some(record) = slots.find_map(|slot| index.anonymous_volumes(service, slot).remove(volume)) {
            return Some(record.source.clone());
        }
        let paths = index.host_paths(service);
        let path = paths.iter().find(|path| path.name == volume);
        Some(path.map_or_else(|| volume.to_owned(), |one| one.path.display().to_string()))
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
        let backups = self
            .repository
            .iter()
            .map(|(backup, _)| backup)
            .filter(|backup| backup.service == name && backup.slot == 1);
        let backup =
            request.select(state, replica.name.clone(), &backups.cloned().collect::<Vec<_>>(), true).ok()?;
        let (work, _) = request.replace(state, &Caller::Root, &replica, &backup, node).ok()?;
        self.request_task(VolumeWork::Restore(work), node)
    }

    fn request_task(&mut self, work: VolumeWork, node: NodeId) -> Option<()> {
        self.masters[self.raft.leader?].leads.as_mut()?.volumes.requests.push((work, node));
        Some(())
    }

    pub(in crate::cluster) fn drive_volumes(&mut self, master: usize, epoch: LeaderEpoch) {
        if self.leader(master, epoch).is_none() {
            return;
        }
        self.after(PERIOD, PERIOD + 1, SimEvent::DriveVolumes { master, epoch });
        self.advance_volumes(master, epoch);
    }

    fn advance_volumes(&mut self, master: usize, epoch: LeaderEpoch) {
        if let Some(Transition { update, calls_agent }) = self.next_transition(master) {
            let origin = ProposalOrigin::Volumes { call: update.task.clone().filter(|_| calls_agent) };
            self.propose_as("volumes", master, epoch, CommandKind::VolumeTask(update), origin);
        }
    }

    fn next_transition(&mut self, master: usize) -> Option<Transition> {
        let (now, id) = (self.master_time(master), VolumeTaskId::from_random(self.dice.bits()));
        let leader =
            self.masters[master].leads.as_deref_mut().filter(|leader| !leader.volumes.is_committing)?;
        let (driver, agents) = (&mut leader.volumes, leader.sessions.keys().map(|node| self.nodes[*node].id));
        driver.tasks.close_outdated_calls(&leader.state);
        let planner = driver.tasks.planner(Arc::new(leader.state.clone()), agents.collect(), now);
        // Once the faults are over, the user accepts the data that a failed restore has left.
        let mut failed =
            planner.state.volumes().stopped_slots().filter(|(.., cause)| self.calm && !cause.is_under_way());
        let next = driver
            .tasks
            .next(&planner, Duration::from_millis(self.now), id)
            .or_else(|| driver.requests.pop().and_then(|(work, node)| planner.submit(id, work, node).ok()))
            .or_else(|| {
                let node = self.node_restores.requests.pop()?;
                let backups: Vec<_> = self.repository.iter().map(|(backup, _)| backup.clone()).collect();
                super::operations::start(&planner, OperationId::from_random(id.get()), node, &backups)
            })
            .or_else(|| {
                super::moves::start(&planner, OperationId::from_random(id.get()), &driver.moves.pop()?)
            })
            .or_else(|| {
                let call = driver.copies.pop()?;
                super::copies::decide(
                    &planner,
                    call,
                    self.repository.iter().map(|(backup, _)| backup.clone()).collect(),
                )
            })
            .or_else(|| {
                let latest = self.project.moved_tag?;
                let backups = self.repository.iter().map(|(backup, _)| backup.clone()).collect();
                super::updates::decide(&planner, OperationId::from_random(id.get()), latest, backups)
            })
            .or_else(|| failed.find_map(|(service, slot, _)| planner.accept_data((service, slot)).ok()));
        driver.is_committing = next.is_some();
        next
    }

    pub(in crate::cluster) fn transition_committed(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        call: Option<Arc<VolumeTask>>,
        is_accepted: bool,
    ) {
        let Some(leader) = self.leader(master, epoch) else { return };
        leader.volumes.is_committing = false;
        if let Some(task) = call.filter(|_| is_accepted) {
            leader.volumes.tasks.open_call(&task, ());
            self.take_turn(master, epoch, &task);
            self.after(200, 5_000, SimEvent::VolumeStep { master, epoch, task });
        }
        if is_accepted {
            self.check_holders();
            self.advance_volumes(master, epoch);
        }
    }

    /// An agent finishes a step, unless its call was closed.
    pub(in crate::cluster) fn finish_volume_step(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        task: &VolumeTask,
    ) {
        let Some(leader) = self.leader(master, epoch) else { return };
        if leader.state.volume_tasks().get(task.id).is_none_or(|current| current.version != task.version) {
            return;
        }
        let node = self.nodes.iter().position(|node| node.id == task.node && node.is_connected());
        let result = if task.work == VolumeWork::Replicate {
            self.replicate()
        } else if let VolumeWork::Move(work) = &task.work {
            self.perform_move((master, epoch), task, work)
        } else {
            node.map(|node| match self.perform_volume_step(node, task) {
                Some(()) => {
                    let own =
                        |backup: &Snapshot| task.step != TaskStep::Saving || backup.id == task.id.to_string();
                    let snapshots =
                        self.repository.iter().map(|(backup, _)| backup.clone()).filter(own).collect();
                    StepResult::Done { snapshots, warnings: Vec::new(), moved_aside: Vec::new() }
                }
                None => StepResult::Failed {
                    reason: "the volume is missing or in use".to_owned(),
                    unchanged: true,
                },
            })
        };
        if let Some(leader) = self.leader(master, epoch) {
            leader.volumes.tasks.end_call(task, result);
        }
    }

    fn perform_volume_step(&mut self, node: usize, task: &VolumeTask) -> Option<()> {
        match (&task.work, task.step) {
            (VolumeWork::Backup { service, slot, omits_host_paths, .. }, TaskStep::Saving) => {
                let (owner, index) = (self.raft.state.service(*service)?.clone(), self.raft.state.volumes());
                let (spec, volumes) = match omits_host_paths {
                    true => (&owner.spec, index.saved_volumes(&owner, *slot, task.node)),
                    false => (&owner.spec, index.backup_contents(&owner, *slot, task.node)),
                };
                let volume = &self.directory_of(*service, volumes.first()?)?;
                let rows: Rows = self.nodes[node].engine.disk.get(volume)?.clone();
                let stops = spec.backup.as_ref().is_some_and(|policy| policy.method == BackupMethod::Stop);
                if stops {
                    self.coverage.check(Promise::BackupsAreConsistent);
                }
                if let Some(writer) = self.nodes[node].engine.user_of(volume).filter(|_| stops) {
                    let message = format!("{writer} uses {volume} during its backup");
                    self.violate(Promise::BackupsAreConsistent, message);
                }
                self.save_on_holders(task)?;
                let is_own = |one: &Snapshot| {
                    one.is_of_replica(&self.raft.state, (*service, *slot)) && one.volumes == volumes
                };
                let previous =
                    self.repository.iter().rfind(|(one, _)| is_own(one)).map(|(_, rows)| rows.clone());
                self.check_backup(node, (&task.target, volume), previous.as_ref(), &rows);
                let backup = Snapshot {
                    id: task.id.to_string(),
                    created_at: task.created_at,
                    service: spec.name.clone(),
                    slot: if let Slot::Number(number) = slot { *number } else { 0 },
                    node: self.nodes[node].name.clone(),
                    volumes,
                    ..Snapshot::default()
                };
                self.repository.push((backup, rows));
                if owner.spec.backup.is_none() && self.raft.state.backup_policy(&owner).is_some() {
                    self.count_event("ImplicitBackupSaved");
                }
            }
            (VolumeWork::Restore(restore), TaskStep::Saving) => self.upload_copy(task, restore)?,
            (VolumeWork::Restore(restore), TaskStep::Writing) => {
                let (volume, source) = (
                    &self.directory_of(restore.service, restore.volumes.first()?)?,
                    restore.backup.as_ref()?,
                );
                (!self.has_revived_user(node, volume)).then_some(())?;
                let rows = self.rows_of(source, volume)?;
                self.coverage.check(Promise::BackupsAreConsistent);
                self.nodes[node].stored.insert(volume.clone());
                if let Some(writer) = self.nodes[node].engine.user_of(volume) {
                    self.violate(
                        Promise::BackupsAreConsistent,
                        format!("{writer} uses {volume} during its restore"),
                    );
                }
                let data_node = self.raft.state.volumes().content_node(restore.service, restore.slot);
                let from = self.nodes.iter().position(|node| Some(node.id) == data_node);
                from.into_iter().for_each(|from| _ = self.nodes[from].stale.insert(volume.clone()));
                self.nodes[node].stale.remove(volume);
                self.bindings.record_restore(from, node, volume);
                self.data.record_restore(from, node, volume, &rows);
                if let (Some(_), Slot::Number(slot)) =
                    (anonymous_target(source.volumes.first()?), restore.slot)
                {
                    self.data.record_image_restore((restore.service, slot), node, volume, &rows);
                }
                self.nodes[node].engine.disk.insert(volume.clone(), rows);
            }
            _ => {}
        }
        Some(())
    }

    /// The content of a restore point: a backup, or the volume that a move has left on a node.
    fn rows_of(&self, source: &BackupSource, volume: &str) -> Option<Rows> {
        let Some(copy) = &source.copy else {
            let found = self.repository.iter().find(|(backup, _)| backup.id == source.id);
            return found.filter(|_| self.can_read_backup(&source.id)).map(|(_, rows)| rows.clone());
        };
        let holder = self.nodes.iter().find(|node| node.id == copy.node && node.is_connected())?;
        holder.engine.disk.get(volume).cloned()
    }

    fn upload_copy(&mut self, task: &VolumeTask, restore: &RestoreWork) -> Option<()> {
        let volume = self.directory_of(restore.service, restore.volumes.first()?)?;
        let rows = self.rows_of(restore.backup.as_ref()?, &volume)?;
        self.save_on_holders(task)?;
        let upload = Snapshot { id: task.id.to_string(), created_at: task.created_at, ..Snapshot::default() };
        self.repository.push((upload, rows));
        Some(())
    }

    /// The replica stays with its original, even if another machine has already written the backup.
    pub(super) fn record_abandoned_restore(&mut self, task: &VolumeTask) -> Option<()> {
        let VolumeWork::Restore(restore) = &task.work else { return None };
        let volume = self.directory_of(restore.service, restore.volumes.first()?)?;
        let position = |id| self.nodes.iter().position(|node| node.id == id);
        let original = position(self.raft.state.volumes().content_node(restore.service, restore.slot)?)?;
        let copy = position(task.node).filter(|copy| *copy != original)?;
        if self.nodes[original].stale.remove(&volume) {
            self.bindings.record_move(copy, original, &volume);
            self.nodes[copy].stale.insert(volume);
        }
        Some(())
    }
}
