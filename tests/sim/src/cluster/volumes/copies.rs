//! Simulates clones, drills and rehearsals of the project, and the deletion of their volumes.
//!
//! Invariant: the checks know the copy's volumes only from the simulated disks. The planner's tests cover dumps and checks.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::OperationId;
use skein_master_leader::volumes::VolumeLoop;
use skein_master_planner::volume_tasks::{
    OperationKey, Transition, VolumePlanner,
    catalog::Snapshot,
    copies::{CopyRequest, CopySurvey},
};
use skein_master_state::{
    CommandKind,
    owners::has_prefix,
    seal::CopyPurpose,
    storage::{
        copies::CopyStep,
        operations::{OperationState, OperationStep, StepWork},
        volume_tasks::VolumeWork,
    },
    workloads::{
        deployments::DeployStack,
        lifecycle::{RemoveOptions, StackAction},
    },
};

use crate::{
    cluster::{ProposalOrigin, SimCluster},
    promise::Promise,
    story::{CopyAction, Interruption, NodeAction, PROJECT, VERSION},
};

const COPY: &str = "review";
const TTL: Duration = Duration::from_mins(2);

/// The masters name the copy of an update.
fn is_of_copy(name: &str) -> bool {
    [COPY.to_owned(), format!("{PROJECT}-rehearsal")].iter().any(|copy| has_prefix(name, copy))
}

/// What the user has asked the leader for.
#[derive(Debug, Clone, Copy)]
pub(super) enum CopyCall {
    Start(OperationId, CopyPurpose),
    Cancel(OperationId),
}

pub(super) fn decide(planner: &VolumePlanner, call: CopyCall, backups: Vec<Snapshot>) -> Option<Transition> {
    let (id, purpose) = match call {
        CopyCall::Start(id, purpose) => (id, purpose),
        CopyCall::Cancel(id) => return planner.cancel_operation(id, "a user canceled the operation"),
    };
    let updated = planner.state.services_of_stack(PROJECT).map(|service| {
        let mut spec = service.spec.clone();
        Arc::make_mut(&mut spec).container.environment.insert(VERSION.to_owned(), "1000".to_owned());
        spec
    });
    let release =
        DeployStack { stack: PROJECT.to_owned(), services: updated.collect(), ..DeployStack::default() };
    let request = CopyRequest {
        name: COPY.to_owned(),
        ttl: Some(TTL),
        release: (purpose == CopyPurpose::Rehearsal).then_some(release),
        ..CopyRequest::new(OperationKey { id, fingerprint: 0 }, purpose, PROJECT.to_owned())
    };
    let plan = planner.plan_copy(&request, &CopySurvey { backups, ..CopySurvey::default() }).ok()?;
    Some(planner.start_copy(&plan))
}

impl SimCluster {
    /// Waits until the operation has finished, and counts its outcome.
    pub(in crate::cluster) fn copy_project(&mut self, action: CopyAction) -> Option<String> {
        let (id, mut interruption) = (OperationId::from_random(self.dice.bits()), action.interruption);
        self.call_about_copy(CopyCall::Start(id, action.purpose))?;
        for _ in 0..3_000 {
            self.wait(100);
            self.check_copy_writes();
            let Some(operation) = self.raft.state.volume_tasks().operation(id).cloned() else { continue };
            if !operation.is_active() {
                self.count_event(&format!("Copy{:?}", operation.state()));
                return Some(format!(
                    "the {} of {PROJECT} has ended: {:?}",
                    action.purpose.name(),
                    operation.steps
                ));
            }
            let has_begun = |position: usize| {
                operation.steps.get(position).is_some_and(|step| step.state != OperationState::Waiting)
            };
            let Some((_, kind)) = interruption.take_if(|(position, _)| has_begun(*position)) else {
                continue;
            };
            self.interrupt_copy(kind, id, &operation.steps)?;
        }
        None
    }

