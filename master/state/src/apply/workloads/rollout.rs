//! Applies rollouts: their start, user commands, and the planner's verdicts.
//!
//! Invariant: a rollout belongs to one generation of its service. A rollback creates a new generation with an earlier
//! spec and the current replica count, so generations only increase.

use std::sync::Arc;

use skein_common::{
    ConfigId, Revision, ServiceId,
    cause::recorded::PAUSED_BY_USER,
    cluster::NetworkMode,
    event::{
        EventReason,
        EventSeverity::{self, Info, Warning},
    },
    service::{
        Generation, RouteAuth, ServiceSpec, lost_access_rules,
        rollout::{Rollout, RolloutControl, RolloutPhase},
    },
};

use super::{
    early_success,
    generation::{self, SpecOrigin},
    job_updates,
    service::{changeable, check_no_run, check_republished, job_run, retry_failed_step},
};
use crate::{
    apply::{ApplyCommandResult, ApplyContext, precondition},
    command::{CommandOutcome, Precondition, Rejection, RolloutStep, RolloutVerdict},
    replay_rules::ReplayRule,
    state::{ClusterState, Service, completions::is_same_work},
    workloads::command_runs::PendingSteps,
};

pub(in crate::apply) fn control(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    expected: Option<Revision>,
    control: RolloutControl,
) -> ApplyCommandResult {
    let service = changeable(step.state, id, expected)?;
    check_no_run(step.state, &service)?;
    let name = &service.spec.name;
    if let RolloutControl::Undo { to: requested } | RolloutControl::Revert { to: requested } = control {
        let to = requested.or_else(|| step.state.service_rollback_target(&service)).ok_or_else(|| {
            precondition(
                Precondition::NoEarlierGeneration,
                match service.failed.last() {
                    Some(last) => format!("all earlier generations of service {name} have failed: to run one anyway, add --to {last}"),
                    None => format!("service {name} has no earlier generation to roll back to"),
                },
            )
        })?;
        if requested.is_none() {
            check_single_change(step.state, &service, to)?;
        }
        return roll_back_to(step, &service, to, None, matches!(control, RolloutControl::Revert { .. }));
    }
    let Some(rollout) = service.rollout.clone().filter(Rollout::is_in_progress) else {
        return Precondition::NoRollout.reject(format!("service {name} has no rollout in progress"));
    };
    let (at, since) = (step.state.time, step.state.revision);
    let (rollout, reason, what) = match control {
        RolloutControl::Pause => {
            let reason = PAUSED_BY_USER.to_owned();
            (Rollout { phase: RolloutPhase::Paused, reason, ..rollout }, EventReason::RolloutPaused, "paused")
        }
        RolloutControl::Resume => {
            retry_failed_step(step, &service);
            let (phase, reason) = (RolloutPhase::Running, String::new());
            let running = Rollout { phase, reason, since, unfinished_since: None, traffic: None, ..rollout };
            (running, EventReason::RolloutResumed, "resumed")
        }
        RolloutControl::Promote => {
            let phase = RolloutPhase::Running;
            let reason = String::new();
            let promoted = Rollout {
                phase,
                promoted: true,
                reason,
                since,
                unfinished_since: None,
                traffic: None,
                ..rollout
            };
            (promoted, EventReason::RolloutPromoted, "promoted")
        }
        RolloutControl::Undo { .. } | RolloutControl::Revert { .. } => {
            return Ok(CommandOutcome::Service(id));
        }
    };
    let message = format!("rollout of {name} to generation {} {what}", rollout.generation);
    let rollout = Some(Rollout { changed_at: at, ..rollout });
    let service = Service { rollout, updated_at: at, ..service };
    step.put_service(service.clone());
    step.service_event(Info, reason, &service, message);
    Ok(CommandOutcome::Service(id))
}

/// A user who wants to undo a change in place must not also lose the working release before it.
fn check_single_change(state: &ClusterState, service: &Service, to: Generation) -> Result<(), Rejection> {
    let mut undone = service.origins.iter().filter(|one| one.generation > to);
    let amended = undone.find(|one| one.amended && !service.failed.contains(&one.generation));
    let is_working = service.rolls_out_from().is_none() && !service.has_failed(state);
    let Some(amended) = amended.filter(|_| is_working) else { return Ok(()) };
    let undo = match service.spec.stack() {
        "" => "update the service".to_owned(),
        stack => format!("run skein stack rollback {stack}"),
    };
    Precondition::NoEarlierGeneration.reject(format!(
        "service {} was changed in place after generation {} was deployed: to undo only that change, {undo}; to undo \
         both, add --to {to}",
        service.spec.name, amended.generation
    ))
}

