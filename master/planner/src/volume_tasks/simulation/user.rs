//! What the simulated user does: deploys, removes, backs up, restores, moves, cancels, and recovers the cluster state.

use std::time::Duration;

use skein_common::{
    NodeId, OperationId, VolumeTaskId,
    random::SplitMix64,
    service::{BackupMethod, BackupPolicy, NodeLossRestore, ServiceSpec},
};
use skein_master_state::{
    CommandKind,
    command::{AdoptedInstance, RecoveryCommand},
    storage::volume_tasks::{CopyWork, RestoreWork, VolumeEffect, VolumeWork},
};

use super::{Checked, Machine, Safeguard, Simulation, Violation};
use crate::{
    testing::{self, Cluster},
    volume_move::MoveRequest,
    volume_tasks::{
        OperationKey,
        tests::{SLOT, set_location, with_volumes},
    },
};

pub fn set_up(cluster: &mut Cluster, random: &mut SplitMix64) -> ServiceSpec {
    set_location(cluster);
    let dump = BackupMethod::Dump { dump: vec!["dump".to_owned()], load: vec!["load".to_owned()] };
    let method = [BackupMethod::Copy, BackupMethod::Stop, dump][random.index(3)].clone();
    let on_node_loss =
        (random.below(2) == 0).then_some(NodeLossRestore { after: Duration::ZERO, max_age: None });
    let policy = BackupPolicy { cron: "@hourly".to_owned(), method, on_node_loss, ..BackupPolicy::default() };
    let spec = ServiceSpec { backup: Some(Box::new(policy)), ..with_volumes("db", &["data"]) };
    cluster.create(spec.clone());
    spec
}

impl Simulation {
    pub(super) fn act(&mut self, node: NodeId) -> Checked {
        let state = self.cluster.state.clone();
        let is_shared = state.service_by_name("web").is_some();
        let Some(service) = state.service_by_name("db").map(|service| service.id) else {
            if !is_shared
                && self.machine(node).running.is_empty()
                && self.machine(node).volume.take().is_some()
            {
                self.commit(
                    self.planner()
                        .record(vec![VolumeEffect::VolumeDeleted { node, volume: "data".to_owned() }]),
                )?;
            }
            self.cluster.create(self.spec.clone());
            return Ok(());
        };
        let origin = state.volumes().data_node(service, SLOT).unwrap_or(node);
        match self.random.below(17) {
            0 | 1 => self.restore(node)?,
            2 | 3 => self.restore(origin)?,
            choice @ 4..=6 => {
                self.submit(
                    VolumeWork::Backup {
                        service,
                        slot: SLOT,
                        fresh_start: choice == 4,
                        omits_host_paths: false,
                    },
                    origin,
                )?;
            }
            7 => {
                let (volume, new_volume, snapshot) = ("data".to_owned(), "copy".to_owned(), String::new());
                let copy =
                    CopyWork { from: origin, volume, to: node, new_volume, while_used: true, snapshot };
                self.submit(VolumeWork::Copy(copy), origin)?;
            }
            8 => {
                let next = self.tasks().active().find_map(|task| self.planner().cancel(task.id, "canceled"));
                next.map_or(Ok(()), |next| self.commit(next))?;
            }
            9 => self.accept_data()?,
            14.. => {
                let key = OperationKey { id: OperationId::from_random(self.cluster.bits()), fingerprint: 0 };
                let request = MoveRequest { target: "db", from: None, to: node, accepts_change: false };
                if let Ok(operation) = self.planner().plan_data_move(key, request, true) {
                    self.commit(self.planner().start_operation(operation))?;
                }
            }
            10 => drop(self.cluster.accept(CommandKind::DeleteService { id: service, expected: None })),
            11 if !is_shared
                && !self.is_dump()
                && state.volumes().backups_of(service, SLOT).last.is_some() =>
            {
                self.cluster
                    .create(ServiceSpec { backup: Some(Box::default()), ..with_volumes("web", &["data"]) });
            }
            12 | 13 if !is_shared && !self.machines[&node].is_connected() => {
                self.cluster.accept(CommandKind::DeleteNode { id: node, expected: None, force: true });
                self.machines.remove(&node);
                self.machines
                    .insert(self.cluster.add_node(testing::node(&state.node_name(node))), Machine::default());
            }
            _ => {}
        }
        Ok(())
    }

