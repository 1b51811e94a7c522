//! Finds the obstacles to moving an instance.

use std::{borrow::Cow, time::Duration};

use skein_common::{
    Timestamp,
    instance::{DesiredState, Instance, InstancePhase, Slot},
    node::{Availability, maintenance::DrainedBy},
    service::{Generation, PortPublishing, RestartCondition, ServiceMode, ServiceSpec, UpdateOrder},
};
use skein_master_state::{
    state::{ClusterState, Service, completions::may_be_one_shot},
    workloads::command_runs::RunPurpose,
};

use super::{Assessment, Blocker, Obstacle, Ruling};
use crate::{
    data_placement::{Replica, proxy_backends},
    scheduler::{PlacementItem, Scheduler},
};

/// How long a replacement may wait for a node. It can depend on other moves, for example through an affinity.
pub(crate) const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// A replacement that has failed this often is not expected to start.
const MAX_FAILURES: u32 = 3;
const SINGLETON: &str = "it is not known to be interchangeable; if it may restart and briefly run twice, add \
                         io.skein.movable=true to its deploy.labels";

type Finding = (Obstacle, Cow<'static, str>);

impl Assessment<'_> {
    /// Whether and how a placed instance moves. A replacement that is stuck does not change this, so it keeps trying.
    #[must_use]
    pub fn ruling(&self, instance: &Instance) -> Ruling {
        self.obstacle(instance).map_or(Ruling::Allow, |(obstacle, _)| obstacle.ruling(self.purpose))
    }

    /// Why the instance does not move, or why its move does not finish.
    #[must_use]
    pub fn hindrance(&self, instance: &Instance) -> Option<Blocker> {
        let hinders = |found: &Finding| found.0.ruling(self.purpose) >= Ruling::Stay;
        let stuck = || self.stuck_replacement(instance).filter(hinders);
        let (obstacle, reason) = self.obstacle(instance).filter(hinders).or_else(stuck)?;
        Some(Blocker { obstacle, reason: reason.into_owned() })
    }

    /// The most serious obstacle.
    fn obstacle(&self, instance: &Instance) -> Option<Finding> {
        let (service, own) = (self.state.service(instance.service)?, self.state.spec_of(instance)?);
        let (latest, replica) = (&service.spec, Replica { state: self.state, service, slot: instance.slot });
        let is_tied = replica.tied_node().is_some_and(|node| instance.node == Some(node));
        let is_at_data = || replica.node_of_tying_data().is_some_and(|node| instance.node == Some(node));
        let (obstacle, reason) = match declared_obstacle(latest, own) {
            Some(found) => found,
            None if is_tied => {
                (Obstacle::InstanceData, "it must run next to a service that stays at its project's home")
            }
            None if self.has_data(instance, own) || is_at_data() => {
                (Obstacle::InstanceData, "it has data on its node")
            }
            None if proxy_backends::tied_node(self.state, latest)
                .is_some_and(|node| instance.node == Some(node)) =>
            {
                (Obstacle::InstanceData, proxy_backends::TIE_REASON)
            }
            None if own.has_local_volumes() => {
                (Obstacle::WritableFiles, "it can write to its project files; mount them with :ro")
            }
            None if is_interchangeable(latest) => return None,
            None => (Obstacle::Singleton, SINGLETON),
        };
        if let Some(tie) = latest.home_tie().filter(|_| is_tied) {
            return Some((obstacle, tie.to_string().into()));
        }
        let restarts = obstacle.ruling(self.purpose) == Ruling::Restart;
        let worse = restarts.then(|| self.restart_obstacle(instance, latest, own)).flatten();
        worse
            .filter(|found| found.0.ruling(self.purpose) > Ruling::Restart)
            .or(Some((obstacle, reason.into())))
    }

    /// Services that share a volume or a host path stay together, even while it is empty.
    fn has_data(&self, instance: &Instance, spec: &ServiceSpec) -> bool {
        let state = self.state;
        let shares = |other: &Instance| {
            other.service != instance.service
                && state.spec_of(other).is_some_and(|other| other.shares_volume_with(spec))
        };
        let mut neighbors = instance.node.into_iter().flat_map(|node| state.instances_on(node));
        !state.volumes().data_of(instance).is_empty()
            || spec.known_labels().has_data_group()
            || spec.has_local_volumes()
                && (state.volumes().pinned_node(instance.service, instance.slot).is_some()
                    || neighbors.any(|one| shares(one)))
    }

    /// An instance stops first only if it can then start elsewhere.
    fn restart_obstacle(
        &self,
        instance: &Instance,
        latest: &ServiceSpec,
        own: &ServiceSpec,
    ) -> Option<Finding> {
        if stops_first(latest) && latest.max_unavailable(latest.replicas()?) == 0 {
            return Some((Obstacle::Budget, "its disruption budget does not allow it to stop first".into()));
        }
        self.state.node(instance.node?).filter(|node| node.availability == Availability::Drained)?;
        let others = self.state.without(instance.id);
        let required_memory = self.state.measured_size(instance.service, instance.slot).memory_bytes;
        let item = PlacementItem { required_memory, ..PlacementItem::new(instance.id) };
        Scheduler::new(&others).place_one(instance.service, own, item).err().map(|why| no_room(&why))
    }

    /// Replicas move a few at a time, so a stuck replacement also holds up the others on the node.
    fn stuck_replacement(&self, instance: &Instance) -> Option<Finding> {
        let state = self.state;
        state.node(instance.node?).filter(|node| node.availability == Availability::Drained)?;
        let deadline = state.service(instance.service)?.spec.update.progress_deadline;
        state.instances_of(instance.service).filter(|new| new.is_live() && !new.is_ready()).find_map(|new| {
            state.instance(new.beside?).filter(|old| old.is_live() && old.node == instance.node)?;
            let waited = self.now.since(new.created_at.max(new.not_before));
            let keeps_failing = new.failures + new.observed.failed_attempts() >= MAX_FAILURES;
            match new.node {
                None if keeps_failing => Some(not_ready(&new.explanation)),
                None => (waited >= PLACEMENT_TIMEOUT).then(|| no_room(&new.explanation)),
                Some(_) => (keeps_failing || (!deadline.is_zero() && waited >= deadline))
                    .then(|| not_ready(&new.observed.message)),
            }
        })
    }
}