    pub(super) fn interrupt_copy(
        &mut self,
        kind: Interruption,
        id: OperationId,
        steps: &[OperationStep],
    ) -> Option<()> {
        self.count_event("CopyInterrupted");
        match kind {
            Interruption::CrashLeader => self.crash_leader(),
            Interruption::Cancel => self.call_about_copy(CopyCall::Cancel(id))?,
            Interruption::PowerOff => {
                let mut steps = steps.iter();
                let node =
                    steps.find(|step| matches!(step.work, StepWork::Copy(CopyStep::Restore { .. })))?.node;
                let node = self.nodes.iter().position(|one| Some(one.id) == node)?;
                let line = self.perform_on_node(node, NodeAction::PowerOff { seconds: 50 })?;
                self.narrate(&line);
            }
        }
        Some(())
    }

    fn call_about_copy(&mut self, call: CopyCall) -> Option<()> {
        self.masters[self.raft.leader?].leads.as_mut()?.volumes.copies.push(call);
        Some(())
    }

    /// Neither a container nor a restore of the copy may write outside its own volumes.
    pub(super) fn check_copy_writes(&mut self) {
        let mut written = Vec::new();
        for engine in self.nodes.iter().map(|node| &node.engine) {
            let own = engine.processes().filter(|(_, one)| is_of_copy(&one.service_name));
            let directories = own.filter_map(|(id, _)| engine.directory(id));
            written.extend(directories.filter(|one| !one.is_read_only).map(|one| one.name));
        }
        for task in self.raft.state.volume_tasks().active() {
            if let VolumeWork::Restore(restore) = &task.work {
                written.extend(restore.volumes.iter().cloned());
            }
        }
        self.coverage.check(Promise::DataIsKept);
        if let Some(name) = written.into_iter().find(|name| !is_of_copy(name)) {
            self.violate(Promise::DataIsKept, format!("the copy writes to {name}"));
        }
    }

    fn volumes_with_prefix(&self) -> BTreeSet<String> {
        let all = self.nodes.iter().flat_map(|node| node.engine.disk.keys());
        all.filter(|name| is_of_copy(name)).cloned().collect()
    }

    /// The ledger objects if the leader deletes the data of any other volume.
    pub(super) fn delete_copies(&mut self, master: usize) {
        if self.raft.state.seals().next().is_none() {
            return;
        }
        let volumes = self.volumes_with_prefix();
        self.record_doomed_volumes(&StackAction::Remove(RemoveOptions { volumes, ..Default::default() }));
        let (state, now) = (Arc::new(self.raft.state.clone()), self.master_time(master));
        let planner = VolumeLoop::<()>::default().planner(state, BTreeSet::new(), now);
        for (seal, _) in planner.removed_copies() {
            let (mut clean, mut effects) = (BTreeSet::new(), Vec::new());
            for node in 0..self.nodes.len() {
                let (id, listed) =
                    (self.nodes[node].id, Vec::from_iter(self.nodes[node].engine.disk.keys().cloned()));
                let volumes = planner.volumes_of_copy(&seal, id, &listed);
                clean.extend((volumes.is_empty() && self.nodes[node].is_connected()).then_some(id));
                effects.extend(volumes.iter().filter_map(|volume| self.delete_volume(node, volume)));
            }
            let deletions = (!effects.is_empty()).then(|| planner.record(effects));
            if let Some(next) = deletions.or_else(|| planner.forget_copy(&seal, &clean)) {
                let kind = CommandKind::VolumeTask(next.update);
                self.propose_as("volumes", master, self.raft.epoch, kind, ProposalOrigin::Unawaited);
            }
        }
    }

    pub(in crate::cluster) fn unconverged_copy(&self) -> Option<String> {
        let state = &self.raft.state;
        let recorded = state.volumes().all_data().map(|(_, one)| one.source.clone());
        let names = state.services().map(|one| one.spec.name.clone()).chain(recorded);
        let left = names.chain(self.volumes_with_prefix()).find(|name| is_of_copy(name));
        left.or_else(|| Some(state.seals().next()?.stack.clone()))
            .map(|name| format!("{name} remains of a copy"))
    }
}
