//! Settles a deployment that a user changes after `up -d` has returned, while the masters still monitor it.
//!
//! The command has reported success, so the user expects a rollback to return to that deployment.
//!
//! Invariant: such a success is withdrawn if one of the deployment's rollouts fails in the rest of its monitoring.

use std::{sync::Arc, time::Duration};

use skein_common::{ServiceId, instance::DesiredState};

use super::history;
use crate::{
    apply::ApplyContext,
    replay_rules::ReplayRule,
    rollout_readiness::is_only_monitored,
    state::{ClusterState, Service},
    workloads::deployments::{Deployment, DeploymentOutcome, DeploymentResult},
};

/// Call this before a user changes, stops or deletes a service.
pub(in crate::apply) fn accept(step: &mut ApplyContext<'_>, id: ServiceId) {
    let Some(service) = step.state.service(id) else { return };
    let open = unmonitored_deployments(step.state, service).filter(|one| one.is_in_progress());
    let ready: Vec<_> = open.filter(|one| is_ready(step.state, one)).cloned().collect();
    for deployment in ready {
        let result =
            DeploymentResult { outcome: DeploymentOutcome::Succeeded, ..DeploymentResult::default() };
        history::finish(step, &deployment.stack, deployment.number, result);
    }
}

/// Call this when the rollout of a service's current generation has failed.
pub(in crate::apply) fn withdraw(step: &mut ApplyContext<'_>, service: &Service, cause: &str) {
    let all = unmonitored_deployments(step.state, service).cloned().collect();
    fail(step, all, service, cause);
}

/// Call this when a completed rollout is about to be rolled back, so that no rollback of the stack returns to it.
pub(super) fn withdraw_late(step: &mut ApplyContext<'_>, service: &Service, cause: &str) {
    let all = step.state.deployments(service.spec.stack()).iter().filter(|deployment| {
        deployment.declared().any(|one| (one.id, one.generation) == (service.id, service.generation))
    });
    let all = all.cloned().collect();
    fail(step, all, service, cause);
}

fn fail(step: &mut ApplyContext<'_>, deployments: Vec<Arc<Deployment>>, service: &Service, cause: &str) {
    for deployment in deployments.into_iter().filter(|one| one.is_good()) {
        let reason = format!("{}: {cause}", service.spec.name);
        let result = DeploymentResult { outcome: DeploymentOutcome::Failed, reason, failures: Vec::new() };
        history::finish(step, &deployment.stack, deployment.number, result);
    }
}

/// The deployments of the service's current generation whose commands do not wait for the monitoring.
fn unmonitored_deployments<'a>(
    state: &'a ClusterState,
    service: &'a Service,
) -> impl Iterator<Item = &'a Arc<Deployment>> {
    state.deployments(service.spec.stack()).iter().filter(move |deployment| {
        state.follows(ReplayRule::EarlyReadiness)
            && deployment.info.monitor == Some(Duration::ZERO)
            && deployment.info.restores.is_none()
            && deployment.declared().any(|one| (one.id, one.generation) == (service.id, service.generation))
    })
}

/// Whether only the default monitoring of rollouts keeps the deployment from succeeding.
fn is_ready(state: &ClusterState, deployment: &Deployment) -> bool {
    if deployment.pruned.iter().any(|(id, _)| state.service(*id).is_some_and(|one| one.deleting)) {
        return false;
    }
    let is_calm = |id: ServiceId| {
        state.instances_of(id).filter(|one| !state.is_out_of_reach(one)).all(|one| match one.is_live() {
            true => !state.is_unconfirmed(one),
            false => one.desired == DesiredState::Run || one.occupies().is_none() || one.is_lingering(),
        })
    };
    let mut is_monitored = false;
    for deployed in deployment.declared() {
        let service = state.service(deployed.id).filter(|one| {
            one.generation == deployed.generation
                && !(one.deleting || one.is_stopped() || state.is_held_for_handover(one.id))
                && state.handovers_to(one.id).next().is_none()
                && is_calm(one.id)
        });
        match service {
            Some(service) if is_only_monitored(state, service) => is_monitored = true,
            Some(service) if history::is_settled(state, service) => {
                is_monitored |= service.spec.update.has_default_monitor()
                    && state.instances_of(service.id).any(|one| one.is_lingering());
            }
            _ => return false,
        }
    }
    is_monitored
}
