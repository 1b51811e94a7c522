//! Plans a sealed copy of a stack: a clone, a drill or a rehearsal.
//!
//! Invariant: the seal, the copy's stopped services and the operation are committed together. A seal without services
//! therefore always means that the copy was removed.
//!
//! See `data` for what is restored where, `steps` for the transitions, `upkeep` for what no user requests, and
//! `docs/design/sealed-copies.md` for the rationale.

mod data;
mod steps;
#[cfg(test)]
mod tests;
mod upkeep;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    InstanceId, NodeId, Revision, Timestamp,
    access::{Caller, Role},
    metric::usage::HostUsage,
    random::mix,
    service::ServiceSpec,
};
use skein_master_state::{
    Command, CommandKind,
    authorization::authorize_read,
    command::Actor,
    owners::has_prefix,
    seal::{CopyPurpose, Seal, SealedDeployment},
    storage::{
        copies::CopyStep,
        operations::{Operation, OperationKind, OperationStep, StepWork},
        volume_tasks::{BackupSource, VolumeEffect},
    },
    workloads::deployments::{DeployStack, DeploymentInfo},
};

pub use self::steps::DueCheck;
pub(super) use self::steps::tail;
use super::{OperationKey, Transition, VolumePlanner, catalog::Snapshot};

/// The default lifetime of the copy of a drill or rehearsal, which matters if it is kept after a failure.
const KEPT_FOR: Duration = Duration::from_hours(24);
/// A service without a health check is ready until it exits.
const MONITOR: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct CopyRequest {
    pub key: OperationKey,
    pub purpose: CopyPurpose,
    pub source: String,
    /// Empty = derived from the source and the purpose.
    pub name: String,
    pub at: Option<Timestamp>,
    pub ttl: Option<Duration>,
    /// The source's next deployment, which a rehearsal applies to the copy.
    pub release: Option<DeployStack>,
    pub keeps_failed: bool,
    /// The copy gets only the configs and secrets that this caller may read.
    pub caller: Caller,
}

/// What a plan needs besides the state.
#[derive(Debug, Clone, Default)]
pub struct CopySurvey {
    pub backups: Vec<Snapshot>,
    pub hosts: BTreeMap<NodeId, HostUsage>,
    /// The measured memory of instances.
    pub memory: BTreeMap<InstanceId, u64>,
    /// The nodes that lack the disk space, each with the reason.
    pub full: BTreeMap<NodeId, String>,
}

#[derive(Debug, Clone)]
pub struct CopyPlan {
    pub seal: Arc<Seal>,
    pub operation: Operation,
    /// Creates the services, all stopped.
    pub deploy: Arc<DeployStack>,
    /// The backups that each node receives. The latest one stands in for one that has yet to be taken.
    pub writes: Vec<(NodeId, BackupSource)>,
    /// The data that no backup has.
    pub uncovered: Vec<String>,
}

impl CopyRequest {
    #[must_use]
    pub const fn new(key: OperationKey, purpose: CopyPurpose, source: String) -> Self {
        let (at, ttl, release, keeps_failed) = (None, None, None, false);
        Self {
            key,
            purpose,
            source,
            name: String::new(),
            at,
            ttl,
            release,
            keeps_failed,
            caller: Caller::Root,
        }
    }

    /// A drill tests the backups that would be there after a loss.
    #[must_use]
    pub const fn takes_backup(&self) -> bool {
        self.at.is_none() && !matches!(self.purpose, CopyPurpose::Drill)
    }
}

