//! Queries about stacks, their deployments, and handovers between their services.

use std::{collections::BTreeSet, mem::discriminant, sync::Arc};

use skein_common::{
    Revision, ServiceId,
    service::{Generation, ServiceMode, ServiceSpec, sources_overlap},
};

use super::{ClusterState, Service};
use crate::{
    replay_rules::ReplayRule,
    workloads::{
        deployments::{DeployStack, DeployedService, Deployment, DeploymentOutcome, is_same_definition},
        handovers::{Frontend, Handover},
    },
};

impl ClusterState {
    /// The history of a stack, oldest first.
    #[must_use]
    pub fn deployments(&self, stack: &str) -> &[Arc<Deployment>] {
        self.deployments.get(stack).map_or(&[], Vec::as_slice)
    }

    #[must_use]
    pub fn deployment(&self, stack: &str, number: u64) -> Option<&Arc<Deployment>> {
        self.deployments(stack).iter().find(|deployment| deployment.number == number)
    }

    /// The deployments whose outcome can still change: those in progress, and each stack's latest one if it has failed.
    pub fn open_deployments(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.deployments.values().flatten().filter(|deployment| self.is_open(deployment))
    }

    pub(crate) fn is_open(&self, deployment: &Deployment) -> bool {
        deployment.is_in_progress()
            || (deployment.result.outcome == DeploymentOutcome::Failed && self.is_latest(deployment))
    }

    #[must_use]
    pub fn is_latest(&self, deployment: &Deployment) -> bool {
        self.deployments(&deployment.stack).last().is_some_and(|latest| latest.number == deployment.number)
    }

    /// The last deployment of the stack that has succeeded and was not rolled back.
    #[must_use]
    pub fn last_good_deployment(&self, stack: &str) -> Option<&Arc<Deployment>> {
        self.deployments(stack).iter().rfind(|deployment| deployment.is_good())
    }

    /// The services that a user has changed since the latest deployment, other than by scaling them or by sending their files.
    #[must_use]
    pub fn changed_by_hand(&self, stack: &str) -> BTreeSet<&str> {
        let Some(latest) = self.deployments(stack).last() else { return BTreeSet::new() };
        let is_changed = |recorded: &&DeployedService| {
            self.service(recorded.id).is_some_and(|now| {
                let unscaled = || {
                    let mut spec = ServiceSpec { mode: recorded.spec.mode, ..ServiceSpec::clone(&now.spec) };
                    for (mount, before) in
                        spec.container.mounts.iter_mut().zip(&recorded.spec.container.mounts)
                    {
                        mount.options.files.clone_from(&before.options.files);
                    }
                    spec
                };
                now.user_revision > latest.revision
                    && !now.deleting
                    && !is_same_definition(&unscaled(), &recorded.spec)
            })
        };
        latest.services.iter().filter(is_changed).map(|recorded| recorded.spec.name.as_str()).collect()
    }

    /// The specs to which stacks can be rolled back.
    pub fn deployed_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.deployments.values().flatten().flat_map(|one| &one.services).map(|service| &*service.spec)
    }

    /// The services of a stack, without runs and without those that are being deleted.
    pub fn services_of_stack<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        self.all_in_stack(stack).filter(|one| one.owner.is_none() && !one.deleting)
    }

    /// Whether the stack's files have the meaning that `docker compose` gives them.
    #[must_use]
    pub fn is_project(&self, stack: &str) -> bool {
        self.services_of_stack(stack).any(|service| service.spec.is_in_project())
    }

    /// The services that a deployment removes.
    #[must_use]
    pub fn pruned_by<'a>(&'a self, deploy: &'a DeployStack) -> Vec<&'a Arc<Service>> {
        if !deploy.prune {
            return Vec::new();
        }
        let listed: BTreeSet<_> = deploy.services.iter().map(|spec| &spec.name).chain(&deploy.keep).collect();
        self.services_of_stack(&deploy.stack).filter(|one| !listed.contains(&one.spec.name)).collect()
    }

    /// The service that a deployment removes, in order to create it again with the mode of this spec.
    pub(crate) fn recreated_for(&self, deploy: &DeployStack, spec: &ServiceSpec) -> Option<&Arc<Service>> {
        self.service_by_name(&spec.name).filter(|service| {
            let mut live =
                self.instances_of(service.id).filter(|one| one.is_live() && !self.is_out_of_reach(one));
            deploy.changes_modes
                && discriminant(&service.spec.mode) != discriminant(&spec.mode)
                && service.spec.stack() == deploy.stack
                && service.owner.is_none()
                && !live.any(|one| one.observed.progress.phase.is_running())
        })
    }

    /// Whether both mount one local volume, or write to overlapping host paths.
    pub(crate) fn shares_data(&self, one: &ServiceSpec, other: &ServiceSpec) -> bool {
        let overlaps = |source: &str| other.data_mounts().any(|mount| sources_overlap(source, &mount.source));
        one.shares_volume_with(other)
            || (self.follows(ReplayRule::SharedHostPaths)
                && one.data_mounts().any(|own| overlaps(&own.source)))
    }

    /// The pruned services whose containers still use the data of this spec. A renamed database must not run twice.
    pub fn pruned_sharers<'a>(&'a self, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a Arc<Service>> {
        let all = spec.data_mounts().next().map(|_| self.services()).into_iter().flatten();
        all.filter(move |other| {
            other.pruned
                && self.shares_data(&other.spec, spec)
                && self.instances_of(other.id).any(|one| one.occupies().is_some() && !one.lost)
        })
    }

    /// Whether a user has changed the stack, or another service that this deployment lists, after the revision.
    pub(crate) fn has_stack_changed(&self, deploy: &DeployStack, since: Revision) -> bool {
        let listed = deploy.services.iter().filter_map(|spec| self.service_by_name(&spec.name));
        self.deployments(&deploy.stack).last().is_some_and(|latest| latest.revision > since)
            || self.services_of_stack(&deploy.stack).chain(listed).any(|one| one.user_revision > since)
    }

    /// The spec of a generation, with the number of replicas that the user declared instead of the autoscaler's.
    #[must_use]
    pub fn declared_spec(&self, service: &Service, generation: Generation) -> Arc<ServiceSpec> {
        let spec = self.spec(service.id, generation).unwrap_or(&service.spec);
        let given = service.autoscale.as_ref().map(|state| ServiceMode::Replicated { replicas: state.given });
        match given.unwrap_or(service.spec.mode) {
            mode if mode == spec.mode || mode.is_job() => spec.clone(),
            mode => Arc::new(ServiceSpec { mode, ..ServiceSpec::clone(spec) }),
        }
    }

    /// The frontends that this service still serves for others.
    pub fn handovers_from(&self, service: ServiceId) -> impl Iterator<Item = (&Frontend, &Handover)> {
        self.handovers.iter().filter(move |(_, handover)| handover.from == service)
    }

    /// The frontends of this service that others still serve.
    pub fn handovers_to(&self, service: ServiceId) -> impl Iterator<Item = (&Frontend, &Handover)> {
        self.handovers.iter().filter(move |(_, handover)| handover.to == service)
    }
}
