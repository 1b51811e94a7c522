//! What the leader does about sealed copies without a request: it schedules drills, gives way to production, and
//! deletes copies that have expired or were removed.
//!
//! Invariant: all of this is derived from the stored seals, so any leader continues it. A seal reserves the prefix of its
//! volumes, and is dropped only after every node that may have one has deleted them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    NodeId, cause::recorded::is_preemption, metric::usage::HostUsage, node::Liveness, service::BackupPolicy,
};
use skein_master_state::{
    owners::has_prefix,
    seal::Seal,
    state::DataKind,
    storage::{
        copies::StackDrills,
        operations::OperationState,
        volume_tasks::{TaskStep, VolumeEffect, VolumeTask},
    },
    workloads::deployments::DeploymentInfo,
};

use crate::{
    volume_backups::due,
    volume_tasks::{Transition, VolumePlanner, is_restore, removal::belongs_to_others, shortened},
};

/// A copy gives way when one of its nodes has less than this left.
pub(super) const MEMORY_RESERVE: u64 = 128 << 20;
const DISK_RESERVE: u64 = 1 << 30;
/// A postponed drill may already have restored everything once.
const RETRY_AFTER: Duration = Duration::from_hours(6);

impl VolumePlanner {
    /// The stack whose scheduled drill has waited longest. One that is being deployed or backed up waits.
    #[must_use]
    pub fn due_drill(&self) -> Option<String> {
        let (state, volumes) = (&*self.state, self.state.volumes());
        let cron = state.settings().config.volume_backups.drill.clone()?;
        let schedule = BackupPolicy { cron, ..BackupPolicy::default() };
        (schedule.is_scheduled() && state.recovery().is_none() && self.copies().next().is_none())
            .then_some(())?;
        let due_backups = due(state, self.now).into_iter().filter_map(|one| state.service(one.service));
        let deployments = state.open_deployments().filter(|one| one.is_in_progress());
        let mut busy: BTreeSet<_> = due_backups.map(|one| one.spec.stack()).collect();
        busy.extend(deployments.map(|one| one.stack.as_str()));
        busy.extend(self.tasks.active().map(|task| task.stack.as_str()));
        let saved = state.services().filter(|one| {
            let mut slots = volumes.known_slots(one.id).into_iter();
            !one.deleting && slots.any(|slot| volumes.backups_of(one.id, slot).last.is_some())
        });
        let stacks: BTreeSet<_> = saved.map(|one| one.spec.stack()).collect();
        let stacks =
            stacks.difference(&busy).filter(|stack| !stack.is_empty() && state.seal(stack).is_none());
        let waiting = stacks.filter_map(|stack| {
            let StackDrills { last, postponed } = self.tasks.drills_of(stack).cloned().unwrap_or_default();
            let (last, retry) = (last.map(|last| last.at), postponed.map(|(at, _)| at + RETRY_AFTER));
            (schedule.due(last, self.now)? <= self.now && retry <= Some(self.now)).then_some((last, *stack))
        });
        waiting.min().map(|(_, stack)| stack.to_owned())
    }

    /// Records a drill without an outcome, which keeps the last result.
    #[must_use]
    pub fn postponement(&self, stack: &str, reason: &str) -> VolumeEffect {
        let last = self.tasks.drills_of(stack).and_then(|known| known.last.clone());
        let postponed = Some((self.now, shortened(reason)));
        VolumeEffect::Drilled(stack.to_owned(), Arc::new(StackDrills { last, postponed }))
    }

