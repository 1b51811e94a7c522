//! Makes the services of a rollback wait for the dependencies that the same rollback replaces.
//!
//! Invariant: a service does not wait if one of its other dependencies is unmet, because the rollback would not repair it.

use skein_common::service::{Dependency, DependencyCondition};

use crate::{
    apply::{ApplyContext, early_success::is_settled},
    deployments::DeployedService,
    state::{ClusterState, Service},
};

pub(super) fn hold_dependents(
    step: &mut ApplyContext<'_>,
    before: &ClusterState,
    services: &[DeployedService],
) {
    let state = &*step.state;
    let is_replaced = |service: &Service| {
        !service.spec.mode.is_job()
            && !service.is_stopped()
            && before.service(service.id).is_none_or(|old| old.generation != service.generation)
    };
    let find =
        |dependency: &Dependency| state.service_by_name(&dependency.service).filter(|one| !one.deleting);
    let will_be_met = |dependency: &Dependency| {
        find(dependency).is_some_and(|other| {
            let can_be_met = match dependency.condition {
                DependencyCondition::Started => true,
                DependencyCondition::Healthy => other.schedule.is_none(),
                DependencyCondition::CompletedSuccessfully => other.job.is_some(),
            };
            can_be_met && (is_replaced(other) || is_settled(state, other))
        })
    };
    let listed = services.iter().filter_map(|one| state.service(one.id));
    let dependents = listed.filter(|service| {
        let dependencies = &service.spec.depends_on;
        is_replaced(service)
            && dependencies.iter().filter_map(find).any(|other| is_replaced(other))
            && dependencies.iter().all(will_be_met)
    });
    for service in dependents.cloned().collect::<Vec<_>>() {
        step.put_service(Service { waits: true, ..Service::clone(&service) });
    }
}
