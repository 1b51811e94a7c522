//! Decides the outcome of deployments.
//!
//! A deployment succeeds when each of its services runs as specified and has stayed ready, and the services that it
//! pruned are gone. It fails when one service has failed and the others have finished, or with the first failure if the
//! masters are to roll it back and that interrupts no job.
//!
//! Invariant: only the count of exits is kept in the leader's memory. A new leader counts from zero, which can delay a
//! failure but never causes one.

mod crash_loops;
mod progress;
pub mod restarts;
pub mod rollback;

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{InstanceId, Revision, Timestamp};
use skein_master_state::{
    ClusterState,
    state::{Service, completions::may_be_one_shot},
    workloads::deployments::{
        DeployStack, Deployment, DeploymentOutcome, DeploymentResult, DeploymentVerdict, ServiceChange,
        ServiceFailure, definition,
    },
};

use self::crash_loops::{ExitCounts, fail_crash_loops};
pub use self::progress::{ProgressState, ServiceProgress, is_stranded, progress};
use crate::monitored::MonitoredInstance;

/// Number of failures that a result lists.
const MAX_FAILURES: usize = 10;

/// A verdict whose failures do not have their logs yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DraftVerdict {
    pub verdict: DeploymentVerdict,
    /// For each failure, the instance whose output explains it.
    pub failed_instances: Vec<Option<InstanceId>>,
    /// A success holds only once the nodes of these instances have confirmed them.
    pub monitored: Vec<MonitoredInstance>,
}

#[derive(Debug, Default)]
pub struct DeploymentJudge {
    /// By the revision of the deployment.
    exits: BTreeMap<Revision, ExitCounts>,
}

impl DeploymentJudge {
    /// Returns the verdicts that are due. A rollback derives the IDs of new services from `id_seed`.
    pub fn pass(&mut self, state: &ClusterState, now: Timestamp, id_seed: u64) -> Vec<DraftVerdict> {
        let mut known = std::mem::take(&mut self.exits);
        let judge = |deployment: &Arc<Deployment>| {
            let mut services: Vec<_> = progress(state, deployment, now).collect();
            let mut exits = known.remove(&deployment.revision).unwrap_or_default();
            fail_crash_loops(state, deployment, &mut services, &mut exits);
            self.exits.insert(deployment.revision, exits);
            verdict(state, deployment, &services, now, id_seed ^ deployment.revision.0)
        };
        state.open_deployments().filter(|_| state.recovery().is_none()).filter_map(judge).collect()
    }
}

/// The services that made a deployment fail. A withdrawn success stores its service only in the reason.
#[must_use]
pub fn failures(result: &DeploymentResult) -> Vec<ServiceFailure> {
    let is_withdrawn = result.outcome == DeploymentOutcome::Failed && result.failures.is_empty();
    let Some((service, message)) = result.reason.split_once(": ").filter(|_| is_withdrawn) else {
        return result.failures.clone();
    };
    vec![ServiceFailure {
        service: service.to_owned(),
        cause: "InstancesFailed".to_owned(),
        message: message.to_owned(),
        ..ServiceFailure::default()
    }]
}

