//! Decides which services a deployment starts again although their definitions are unchanged.
//!
//! Invariant: the result is a mark in their specs. The log therefore contains the decision, and these rules can change
//! without a feature level.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    Revision, Timestamp,
    service::{RESTARTED_LABEL, ServiceSpec, ZeroCause},
};
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::Actor,
    state::Service,
    status::{RunState, ServiceStatus},
    workloads::deployments::DeployStack,
};

use crate::orchestrator::readiness::{DeploymentStatus, readiness};

/// The restarts that the author of a deployment requests.
#[derive(Debug, Clone)]
pub struct RestartRules {
    pub reruns_exited: bool,
    /// The name of a service, and the name of a dependency with which it restarts.
    pub dependencies: Vec<(String, String)>,
}

impl RestartRules {
    /// Marks the specs of the services that restart. The deployment must be complete otherwise.
    pub fn apply(&self, state: &ClusterState, deploy: &mut DeployStack, now: Timestamp) {
        // Before any spec is marked, so that a rerun does not restart dependents.
        let dependents = self.dependents(state, deploy, now);
        // A restored state has the exits of its backup, not those of the running release.
        let reruns = self.reruns_exited && state.recovery().is_none();
        // The time alone need not differ between two deployments.
        let mark = format!("{now}/{}", state.revision().0);
        for spec in &mut deploy.services {
            let Some(service) = state.service_by_name(&spec.name) else { continue };
            if (reruns && stays_down(state, service))
                || (dependents.contains(&spec.name) && is_active(state, service))
            {
                mark_restart(Arc::make_mut(spec), &service.spec, &mark);
            }
        }
    }

    /// The services that depend on a replaced one, directly or indirectly, and are not replaced themselves.
    fn dependents(&self, state: &ClusterState, deploy: &DeployStack, now: Timestamp) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        if self.dependencies.is_empty() {
            return found;
        }
        let listed: BTreeSet<_> = deploy.services.iter().map(|spec| &spec.name).collect();
        let mut by_dependency = BTreeMap::<_, Vec<_>>::new();
        for (service, dependency) in self.dependencies.iter().filter(|(service, _)| listed.contains(service))
        {
            by_dependency.entry(dependency).or_default().push(service);
        }
        let replaced = replaced(state, deploy, now).unwrap_or_default();
        let mut open = Vec::from_iter(&replaced);
        while let Some(name) = open.pop() {
            for service in by_dependency.remove(name).unwrap_or_default() {
                if !replaced.contains(service) && found.insert(service.clone()) {
                    open.push(service);
                }
            }
        }
        found
    }
}

/// The active services that get new containers; `None` = the deployment will be rejected. Only a rehearsal shows them,
/// because a new version of a secret also replaces the containers of an unchanged definition.
fn replaced(state: &ClusterState, deploy: &DeployStack, now: Timestamp) -> Option<BTreeSet<String>> {
    let kind = CommandKind::DeployStack(Arc::new(deploy.clone()));
    kind.check().ok()?;
    let (mut after, rehearsal) = (state.clone(), Command { at: now, ..Command::by(Actor::User, kind) });
    after.apply(Revision(state.revision().0 + 1), &rehearsal).outcome.ok()?;
    let existing = deploy.services.iter().filter_map(|spec| state.service_by_name(&spec.name));
    let replaced = existing.filter(|old| {
        is_active(state, old)
            && after.service(old.id).is_none_or(|new| !old.spec.can_reuse_instances(&new.spec))
    });
    Some(replaced.map(|old| old.spec.name.clone()).collect())
}

/// Whether the cluster runs the service or keeps trying to, even if no container is running at this moment.
fn is_active(state: &ClusterState, service: &Service) -> bool {
    !(service.is_stopped()
        || state.has_exited(service)
        || service.spec.is_scaled_to_zero(ZeroCause::Unknown)
        || ServiceStatus::of(state, service).state == RunState::Completed)
}

/// Whether the service has exited or failed to start, and only a user can start it again.
fn stays_down(state: &ClusterState, service: &Service) -> bool {
    let status = ServiceStatus::of(state, service);
    let has_failed = || readiness(state, service).deployment_status() == DeploymentStatus::Failed;
    state.has_exited(service)
        || (status.running == 0 && status.desired > 0 && (status.completed >= status.desired || has_failed()))
}

fn mark_restart(spec: &mut ServiceSpec, current: &ServiceSpec, mark: &str) {
    let (labels, current) = (&mut spec.container.labels, current.container.labels.get(RESTARTED_LABEL));
    // The label also records the last recreation. Without that part, the restart would replace the containers.
    if let Some(current) = current {
        labels.entry(RESTARTED_LABEL.to_owned()).or_insert_with(|| current.clone());
    }
    // Another value is the author's own request, such as `--force-recreate`.
    if labels.get(RESTARTED_LABEL) == current {
        spec.container.mark_restart(mark);
    }
}