    fn submit(&mut self, work: VolumeWork, node: NodeId) -> Checked {
        let id = VolumeTaskId::from_random(self.cluster.bits());
        self.planner().submit(id, work, node).map_or(Ok(()), |next| self.commit(next))
    }

    fn restore(&mut self, node: NodeId) -> Checked {
        let Some(service) = self.cluster.state.service_by_name("db").map(|one| one.id) else { return Ok(()) };
        let (backup, volumes) = (self.default_point(service), vec!["data".to_owned()]);
        self.check_choice(backup.as_ref())?;
        let path = if backup.is_some() && self.random.below(5) == 0 { "file" } else { "" }.to_owned();
        let work = RestoreWork { service, slot: SLOT, backup, volumes, path, lost: None, saves_first: false };
        self.submit(VolumeWork::Restore(work), node)
    }

    /// `skein volume restore --cancel`, for the replicas whose restore the masters report as failed.
    fn accept_data(&mut self) -> Checked {
        let state = self.cluster.state.clone();
        for service in state.services().filter(|one| state.volumes().backups_of(one.id, SLOT).incomplete) {
            let Ok(next) = self.planner().accept_data((service.id, SLOT)) else { continue };
            self.commit(next)?;
            if let Some(data) = state
                .volumes()
                .data_node(service.id, SLOT)
                .and_then(|origin| self.machine(origin).volume.as_mut())
            {
                data.is_partial = false;
            }
        }
        Ok(())
    }

    /// Without further faults, all tasks finish, and each replica that has a node for its data runs.
    pub(super) fn check_resumed(&mut self) -> Checked {
        self.accept_data()?;
        self.settle()?;
        let state = &self.cluster.state;
        let is_stuck = state.pending().any(|one| state.volumes().pinned_node(one.service, SLOT).is_some())
            || state.volumes().stopped_slots().count() > 0;
        if is_stuck || self.tasks().active().count() > 0 { Err(Violation::NeverResumed) } else { Ok(()) }
    }

    /// Saves the state at some point of a restore, and recovers it after the restore has finished.
    pub(super) fn recover_during_a_restore(&mut self) -> Checked {
        let node = self.any_node();
        self.restore(node)?;
        (0..self.random.below(8)).try_for_each(|turn| self.work(turn).map(drop))?;
        let saved = self.cluster.state.clone();
        self.settle()?;
        let data = |this: &Self| this.machines.values().map(|one| one.restores).collect::<Vec<_>>();
        let (lost, before) = (std::mem::replace(&mut self.cluster.state, saved.clone()), data(self));
        self.crash_leader()?;
        if self.without != Some(Safeguard::RecoveriesCancelRestores) {
            self.cluster
                .accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: saved.time() }));
            (0..5).try_for_each(|_| self.lead().map(drop))?;
            let adopt = lost.instances().filter(|one| one.is_live()).filter_map(|one| {
                let (ports, devices, observed) = (Vec::new(), Vec::new(), one.observed.clone());
                Some(AdoptedInstance {
                    lineage: None,
                    address: None,
                    id: one.id,
                    service: one.service,
                    slot: SLOT,
                    generation: one.generation,
                    node: one.node?,
                    ports,
                    devices,
                    observed,
                })
            });
            let forget = saved.instances().filter(|one| one.is_live()).map(|one| one.id).collect();
            self.cluster.accept(CommandKind::Recovery(RecoveryCommand::Finish {
                adopt: adopt.collect(),
                specs: Vec::new(),
                forget,
                moves: Vec::new(),
            }));
        }
        self.settle()?;
        if data(self) == before { self.check_resumed() } else { Err(Violation::RepeatedRestore) }
    }
}
