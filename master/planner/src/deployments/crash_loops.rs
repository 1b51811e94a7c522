//! Decides when a deployment stops waiting for a service that keeps exiting.
//!
//! Invariant: exits do not count while a service is starting that the exiting one might need. Applications often exit
//! until their database is up, without declaring that dependency.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    ServiceId,
    instance::{Instance, InstancePhase, Slot},
    service::FailureAction,
};
use skein_master_state::{
    ClusterState,
    state::Service,
    status::consecutive_failures,
    workloads::deployments::{Deployment, ServiceChange},
};

use super::progress::{ProgressState, ServiceProgress, monitor};

/// A service has failed when one replica has exited this often.
const MAX_EXITS: u32 = 3;
/// The limit for a service that only has to be ready for a moment. The default backoff reaches it after about 30 s.
const MAX_UNMONITORED_EXITS: u32 = 7;
/// A deployment that changes nothing does not wait for a restart that is further away.
const LONG_BACKOFF: Duration = Duration::from_secs(30);

/// The number of times that each replica had exited when the count began.
pub(super) type ExitCounts = BTreeMap<(ServiceId, Slot), u32>;

pub(super) fn fail_crash_loops(
    state: &ClusterState,
    deployment: &Deployment,
    services: &mut [ServiceProgress],
    counts: &mut ExitCounts,
) {
    let live = |id| state.instances_of(id).filter(|one| one.is_live());
    let converging = services.iter().filter(|one| one.state == ProgressState::Converging).map(|one| one.id);
    let starting: BTreeSet<_> = converging.filter(|id| live(*id).all(|one| exits(one) == 0)).collect();
    let changes_nothing = deployment.declared().all(|one| one.change == ServiceChange::Unchanged);
    let mut blocked = BTreeSet::new();
    for progress in services.iter_mut().filter(|one| one.state == ProgressState::Converging) {
        let Some(service) = state.service(progress.id) else { continue };
        let dependents =
            if starting.contains(&service.id) { BTreeSet::new() } else { dependents(state, service) };
        let Some(limit) = exit_limit(deployment, service, !dependents.is_empty()) else { continue };
        let is_excused = !starting.is_subset(&dependents);
        for instance in live(service.id) {
            let exits = exits(instance);
            let before = counts.entry((instance.service, instance.slot)).or_insert(exits);
            *before = if is_excused { exits } else { exits.min(*before) };
            if exits - *before >= limit || changes_nothing && !is_excused && is_in_long_backoff(instance) {
                let causes = [&instance.observed.message, &instance.explanation];
                let cause = causes.into_iter().find(|text| !text.is_empty()).map(|text| format!(": {text}"));
                progress.message =
                    format!("{} keeps exiting{}", state.instance_name(instance), cause.unwrap_or_default());
                (progress.state, progress.cause) = (ProgressState::Failed, "InstancesFailed");
                blocked.extend(dependents.iter().copied());
            }
        }
    }
    // Dependents that have already started neither delay the verdict nor hide its cause.
    for progress in services.iter_mut().filter(|one| blocked.contains(&one.id)) {
        if matches!(progress.state, ProgressState::Converging | ProgressState::Failed) {
            progress.state = ProgressState::Waiting;
        }
    }
}

pub(super) const fn exits(instance: &Instance) -> u32 {
    instance.failures + instance.observed.failed_attempts()
}

fn is_in_long_backoff(instance: &Instance) -> bool {
    let observed = &instance.observed;
    observed.progress.phase == InstancePhase::Assigned
        && consecutive_failures(instance) >= MAX_EXITS
        && observed.restarts.not_before.since(observed.at) > LONG_BACKOFF
}

/// `None` = exits do not fail the service. Rollouts and jobs have their own rules.
fn exit_limit(deployment: &Deployment, service: &Service, is_dependency: bool) -> Option<u32> {
    let is_tolerated = service.failure_action() == FailureAction::Continue && !is_dependency;
    if is_tolerated || service.rolls_out_from().is_some() || service.job.is_some() {
        return None;
    }
    Some(if is_dependency || !monitor(deployment, service).is_zero() {
        MAX_EXITS
    } else {
        MAX_UNMONITORED_EXITS
    })
}

/// The services of the same stack that depend on this one, directly or through others.
fn dependents(state: &ClusterState, service: &Service) -> BTreeSet<ServiceId> {
    let (mut found, mut names) = (BTreeSet::new(), vec![&service.spec.name]);
    while let Some(name) = names.pop() {
        for other in state.services_of_stack(service.spec.stack()) {
            if other.spec.depends_on.iter().any(|one| one.service == *name) && found.insert(other.id) {
                names.push(&other.spec.name);
            }
        }
    }
    found
}
