//! Checks invariants between two successive commits that the core does not state itself. They are implemented
//! independently of it.
//!
//! Invariant: the checks do not call the code that they check.
//! See `skein_master_state::invariant` for invariants of individual states, `jobs` for jobs and `check` for agents.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{
    ServiceId, Timestamp,
    instance::{DesiredState, Instance, InstancePhase, Slot},
    node::{Availability, Liveness, Node, maintenance::DrainedBy},
    service::{
        ConcurrencyPolicy, Dependency, DependencyCondition, Generation, JobPhase, RestartCondition,
        ServiceMode, ServiceSpec, UpdateOrder, rollout::RolloutPhase,
    },
};
use skein_master_state::{
    ClusterState,
    command::Plan,
    state::{Service, Wait},
    workloads::command_runs::RunPurpose,
};

use crate::story::VOLUME_IMAGE;

/// Whether an update stops a container before its successor starts. The automatic order overlaps them only for a server
/// that writes to no storage.
pub fn stops_first(spec: &ServiceSpec) -> bool {
    let container = &spec.container;
    let writes = container.image == VOLUME_IMAGE || container.mounts.iter().any(|mount| !mount.read_only);
    match spec.update.order {
        UpdateOrder::StopFirst => true,
        UpdateOrder::StartFirst => false,
        UpdateOrder::Automatic => writes || spec.mode.is_job() || spec.ports.is_empty(),
    }
}

/// Returns the first invariant that this commit violates.
pub fn broken(
    before: &ClusterState,
    after: &ClusterState,
    may_forget: impl Fn(&Instance) -> bool,
) -> Option<String> {
    after
        .instances()
        .find_map(|new| {
            let old = before.instance(new.id);
            forgotten_restarts(old.map(AsRef::as_ref), new)
                .filter(|_| !may_forget(new))
                .or_else(|| of_another_generation(before, after, old.is_none().then_some(new)))
                .or_else(|| placed_while_waiting(after, old.is_none_or(|old| old.node.is_none()), new))
                .or_else(|| overlaps_replaced_run(after, old.is_none_or(|old| old.node.is_none()), new))
        })
        .or_else(|| after.services().find_map(|service| partially_placed_gang(before, after, service)))
        .or_else(|| after.nodes().find_map(|node| balanced_although_down(after, node)))
}

/// Checks that a gang starts together: if none of its instances was placed or done before, either all or none are
/// placed.
fn partially_placed_gang(before: &ClusterState, after: &ClusterState, service: &Service) -> Option<String> {
    let ServiceMode::Job { completions, .. } = service.spec.mode else { return None };
    if !service.spec.job.gang {
        return None;
    }
    let done = |state: &ClusterState| {
        let service = state.service(service.id);
        service.and_then(|known| known.job.as_ref()).map_or(0, |run| run.done.len())
    };
    let begun = |state: &ClusterState| {
        let of_it = state.instances_of(service.id).filter(|i| i.generation == service.generation);
        of_it.filter(|i| i.node.is_some()).map(|i| i.slot).collect::<BTreeSet<_>>().len()
    };
    let (was, is) = (begun(before) + done(before), begun(after));
    (was == 0 && is > 0 && is < completions as usize)
        .then(|| format!("{is} of the {completions} of gang {} begin", service.spec.name))
}

/// Checks that balancers have no endpoints on a node that is down.
fn balanced_although_down(state: &ClusterState, node: &Node) -> Option<String> {
    let there = state.instances_on(node.id).filter(|_| node.liveness == Liveness::Down);
    let services: BTreeSet<_> = there.map(|instance| instance.service).collect();
    services.into_iter().find_map(|service| {
        let ports = state.endpoints_of(service)?.ports;
        let mut told = ports.iter().flat_map(|port| &port.endpoints);
        let is_there = |id| state.instance(id).is_some_and(|instance| instance.node == Some(node.id));
        told.find(|endpoint| is_there(endpoint.instance))
            .map(|endpoint| format!("{} is balanced although its node is down", endpoint.instance))
    })
}

/// Checks that with `concurrency: replace` the next run starts only after the last one has stopped.
fn overlaps_replaced_run(state: &ClusterState, was_unplaced: bool, new: &Instance) -> Option<String> {
    let run = state.service(new.service).filter(|_| was_unplaced && new.node.is_some())?;
    let schedule = state.service(run.owner?)?.spec.schedule.as_ref()?;
    let is_replaced =
        |other: &&Arc<Service>| other.owner == run.owner && other.id != run.id && other.deleting;
    let mut replaced = state.services().filter(is_replaced).flat_map(|other| state.instances_of(other.id));
    let running =
        replaced.find(|i| !i.lost && i.node.is_some() && !i.observed.progress.phase.is_terminal())?;
    (schedule.concurrency == ConcurrencyPolicy::Replace)
        .then(|| format!("{} begins although {} of the last run has not stopped", new.id, running.id))
}

