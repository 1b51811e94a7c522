//! Decides whether a service is running as specified. Deployments wait for this result.
//!
//! Invariant: readiness is a pure function of the state, so all masters agree on it. It refers to the service's current
//! generation. A client that is waiting for an earlier generation can see from the number that another change has
//! superseded it.
//!
//! See `rollout` and `slots` for how the planner reacts, and `grpc/view` in `master` for the counts that users see.

use skein_common::{
    instance::{Desired, Instance, Phase, Slot},
    node::{Availability, Liveness},
    rollout::{Rollout, RolloutPhase},
    service::{JobPhase, JobRun, Mode},
};

use skein_master_state::state::{ClusterState, Service};

use super::{dependencies, retries::is_given_up, slots::suits};

/// What a deployment should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeploymentStatus {
    /// Wait.
    Converging,
    /// Proceed.
    Healthy,
    /// Stop waiting: only a user can resolve this.
    Failed,
    /// Inspect the canaries, then promote them or roll back.
    AwaitingPromotion,
}

/// What prevents a service from running as specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Deleting,
    WaitingForDependencies,
    RollingOut,
    RollingBack,
    InstancesNotReady,
    JobRunning,
    AwaitingPromotion,
    RolloutPaused,
    RolledBack,
    DependencyFailed,
    RestartsExhausted,
    JobFailed,
    RecoveryOpen,
}

impl Cause {
    /// A stable, machine-readable name that never changes.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Deleting => "Deleting",
            Self::WaitingForDependencies => "WaitingForDependencies",
            Self::RollingOut => "RollingOut",
            Self::RollingBack => "RollingBack",
            Self::InstancesNotReady => "InstancesNotReady",
            Self::JobRunning => "JobRunning",
            Self::AwaitingPromotion => "AwaitingPromotion",
            Self::RolloutPaused => "RolloutPaused",
            Self::RolledBack => "RolledBack",
            Self::DependencyFailed => "DependencyFailed",
            Self::RestartsExhausted => "RestartsExhausted",
            Self::JobFailed => "JobFailed",
            Self::RecoveryOpen => "RecoveryOpen",
        }
    }
}

/// Why a service is not running as specified. If there is no obstacle, it is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Readiness {
    pub obstacle: Option<Obstacle>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub cause: Cause,
    /// Human-readable description.
    pub message: String,
}

impl Readiness {
    #[must_use]
    pub fn standing(&self) -> DeploymentStatus {
        match self.obstacle.as_ref().map(|obstacle| obstacle.cause) {
            None => DeploymentStatus::Healthy,
            Some(
                Cause::Deleting
                | Cause::WaitingForDependencies
                | Cause::RollingOut
                | Cause::RollingBack
                | Cause::InstancesNotReady
                | Cause::JobRunning,
            ) => DeploymentStatus::Converging,
            Some(Cause::AwaitingPromotion) => DeploymentStatus::AwaitingPromotion,
            Some(
                Cause::RolloutPaused
                | Cause::RolledBack
                | Cause::DependencyFailed
                | Cause::RestartsExhausted
                | Cause::JobFailed
                | Cause::RecoveryOpen,
            ) => DeploymentStatus::Failed,
        }
    }
}

#[must_use]
pub fn readiness(state: &ClusterState, service: &Service) -> Readiness {
    let obstacle = if state.recovery().is_some() {
        let message =
            "a recovery is in progress: nothing is started or stopped until you run skein recovery finish";
        obstacle(Cause::RecoveryOpen, message.to_owned())
    } else if service.deleting {
        obstacle(Cause::Deleting, "the service is being deleted".to_owned())
    } else if service.spec.schedule.is_some() {
        // The runs of a schedule are separate services.
        None
    } else if let Some(run) = &service.job {
        of_job(run)
    } else {
        held_up(service)
            .or_else(|| dependencies(state, service))
            .or_else(|| instances(state, service))
            .or_else(|| watched(service))
    };
    Readiness { obstacle }
}

#[expect(clippy::unnecessary_wraps, reason = "every caller wants an option")]
const fn obstacle(cause: Cause, message: String) -> Option<Obstacle> {
    Some(Obstacle { cause, message })
}

fn of_job(run: &JobRun) -> Option<Obstacle> {
    match run.phase {
        JobPhase::Completed => None,
        JobPhase::Running => obstacle(Cause::JobRunning, "the job runs".to_owned()),
        JobPhase::Failed => obstacle(Cause::JobFailed, format!("the job has failed: {}", run.reason)),
    }
}