/// Whether the instance has exited permanently, and only its record, which is deleted with its node, prevents a rerun.
pub(super) fn is_only_record_of_exit(state: &ClusterState, instance: &Instance) -> bool {
    let (Some(service), Some(spec)) = (state.service(instance.service), state.spec_of(instance)) else {
        return false;
    };
    let phase = instance.observed.progress.phase;
    let is_final = match spec.restart.condition {
        RestartCondition::None => phase.is_terminal() && phase != InstancePhase::Rejected,
        RestartCondition::OnFailure => instance.has_completed() && may_be_one_shot(spec),
        RestartCondition::Any => false,
    };
    is_final
        && instance.desired == DesiredState::Run
        && !instance.lost
        && !spec.mode.is_job()
        && matches!(instance.slot, Slot::Number(_))
        && !service.lifecycle.has_finished(instance.slot)
}

/// Whether the instance has left a container that the next start would continue in, and nothing shows that its files
/// can be lost. One that has completed its work does not count.
pub(super) fn has_stopped_container(state: &ClusterState, instance: &Instance) -> bool {
    let Some(service) = state.service(instance.service) else { return false };
    let (spec, slot) = (&service.spec, instance.slot);
    !instance.is_live()
        && (service.is_stopped() || instance.desired == DesiredState::Run)
        && matches!(spec.mode, ServiceMode::Replicated { .. })
        && (has_opted_out(spec) || !is_interchangeable(spec))
        && state
            .container_donor(service.id, slot, service.generation)
            .is_some_and(|one| one.id == instance.id)
        && !state.completed_slots(service).contains(&slot)
}

/// Whether a second start would repeat work that the user has limited to one attempt.
fn runs_once(service: &Service, own: &ServiceSpec) -> bool {
    if own.mode.is_job() {
        service.spec.job.backoff_limit == 0
    } else {
        own.restart.condition == RestartCondition::None
    }
}

fn has_opted_out(spec: &ServiceSpec) -> bool {
    spec.known_labels().movable() == Some(false)
}

pub(crate) fn is_spared_from_preemption(state: &ClusterState, instance: &Instance) -> bool {
    let known = state.service(instance.service).zip(state.spec_of(instance));
    known.is_some_and(|(service, own)| runs_once(service, own) || has_opted_out(&service.spec))
}

/// Whether a lost instance must not start over until a user drains its node. Its phase is no evidence that it has not
/// started, because the report may have been lost. `pre_start` steps are required to be idempotent.
pub(crate) fn waits_for_lost_node(state: &ClusterState, instance: &Instance) -> bool {
    let (Some(service), Some(own)) = (state.service(instance.service), state.spec_of(instance)) else {
        return false;
    };
    let node = instance.node.and_then(|node| state.node(node));
    instance.desired == DesiredState::Run
        && runs_once(service, own)
        && !matches!(service.purpose, Some(RunPurpose::PreStart { .. }))
        && node.is_some_and(|node| state.drained_by(node) != Some(DrainedBy::User))
}

/// Whether a successor of this generation would repeat the instance's work. A restart or a change of the service is a
/// request to run it again, and so is every generation of a job.
pub(crate) fn is_repeated_by(state: &ClusterState, instance: &Instance, generation: Generation) -> bool {
    instance.generation == generation
        || state.is_current(instance) && state.spec_of(instance).is_some_and(|spec| !spec.mode.is_job())
}

/// The pending instance that waits for the node of this lost one.
pub(crate) fn waiting_replacement<'a>(state: &'a ClusterState, lost: &Instance) -> Option<&'a Instance> {
    (lost.lost && waits_for_lost_node(state, lost)).then_some(())?;
    let mut others = state.instances_in(lost.service, lost.slot).map(AsRef::as_ref);
    others.find(|new: &&Instance| {
        new.is_live() && new.node.is_none() && is_repeated_by(state, lost, new.generation)
    })
}