/// Returns whether the agent has used up the restarts of the instance. Only an update makes the slot run again.
pub fn is_out_of_restarts(instance: &Instance, spec: &ServiceSpec) -> bool {
    let restarts = instance.observed.failed_attempts();
    let is_script = spec.restart.only_servers && !spec.is_declared_server() && !instance.observed.has_served;
    !spec.mode.is_job()
        && instance.observed.progress.phase == InstancePhase::Failed
        && !instance.observed.container_id.is_empty()
        && (is_script || spec.restart.max_attempts.is_some_and(|limit| restarts >= limit))
}

/// Counts the slots that have waited for a node for 10 s, or that have used up their restarts.
pub fn stranded(state: &ClusterState, service: &Service, now: Timestamp) -> u32 {
    let long = Duration::from_secs(10);
    let stranded = state.instances_of(service.id).filter(|i| {
        let is_due =
            i.is_live() && i.node.is_none() && !(service.is_waiting() && i.generation == service.generation);
        let waits = is_due && i.created_at.max(i.not_before) + long <= now.max(state.time());
        waits
            || state
                .spec_of(i)
                .is_some_and(|spec| i.desired == DesiredState::Run && is_out_of_restarts(i, spec))
    });
    u32::try_from(stranded.count()).unwrap_or(u32::MAX)
}

/// Returns a rollout step that replaces an old instance before the latest one has been Ready for the monitoring time.
/// Instances that the same plan stops, as when the service is scaled down, are not monitored any more.
pub fn premature_rollout_step(state: &ClusterState, plan: &Plan, now: Timestamp) -> Option<String> {
    plan.create.iter().find_map(|new| {
        let service = state.service(new.service)?;
        let rollout = service.rollout.as_ref().filter(|rollout| rollout.phase == RolloutPhase::Running)?;
        let policy = match (&service.spec.rollback, rollout.is_rollback) {
            (Some(rollback), true) => rollback,
            _ => &service.spec.update,
        };
        let live = || state.instances_of(service.id).filter(|instance| instance.is_live());
        let stays = |i: &&Arc<Instance>| !plan.desire.iter().any(|change| change.instance == i.id);
        let newest =
            live().filter(|i| state.is_current(i)).filter(stays).filter_map(|i| i.ready_since).max()?;
        let old = live().find(|i| i.slot == new.slot && i.is_ready() && !state.is_current(i))?;
        let node = state.node(old.node?)?;
        // An instance that must leave its node is replaced without this wait.
        let may_stay = node.availability == Availability::Active
            && node.liveness == Liveness::Ready
            && node.satisfies(&state.spec_of(old)?.placement.constraints);
        (may_stay && new.moves_to.is_none() && newest + policy.monitor > now).then(|| {
            format!("{} is replaced although the last batch is still monitored", state.instance_name(old))
        })
    })
}

/// Returns a service that is released although a dependency is missing in the state that the planner saw.
pub fn released_too_early(state: &ClusterState, plan: &Plan) -> Option<String> {
    plan.released.iter().find_map(|release| {
        let service = state.service(release.service)?;
        // A rollback does not require its dependencies to be met.
        let is_rollback = service.wait() == Some(Wait::Dependencies { falls_back: true })
            && service.rollout.as_ref().is_some_and(|one| one.is_rollback);
        let missing = missing(state, service).filter(|_| !is_rollback)?;
        Some(format!("{} is released although {missing} is missing", service.spec.name))
    })
}

/// Whether the user allows only one attempt.
pub fn runs_once(spec: &ServiceSpec) -> bool {
    if spec.mode.is_job() {
        spec.job.backoff_limit == 0
    } else {
        spec.restart.condition == RestartCondition::None
    }
}

/// The node that is down with the only writer of a network share.
fn node_of_lost_writer(state: &ClusterState, id: ServiceId) -> Option<&Node> {
    let spec = &state.service(id)?.spec;
    let is_single = spec.replicas() == Some(1) && spec.autoscale.is_none();
    spec.container.mounts.iter().find(|mount| is_single && mount.source == crate::story::NETWORK_SHARE)?;
    let last =
        state.instances_of(id).filter(|one| one.node.is_some()).max_by_key(|one| one.created_revision)?;
    state.node(last.occupies()?).filter(|node| node.liveness == Liveness::Down).map(AsRef::as_ref)
}

/// The node that is down with an unfinished instance of this slot that must not run twice.
pub fn node_of_lost_run(
    state: &ClusterState,
    id: ServiceId,
    slot: Slot,
    generation: Generation,
) -> Option<&Node> {
    let is_step = matches!(state.service(id)?.purpose, Some(RunPurpose::PreStart { .. }));
    let run = state.instances_in(id, slot).filter(|_| !is_step).find_map(|old| {
        let spec = state.spec_of(old).filter(|spec| runs_once(spec))?;
        let is_same = old.generation == generation || !spec.mode.is_job() && state.is_current(old);
        let node = state.node(old.occupies()?)?;
        let is_lost = node.liveness == Liveness::Down && state.drained_by(node) != Some(DrainedBy::User);
        (is_same && is_lost && old.desired == DesiredState::Run).then_some(node.as_ref())
    });
    run.or_else(|| node_of_lost_writer(state, id))
}