    /// Cancels a copy in progress whose memory, disk space or turn to restore is needed by production. A finished one
    /// may hold a user's work, so it is only stopped.
    #[must_use]
    pub fn give_way(&self, hosts: &BTreeMap<NodeId, HostUsage>) -> Option<Transition> {
        let state = &*self.state;
        state.seals().find_map(|seal| {
            let copy = seal.stack.as_str();
            let started = || state.services_of_stack(copy).filter(|one| !one.is_stopped());
            let instances = || started().flat_map(|one| state.instances_of(one.id));
            let restores = self.tasks.active().filter(|task| task.stack == copy).map(|task| task.node);
            let running = instances().filter(|one| one.is_live()).filter_map(|one| one.occupies());
            let short = running.chain(restores).find_map(|node| {
                Some(format!("the {} of {}", shortage(hosts.get(&node)?)?, state.node_name(node)))
            });
            let explain = |needed: String| format!("the copy gave way, because production needs {needed}");
            let Some((operation, _)) = self.copies().find(|(_, name)| *name == copy) else {
                let info = DeploymentInfo { message: explain(short?), ..DeploymentInfo::default() };
                started().next()?;
                return Some(self.record(self.try_effects(vec![self.run_copy(seal, |_| false, info)]).ok()?));
            };
            operation.copy_step().filter(|last| last.state == OperationState::Waiting)?;
            let mut queued =
                self.tasks.active().filter(|task| task.step == TaskStep::Queued && !self.is_for_copy(task));
            let blocked = queued
                .find(|task| is_restore(task) && self.blocker(task).is_some_and(|other| other.stack == copy));
            let is_preempted = instances().any(|one| is_preemption(&one.explanation));
            let needed = short
                .or_else(|| blocked.map(|task| format!("its node to restore {}", task.target)))
                .or_else(|| is_preempted.then(|| "the resources that it had reserved".to_owned()))?;
            self.cancel_operation(operation.id, &explain(needed))
        })
    }

    pub(in crate::volume_tasks) fn is_for_copy(&self, task: &VolumeTask) -> bool {
        self.state.seal(&task.stack).is_some()
    }

    pub(in crate::volume_tasks) fn expire_copy(&self) -> Option<Transition> {
        let mut expired = self.state.seals().filter(|seal| seal.expires_at.is_some_and(|at| at <= self.now));
        let seal = expired.find(|seal| self.state.services_of_stack(&seal.stack).next().is_some())?;
        self.state
            .recovery()
            .is_none()
            .then(|| self.record(vec![VolumeEffect::RemoveCopy(seal.stack.clone())]))
    }

    /// The copies whose services are gone, each with the nodes that may have its volumes.
    #[must_use]
    pub fn removed_copies(&self) -> Vec<(Arc<Seal>, Vec<NodeId>)> {
        let state = &*self.state;
        let removed = state.seals().filter(|seal| {
            state.recovery().is_none()
                && state.services().all(|one| one.spec.stack() != seal.stack)
                && self.tasks.active().all(|task| task.stack != seal.stack)
        });
        let with_nodes = |seal: &Arc<Seal>| {
            let nodes = state
                .nodes()
                .filter(|one| one.liveness != Liveness::Down || one.liveness_at >= seal.created_at);
            (seal.clone(), nodes.map(|node| node.id).collect())
        };
        removed.map(with_nodes).collect()
    }

    /// The volumes of a copy among those that a node lists or the state records there.
    #[must_use]
    pub fn volumes_of_copy(&self, seal: &Seal, node: NodeId, listed: &[String]) -> BTreeSet<String> {
        let recorded =
            self.state.volumes().data_on(node, self.now).into_iter().filter(|one| match one.kind {
                DataKind::Volume => has_prefix(&one.source, &seal.stack),
                DataKind::AnonymousVolume => has_prefix(&one.owner, &seal.stack),
                _ => false,
            });
        let named = listed.iter().filter(|name| has_prefix(name, &seal.stack)).cloned();
        let all = named.chain(recorded.map(|one| one.source));
        all.filter(|name| !belongs_to_others(&self.state, &seal.stack, node, name)).collect()
    }

    /// Drops the seal of a removed copy, once the nodes in `clean` include all that may have had its volumes.
    #[must_use]
    pub fn forget_copy(&self, seal: &Seal, clean: &BTreeSet<NodeId>) -> Option<Transition> {
        let (_, nodes) = self.removed_copies().into_iter().find(|(known, _)| **known == *seal)?;
        // Removing its services one by one has left its configs and secrets.
        let has_files = self.state.removal(&seal.stack).is_none_or(|removal| !removal.files);
        let files = has_files.then(|| VolumeEffect::RemoveCopy(seal.stack.clone()));
        let effects = files.into_iter().chain([VolumeEffect::Unseal(seal.stack.clone())]);
        nodes.iter().all(|node| clean.contains(node)).then(|| self.record(effects.collect()))
    }
}

/// The reserve is at most a twentieth of the total.
fn shortage(host: &HostUsage) -> Option<&'static str> {
    let is_short = |used: u64, total: u64, reserve: u64| total.saturating_sub(used) < reserve.min(total / 20);
    let memory = is_short(host.memory_bytes, host.memory_total_bytes, MEMORY_RESERVE).then_some("memory");
    memory.or_else(|| is_short(host.disk_bytes, host.disk_total_bytes, DISK_RESERVE).then_some("disk space"))
}
