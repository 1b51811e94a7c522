//! Queries about the containers of projects, which outlive their instances and restart only on evidence.

use std::sync::Arc;

use skein_common::{
    ServiceId,
    instance::{DesiredState, Instance, InstanceCause, InstancePhase, Slot},
    service::{Generation, RestartPolicy},
};

use super::{ClusterState, Service};
use crate::{replay_rules::ReplayRule, workloads::lifecycle::StopPhase};

impl Service {
    /// Whether its containers get [`skein_common::service::ServiceSpec::container_name`]. A run inherits the label of its
    /// service, which counts only if it is the name that a user has given the run, or ends as the run's name does.
    pub(crate) fn has_container_name(&self) -> bool {
        match self.owner {
            None => self.spec.container.is_kept(),
            Some(_) => {
                let name = self.spec.container_name(1);
                let end = name.rsplit_once("-run-").map_or(&*name, |(_, end)| end);
                [&*name, end].iter().any(|end| self.spec.name.ends_with(&format!("-run-{end}")))
            }
        }
    }
}

impl ClusterState {
    /// The slot's last placed instance, if an instance of this generation may continue in its container.
    #[must_use]
    pub fn container_donor(
        &self,
        service: ServiceId,
        slot: Slot,
        generation: Generation,
    ) -> Option<&Arc<Instance>> {
        let spec = self
            .spec(service, generation)
            .filter(|spec| spec.container.is_kept() && self.follows(ReplayRule::KeptContainers))?;
        let placed = self.instances_in(service, slot).filter(|one| one.node.is_some());
        // A successor that has failed alongside the holder is younger, but has ended earlier.
        let held = placed.filter(|one| !self.has_yielded(one));
        let last = held.max_by_key(|one| (one.created_revision, one.id))?;
        (!last.lost && last.desired != DesiredState::Remove && spec.keeps_containers_of(self.spec_of(last)?))
            .then_some(last)
    }

    /// Whether the replica of a project is stopped, and its start would create a new container.
    #[must_use]
    pub fn lacks_container(&self, service: &Service, slot: Slot) -> bool {
        let lineage = |one: &Arc<Instance>| one.lineage.unwrap_or(one.id);
        let kept = self.container_donor(service.id, slot, service.generation).map(lineage);
        service.stop_phase() == Some(StopPhase::Stopped)
            && service.spec.container.is_kept()
            && !service.deleting
            && service.schedule.is_none()
            && self.recovery().is_none()
            && !self.instances_in(service.id, slot).filter(|one| !one.lost).any(|one| {
                one.occupies().is_some() || (Some(lineage(one)) == kept && one.may_have_container())
            })
    }

    /// A start or an update cancels a creation, so that one which hangs blocks no successor.
    pub(crate) fn awaits_creation(&self, instance: &Instance) -> bool {
        instance.never_starts
            && instance.occupies().is_some()
            && !instance.lost
            && self.is_current(instance)
            && self.service(instance.service).is_some_and(|service| service.is_stopped())
    }

    /// Whether only a user's stop keeps the replica from continuing in this instance's container.
    #[must_use]
    pub fn may_resume_in(&self, instance: &Instance) -> bool {
        let (Some(service), slot) = (self.service(instance.service), instance.slot) else { return false };
        service.stop_phase() >= Some(StopPhase::Stopping)
            && !(service.deleting || service.spec.mode.is_job() || service.lifecycle.has_finished(slot))
            && self.recovery().is_none()
            && self.placement_holds(service, slot, service.generation).next().is_none()
            && self
                .container_donor(service.id, slot, service.generation)
                .is_some_and(|one| one.id == instance.id)
            && instance.node.and_then(|id| self.node(id)).is_some_and(|node| node.takes_instances())
    }

    fn has_yielded(&self, successor: &Instance) -> bool {
        let holder = successor.beside.and_then(|id| self.instance(id));
        holder.is_some_and(|holder| {
            let retired_at = |one: &Instance| one.history.retirement().map(|step| step.at);
            retired_at(successor).is_some_and(|own| retired_at(holder).is_none_or(|other| own <= other))
        })
    }

    /// The replicas that stay down without a `restart` key while others run, and those that a user has stopped in Docker.
    pub(crate) fn failed_replicas<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Arc<Instance>> {
        let runs = service.spec.container.is_kept()
            && self.follows(ReplayRule::KeptContainers)
            && !service.is_stopped()
            && !service.is_waiting()
            && !self.has_exited(service);
        self.instances_of(service.id).filter(move |one| {
            let has_failed =
                service.spec.restart.only_servers && one.observed.progress.phase == InstancePhase::Failed;
            runs && (has_failed || one.observed.reported_cause == Some(InstanceCause::StoppedInDocker))
                && one.desired == DesiredState::Run
                && !one.lost
                && self.is_current(one)
                && !self.instances_in(service.id, one.slot).any(|other| other.id != one.id && other.is_live())
        })
    }

    /// The instance's policy, with the settings that change in place. `only_servers` is cleared for a known server.
    #[must_use]
    pub fn restart_policy_of(&self, instance: &Instance) -> Option<RestartPolicy> {
        let (own, service) = (self.spec_of(instance)?, self.service(instance.service));
        let spec = service.filter(|_| self.is_current(instance)).map_or(own, |service| &service.spec);
        let has_served = service
            .is_some_and(|one| one.lifecycle.has_served && one.spec.container.has_command_of(&own.container));
        let only_servers = spec.restart.only_servers && !spec.is_declared_server() && !has_served;
        Some(RestartPolicy { only_servers, ..spec.restart })
    }
}
