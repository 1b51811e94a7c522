//! Answers one question for every component: may this replica run, how many are wanted, and in which generation?
//!
//! Invariant: the stored flags behind these answers are read only in this module. Answers are derived on demand.
//!
//! See `disruption` in `master/planner` for whether a replica that runs may be stopped.

mod wait;

use skein_common::{
    ServiceId,
    instance::{Instance, Slot},
    service::{
        Generation, ZeroCause,
        rollout::{Rollout, RolloutPhase},
    },
};

pub use self::wait::Wait;
use super::{ClusterState, Service};
use crate::{
    storage::volume_backups::StopCause,
    workloads::{
        handovers::HeldVersion,
        lifecycle::{ServiceStop, StopPhase},
    },
};

/// Why a replica does not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold<'a> {
    /// Its service is being deleted, and no longer receives traffic.
    Retired,
    /// A user has stopped its service.
    Stopped(ServiceStop),
    /// It has run once, and must not be repeated.
    Finished,
    /// Its generation may not start yet. Its instance stays pending.
    Waiting(Wait<'a>),
    /// Its volumes are being backed up or restored, or are lost. Its instance stays pending.
    Volumes(&'a StopCause),
}

impl ClusterState {
    /// Why no replica of the service gets a new instance.
    #[must_use]
    pub fn service_hold(&self, service: &Service) -> Option<Hold<'static>> {
        if self.is_retired(service) { Some(Hold::Retired) } else { service.stop().map(Hold::Stopped) }
    }

    /// Why the replica does not get a new instance.
    #[must_use]
    pub fn creation_hold(&self, service: &Service, slot: Slot) -> Option<Hold<'static>> {
        self.service_hold(service).or_else(|| service.lifecycle.has_finished(slot).then_some(Hold::Finished))
    }

    /// Why an instance of this generation is not placed in the slot. Several holds can apply concurrently.
    pub fn placement_holds<'a>(
        &'a self,
        service: &'a Service,
        slot: Slot,
        generation: Generation,
    ) -> impl Iterator<Item = Hold<'a>> {
        // Unless a generation has passed its steps, the earlier ones may not start either.
        let wait =
            service.wait().filter(|_| generation == service.generation || service.awaits_first_steps());
        // A command must not use its owner's volumes while they are being restored.
        let owner = service.purpose.and(service.owner).filter(|_| service.spec.has_local_volumes());
        let cause = owner.into_iter().chain([service.id]).find_map(|id| self.volumes().stopped_for(id, slot));
        wait.map(Hold::Waiting).into_iter().chain(cause.map(Hold::Volumes))
    }

    /// Whether the instances of the service must stay as they are, because they serve the frontend of another service.
    #[must_use]
    pub fn is_held_for_handover(&self, service: ServiceId) -> bool {
        self.handovers_from(service).any(|(_, handover)| handover.holds)
    }

    /// Whether the service is being deleted, and no longer receives traffic.
    #[must_use]
    pub fn is_retired(&self, service: &Service) -> bool {
        service.deleting
            && !self.is_held_for_handover(service.id)
            && service.stop_phase() != Some(StopPhase::Queued)
    }
}

impl Service {
    /// How many replicas of a replicated service should run; `None` = it has another mode. A handover keeps the earlier
    /// count, even if the service has since been scaled or pruned.
    #[must_use]
    pub fn wanted_replicas(&self) -> Option<u32> {
        let declared = self.spec.replicas()?;
        Some(match self.held_as {
            _ if self.is_stopped() => 0,
            Some(held) => held.replicas,
            None if self.deleting => 0,
            None => declared,
        })
    }

    /// What the service keeps running while a handover holds it.
    #[must_use]
    pub const fn handover_version(&self) -> Option<HeldVersion> {
        self.held_as
    }

    /// The generation of a new instance that replaces `before` (`None` = it replaces no instance). While the rollout is
    /// paused, only instances that already ran the new generation are replaced by it, because that generation may be
    /// faulty. A stop forgets which ones did, and the previous image must not start on data that an update has migrated.
    #[must_use]
    pub fn generation_after(&self, before: Option<&Instance>) -> Generation {
        let has_failed =
            |one: &Rollout| one.is_update && one.phase == RolloutPhase::Paused && !self.is_waiting();
        let is_new = before.map_or_else(
            || self.rollout.as_ref().is_some_and(has_failed),
            |one| one.generation == self.generation,
        );
        self.held_generation().filter(|_| !is_new).unwrap_or(self.generation)
    }

    /// The last generation whose rollout was complete, while the current rollout is paused, is blocked, or waits for a
    /// dependency, a step or a handover.
    #[must_use]
    pub fn held_generation(&self) -> Option<Generation> {
        let is_kept = |generation: &Generation| self.kept.contains(generation);
        let rollout = self.rollout.as_ref();
        let fallback = match self.wait() {
            Some(Wait::Steps(steps) | Wait::Blocked { steps: Some(steps), .. }) => steps.fallback,
            Some(Wait::Blocked { steps: None, .. } | Wait::Dependencies { falls_back: true }) => {
                rollout.map(|rollout| rollout.from)
            }
            Some(Wait::Dependencies { falls_back: false }) | None => {
                rollout.filter(|rollout| rollout.is_waiting_for_user()).map(|rollout| rollout.from)
            }
        };
        self.held_as.map(|held| held.generation).filter(is_kept).or(fallback.filter(is_kept))
    }

    /// Whether a deployment is deleting the service, and other services may have to wait for its data.
    #[must_use]
    pub fn is_releasing_data(&self) -> bool {
        self.pruned && self.spec.data_mounts().next().is_some()
    }

    /// Whether the service is neither stopped nor being deleted.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        !self.deleting && !self.is_stopped()
    }

    #[must_use]
    pub const fn stop(&self) -> Option<ServiceStop> {
        self.lifecycle.stop
    }

    /// Whether a user has stopped the service, or is removing it with its stack. Its containers may still be running.
    #[must_use]
    pub const fn is_stopped(&self) -> bool {
        self.stop().is_some()
    }

    #[must_use]
    pub fn stop_phase(&self) -> Option<StopPhase> {
        self.stop().map(|stop| stop.phase)
    }

    /// Whether a stop has begun and not finished.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stop_phase().is_some_and(|phase| phase < StopPhase::Stopped)
    }

    /// Whether the service stays without replicas until a user scales it. This is how version 0.4 stops a service.
    pub(crate) fn is_scaled_to_zero(&self) -> bool {
        self.spec.is_scaled_to_zero(self.zero_cause())
    }

    /// Whether a user has scaled the service to 0. The policy then does nothing until the service is scaled again,
    /// whatever its minimum is.
    #[must_use]
    pub fn is_autoscaling_suspended(&self) -> bool {
        self.spec.is_autoscaling_suspended(self.zero_cause())
    }

    fn zero_cause(&self) -> ZeroCause {
        match self.autoscale.as_deref() {
            Some(state) if state.asleep => ZeroCause::Autoscaler,
            Some(state) if state.stopped => ZeroCause::User,
            _ => ZeroCause::Unknown,
        }
    }
}

#[cfg(test)]
mod tests;