/// `failure`: the reason for an automatic rollback; `None` = a user requested it.
fn roll_back_to(
    step: &mut ApplyContext<'_>,
    service: &Service,
    to: Generation,
    failure: Option<&str>,
    keeps_access_rules: bool,
) -> ApplyCommandResult {
    let name = &service.spec.name;
    let kept = kept_spec(step.state, service, to)?;
    if let Some((frontend, _)) = step.state.handovers_to(service.id).next() {
        let stack = service.spec.stack();
        return Precondition::InUse.reject(format!(
            "service {name} is taking over {frontend}, which a rollback of this service alone would remove: run skein stack rollback {stack}"
        ));
    }
    // The number of replicas is not part of the rollback.
    let mut spec = ServiceSpec { mode: service.spec.mode, ..ServiceSpec::clone(&kept) };
    // Only during the switch can a single service return to host ports.
    if step.state.network_mode() != NetworkMode::Shared {
        spec.networking.routed = step.state.routes_new_specs();
    }
    if step.state.follows(ReplayRule::SelectiveRollbacks) {
        if let Some((schedule, current)) = spec.schedule.as_mut().zip(service.spec.schedule.as_ref()) {
            schedule.suspend = current.suspend;
        }
        // The rotation itself may be what has failed, or what the user undoes.
        if failure.is_none() && !is_same_work(&spec, &service.spec) {
            keep_rotated_secrets(step.state, &mut spec);
        }
        if failure.is_some() {
            keep_certificates(&service.spec, &mut spec);
        }
    }
    let notes = if keeps_access_rules {
        spec.keep_access_rules(&service.spec).iter().map(|rule| format!("it keeps {rule}")).collect()
    } else {
        lost_access_rules(&service.spec.routes, &spec.routes)
    };
    let (spec, conflict) = super::project_homes::complete(step.state, &Arc::new(spec), true);
    // After a failure, the earlier image and settings are the best that is left.
    conflict.filter(|_| failure.is_none()).map_or(Ok(()), Err)?;
    check_republished(step, service, &spec)?;
    let mut back =
        generation::with_schedule(service, generation::begin(step, service, spec, true), step.state.time);
    // An old migration can damage a newer schema. A run that has failed must not pass for completed, though.
    if step.state.follows(ReplayRule::JobContinuity) && !back.failed.contains(&to) {
        back.job = back.job.map(|run| job_run(run.generation, run.started_at, SpecOrigin::Rollback));
    }
    if let Some(rollout) = &mut back.rollout {
        rollout.rolled_back_because = failure.map(str::to_owned);
        let cause = service.rollout.as_ref().filter(|_| failure.is_some()).and_then(Rollout::failed_traffic);
        rollout.traffic = cause.copied().map(Box::new);
    }
    let reason = failure.unwrap_or("requested by a user");
    let mut message =
        format!("service {name} is rolling back from generation {} to {to}: {reason}", service.generation);
    if step.state.follows(ReplayRule::RollbackPrerequisites) {
        message = [vec![message], notes].concat().join("; ");
        repeat_steps(&mut back, to);
        block_dependents(step, service);
    }
    step.put_service(back.clone());
    step.service_event(Warning, EventReason::RolloutRolledBack, &back, message);
    job_updates::update_waiting_runs(step, &back);
    Ok(CommandOutcome::Service(service.id))
}

fn kept_spec(state: &ClusterState, service: &Service, to: Generation) -> Result<Arc<ServiceSpec>, Rejection> {
    state.spec(service.id, to).filter(|_| service.kept.contains(&to)).cloned().ok_or_else(|| {
        let known: Vec<_> = service.kept.iter().map(ToString::to_string).collect();
        precondition(
            Precondition::NoEarlierGeneration,
            format!(
                "generation {to} of service {} is not kept; kept are: {}",
                service.spec.name,
                if known.is_empty() { "none".to_owned() } else { known.join(", ") }
            ),
        )
    })
}

/// A route's certificate cannot make a rollout fail, and the earlier one may have expired.
fn keep_certificates(current: &ServiceSpec, spec: &mut ServiceSpec) {
    for route in &mut spec.routes {
        let key = route.key();
        let in_use = current.routes.iter().find(|one| one.key() == key).and_then(|one| one.tls.as_ref());
        if let Some((tls, in_use)) = route.tls.as_mut().zip(in_use)
            && tls.acme.is_none()
            && in_use.acme.is_none()
        {
            tls.certificate.clone_from(&in_use.certificate);
            tls.key.clone_from(&in_use.key);
        }
    }
}

/// Replaces the secrets that a user has set since the spec was accepted, because their old content may be revoked.
fn keep_rotated_secrets(state: &ClusterState, spec: &mut ServiceSpec) {
    let renew = |name: &str, id: &mut Option<ConfigId>| {
        let versions = state.access.secrets.get(name).into_iter().flat_map(|one| &one.versions);
        let later =
            versions.skip_while(|version| Some(version.id) != *id).filter(|version| !version.deployed);
        *id = later.last().map(|version| version.id).or(*id);
    };
    for mount in &mut spec.container.configs {
        renew(&mount.config, &mut mount.id);
    }
    for route in &mut spec.routes {
        if let Some(RouteAuth::Basic(users)) = &mut route.rules.auth {
            renew(&users.config, &mut users.id);
        }
        for part in route.tls.iter_mut().flat_map(|tls| tls.key.iter_mut().chain([&mut tls.certificate])) {
            renew(&part.config, &mut part.id);
        }
    }
}

