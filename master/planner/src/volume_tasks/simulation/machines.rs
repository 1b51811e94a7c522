//! Models machines with one volume each, their agents and the repository, and checks what happens to the data.
//!
//! The models are less careful than the real ones: a restore can leave partial data, and a prune keeps only the latest
//! backup.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    InstanceId, NodeId,
    instance::{DesiredState, InstancePhase, ReportedStatus},
    node::Liveness,
    service::BackupMethod,
};
use skein_master_state::{
    CommandKind,
    command::AgentInstanceReport,
    storage::volume_tasks::{BackupSource, RestoreWork, TaskStep, VolumeTask, VolumeWork},
};

use super::{Checked, Safeguard, Simulation, Violation};
use crate::volume_tasks::{StepResult, catalog::Snapshot};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    is_off: bool,
    is_partitioned: bool,
    /// The assignments that the agent has stored, and whether each is fenced.
    assigned: BTreeMap<InstanceId, bool>,
    pub running: BTreeSet<InstanceId>,
    pub volume: Option<VolumeData>,
    pub restores: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VolumeData {
    /// Chosen when an empty volume is created, and passed on through backups.
    lineage: u64,
    /// A container has used this copy.
    was_used: bool,
    is_stale: bool,
    pub is_partial: bool,
}

impl Machine {
    pub const fn is_connected(&self) -> bool {
        !self.is_off && !self.is_partitioned
    }
}

impl Simulation {
    pub(super) fn machine(&mut self, node: NodeId) -> &mut Machine {
        self.machines.get_mut(&node).unwrap()
    }

