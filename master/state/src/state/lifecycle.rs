//! Queries about stopped services, and about the effect of a command on a stack.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{
    instance::Instance,
    service::{DEFAULT_REPLICAS, RESTARTED_LABEL, RestartCondition, ServiceMode, ServiceSpec},
};

use super::{ClusterState, Service};
use crate::{
    replay_rules::ReplayRule,
    workloads::{
        command_runs::RunPurpose,
        deployments::ServiceChange,
        lifecycle::{StackAction, StackCommand, StackRemoval, StartOptions},
    },
};

impl ClusterState {
    pub fn removals(&self) -> impl Iterator<Item = (&String, &StackRemoval)> {
        self.removals.iter()
    }

    #[must_use]
    pub fn removal(&self, stack: &str) -> Option<&StackRemoval> {
        self.removals.get(stack)
    }

    /// The instances that a stop of the service waits for. One-off commands continue, unless it is being removed.
    pub fn left_to_stop<'a>(
        &'a self,
        service: &Service,
    ) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        let runs =
            self.runs_of(service.id).filter(|run| run.deleting || run.purpose != Some(RunPurpose::OneOff));
        let all = runs.map(|run| run.id).chain([service.id]).flat_map(|id| self.instances_of(id));
        all.filter(|one| one.occupies().is_some() && !self.is_out_of_reach(one))
    }

    /// The grace period that a user has chosen for the stop of this instance.
    #[must_use]
    pub fn stop_timeout(&self, instance: &Instance) -> Option<Duration> {
        let own = self.service(instance.service)?;
        let service = own.owner.and_then(|owner| self.service(owner)).unwrap_or(own);
        let timeout = service.lifecycle.timeout?;
        (timeout.generation == service.generation && instance.created_revision < timeout.revision)
            .then_some(timeout.grace)
    }

    /// The names of the services that these depend on, directly or indirectly.
    pub fn dependencies_of<'a>(
        &'a self,
        services: impl Iterator<Item = &'a Arc<Service>>,
    ) -> BTreeSet<&'a str> {
        let (mut found, mut open) = (BTreeSet::new(), Vec::from_iter(services));
        while let Some(service) = open.pop() {
            let names = service.spec.depends_on.iter().map(|one| one.service.as_str());
            open.extend(
                names.filter(|name| found.insert(*name)).filter_map(|name| self.service_by_name(name)),
            );
        }
        found
    }

    /// The services that a command applies to. They include those that are being deleted, but no runs.
    #[must_use]
    pub fn selected_by(&self, command: &StackCommand) -> Vec<Arc<Service>> {
        let stack = || self.services().filter(|one| one.owner.is_none() && one.spec.stack() == command.stack);
        let is_named =
            |one: &&Arc<Service>| command.services.is_empty() || command.services.contains(&one.spec.name);
        match &command.action {
            StackAction::Start(_) => {
                let needed = self.dependencies_of(stack().filter(is_named));
                stack()
                    .filter(|one| is_named(one) || needed.contains(one.spec.name.as_str()))
                    .cloned()
                    .collect()
            }
            StackAction::Remove(options) if options.only_stopped => {
                stack().filter(is_named).filter(|one| self.is_idle(one)).cloned().collect()
            }
            _ => stack().filter(is_named).cloned().collect(),
        }
    }

    /// A removal would end the service's one-off commands too.
    fn is_idle(&self, service: &Service) -> bool {
        (service.is_stopped() || service.is_scaled_to_zero() || self.has_exited(service))
            && self.runs_of(service.id).all(|run| run.deleting || !run.runs_now())
    }

    /// The services that a command starts or restarts, each with the spec that it gets.
    #[must_use]
    pub fn started_by(&self, command: &StackCommand) -> Vec<(Arc<Service>, Arc<ServiceSpec>)> {
        let (StackAction::Start(options) | StackAction::Restart(options)) = &command.action else {
            return Vec::new();
        };
        let restarts = matches!(command.action, StackAction::Restart(_));
        let start = |service: Arc<Service>| {
            let is_down =
                service.is_stopped() || (options.rerun && self.failed_replicas(&service).next().is_some());
            let unchanged = || is_down.then(|| self.declared_spec(&service, service.generation));
            let spec = self.spec_to_start(&service, options, restarts).map(Arc::new).or_else(unchanged)?;
            Some((service, spec))
        };
        self.selected_by(command).into_iter().filter(|one| !one.deleting).filter_map(start).collect()
    }

    /// `None` = the service gets no new instances.
    fn spec_to_start(
        &self,
        service: &Service,
        options: &StartOptions,
        restarts: bool,
    ) -> Option<ServiceSpec> {
        let mut spec = Arc::unwrap_or_clone(self.declared_spec(service, service.generation));
        let has_exited = self.has_exited(service);
        if spec.schedule.is_some() || (has_exited && !options.rerun) {
            return None;
        }
        // The time alone need not differ between two commands.
        let mark = format!("{}/{}", self.time, self.revision.0);
        let is_kept = spec.container.is_kept() && self.follows(ReplayRule::KeptContainers);
        if service.is_scaled_to_zero() {
            spec.mode = ServiceMode::Replicated { replicas: self.deployed_replicas(service)? };
        } else if (restarts || has_exited) && is_kept {
            spec.container.mark_restart(&mark);
        } else if restarts || has_exited {
            spec.container.labels.insert(RESTARTED_LABEL.to_owned(), mark.clone());
        } else if !service.is_stopped() {
            return None;
        }
        for mount in &mut spec.container.mounts {
            // Only the home sends a version under its own path, so other checkouts cannot change the snapshot of a live one.
            let key = mount
                .options
                .home
                .as_ref()
                .map_or(Some(&mount.source), |home| home.travels.then_some(&home.path));
            if let Some((files, newer)) =
                mount.options.files.as_mut().zip(key.and_then(|key| options.files.get(key)))
            {
                files.clone_from(newer);
            }
        }
        if is_kept && spec.container.mounts != service.spec.container.mounts {
            spec.container.mark_restart(&mark);
        }
        if spec.restart.condition == RestartCondition::None && options.restart_on_failure.contains(&spec.name)
        {
            spec.restart.condition = RestartCondition::OnFailure;
        }
        // The service would wait forever for a dependency that was removed after it had started.
        if !service.is_waiting() {
            spec.depends_on.retain(|one| self.service_by_name(&one.service).is_some_and(|one| !one.deleting));
        }
        Some(spec)
    }

    /// The number of replicas in the last deployment that listed the service, or else the last that the history has seen
    /// it run with; `None` = it is meant to have none. It is found by name, because a rollback may have given it a new ID.
    fn deployed_replicas(&self, service: &Service) -> Option<u32> {
        let history = self.deployments(service.spec.stack()).iter().rev();
        let kept = history.filter(|one| one.rolled_back_by.is_none());
        let records = kept.flat_map(|one| self.release_of(one));
        let records: Vec<_> = records.filter(|one| one.spec.name == service.spec.name).collect();
        if records.is_empty() {
            return Some(DEFAULT_REPLICAS);
        }
        let listed = records.iter().find(|one| one.change != ServiceChange::Omitted);
        let record = listed.or_else(|| records.iter().find(|one| one.spec.replicas() > Some(0)))?;
        record.spec.replicas().filter(|replicas| *replicas > 0)
    }
}