/// Returns an instance that a plan places although it repeats such work.
pub fn repeated_lost_run(state: &ClusterState, plan: &Plan) -> Option<String> {
    let known = plan.place.iter().filter_map(|one| state.instance(one.instance));
    let new = plan.create.iter().filter(|new| new.placed.is_some());
    let known = known.map(|one| (one.service, one.slot, one.generation));
    known.chain(new.map(|new| (new.service, new.slot, new.generation))).find_map(|(id, slot, generation)| {
        let node = &node_of_lost_run(state, id, slot, generation)?.description.name;
        Some(format!(
            "{} must run once, and starts again without {node}",
            state.slot_name(state.service(id)?, slot)
        ))
    })
}

/// Checks that the restart count of an instance never decreases, whichever master is the leader.
fn forgotten_restarts(old: Option<&Instance>, new: &Instance) -> Option<String> {
    let (was, is) = (old?.observed.restarts.total, new.observed.restarts.total);
    (is < was).then(|| format!("{} was restarted {was} times, and now {is} times", new.id))
}

/// Checks that rollouts do not interleave. A new instance runs the current generation, or the last good one while a
/// rollout is held.
fn of_another_generation(
    before: &ClusterState,
    after: &ClusterState,
    new: Option<&Instance>,
) -> Option<String> {
    let (new, is) = (new?, after.service(new?.service)?);
    // The same plan may have started a rollback.
    let states = before.service(is.id).into_iter().chain([is]);
    let mut wanted = states.flat_map(|service| [Some(service.generation), service.held_generation()]);
    (!wanted.any(|generation| generation == Some(new.generation)))
        .then(|| format!("{} begins with {:?} of {:?}", new.id, new.generation, is.generation))
}

fn placed_while_waiting(state: &ClusterState, was_unplaced: bool, new: &Instance) -> Option<String> {
    let service = state.service(new.service).filter(|service| service.is_waiting())?;
    let begins = was_unplaced && new.node.is_some() && new.generation == service.generation;
    begins.then(|| format!("{} is placed although {} waits", new.id, service.spec.name))
}

/// Returns the first dependency of the service that is not met.
pub fn missing(state: &ClusterState, service: &Service) -> Option<String> {
    let unmet = service.spec.depends_on.iter().find(|dependency| !is_met(state, dependency));
    unmet.map(|dependency| dependency.service.clone())
}

fn is_met(state: &ClusterState, dependency: &Dependency) -> bool {
    let named = state.services().find(|service| service.spec.name == dependency.service);
    let Some(service) = named.filter(|service| !service.deleting) else { return false };
    let wanted: Vec<_> = state
        .instances()
        .filter(|i| {
            i.service == service.id && i.desired == DesiredState::Run && !i.lost && state.is_current(i)
        })
        .collect();
    let ended_well = |i: &Instance| {
        i.observed.progress.phase == InstancePhase::Stopped && i.observed.exit_code.unwrap_or(0) == 0
    };
    let is_complete = service.job.as_ref().map(|run| run.phase == JobPhase::Completed);
    match (dependency.condition, is_complete) {
        (DependencyCondition::CompletedSuccessfully, complete) => complete == Some(true),
        _ if service.is_stopped() => true,
        (DependencyCondition::Healthy, Some(complete)) => complete,
        (DependencyCondition::Healthy, None) => {
            let completed = &service.lifecycle.completed;
            let others = wanted.iter().filter(|i| !completed.contains(&i.slot));
            let ready = completed.len() + others.filter(|i| i.is_ready() || ended_well(i)).count();
            match service.spec.mode {
                ServiceMode::Replicated { replicas } => ready >= replicas as usize,
                ServiceMode::Global | ServiceMode::GlobalJob | ServiceMode::Job { .. } => {
                    ready >= wanted.len().max(1)
                }
            }
        }
        (DependencyCondition::Started, complete) => {
            let has_failed = |i: &Instance| {
                i.observed.progress.phase == InstancePhase::Failed && i.observed.exit_code.is_some()
            };
            let may_fail = complete.is_none() && service.spec.is_in_project();
            let begun = |i: &Instance| {
                i.observed.progress.phase.is_running() || ended_well(i) || (may_fail && has_failed(i))
            };
            complete == Some(true)
                || service.spec.mode == (ServiceMode::Replicated { replicas: 0 })
                || !service.lifecycle.completed.is_empty()
                || wanted.iter().any(|i| begun(i))
        }
    }
}
