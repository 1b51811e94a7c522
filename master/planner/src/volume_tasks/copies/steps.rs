//! The transitions of an operation that makes a sealed copy.
//!
//! Invariant: the first step that does not succeed cancels the others, except the last one. That one decides from the
//! stored steps alone what is recorded and whether the copy stays.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{OperationId, VolumeTaskId, instance::Instance};
use skein_master_state::{
    owners::has_prefix,
    seal::{CopyPurpose, Seal},
    state::volumes::anonymous_target,
    storage::{
        copies::{CopyStep, Drill, DrillOutcome, StackDrills},
        operations::{Operation, OperationKind, OperationState, OperationStep, StepWork},
        volume_backups::VolumeChange,
        volume_tasks::{BackupSource, VolumeEffect, VolumeWork},
    },
    workloads::deployments::{DeployStack, DeploymentInfo, DeploymentOutcome},
};

use super::{MONITOR, data::backs_up};
use crate::volume_tasks::{
    ReplicaKey, Transition, VolumePlanner, change, operations::StepStart, shortened, whole_restore,
};

/// A migration of real data can take hours.
const DEPLOYED_WITHIN: Duration = Duration::from_hours(6);
const CHECKED_WITHIN: Duration = Duration::from_hours(1);
/// After this, the cleanup continues without the operation.
const REMOVED_WITHIN: Duration = Duration::from_mins(2);
/// The size of a stored log, which the history of operations and the last drill of each stack keep.
const LOG_LINES: usize = 20;
const LOG_LINE_BYTES: usize = 200;
const OFFLINE_ADVICE: &str =
    "a copy cannot reach the internet: if a service needs it to start, set x-skein.needs_internet: true";

/// A check that the leader must run, and report to [`VolumePlanner::checked`].
#[derive(Debug, Clone)]
pub struct DueCheck {
    pub step: (OperationId, usize),
    pub instance: Arc<Instance>,
    pub command: Vec<String>,
}

impl VolumePlanner {
    pub(in crate::volume_tasks) fn reason_to_abandon_copy(&self, operation: &Operation) -> Option<String> {
        let is_chain = matches!(operation.kind, OperationKind::CopyStack(_) | OperationKind::UpdateImage);
        if is_chain && operation.steps.iter().any(OperationStep::is_unsuccessful) {
            return Some("an earlier step did not succeed".to_owned());
        }
        let copy = &operation.copy_step()?.target;
        self.state.services_of_stack(copy).next().is_none().then(|| format!("{copy} was removed"))
    }

    pub(in crate::volume_tasks) fn continue_copy(
        &self,
        operation: &Operation,
        step: &OperationStep,
        work: &CopyStep,
        id: VolumeTaskId,
    ) -> Result<StepStart, String> {
        let seal = operation.copy_step().and_then(|last| self.state.seal(&last.target));
        let seal = seal.ok_or("the copy was removed")?;
        let limit = if matches!(work, CopyStep::Check(_)) { CHECKED_WITHIN } else { DEPLOYED_WITHIN };
        match (work, step.started_at) {
            (_, Some(at)) if at + limit <= self.now => Err(format!("timed out after {}s", limit.as_secs())),
            (CopyStep::Restore { .. }, _) => self.restore_into_copy(operation, step, seal, id),
            (CopyStep::Start(Some(release)), None) => {
                self.try_effects(vec![VolumeEffect::DeployCopy(release.clone())]).map(StepStart::Begin)
            }
            (CopyStep::Start(None), None) => self
                .try_effects(vec![self.run_copy(seal, |_| true, monitored(MONITOR))])
                .map(StepStart::Begin),
            (CopyStep::StartLoaders, None) => self.start_loaders(operation, seal).map(StepStart::Begin),
            (CopyStep::Start(_) | CopyStep::StartLoaders, Some(_)) => {
                let result =
                    &self.state.deployments(&seal.stack).last().ok_or("the copy was removed")?.result;
                match result.outcome {
                    DeploymentOutcome::InProgress => Ok(StepStart::Wait),
                    DeploymentOutcome::Succeeded => Ok(StepStart::Done(Vec::new())),
                    DeploymentOutcome::Failed => Err(format!("{} ({OFFLINE_ADVICE})", result.reason)),
                    DeploymentOutcome::Superseded => Err(result.reason.clone()),
                }
            }
            (CopyStep::Check(_), None) => Ok(StepStart::Begin(Vec::new())),
            (CopyStep::Check(_) | CopyStep::Finish { .. }, _) => Ok(StepStart::Wait),
        }
    }

    /// Deploys the copy as it is, with only some services running.
    pub(super) fn run_copy(
        &self,
        seal: &Seal,
        runs: impl Fn(&str) -> bool,
        info: DeploymentInfo,
    ) -> VolumeEffect {
        let (stack, services) = (seal.stack.clone(), self.specs_of(&seal.stack));
        let stopped = services.iter().map(|spec| spec.name.clone()).filter(|name| !runs(name)).collect();
        let deploy = DeployStack { stack, services, stopped, info, ..Default::default() };
        VolumeEffect::DeployCopy(Arc::new(deploy))
    }