impl VolumePlanner {
    /// # Errors
    /// Why the copy cannot be made now.
    pub fn plan_copy(&self, request: &CopyRequest, survey: &CopySurvey) -> Result<CopyPlan, String> {
        let specs = self.specs_of(&request.source);
        self.check_copy(request, &specs)?;
        let seal = self.new_seal(request, &specs)?;
        let sealed = |deploy: DeployStack, id_seed| {
            let may_read = |stack: &str| authorize_read(&request.caller, "copy", stack).is_ok();
            self.state.sealed_deployment(&seal, &DeployStack { id_seed, ..deploy }, may_read)
        };
        let (stack, seed) = (request.source.clone(), request.key.id.get());
        let current = DeployStack { stack, services: specs.clone(), ..DeployStack::default() };
        let SealedDeployment { mut deploy, omitted } = sealed(current, seed);
        if deploy.services.is_empty() {
            let reasons = list(&omitted).join("; ");
            return Err(format!("a copy omits every service of {}: {reasons}", request.source));
        }
        let release = request.release.as_ref().map(|release| self.whole_release(release, &specs));
        let checked = release.as_ref().map_or(specs, |release| release.services.clone());
        let (release, omitted) = match release.map(|release| sealed(release, mix(seed))) {
            Some(SealedDeployment { deploy, omitted }) => (Some(Arc::new(deploy)), omitted),
            None => (None, omitted),
        };
        let data = self.plan_data(request, survey, &seal, &deploy)?;
        let mut steps = data.steps;
        let checks = checks(&seal, &checked, release.as_deref().unwrap_or(&deploy));
        deploy.stopped = deploy.services.iter().map(|spec| spec.name.clone()).collect();
        steps.push(step(&seal.stack, CopyStep::Start(release)));
        steps.extend(checks);
        let finish = step(&seal.stack, CopyStep::Finish { keeps_failed: request.keeps_failed });
        let empty = data.uncovered.iter().filter(|_| request.purpose == CopyPurpose::Drill).cloned();
        steps.push(OperationStep { notes: list(&omitted).into_iter().chain(empty).collect(), ..finish });
        let first = steps.iter().take_while(|step| !matches!(step.work, StepWork::Copy(_))).count();
        let last = steps.len() - 1;
        for (position, step) in steps.iter_mut().enumerate().skip(first) {
            // A cancellation ends the waiting steps before the running one.
            let from = if position == first || position == last { 0 } else { position - 1 };
            step.after = (from..position).collect();
        }
        let kind = OperationKind::CopyStack(request.purpose);
        let mut operation = self.new_operation(request.key, kind, request.source.clone(), steps);
        if let Caller::User(user) = &request.caller {
            operation.deployer = Some(user.name.clone()).filter(|_| !request.caller.is(Role::Operator));
        }
        let (seal, deploy) = (Arc::new(seal), Arc::new(deploy));
        let plan = CopyPlan { seal, operation, deploy, writes: data.writes, uncovered: data.uncovered };
        self.try_effects(self.start_copy(&plan).update.effects)?;
        Ok(plan)
    }

    /// Whether a release has nothing to be tried on. A stack that was taken down still has its data.
    #[must_use]
    pub fn is_new_stack(&self, stack: &str) -> bool {
        self.state.services_of_stack(stack).next().is_none()
            && self.state.volumes().all_data().all(|(owner, _)| !has_prefix(owner, stack))
    }

    #[must_use]
    pub fn start_copy(&self, plan: &CopyPlan) -> Transition {
        let mut next = self.start_operation(plan.operation.clone());
        let (seal, deploy) = (plan.seal.clone(), plan.deploy.clone());
        next.update.effects.extend([VolumeEffect::Seal(seal), VolumeEffect::DeployCopy(deploy)]);
        next
    }

    fn check_copy(&self, request: &CopyRequest, specs: &[Arc<ServiceSpec>]) -> Result<(), String> {
        if specs.is_empty() {
            return Err(format!("stack {} has no services: see skein stack ls", request.source));
        }
        if self.state.recovery().is_some() {
            return Err("nothing starts during a recovery: run skein recovery finish first".to_owned());
        }
        let drill = OperationKind::CopyStack(CopyPurpose::Drill);
        match self.tasks.active_operations().find(|one| one.kind == drill) {
            Some(Operation { id, .. }) if request.purpose == CopyPurpose::Drill => Err(format!(
                "another drill is running, and only one runs at a time: wait, or run skein operation cancel {id}"
            )),
            _ => Ok(()),
        }
    }