fn verdict(
    state: &ClusterState,
    deployment: &Deployment,
    services: &[ServiceProgress],
    now: Timestamp,
    id_seed: u64,
) -> Option<DraftVerdict> {
    use ProgressState::{Converging, Done, Failed, RollingBack, Superseded};
    let with =
        |states: &'static [ProgressState]| services.iter().filter(move |one| states.contains(&one.state));
    let mut draft = DraftVerdict {
        verdict: DeploymentVerdict {
            stack: deployment.stack.clone(),
            revision: deployment.revision,
            result: DeploymentResult::default(),
            rollback: None,
        },
        failed_instances: Vec::new(),
        monitored: Vec::new(),
    };
    let DeploymentVerdict { result, rollback, .. } = &mut draft.verdict;
    if services.iter().all(|one| one.state == Done) {
        result.outcome = DeploymentOutcome::Succeeded;
        draft.monitored = progress::monitored(state, deployment);
        return Some(draft);
    }
    if !deployment.is_in_progress() {
        return None;
    }
    if let Some(changed) = with(&[Superseded]).next() {
        (result.outcome, result.reason) = (DeploymentOutcome::Superseded, changed.message.clone());
        return Some(draft);
    }
    let mut failed: Vec<_> = with(&[Failed, RollingBack]).collect();
    // The cause comes before the services that only depend on it.
    failed.sort_by_key(|one| one.cause == "DependencyFailed");
    let first = failed.first()?;
    (result.outcome, result.reason) =
        (DeploymentOutcome::Failed, format!("{}: {}", first.name, first.message));
    match deployment.info.rollback_on_failure.then(|| automatic_rollback(state, deployment, id_seed)) {
        Some(Ok(command)) if let Some(job) = interrupted_job(state, &command) => {
            // The job may be waiting for the service that has failed.
            let deadline = state.service(first.id).map(|one| one.spec.update.progress_deadline);
            if deadline.is_some_and(|limit| limit.is_zero() || now.since(deployment.created_at) < limit) {
                return None;
            }
            result.reason = format!(
                "{}; not rolled back, because {job} is still running: to stop it, run skein stack rollback {}",
                result.reason, deployment.stack
            );
        }
        Some(Ok(command)) => *rollback = Some(command),
        _ if with(&[Converging, RollingBack]).next().is_some() => return None,
        Some(Err(why)) => result.reason = format!("{}; not rolled back, because {why}", result.reason),
        None => {}
    }
    for one in failed.into_iter().take(MAX_FAILURES) {
        let instance = progress::failed_instance(state, deployment, one.id);
        result.failures.push(ServiceFailure {
            service: one.name.clone(),
            cause: one.cause.to_owned(),
            message: one.message.clone(),
            log_source: instance.map(|instance| state.instance_name(instance)).unwrap_or_default(),
            log: Vec::new(),
        });
        draft.failed_instances.push(instance.map(|instance| instance.id));
    }
    Some(draft)
}

/// The rollback of a failed deployment, unless it would also undo the change of another user.
fn automatic_rollback(
    state: &ClusterState,
    deployment: &Deployment,
    id_seed: u64,
) -> Result<DeployStack, String> {
    if !state.is_latest(deployment) {
        return Err("a later deployment exists".to_owned());
    }
    let declared =
        |id| deployment.services.iter().any(|one| one.id == id && one.change != ServiceChange::Omitted);
    let mut services = state.services_of_stack(&deployment.stack);
    if let Some(other) = services.find(|one| one.user_revision > deployment.revision && !declared(one.id)) {
        return Err(format!("a user has changed {} in the meantime", other.spec.name));
    }
    let mut command =
        rollback::after_failure(state, deployment, id_seed).map_err(|_| "no deployment has succeeded yet")?;
    command.info.message = format!("deployment {} failed", deployment.number);
    command.info.monitor = deployment.info.monitor;
    Ok(command)
}

/// A job, a one-shot service or a `pre_start` step that the rollback would stop halfway, such as a migration without a transaction.
fn interrupted_job(state: &ClusterState, rollback: &DeployStack) -> Option<String> {
    let replaced = rollback.services.iter().filter_map(|spec| {
        let service = state.service_by_name(&spec.name)?;
        (!definition(&service.spec).can_reuse_instances(&definition(spec))).then_some(service)
    });
    let ended = replaced.chain(state.pruned_by(rollback));
    let runs = ended.flat_map(|service| state.step_run(service).into_iter().chain([service]));
    let is_placed = |id| state.instances_of(id).any(|one| one.is_live() && one.node.is_some());
    // Only the completion of its earlier version tells a one-shot service from a server.
    let is_busy_one_shot = |service: &Service| {
        let mut live = state.instances_of(service.id).filter(|one| one.is_live() && one.node.is_some());
        let earlier = || rollback.services.iter().filter(|spec| spec.name == service.spec.name);
        may_be_one_shot(&service.spec)
            && live.any(|one| crash_loops::exits(one) == 0)
            && earlier().any(|spec| state.had_completed(spec))
    };
    let mut busy = runs.filter(|run| (run.runs_now() && is_placed(run.id)) || is_busy_one_shot(run));
    busy.next().map(|run| run.spec.name.clone())
}

#[cfg(test)]
mod tests;