/// The rollout cannot continue automatically, or was rolled back.
fn held_up(service: &Service) -> Option<Obstacle> {
    let rollout = service.rollout.as_ref()?;
    let generation = rollout.generation;
    match (rollout.phase, &rollout.rolled_back_because) {
        (RolloutPhase::Paused, _) => {
            let message = format!("the rollout of generation {generation} is paused: {}", rollout.reason);
            obstacle(Cause::RolloutPaused, message)
        }
        (RolloutPhase::AwaitingPromotion, _) => obstacle(
            Cause::AwaitingPromotion,
            format!("the canaries of generation {generation} are ready: promote them or roll back"),
        ),
        // A later change that needed no rollout, such as another number of replicas, supersedes the failure.
        (RolloutPhase::Completed, Some(failure)) if service.updated_at <= rollout.started_at => {
            obstacle(Cause::RolledBack, format!("the last rollout failed and was rolled back: {failure}"))
        }
        (RolloutPhase::Completed | RolloutPhase::Running, _) => None,
    }
}

fn dependencies(state: &ClusterState, service: &Service) -> Option<Obstacle> {
    let message = service.waits.then(|| dependencies::missing(state, service)).flatten()?;
    let in_vain = dependencies::waits_in_vain(state, service);
    obstacle(if in_vain { Cause::DependencyFailed } else { Cause::WaitingForDependencies }, message)
}

/// Fewer instances than desired are Ready with the current spec.
fn instances(state: &ClusterState, service: &Service) -> Option<Obstacle> {
    let all = state.instances_of(service.id).map(AsRef::as_ref);
    let current: Vec<&Instance> = all
        .filter(|i| i.desired == Desired::Run && !state.is_out_of_reach(i) && state.is_current(i))
        .collect();
    if let Some(instance) = current.iter().find(|instance| is_given_up(state, instance)) {
        return obstacle(
            Cause::RestartsExhausted,
            format!("{} has reached its restart limit{}", state.instance_name(instance), because(instance)),
        );
    }
    let (ready, wanted) = match service.spec.mode {
        Mode::Replicated { replicas } => {
            let ready = current.iter().filter(|instance| serves(instance)).count();
            (ready, usize::try_from(replicas).unwrap_or(usize::MAX))
        }
        Mode::Global | Mode::GlobalJob | Mode::Job { .. } => on_nodes(state, service, &current),
    };
    if ready >= wanted {
        return None;
    }
    let waiting = current.iter().find(|instance| !serves(instance));
    let detail =
        waiting.map(|one| (state.instance_name(one), because(one))).filter(|(_, why)| !why.is_empty());
    let detail = detail.map(|(name, why)| format!("; {name}{why}")).unwrap_or_default();
    let cause = under_way(service).map_or(Cause::InstancesNotReady, cause_of);
    obstacle(cause, format!("{ready} of {wanted} instances are ready{detail}"))
}

/// The number of eligible nodes on which a global service is serving, and the total number of eligible nodes. Other
/// nodes catch up when they return.
fn on_nodes(state: &ClusterState, service: &Service, current: &[&Instance]) -> (usize, usize) {
    let takes = state.nodes().filter(|node| {
        node.liveness == Liveness::Ready
            && node.availability == Availability::Active
            && suits(node, &service.spec)
    });
    takes.fold((0, 0), |(ready, wanted), node| {
        let slot = Slot::Node(node.id);
        let is_served = current.iter().any(|instance| instance.slot == slot && serves(instance));
        (ready + usize::from(is_served), wanted + 1)
    })
}

/// Whether the instance is Ready, or was meant to run once and exited successfully.
fn serves(instance: &Instance) -> bool {
    let observed = &instance.observed;
    let is_done = observed.progress.phase == Phase::Stopped && observed.exit_code.unwrap_or(0) == 0;
    instance.is_ready() || is_done
}

fn because(instance: &Instance) -> String {
    let texts = [&instance.explanation, &instance.observed.message];
    texts.into_iter().find(|text| !text.is_empty()).map(|text| format!(": {text}")).unwrap_or_default()
}

/// All instances are running, but the rollout is still monitoring them for failures.
fn watched(service: &Service) -> Option<Obstacle> {
    let rollout = under_way(service)?;
    let message = format!("generation {} is ready and is being monitored for failures", rollout.generation);
    obstacle(cause_of(rollout), message)
}

fn under_way(service: &Service) -> Option<&Rollout> {
    service.rollout.as_ref().filter(|rollout| rollout.is_under_way())
}

const fn cause_of(rollout: &Rollout) -> Cause {
    if rollout.is_rollback { Cause::RollingBack } else { Cause::RollingOut }
}

#[cfg(test)]
mod tests;
