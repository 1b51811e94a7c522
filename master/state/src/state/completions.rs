//! Queries about one-shot services: those that are not jobs, but stay down once their process has exited.

use std::collections::BTreeSet;

use skein_common::{
    config::ConfigMount,
    instance::{DesiredState, Slot},
    service::{JobPhase, RestartCondition, ServiceSpec},
};

use super::{ClusterState, Service};
use crate::workloads::deployments::definition;

/// Whether an exit can be the end of the service's work. One that publishes a port or a route is a server.
#[must_use]
pub fn may_be_one_shot(spec: &ServiceSpec) -> bool {
    !spec.mode.is_job()
        && spec.restart.condition != RestartCondition::Any
        && spec.routes.is_empty()
        && spec.ports.iter().all(|port| !spec.has_fixed_number(port))
}

/// Whether both differ at most in the time of a restart, the network mode and the versions of their secrets.
pub(crate) fn is_same_work(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let work = |spec| {
        let mut spec = definition(spec);
        spec.container.configs.iter_mut().for_each(|mount| mount.id = None);
        spec
    };
    one.name == other.name && work(one).can_reuse_instances(&work(other))
}

/// Whether the change from one spec to the next is no request to run the service again. Outside projects, a new
/// version of a secret is such a request, unless that version keeps results.
pub(crate) fn keeps_results(state: &ClusterState, before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let (old, new) = (&before.container, &after.container);
    let is_rotated = |mount: &ConfigMount| {
        let mut versions = state.access.secrets.get(&mount.config).into_iter().flat_map(|one| &one.versions);
        versions.any(|version| Some(version.id) == mount.id && version.keeps_results)
    };
    let has_same_files = old.configs.len() == new.configs.len()
        && old.configs.iter().zip(&new.configs).all(|(old, new)| old == new || is_rotated(new));
    old.known_labels().restart_marks() == new.known_labels().restart_marks()
        && (after.is_in_project() || has_same_files)
        && is_same_work(before, after)
}

impl ClusterState {
    /// The slots whose process has exited with 0 on its own. They need not have an instance. Empty for a job.
    #[must_use]
    pub fn completed_slots(&self, service: &Service) -> BTreeSet<Slot> {
        let own = self.instances_of(service.id).filter(|_| !service.spec.mode.is_job());
        let seen = own.filter(|one| one.has_completed() && !one.lost && self.is_current(one));
        seen.map(|one| one.slot).chain(service.lifecycle.completed.iter().copied()).collect()
    }

    /// Whether the job, or every slot of another service, has completed.
    #[must_use]
    pub fn has_completed(&self, service: &Service) -> bool {
        if let Some(run) = &service.job {
            return run.phase == JobPhase::Completed;
        }
        let completed = self.completed_slots(service);
        let mut wanted = self.instances_of(service.id).filter(|one| one.desired == DesiredState::Run);
        completed.len() >= service.spec.replicas().unwrap_or(1).max(1) as usize
            && wanted.all(|one| completed.contains(&one.slot))
    }

    /// Whether the service's processes have exited on their own, successfully or not, and none is going to start.
    #[must_use]
    pub fn has_exited(&self, service: &Service) -> bool {
        if service.spec.mode.is_job() {
            return service.job.is_some() && !service.runs_now();
        }
        let wanted =
            || self.instances_of(service.id).filter(|one| one.desired == DesiredState::Run && !one.lost);
        wanted().all(|one| !one.is_live())
            && (service.lifecycle.finished().next().is_some()
                || wanted().any(|one| one.observed.exit_code.is_some() && self.is_current(one)))
    }

    /// Whether any version of the service with this name had completed when it was replaced.
    #[must_use]
    pub fn has_completed_version(&self, name: &str) -> bool {
        self.completed_versions.contains_key(name)
    }

    /// Whether this version of a one-shot service had completed when it was replaced.
    #[must_use]
    pub fn had_completed(&self, spec: &ServiceSpec) -> bool {
        self.completed_versions.get(&spec.name).into_iter().flatten().any(|known| is_same_work(known, spec))
    }
}