    /// The restores that are left load dumps. Their replicas start on the nodes whose room was checked.
    fn start_loaders(&self, operation: &Operation, seal: &Seal) -> Result<Vec<VolumeEffect>, String> {
        let (mut effects, mut loaders) = (Vec::new(), Vec::new());
        for step in operation.steps.iter().filter(|step| !step.is_finished()) {
            if let StepWork::Copy(CopyStep::Restore { slot, into, .. }) = &step.work
                && let Some(service) = self.state.service_by_name(into)
            {
                effects.push(change((service.id, *slot), VolumeChange::Release { home: step.node }));
                loaders.push(service);
            }
        }
        let mut needed = self.state.dependencies_of(loaders.iter().copied());
        needed.extend(loaders.iter().map(|one| one.spec.name.as_str()));
        effects.push(self.run_copy(seal, |name| needed.contains(name), monitored(Duration::ZERO)));
        self.try_effects(effects)
    }

    /// The backup of a restore step, and the name in the copy for each of its volumes that the copy has.
    fn restored_by(
        &self,
        operation: &Operation,
        step: &OperationStep,
        seal: &Seal,
    ) -> Option<(BackupSource, Vec<(String, String)>)> {
        let StepWork::Copy(CopyStep::Restore { service, slot, backup, into }) = &step.work else {
            return None;
        };
        let fresh = operation.steps.iter().find(|step| backs_up(step, (*service, *slot)));
        let backup = backup.as_ref().or_else(|| fresh?.backup())?;
        let spec = &self.state.service(*service)?.spec;
        let is_own = seal.own_name(&spec.name) == *into;
        let names = backup.volumes.iter().filter(|name| is_own || anonymous_target(name).is_none());
        let pairs = names.filter_map(|name| Some((name.clone(), seal.volume_for(spec, name)?)));
        Some((backup.clone(), pairs.collect()))
    }

    fn restore_into_copy(
        &self,
        operation: &Operation,
        step: &OperationStep,
        seal: &Seal,
        id: VolumeTaskId,
    ) -> Result<StepStart, String> {
        let gone = || format!("{} or its backup was removed in the meantime", step.target);
        let (mut backup, mut pairs) = self.restored_by(operation, step, seal).ok_or_else(gone)?;
        let (service, slot) = self.receiver(step).ok_or_else(gone)?;
        let is_dump = backup.volumes.is_empty();
        let earlier = operation.steps.iter().filter(|one| one.is_finished() && one.node == step.node);
        let written = earlier.filter_map(|one| self.restored_by(operation, one, seal)).flat_map(|one| one.1);
        let written: BTreeSet<_> = written.map(|(_, target)| target).collect();
        pairs.retain(|(_, target)| !written.contains(target));
        if pairs.is_empty() && !is_dump {
            let reason = "the backups of other replicas have its volumes".to_owned();
            return Ok(StepStart::Skip { reason, effects: Vec::new() });
        }
        let node = if is_dump { self.state.volumes().content_node(service, slot) } else { step.node };
        let node = node
            .ok_or_else(|| format!("the copy of {} is not running, so it cannot load a dump", step.target))?;
        let (saved, volumes): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        // The last guard before an agent replaces data.
        if let Some(foreign) = volumes.iter().find(|name| !has_prefix(name, &seal.stack)) {
            return Err(format!("the volume {foreign} does not belong to the copy"));
        }
        backup.volumes = saved;
        let work = whole_restore((service, slot), Some(backup), volumes, None);
        self.submit(id, VolumeWork::Restore(work), node).map(StepStart::Run)
    }

    fn receiver(&self, step: &OperationStep) -> Option<ReplicaKey> {
        let StepWork::Copy(CopyStep::Restore { slot, into, .. }) = &step.work else { return None };
        Some((self.state.service_by_name(into)?.id, *slot))
    }

    /// Drops a release that is no longer needed, and keeps the log of a failed deployment, which is deleted with the copy.
    pub(in crate::volume_tasks) fn condense_copy(&self, operation: &mut Operation) {
        for step in operation.steps.iter_mut().filter(|step| step.state != OperationState::Waiting) {
            match &mut step.work {
                StepWork::Copy(CopyStep::Start(release)) => *release = None,
                StepWork::Copy(CopyStep::StartLoaders) => {}
                _ => continue,
            }
            if step.state == OperationState::Failed && step.log.is_empty() {
                let latest = self.state.deployments(&step.target).last();
                let failure = latest.and_then(|one| one.result.failures.first());
                step.log = failure.map(|one| tail(&one.log)).unwrap_or_default();
            }
        }
    }