/// A generation that has failed may never have passed its `pre_start` steps, so it does not start without them.
fn repeat_steps(back: &mut Service, to: Generation) {
    if back.failed.contains(&to) && !back.spec.pre_start.is_empty() {
        let fallback = back.rolls_out_from().filter(|from| !back.failed.contains(from));
        back.await_steps(PendingSteps { next: 0, fallback });
    }
}

/// Keeps the services that wait for the abandoned generation from starting with the earlier one.
fn block_dependents(step: &mut ApplyContext<'_>, abandoned: &Service) {
    let is_interrupted = step.state.follows(ReplayRule::DependencyFallback) && abandoned.runs_now();
    if !is_interrupted && !abandoned.has_failed(step.state) {
        return;
    }
    let waiting = step.state.waiting_for(&abandoned.spec.name).filter_map(|id| step.state.service(id));
    for dependent in waiting.filter(|one| one.owner.is_none() && !one.deleting).cloned().collect::<Vec<_>>() {
        step.put_service(Service {
            blocked_by: Some(abandoned.spec.name.clone()),
            ..Service::clone(&dependent)
        });
    }
}

/// Applies the planner's conclusion. It is skipped when it is about an earlier generation, or when a user has paused
/// the rollout since the plan was computed.
pub(in crate::apply) fn conclude(step: &mut ApplyContext<'_>, conclusion: &RolloutStep) {
    let Some(service) = step.state.service(conclusion.service).cloned() else { return };
    let Some(rollout) = service.rollout.clone() else { return };
    let stale = service.generation != conclusion.generation || service.deleting || !rollout.is_in_progress();
    // Version 0.2 applied such a conclusion, and its log must replay to the same state.
    let overruled =
        rollout.phase == RolloutPhase::Paused && step.state.follows(ReplayRule::RolloutPausePrecedence);
    // The plan is older than the verdict of the traffic.
    let is_outdated = conclusion.verdict == RolloutVerdict::Complete
        && rollout.failed_traffic().is_some()
        && rollout.reason.is_empty()
        && !service.is_stopped();
    if stale || overruled || is_outdated {
        return;
    }
    if matches!(conclusion.verdict, RolloutVerdict::Pause | RolloutVerdict::RollBack | RolloutVerdict::Revert)
    {
        early_success::withdraw(step, &service, &conclusion.reason);
    }
    let refused = match conclusion.verdict {
        RolloutVerdict::RollBack | RolloutVerdict::Revert => {
            let keeps_access_rules = conclusion.verdict == RolloutVerdict::Revert;
            match roll_back_to(step, &service, rollout.from, Some(&conclusion.reason), keeps_access_rules) {
                Ok(_) => return,
                Err(refusal) => Some(refusal),
            }
        }
        _ => None,
    };
    let (severity, event, rollout) = decide(conclusion, rollout, refused.as_ref());
    let what = match (&rollout.phase, rollout.promoted) {
        (RolloutPhase::Running, true) => "is promoted".to_owned(),
        (RolloutPhase::Running, false) => "continues".to_owned(),
        (phase, _) => format!("is {phase}"),
    };
    let because = if rollout.reason.is_empty() { String::new() } else { format!(": {}", rollout.reason) };
    let message =
        format!("rollout of {} to generation {} {what}{because}", service.spec.name, rollout.generation);
    let rollout = Some(Rollout { changed_at: step.state.time, ..rollout });
    let service = Service { rollout, ..Service::clone(&service) };
    step.put_service(service.clone());
    step.service_event(severity, event, &service, message);
}

fn decide(
    conclusion: &RolloutStep,
    rollout: Rollout,
    refused: Option<&Rejection>,
) -> (EventSeverity, EventReason, Rollout) {
    let reason = conclusion.reason.clone();
    let (severity, event, phase) = match conclusion.verdict {
        RolloutVerdict::CanariesReady => {
            (Info, EventReason::RolloutAwaitsPromotion, RolloutPhase::AwaitingPromotion)
        }
        RolloutVerdict::Promote => {
            let promoted = Rollout { phase: RolloutPhase::Running, promoted: true, ..rollout };
            return (Info, EventReason::RolloutPromoted, promoted);
        }
        RolloutVerdict::Complete => (Info, EventReason::RolloutCompleted, RolloutPhase::Completed),
        RolloutVerdict::Pause => (Warning, EventReason::RolloutPaused, RolloutPhase::Paused),
        RolloutVerdict::Continue => (Warning, EventReason::RolloutFailing, RolloutPhase::Running),
        RolloutVerdict::RollBack | RolloutVerdict::Revert => {
            let reason =
                refused.map_or(reason.clone(), |refusal| format!("{reason}; cannot go back: {refusal}"));
            let paused = Rollout { phase: RolloutPhase::Paused, reason, ..rollout };
            return (Warning, EventReason::RolloutPaused, paused);
        }
    };
    (severity, event, Rollout { phase, reason, ..rollout })
}