/// Whether the service's only instance would keep a pool from deleting its machine.
pub(crate) fn prefers_permanent_node(service: &Service) -> bool {
    let spec = &service.spec;
    match spec.mode {
        ServiceMode::Replicated { replicas: 1 } => {
            !is_interchangeable(spec) || declared_obstacle(spec, spec).is_some()
        }
        ServiceMode::Job { completions: 1, .. } => service.owner.is_some(),
        _ => false,
    }
}

/// `own` is the spec that the instance runs. Labels and replica counts change without replacing instances.
fn declared_obstacle(latest: &ServiceSpec, own: &ServiceSpec) -> Option<(Obstacle, &'static str)> {
    let has_host_port = own.ports.iter().any(|port| matches!(port.publish, PortPublishing::Host { .. }));
    Some(if own.mode.is_job() {
        (Obstacle::Job, "its job would start over")
    } else if own.mode.is_per_node() {
        (Obstacle::Global, "it belongs to a global service")
    } else if own.restart.condition == RestartCondition::None {
        (Obstacle::RunsOnce, "it would start over, which its restart policy forbids")
    } else if own.networking.uses_host() {
        (Obstacle::HostAddress, "it uses the host's network")
    } else if has_host_port && latest.replicas() == Some(1) {
        (Obstacle::HostAddress, "it is the only replica, and publishes a port in host mode")
    } else if has_opted_out(latest) {
        (Obstacle::OptedOut, "its service has the label io.skein.movable=false")
    } else {
        return None;
    })
}

/// Whether a user's drain stops an instance before its replacement starts.
pub(super) fn stops_first(spec: &ServiceSpec) -> bool {
    !spec.starts_first() || spec.has_local_volumes()
}

fn is_interchangeable(spec: &ServiceSpec) -> bool {
    is_declared_interchangeable(spec) || spec.starts_first()
}

/// Whether the user has allowed two containers at a time. The automatic order only infers that from the spec.
pub(crate) fn is_declared_interchangeable(spec: &ServiceSpec) -> bool {
    let runs_several =
        spec.replicas() > Some(1) || spec.autoscale.as_ref().is_some_and(|policy| policy.max > 1);
    // Replicas with a directory each, such as `/nfs/db-{{.Task.Slot}}`, have never shared one.
    let has_own_directory =
        spec.container.mounts.iter().any(|mount| !mount.read_only && mount.source.contains("{{"));
    runs_several && !has_own_directory
        || spec.update.order == UpdateOrder::StartFirst
        || spec.known_labels().movable() == Some(true)
}

fn no_room(why: &str) -> Finding {
    (Obstacle::NoRoom, format!("its replacement does not fit on any node ({why})").into())
}

fn not_ready(why: &str) -> Finding {
    let detail = if why.is_empty() { String::new() } else { format!(" ({why})") };
    (Obstacle::ReplacementFailed, format!("its replacement is not ready{detail}").into())
}

/// A job or a one-shot service that is stopped would start over. A worker also has no port, and never finishes, so a
/// service counts only if it would not be restarted after a failure, or has completed before.
pub(crate) fn must_finish(state: &ClusterState, instance: &Instance) -> bool {
    let (Some(service), Some(spec)) = (state.service(instance.service), state.spec_of(instance)) else {
        return false;
    };
    let is_server =
        spec.is_declared_server() || spec.container.has_readiness_check() || service.lifecycle.has_served;
    let may_be_script = state.restart_policy_of(instance).is_some_and(|policy| policy.only_servers)
        && service.spec.known_labels().movable() != Some(true);
    let runs_once = (may_be_script || spec.restart.condition == RestartCondition::None) && !is_server;
    spec.mode.is_job() || runs_once || (may_be_one_shot(spec) && state.has_completed_version(&spec.name))
}

/// Describes the wait for an instance that [`must_finish`].
pub(crate) fn awaited_work(state: &ClusterState, instance: &Instance) -> String {
    let is_job = state.spec_of(instance).is_some_and(|spec| spec.mode.is_job());
    let hint = if is_job { "" } else { "; if it is a worker, give it restart: unless-stopped" };
    format!("waits for {} to finish, because it would start over{hint}", state.instance_name(instance))
}

/// Why a user's drain leaves a project's script running. In a stack, only a job says that its work ends, as in Swarm.
#[must_use]
pub fn delays_drain(state: &ClusterState, instance: &Instance, now: Timestamp) -> Option<String> {
    let node = state.node(instance.node?).filter(|node| node.availability == Availability::Drained)?;
    let waits = state.drained_by(node) == Some(DrainedBy::User)
        && !node.is_overdue(now)
        && instance.is_live()
        && instance.observed.progress.phase >= InstancePhase::Starting
        && state.spec_of(instance).is_some_and(|spec| spec.is_in_project() && !spec.mode.is_per_node())
        && must_finish(state, instance);
    waits.then(|| format!("the drain {}", awaited_work(state, instance)))
}
