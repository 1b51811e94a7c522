//! Chooses the version to which a rollback of a stack or a service returns by default.
//!
//! Invariant: below the fifth feature level, the choices are those of version 0.4, because `apply` depends on them.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::service::{Generation, ServiceSpec};

use super::{ClusterState, Service};
use crate::{
    replay_rules::ReplayRule,
    workloads::deployments::{DeployedService, Deployment, ServiceChange, is_same_definition},
};

impl ClusterState {
    /// The generation that an unfinished rollout replaces, or else the last good one before the latest restarts.
    #[must_use]
    pub fn service_rollback_target(&self, service: &Service) -> Option<Generation> {
        let is_same = |old: &Arc<ServiceSpec>| {
            let scaled = ServiceSpec { mode: service.spec.mode, ..ServiceSpec::clone(old) };
            service.spec.is_restart_of(&scaled) && is_same_definition(&service.spec, &scaled)
        };
        let is_good = |old: &Generation| !service.failed.contains(old);
        // A failed generation ends the skipping: after its automatic rollback, a manual one must not go further back.
        let was_restarted = |old: &Generation| {
            self.follows(ReplayRule::SelectiveRollbacks)
                && is_good(old)
                && self.spec(service.id, *old).is_some_and(is_same)
        };
        let earlier = service.kept.iter().copied().rev().skip_while(was_restarted).find(is_good);
        service.rolls_out_from().or(earlier).or_else(|| service.last_good_generation())
    }

    /// The deployment to which a rollback of the stack returns by default.
    #[must_use]
    pub fn stack_rollback_target(&self, stack: &str) -> Option<&Arc<Deployment>> {
        let good = self.last_good_deployment(stack)?;
        if self.is_latest(good) {
            return self.good_deployment_before(good);
        }
        // A user whose release has begun to fail often deploys it again before rolling it back.
        let mut later = self.deployments(stack).iter().filter(|one| one.number > good.number);
        let is_repeated =
            self.follows(ReplayRule::SelectiveRollbacks) && later.all(|one| self.is_same_release(one, good));
        self.good_deployment_before(good).filter(|_| is_repeated).or(Some(good))
    }

    /// The last good deployment with other services, or from before a failure that `current` has left alone. After a
    /// rollback, the search continues before its target, unless it has spared a later deployment.
    pub(crate) fn good_deployment_before(&self, current: &Deployment) -> Option<&Arc<Deployment>> {
        let history = self.deployments(&current.stack).iter();
        let good: Vec<_> = history.filter(|one| one.number < current.number && one.is_good()).collect();
        let origin = current.info.restores.filter(|origin| good.iter().all(|one| one.number <= *origin));
        let is_left_failing = |service: &&Arc<Service>| {
            self.follows(ReplayRule::SelectiveRollbacks)
                && !service.is_stopped()
                && service.has_failed(self)
                && service.user_revision < current.revision
                && current.declared().all(|one| one.id != service.id)
        };
        let failing = self.services_of_stack(&current.stack).filter(is_left_failing);
        let failed_at = failing.map(|service| service.user_revision).max().unwrap_or_default();
        let mut earlier = good.into_iter().filter(|one| one.number < origin.unwrap_or(current.number));
        earlier.rfind(|one| one.revision < failed_at || !self.is_same_release(one, current))
    }

    /// The services as they were declared. A rollback has its own record of what users have scaled by hand, so it
    /// contributes only the services that it left alone.
    #[must_use]
    pub fn release_of<'a>(&'a self, deployment: &'a Deployment) -> Vec<&'a DeployedService> {
        let target = deployment.info.restores.and_then(|number| self.deployment(&deployment.stack, number));
        let Some(restored) = target.map(|target| self.release_of(target)) else {
            return deployment.services.iter().collect();
        };
        if !deployment.is_partial() {
            return restored;
        }
        let restored: BTreeMap<_, _> = restored.into_iter().map(|one| (&one.spec.name, one)).collect();
        let choose = |own: &'a DeployedService| {
            restored
                .get(&own.spec.name)
                .copied()
                .filter(|_| own.change != ServiceChange::Omitted)
                .unwrap_or(own)
        };
        deployment.services.iter().map(choose).collect()
    }

    /// Whether both describe the same stack, apart from the idle services that `compose run` has added to one of them.
    fn is_same_release(&self, one: &Deployment, other: &Deployment) -> bool {
        let covers = |first: &Deployment, second: &Deployment| {
            let specs: BTreeMap<_, _> =
                self.release_of(second).into_iter().map(|one| (&one.spec.name, &one.spec)).collect();
            let release = self.release_of(first);
            let is_partial = self.follows(ReplayRule::SelectiveRollbacks)
                && release.iter().any(|one| one.change == ServiceChange::Omitted);
            release.iter().all(|own| match specs.get(&own.spec.name) {
                Some(spec) => is_same_definition(&own.spec, spec),
                None => is_partial && own.spec.is_in_project() && is_idle(&own.spec),
            })
        };
        covers(one, other) && covers(other, one)
    }
}

fn is_idle(spec: &ServiceSpec) -> bool {
    (spec.replicas() == Some(0) && spec.autoscale.is_none())
        || spec.schedule.as_ref().is_some_and(|schedule| schedule.suspend)
}