    pub(super) fn disturb(&mut self, node: NodeId) -> Checked {
        // In the mildest case, only the agent restarts.
        self.close_calls(|task| task.node == node)?;
        let (choice, fences) =
            (self.random.below(4), self.without != Some(Safeguard::BootedMachinesAreFenced));
        let machine = self.machine(node);
        match (machine.is_off, machine.is_partitioned, choice) {
            (true, ..) => {
                (machine.is_off, machine.is_partitioned) = (false, choice == 0);
                let mut free =
                    machine.assigned.clone().into_iter().filter(|(_, is_fenced)| !(fences && *is_fenced));
                return free.try_for_each(|(instance, _)| self.start(node, instance));
            }
            (_, true, _) | (.., 0) => machine.is_partitioned ^= true,
            (.., 1 | 2) => (machine.is_off, machine.running) = (true, BTreeSet::new()),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn heal(&mut self) {
        self.machines.values_mut().for_each(|one| (one.is_off, one.is_partitioned) = (false, false));
    }

    pub(super) fn run_agents(&mut self) -> Result<bool, Violation> {
        let before = self.cluster.state.revision();
        for node in self.cluster.state.clone().nodes() {
            let liveness =
                if self.machines[&node.id].is_connected() { Liveness::Ready } else { Liveness::Down };
            if self.fault(4) {
                continue;
            }
            if node.liveness != liveness {
                self.cluster.judge(node.id, liveness);
            }
            if liveness == Liveness::Ready {
                self.run_agent(node.id)?;
            }
        }
        Ok(self.cluster.state.revision() != before)
    }

    fn run_agent(&mut self, node: NodeId) -> Checked {
        let state = self.cluster.state.clone();
        let live = state.instances_on(node).filter(|one| one.is_live());
        let machine = self.machine(node);
        machine.assigned = live.map(|one| (one.id, state.spec_of(one).unwrap().is_replaceable())).collect();
        machine.running.retain(|id| machine.assigned.contains_key(id));
        for one in state.instances_on(node) {
            if one.desired == DesiredState::Remove {
                let reports =
                    vec![AgentInstanceReport { node, instance: one.id, news: ReportedStatus::Gone }];
                self.cluster.accept(CommandKind::Observe { reports });
            } else if one.is_live() && !self.machines[&node].running.contains(&one.id) {
                self.start(node, one.id)?;
                self.cluster.report(one.id, InstancePhase::Ready);
            } else if !one.is_live() && one.occupies().is_some() {
                self.cluster.report(one.id, InstancePhase::Stopped);
            }
        }
        Ok(())
    }

    fn start(&mut self, node: NodeId, instance: InstanceId) -> Checked {
        // Nothing can stop a container that was already running when its node was cut off.
        let counts = |id: &InstanceId| self.cluster.state.instance(*id).is_some_and(|one| !one.lost);
        if self.machines.iter().any(|(id, other)| *id != node && other.running.iter().any(counts)) {
            return Err(Violation::TwoWriters);
        }
        let (lineage, is_dump) = (self.cluster.bits(), self.is_dump());
        let machine = self.machine(node);
        machine.running.insert(instance);
        let data = machine.volume.get_or_insert(VolumeData { lineage, ..VolumeData::default() });
        data.was_used = true;
        match (data.is_stale, data.is_partial && !is_dump) {
            (true, _) => Err(Violation::StartedOnStaleData),
            (_, true) => Err(Violation::UsedPartialData),
            _ => Ok(()),
        }
    }

    pub(super) fn is_dump(&self) -> bool {
        matches!(self.spec.backup.as_ref().unwrap().method, BackupMethod::Dump { .. })
    }

    /// A replica must run to load a dump, but gets no traffic once that has failed.
    pub(super) fn check_traffic(&self) -> Checked {
        let state = &self.cluster.state;
        let partial = self.machines.values().filter(|one| one.volume.is_some_and(|data| data.is_partial));
        let mut running = partial.flat_map(|one| &one.running).filter_map(|id| state.instance(*id));
        let serves = running.any(|one| one.is_live() && !state.volumes().lacks_data(one.service, one.slot));
        let is_loading = self.tasks().active().any(|task| task.step == TaskStep::Loading);
        if serves && !is_loading { Err(Violation::UsedPartialData) } else { Ok(()) }
    }

    pub(super) fn supersede_other_copies(&mut self, node: NodeId, is_move: bool) {
        self.machine(node).volume.iter_mut().filter(|_| is_move).for_each(|data| data.is_stale = false);
        let others = self.machines.iter_mut().filter(|(id, _)| **id != node);
        others.filter_map(|(_, one)| one.volume.as_mut()).for_each(|data| data.is_stale = data.was_used);
    }

    /// Does an agent's work for one step.
    pub(super) fn perform(&mut self, task: &VolumeTask) -> Result<StepResult, Violation> {
        let failed = |unchanged| Ok(StepResult::Failed { reason: "it failed".to_owned(), unchanged });
        let (machine, mut snapshots) = (self.machines[&task.node].clone(), Vec::new());
        match (&task.work, task.step) {
            _ if self.fault(10) => return failed(true),
            (VolumeWork::Backup { .. }, TaskStep::Opening)
                if self.without == Some(Safeguard::NewVolumesAreNotSaved) => {}
            (_, TaskStep::Opening) => snapshots.extend(self.repository.iter().map(|(one, _)| one.clone())),
            (VolumeWork::Backup { fresh_start, .. }, _) => {
                let Some(data) = machine.volume else { return failed(true) };
                self.save(task.node, data, *fresh_start)?;
            }
            // The path is missing half of the time.
            (VolumeWork::Restore(_), TaskStep::Copying) => {
                snapshots.extend((self.random.below(2) == 0).then(Snapshot::default));
            }
            (VolumeWork::Restore(_), TaskStep::Writing) if !machine.running.is_empty() => {
                let is_placed =
                    |id: &InstanceId| self.cluster.state.instance(*id).is_some_and(|one| one.is_live());
                return if machine.running.iter().any(is_placed) {
                    Err(Violation::TwoWriters)
                } else {
                    failed(true)
                };
            }
            (
                VolumeWork::Restore(RestoreWork {
                    backup: Some(BackupSource { copy: Some(copy), .. }), ..
                }),
                _,
            ) => {
                let source = self.machines.get(&copy.node).filter(|one| one.is_connected());
                let Some(data) = source.and_then(|one| one.volume) else { return failed(true) };
                snapshots.push(self.read_copy(data)?);
            }
            (VolumeWork::Restore(work), _) if !work.path.is_empty() => {}
            (VolumeWork::Restore(_), TaskStep::Loading) if machine.running.is_empty() => return failed(true),
            (VolumeWork::Restore(_), _) => {
                let mut all = self.repository.iter().chain(&self.uploads);
                let found = all.find(|(one, _)| one.id == task.work.source().unwrap().id);
                let Some(&(_, lineage)) = found else { return failed(true) };
                let was_used = machine.volume.is_some_and(|data| data.was_used);
                let is_partial = was_used && self.fault(4);
                self.machine(task.node).volume =
                    Some(VolumeData { lineage, was_used, is_partial, is_stale: false });
                self.machine(task.node).restores += 1;
                if is_partial {
                    return failed(false);
                }
            }
            (VolumeWork::Move(work), TaskStep::Writing) => {
                let source = self.machines.get(&work.from).filter(|one| one.running.is_empty());
                let Some(data) = source.and_then(|one| one.volume) else { return failed(true) };
                if data.is_stale {
                    return Err(Violation::StartedOnStaleData);
                }
                // The source stays current until the masters have switched.
                self.machine(task.node).volume = Some(VolumeData { is_stale: true, ..data });
            }
            (VolumeWork::Prune { service: Some(_) }, _) => {
                self.repository.drain(..self.repository.len() - 1);
                if !self.wanted.contains(&self.repository[0].1) {
                    return Err(Violation::DeletedLastGoodBackup);
                }
            }
            _ => {}
        }
        Ok(StepResult::Done { snapshots, warnings: Vec::new(), moved_aside: Vec::new() })
    }

    fn read_copy(&mut self, data: VolumeData) -> Result<Snapshot, Violation> {
        let upload = Snapshot { id: self.cluster.bits().to_string(), ..Snapshot::default() };
        self.uploads.push((upload.clone(), data.lineage));
        self.wanted.insert(data.lineage);
        if data.is_partial { Err(Violation::UsedPartialData) } else { Ok(upload) }
    }

    fn save(&mut self, node: NodeId, data: VolumeData, fresh_start: bool) -> Checked {
        if fresh_start || self.repository.is_empty() {
            self.wanted.insert(data.lineage);
        }
        let snapshot = Snapshot {
            id: self.cluster.bits().to_string(),
            created_at: self.cluster.now,
            service: self.spec.name.clone(),
            slot: 1,
            node: self.cluster.state.node_name(node),
            volumes: if self.is_dump() { Vec::new() } else { vec!["data".to_owned()] },
            ..Snapshot::default()
        };
        self.repository.push((snapshot, data.lineage));
        if data.is_partial { Err(Violation::UsedPartialData) } else { Ok(()) }
    }
}
