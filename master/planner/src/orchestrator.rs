//! Plans which instances to create, stop or remove, and where new ones run.
//!
//! `plan` is level-triggered: it examines the state rather than the changes, and returns everything that is missing. A
//! lost or rejected plan therefore costs only another pass. Once a plan has been applied and agents report nothing new,
//! the next plan is empty.
//!
//! Invariant: the plan is a pure function of its arguments. A slot has at most one live instance, except while a
//! successor starts alongside the instance that it replaces. Any other instance is placed only when no earlier instance
//! of its slot can still be running elsewhere, unless that instance is lost.
//!
//! See `scheduler` for node selection and `liveness` for failure detection.

mod dependencies;
mod draft;
pub mod dry_run;
mod history;
mod image_pulls;
mod job;
mod pre_start;
mod pulls;
pub mod readiness;
mod rebalance;
mod reserves;
mod retries;
mod retry_pending;
mod rollout;
mod rollout_outcome;
mod rollout_survey;
mod scheduled_jobs;
mod scope;
mod slots;
mod stalled;
mod stopped;
mod stranded;

use std::collections::BTreeMap;

use skein_common::{InstanceId, NodeId, ServiceId, Timestamp};
use skein_master_state::{
    FeatureLevel,
    command::Plan,
    state::{ClusterState, Hold, Service, Wait},
    workloads::handovers::HandoverStep,
};

pub(crate) use self::rebalance::upkeep::stranded_by_load;
use self::{draft::PlanDraft, slots::ServiceSlots};
pub use self::{
    draft::explain,
    history::KEPT,
    image_pulls::{ImagePulls, PullKey},
    retries::{BACKOFF_MAX, BACKOFF_START},
    scope::{MAX_PARTS, PlanScope},
    stopped::missing_containers,
};

/// The result of one pass of the planner.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlannerOutput {
    /// Proposed as one command, unless it is empty.
    pub plan: Plan,
    /// When the plan will change even if nothing else happens. A full pass (`PlanScope::All`) must run at that time. With a
    /// narrow scope, the time covers only that scope, so the caller keeps the earlier of this time and its current
    /// wake-up time.
    pub wake_at: Option<Timestamp>,
    /// The services whose changes exceeded [`MAX_PARTS`], with the number of omitted parts. They need another pass.
    pub backlog: BTreeMap<ServiceId, usize>,
    /// Placements were omitted for the same reason, so the whole scope needs another pass.
    pub is_truncated: bool,
}

/// Plans for the services in `scope`.
///
/// `ids` must return an unused id. `apply` skips an id that exists, and the next pass plans the instance again.
pub fn plan(
    state: &ClusterState,
    scope: &PlanScope,
    now: Timestamp,
    ids: &mut dyn FnMut() -> InstanceId,
) -> PlannerOutput {
    plan_measured(state, scope, now, &BTreeMap::new(), None, ids)
}

/// Like [`plan`], with the measured load of nodes, in thousandths of the scarcer resource.
///
/// Without `pulls`, every node is assumed to have every image.
pub fn plan_measured(
    state: &ClusterState,
    scope: &PlanScope,
    now: Timestamp,
    measured: &BTreeMap<NodeId, u16>,
    mut pulls: Option<&mut ImagePulls>,
    ids: &mut dyn FnMut() -> InstanceId,
) -> PlannerOutput {
    if let Some(pulls) = &mut pulls {
        pulls.expire(state, now);
    }
    // A leader whose clock is behind must not wait for times that the cluster has already reached.
    let draft = PlanDraft::new(state, now.max(state.time()), measured, pulls, ids);
    // A new node may be the relief that another one needs.
    let may_relieve = matches!(scope, PlanScope::Only { nodes, .. } if !nodes.is_empty())
        && (state.overloaded_nodes().next().is_some() || state.rebooting_node().is_some());
    let scope = if may_relieve { &PlanScope::All } else { scope };
    complete(draft, scope, *scope == PlanScope::All)
}

/// `upkeep`: whether to add the moves for overloaded nodes and for spread.
fn complete(mut draft: PlanDraft<'_>, scope: &PlanScope, upkeep: bool) -> PlannerOutput {
    let state = draft.state;
    let scope = scope.complete(state);
    // A successor that was placed in the same pass would not find these volumes.
    let services = scope.services(state).into_iter().filter(|_| state.level() >= FeatureLevel::EIGHTH);
    let kept_volumes: Vec<_> =
        services.flat_map(|one| state.volumes().volumes_to_keep(one)).take(MAX_PARTS).collect();
    if !kept_volumes.is_empty() {
        let plan = Plan { kept_volumes, ..Plan::default() };
        return PlannerOutput { plan, is_truncated: true, ..PlannerOutput::default() };
    }
    let mut backlog = BTreeMap::new();
    for service in scope.services(state) {
        plan_service(&mut draft, service);
        if draft.omitted > 0 {
            backlog.insert(service.id, std::mem::take(&mut draft.omitted));
        }
    }
    rebalance::advance(&mut draft, &scope);
    if upkeep {
        rebalance::upkeep::advance(&mut draft);
    }
    draft.schedule(&scope);
    draft.finish(backlog)
}

fn plan_service<'a>(draft: &mut PlanDraft<'a>, service: &'a Service) {
    if reserves::advance(draft, service) {
        // The next pass sees the returned instances as holders.
        return;
    }
    match draft.state.service_hold(service) {
        Some(Hold::Retired) => return history::delete(draft, service),
        Some(Hold::Stopped(stop)) => return stopped::advance(draft, service, stop.phase),
        _ => {}
    }
    advance_handovers(draft, service);
    draft.assign_address(service);
    scheduled_jobs::advance(draft, service);
    pre_start::advance(draft, service);
    if service.spec.schedule.is_some() {
        return;
    }
    let is_released = draft.release_or_missing(service).is_none();
    if is_released && service.wait() == Some(Wait::Dependencies { falls_back: true }) {
        // Until the release is applied, new instances would still get the previous generation.
        return;
    }
    stalled::give_up(draft, service);
    let state = draft.state;
    if state.volumes().mirrors().next().is_some() {
        for instance in state.instances_of(service.id) {
            if let Some(reason) = crate::mirrors::eviction(state, instance) {
                draft.evict(instance, reason);
            }
        }
    }
    let mut slots = ServiceSlots::of(draft, service);
    if service.spec.mode.is_job() {
        job::advance(draft, &mut slots);
    } else {
        slots.fit(draft);
        slots.replace_failed(draft);
        rollout::advance(draft, &mut slots);
    }
    history::trim(draft, &slots);
}

/// Completes the handovers to a service once all its instances have been ready for `monitor`. A container without a
/// health check is ready before it can serve, and a faulty one before it exits.
///
/// Until then, the planner neither updates, scales down nor deletes the service that still serves its routes and ports.
fn advance_handovers(draft: &mut PlanDraft<'_>, service: &Service) {
    let state = draft.state;
    if state.handovers_to(service.id).next().is_none()
        || readiness::for_deployment(state, service).obstacle.is_some()
    {
        return;
    }
    let until = readiness::ready_since(state, service).map(|at| at + service.spec.update.monitoring_period());
    if !until.is_some_and(|until| draft.waits_until(until)) {
        draft.plan.handovers.push(HandoverStep { service: service.id, generation: service.generation });
    }
}

#[cfg(test)]
mod run_once_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod volume_tests;