    /// Default names repeat, because the state remembers the owner of every name.
    fn new_seal(&self, request: &CopyRequest, specs: &[Arc<ServiceSpec>]) -> Result<Seal, String> {
        let CopyRequest { source, purpose, .. } = request;
        let ttl = request.ttl.or((*purpose != CopyPurpose::Clone).then_some(KEPT_FOR));
        let named = |name: &str| {
            let is_taken = self.state.seal(name).is_some() || self.copies().any(|(_, copy)| copy == name);
            if is_taken {
                return Err(format!(
                    "the copy {name} exists, or its volumes are still being deleted: choose another name, or run \
                     skein stack rm {name}"
                ));
            }
            let seal = Seal::new(name, source, *purpose, ttl.map(|ttl| self.now + ttl), specs);
            self.state.check_new_copy(&seal).map_err(|refused| refused.to_string())?;
            Ok(Seal { created_at: self.now, ..seal })
        };
        if !request.name.is_empty() {
            return named(&request.name);
        }
        let name = format!("{source}-{}", purpose.name());
        named(&name)
            .or_else(|first| (2..10).find_map(|number| named(&format!("{name}{number}")).ok()).ok_or(first))
    }

    fn specs_of(&self, stack: &str) -> Vec<Arc<ServiceSpec>> {
        self.state.services_of_stack(stack).map(|one| self.state.declared_spec(one, one.generation)).collect()
    }

    /// The services that a release leaves alone must start in the copy too.
    fn whole_release(&self, release: &DeployStack, current: &[Arc<ServiceSpec>]) -> DeployStack {
        let pruned = self.state.pruned_by(release).into_iter().map(|one| &one.spec);
        let settled: BTreeSet<_> = pruned.chain(&release.services).map(|spec| &spec.name).collect();
        let others = current.iter().filter(|spec| !settled.contains(&spec.name));
        DeployStack {
            services: release.services.iter().chain(others).cloned().collect(),
            prune: true,
            changes_modes: true,
            unchanged_since: None,
            info: DeploymentInfo {
                monitor: release.info.monitor.max(Some(MONITOR)),
                ..DeploymentInfo::default()
            },
            ..release.clone()
        }
    }

    /// The active operations that make a copy, each with its name.
    fn copies(&self) -> impl Iterator<Item = (&Operation, &str)> {
        self.tasks.active_operations().filter_map(|one| Some((one, one.copy_step()?.target.as_str())))
    }

    /// A rejected transition would be proposed again and again, and block all others.
    pub(super) fn try_effects(&self, effects: Vec<VolumeEffect>) -> Result<Vec<VolumeEffect>, String> {
        let kind = CommandKind::VolumeTask(self.record(effects.clone()).update);
        let command = Command { at: self.now, ..Command::by(Actor::Controller("volumes".to_owned()), kind) };
        let revision = Revision(self.state.revision().0 + 1);
        let outcome = Arc::unwrap_or_clone(self.state.clone()).apply(revision, &command).outcome;
        outcome.map(|_| effects).map_err(|refused| format!("the deployment is rejected: {refused}"))
    }
}

fn step(target: &str, work: CopyStep) -> OperationStep {
    OperationStep::new(target.to_owned(), StepWork::Copy(work))
}

fn list(omitted: &BTreeMap<String, String>) -> Vec<String> {
    omitted.iter().map(|(name, reason)| format!("{name}: {reason}")).collect()
}

/// A step for each of the source's services that has a check, and runs in the copy.
fn checks(seal: &Seal, specs: &[Arc<ServiceSpec>], copy: &DeployStack) -> Vec<OperationStep> {
    let check = |spec: &Arc<ServiceSpec>| {
        let (command, name) = (&spec.backup.as_ref()?.check, seal.own_name(&spec.name));
        let runs = copy.services.iter().any(|own| own.name == name && own.replicas() != Some(0));
        (runs && !command.is_empty() && !copy.stopped.contains(&name))
            .then(|| step(&name, CopyStep::Check(command.clone())))
    };
    specs.iter().filter_map(check).collect()
}
