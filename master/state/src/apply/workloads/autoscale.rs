//! Applies autoscaler decisions, and determines who controls the replica count.
//!
//! Invariant: a decision applies only to the version of the service that it was made for, so late and duplicate
//! decisions are skipped. While a policy is active, the replica count in a user's spec is only the initial value. After
//! the policy is removed, the count stays unchanged until a spec specifies a different count than before, unless it is
//! zero.
//!
//! See `master/autoscaler` for how decisions are made.

use std::sync::Arc;

use skein_common::{
    ServiceId,
    event::{EventReason, EventSeverity},
    service::{AutoscalePolicy, ServiceMode, ServiceSpec},
};

use crate::{
    apply::{ApplyCommandResult, ApplyContext},
    command::{AutoscaleStep, CommandOutcome, DemandBucket, Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{AutoscaleState, DemandHistory, ManualFloor, Service},
};

type StoredAutoscaleSpec = (Arc<ServiceSpec>, Option<Arc<AutoscaleState>>);

/// The spec of a new service as it is stored.
pub(in crate::apply) fn first(spec: &Arc<ServiceSpec>) -> StoredAutoscaleSpec {
    let (Some(policy), Some(given)) = (&spec.autoscale, spec.replicas()) else { return (spec.clone(), None) };
    let mut state = AutoscaleState::given(given);
    state.asleep = given == 0 && policy.min == 0 && spec.has_active_policy();
    (with_replicas(spec, initial_replicas(spec, policy, given)), Some(Arc::new(state)))
}

/// The stored form of an updated spec. It keeps the current replica count unless the user controls it.
pub(in crate::apply) fn updated_spec(
    step: &ApplyContext<'_>,
    service: &Service,
    spec: &Arc<ServiceSpec>,
) -> StoredAutoscaleSpec {
    let (Some(given), Some(present)) = (spec.replicas(), service.spec.replicas()) else {
        return (spec.clone(), None);
    };
    if spec.autoscale.is_none() && service.autoscale.is_none() {
        return (spec.clone(), None);
    }
    let known = service.autoscale.as_deref();
    let said_before = known.map_or(present, |state| state.given);
    let decided =
        service.spec.has_active_policy() && spec.has_active_policy() && !service.is_autoscaling_suspended();
    let would_never_wake =
        present == 0 && !spec.has_active_policy() && step.state.follows(ReplayRule::WakeWithoutPolicy);
    let stays = decided || (given == said_before && !service.is_autoscaling_suspended() && !would_never_wake);
    let number = match &spec.autoscale {
        // This also applies when the policy was removed or disabled: the count that it set is kept.
        _ if stays => present,
        Some(policy) => initial_replicas(spec, policy, given),
        None => given,
    };
    if spec.autoscale.is_none() && number == given {
        return (spec.clone(), None);
    }
    let mut state = AutoscaleState { given, stopped: false, ..known.cloned().unwrap_or_default() };
    state.asleep &= number == 0;
    if !spec.has_active_policy() {
        (state.floor, state.burst, state.foreseen) = (None, None, None);
    }
    state.step(step.state.time, present, number);
    (with_replicas(spec, number), Some(Arc::new(state)))
}

/// Starts one instance of a service that sleeps at zero, because a rollout without instances cannot fail.
pub(in crate::apply) fn wake_for_rollout(step: &ApplyContext<'_>, service: Service) -> Service {
    let sleeps =
        service.spec.replicas() == Some(0) && service.is_autoscaled() && !service.is_autoscaling_suspended();
    if !sleeps || !service.is_trying_new_version() || !step.state.follows(ReplayRule::WakeForRollout) {
        return service;
    }
    let mut state =
        AutoscaleState { asleep: false, ..service.autoscale.as_deref().cloned().unwrap_or_default() };
    state.step(step.state.time, 0, 1);
    Service { spec: with_replicas(&service.spec, 1), autoscale: Some(Arc::new(state)), ..service }
}

/// The initial count, clamped to the policy's bounds. Zero stays zero.
fn initial_replicas(spec: &ServiceSpec, policy: &AutoscalePolicy, given: u32) -> u32 {
    if given == 0 || !spec.has_active_policy() {
        given
    } else {
        given.clamp(policy.min.max(1), policy.max.max(policy.min))
    }
}

fn with_replicas(spec: &Arc<ServiceSpec>, replicas: u32) -> Arc<ServiceSpec> {
    if spec.replicas() == Some(replicas) {
        return spec.clone();
    }
    Arc::new(ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..ServiceSpec::clone(spec) })
}

