//! Makes the services of a rollback wait for the dependencies that the same rollback replaces.
//!
//! See `dependencies` in `master/planner` for the end of the wait, which does not require the dependency to recover.

use crate::{
    apply::ApplyContext,
    state::{ClusterState, Service},
    workloads::deployments::DeployedService,
};

pub(super) fn hold_dependents(
    step: &mut ApplyContext<'_>,
    before: &ClusterState,
    services: &[DeployedService],
) {
    let state = &*step.state;
    let is_replaced = |service: &Service| {
        service.rollout.is_some()
            && before.service(service.id).is_some_and(|old| old.generation != service.generation)
    };
    let listed = services.iter().filter_map(|one| state.service(one.id));
    let dependents = listed.filter(|service| {
        let mut dependencies =
            service.spec.depends_on.iter().filter_map(|one| state.service_by_name(&one.service));
        service.can_fall_back() && is_replaced(service) && dependencies.any(|other| is_replaced(other))
    });
    for service in dependents.cloned().collect::<Vec<_>>() {
        let mut service = Service::clone(&service);
        service.await_dependencies();
        step.put_service(service);
    }
}