    pub fn due_checks(&self) -> impl Iterator<Item = DueCheck> {
        self.copies().filter(|(operation, _)| operation.canceled.is_none()).filter_map(|(operation, _)| {
            let position = operation.steps.iter().position(|step| step.state == OperationState::Running)?;
            let step = &operation.steps[position];
            let StepWork::Copy(CopyStep::Check(command)) = &step.work else { return None };
            let instances = self.state.instances_of(self.state.service_by_name(&step.target)?.id);
            let instance =
                instances.filter(|one| one.is_live() && one.is_ready()).min_by_key(|one| one.slot)?;
            let (step, instance) = ((operation.id, position), instance.clone());
            Some(DueCheck { step, instance, command: command.clone() })
        })
    }

    /// The error is why the check has failed.
    #[must_use]
    pub fn checked(
        &self,
        check: &DueCheck,
        result: Result<(), String>,
        log: &[String],
    ) -> Option<Transition> {
        let (operation, position) = (self.tasks.operation(check.step.0)?, check.step.1);
        let step = operation.steps.get(position).filter(|step| !step.is_finished())?.clone();
        let step = match result {
            Ok(()) => OperationStep { state: OperationState::Succeeded, ..step },
            Err(reason) => {
                let (message, log) = (shortened(&reason), tail(log));
                OperationStep { state: OperationState::Failed, message, log, ..step }
            }
        };
        Some(self.record(vec![self.store_step(operation, position, step)]))
    }

    /// The last step, once all others have finished.
    pub(in crate::volume_tasks) fn finish_copy_operation(
        &self,
        operation: &Operation,
        keeps_failed: bool,
    ) -> Option<Transition> {
        let (last, position) = (operation.copy_step()?, operation.steps.len() - 1);
        let copy = &last.target;
        if let Some(at) = last.started_at {
            let is_late = at + REMOVED_WITHIN <= self.now;
            let message = match self.state.seal(copy) {
                None => "",
                Some(_) if is_late => "the rest of the copy is deleted when its nodes respond",
                Some(_) => return None,
            };
            return Some(self.end_step(operation, position, OperationState::Succeeded, message));
        }
        let problem = operation.steps.iter().find(|step| step.is_unsuccessful());
        let is_kept = problem
            .map_or(operation.kind == OperationKind::CopyStack(CopyPurpose::Clone), |step| {
                keeps_failed && step.state == OperationState::Failed
            });
        let state = if is_kept { OperationState::Succeeded } else { OperationState::Running };
        let last = OperationStep { state, started_at: Some(self.now), ..last.clone() };
        let mut effects = vec![self.store_step(operation, position, last)];
        effects.extend((!is_kept).then(|| VolumeEffect::RemoveCopy(copy.clone())));
        if operation.kind == OperationKind::CopyStack(CopyPurpose::Drill) {
            effects.push(self.drill_result(operation, copy, problem));
        }
        Some(self.record(effects))
    }

    fn drill_result(
        &self,
        operation: &Operation,
        copy: &str,
        problem: Option<&OperationStep>,
    ) -> VolumeEffect {
        let nodes: Vec<_> = operation.steps.iter().filter_map(|step| step.node).collect();
        // The loss of a node says nothing about the backups.
        let excuse = problem.and_then(|step| match step.state {
            OperationState::Canceled => Some(step.message.clone()),
            _ if self.state.services_of_stack(copy).next().is_none() => Some(format!("{copy} was removed")),
            _ => self.absent_node(&nodes),
        });
        if let Some(reason) = excuse {
            return self.postponement(&operation.target, &reason);
        }
        let has_check =
            operation.steps.iter().any(|step| matches!(step.work, StepWork::Copy(CopyStep::Check(_))));
        let deployed = self.state.deployments(copy).last().and_then(|one| one.finished_at);
        let last = Drill {
            at: self.now,
            outcome: match problem {
                Some(_) => DrillOutcome::Failed,
                None if has_check => DrillOutcome::Checked,
                None => DrillOutcome::Started,
            },
            restore_time: problem.is_none().then(|| deployed.unwrap_or(self.now).since(operation.created_at)),
            backup_at: operation.steps.iter().filter_map(|step| step.backup()?.created_at).min(),
            not_tested: operation.copy_step().map(|step| step.notes.clone()).unwrap_or_default(),
            problem: problem.map(describe).unwrap_or_default(),
            log: problem.map(|step| step.log.clone()).unwrap_or_default(),
        };
        let drills = StackDrills { last: Some(last), postponed: None };
        VolumeEffect::Drilled(operation.target.clone(), Arc::new(drills))
    }
}

fn monitored(period: Duration) -> DeploymentInfo {
    DeploymentInfo { monitor: Some(period), ..DeploymentInfo::default() }
}

fn describe(step: &OperationStep) -> String {
    let action = match step.work {
        StepWork::Copy(CopyStep::Restore { .. }) => "restore",
        StepWork::Copy(CopyStep::Check(_)) => "check",
        _ => "start",
    };
    format!("{action} of {}: {}", step.target, step.message)
}

pub(in crate::volume_tasks) fn tail(lines: &[String]) -> Vec<String> {
    let last = lines.iter().skip(lines.len().saturating_sub(LOG_LINES));
    last.map(|line| line[..line.floor_char_boundary(LOG_LINE_BYTES)].to_owned()).collect()
}