/// Scales the service at a user's request. A count outside the bounds of an active policy is rejected. A count within
/// the bounds acts as a minimum for one scale-down window. 0 stops the service until a user scales it again, even if
/// the policy allows scaling to zero.
pub(in crate::apply) fn scale_manually(
    step: &ApplyContext<'_>,
    service: &Service,
    replicas: u32,
    stops: bool,
) -> Result<Option<Arc<AutoscaleState>>, Rejection> {
    let Some(policy) = service.spec.autoscale.as_deref().filter(|_| service.spec.has_active_policy()) else {
        // When the policy was removed, the user's number replaces the state that it left behind.
        let kept = service.autoscale.clone().filter(|_| service.spec.autoscale.is_some());
        return Ok(kept);
    };
    if replicas != 0 && !(policy.min..=policy.max).contains(&replicas) {
        return Precondition::OutOfBounds.reject(format!(
            "cannot scale to {replicas}, outside the autoscaling range of {} to {} for service {}: change the \
                 policy's min or max, or set its mode to off, then apply; to stop the service, scale it to 0",
            policy.min, policy.max, service.spec.name
        ));
    }
    let at = step.state.time;
    let before = service.spec.replicas().unwrap_or_default();
    let mut state = service.autoscale.as_deref().cloned().unwrap_or_else(|| AutoscaleState::given(before));
    state.stopped = stops && replicas == 0;
    state.asleep = replicas == 0 && policy.min == 0 && !state.stopped;
    state.floor = (replicas > 0).then(|| ManualFloor { replicas, until: at + policy.down.window });
    state.step(at, before, replicas);
    Ok(Some(Arc::new(state)))
}

/// Applies the decisions of one pass over all services.
pub(in crate::apply) fn conclude(
    step: &mut ApplyContext<'_>,
    decisions: &[AutoscaleStep],
) -> ApplyCommandResult {
    decisions.iter().for_each(|decision| apply_decision(step, decision));
    Ok(CommandOutcome::Done)
}

fn apply_decision(step: &mut ApplyContext<'_>, decision: &AutoscaleStep) {
    let Some(service) = step.state.service(decision.service).cloned() else { return };
    let record = &decision.record;
    let stale = service.modified_revision != decision.drawn_from
        || service.spec.replicas() != Some(record.from)
        || !service.is_autoscaled();
    let most = service.spec.autoscale.as_deref().map_or(0, |policy| policy.max);
    if stale || record.replicas > most.max(record.from) {
        return;
    }
    let was_broken =
        service.autoscale.as_ref().and_then(|state| state.last.as_ref()).is_some_and(|last| last.broken);
    let known = service.autoscale.as_deref().cloned();
    let mut state = known.unwrap_or_else(|| AutoscaleState::given(record.from));
    let known_obstacle = state.last.as_ref().and_then(|last| last.obstacle);
    let at = step.state.time;
    state.step(at, record.from, record.replicas);
    state.record_decision(record);
    state.asleep = decision.asleep;
    state.burst = decision.burst;
    state.busy.extend(&decision.busy);
    state.foreseen = decision.foreseen;
    state.floor = state.floor.filter(|floor| at < floor.until);
    let spec = with_replicas(&service.spec, record.replicas);
    let updated = Service { spec, autoscale: Some(Arc::new(state)), ..Service::clone(&service) };
    step.put_service(updated.clone());
    let name = &updated.spec.name;
    if record.from != record.replicas {
        let message = format!("service {name} scaled {}", decision.text);
        step.service_event(EventSeverity::Info, EventReason::ServiceScaled, &updated, message);
    }
    if let Some(obstacle) = record.obstacle.filter(|_| record.obstacle != known_obstacle) {
        let message = format!("service {name}: {obstacle}");
        step.service_event(EventSeverity::Warning, EventReason::ScalingStalled, &updated, message);
    }
    if record.broken != was_broken {
        let (severity, reason) = if record.broken {
            (EventSeverity::Warning, EventReason::MetricsBroken)
        } else {
            (EventSeverity::Info, EventReason::MetricsRestored)
        };
        step.service_event(severity, reason, &updated, format!("service {name}: {}", decision.text));
    }
}

/// Records the demand of all services in one bucket of five minutes.
pub(in crate::apply) fn record(
    step: &mut ApplyContext<'_>,
    bucket: u64,
    demands: &[DemandBucket],
) -> ApplyCommandResult {
    for demand in demands {
        if step.state.service(demand.service).is_some() {
            put_demand(step, demand.service, bucket, demand);
        }
    }
    Ok(CommandOutcome::Done)
}

fn put_demand(step: &mut ApplyContext<'_>, id: ServiceId, bucket: u64, demand: &DemandBucket) {
    let DemandBucket { metric, target_milli, need_milli, .. } = demand;
    // Removes outdated histories, for example of metrics that no policy uses any more.
    step.state.forget_demand(id, |history| history.is_over(bucket));
    let key = (id, metric.clone());
    let history = match step.state.demand.get(&key) {
        Some(known) => {
            let mut history = DemandHistory::clone(known);
            history.record(*target_milli, bucket, *need_milli);
            history
        }
        None => DemandHistory::begin(metric.clone(), *target_milli, bucket, *need_milli),
    };
    step.state.demand.insert(key, Arc::new(history));
}

#[cfg(test)]
mod tests;
