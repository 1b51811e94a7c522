//! Describes in one line how far a service is from its spec, for clients that display progress.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    instance::{DesiredState, Instance, InstancePhase},
    service::{
        CronCalendar, JobPhase, JobRun, ServiceMode,
        rollout::{Rollout, RolloutPhase},
    },
};
use skein_master_state::{
    state::{ClusterState, Service},
    status::RunState,
    workloads::lifecycle::StopPhase,
};

use super::{ObstacleCause, ServiceReadiness};

/// The number of instances that are stopping, or that exceed the number of replicas and are about to.
#[must_use]
pub fn stopping(state: &ClusterState, service: &Service) -> usize {
    if service.is_stopping() {
        return state.left_to_stop(service).count();
    }
    let reachable = || state.instances_of(service.id).filter(|one| !state.is_out_of_reach(one));
    let wanted = reachable().filter(|one| one.is_live() && one.beside.is_none()).count();
    let surplus = service.wanted_replicas().map_or(0, |replicas| wanted.saturating_sub(replicas as usize));
    surplus + reachable().filter(|one| one.desired > DesiredState::Run && one.occupies().is_some()).count()
}

/// How many of the [`stopping`] instances were kept for a rollback. They have no traffic, so `up -d` does not wait for them.
#[must_use]
pub fn lingering(state: &ClusterState, service: &Service) -> usize {
    state.instances_of(service.id).filter(|one| one.is_lingering() && !state.is_out_of_reach(one)).count()
}

/// For example, `2/3 ready (1 pulling)`.
#[must_use]
pub fn summary(state: &ClusterState, service: &Service, readiness: &ServiceReadiness) -> String {
    use ObstacleCause::{Deleting, DependencyFailed, Exited, PreStartFailed, PreStartRunning, RecoveryOpen};
    // An update has no pending instance that would show the cause.
    let is_update = service.rolls_out_from().is_some();
    match (&readiness.obstacle, &service.job) {
        (Some(obstacle), job)
            if matches!(obstacle.cause, PreStartRunning | PreStartFailed | DependencyFailed | Exited)
                || (obstacle.cause == ObstacleCause::WaitingForDependencies
                    && job.is_none()
                    && is_update) =>
        {
            obstacle.message.clone()
        }
        (Some(obstacle), _) if obstacle.cause == RecoveryOpen => {
            "is waiting for the recovery to finish".to_owned()
        }
        _ if service.stop_phase() == Some(StopPhase::Queued) => "stops after its dependents".to_owned(),
        (Some(obstacle), _) if obstacle.cause == Deleting => match stopping(state, service) {
            _ if state.is_held_for_handover(service.id) => "serves until its replacement is ready".to_owned(),
            0 => "stopping".to_owned(),
            left => format!("stopping ({left} left)"),
        },
        _ if service.is_stopped() => of_stopped(state, service),
        (_, Some(run)) => of_job(state, service, run),
        _ => of_schedule(service).unwrap_or_else(|| of_instances(state, service)),
    }
}

fn of_stopped(state: &ClusterState, service: &Service) -> String {
    let away =
        state.instances_of(service.id).filter(|one| state.is_out_of_reach(one) || state.is_unconfirmed(one));
    let nodes: BTreeSet<_> =
        away.filter_map(|one| one.occupies()).map(|node| state.node_name(node)).collect();
    let progress = match stopping(state, service) {
        0 => "stopped".to_owned(),
        left => format!("stopping ({left} left)"),
    };
    if nodes.is_empty() {
        return progress;
    }
    format!("{progress}; may still run on unreachable nodes: {}", Vec::from_iter(nodes).join(", "))
}

fn of_schedule(service: &Service) -> Option<String> {
    let (known, schedule) = (service.schedule?, service.spec.schedule.as_ref()?);
    let calendar = CronCalendar::of(schedule).ok().filter(|_| !schedule.suspend);
    Some(match calendar.and_then(|calendar| calendar.after(known.decided())) {
        Some(next) => format!("scheduled (next run at {})", next.to_string().replace(".000Z", "Z")),
        None => "scheduled (suspended)".to_owned(),
    })
}

fn of_job(state: &ClusterState, service: &Service, run: &JobRun) -> String {
    let own = || state.instances_of(service.id).filter(|one| one.generation == run.generation && !one.lost);
    let done = own().filter(|one| one.has_completed()).count() + run.done.len();
    let live: Vec<&Instance> = own().filter(|one| one.is_live()).map(AsRef::as_ref).collect();
    let wanted = match service.spec.mode {
        ServiceMode::Job { completions, .. } => completions as usize,
        _ => done + live.len(),
    };
    match run.phase {
        JobPhase::Running => format!("{done}/{wanted} completed{}", in_parentheses(&unready(state, &live))),
        JobPhase::Completed => with_reason(format!("{done}/{wanted} completed"), &run.reason),
        JobPhase::Failed => format!("failed: {}", run.reason),
    }
}

fn of_instances(state: &ClusterState, service: &Service) -> String {
    let wanted =
        state.instances_of(service.id).map(AsRef::as_ref).filter(|one| one.desired == DesiredState::Run);
    let (away, here): (Vec<&Instance>, Vec<_>) = wanted.partition(|one| state.is_out_of_reach(one));
    let (new, old): (Vec<&Instance>, Vec<_>) = here.iter().partition(|one| state.is_current(one));
    let completed = state.completed_slots(service);
    let new: Vec<&Instance> = new.into_iter().filter(|one| !one.has_completed()).collect();
    let finished =
        service.lifecycle.finished().filter(|slot| here.iter().all(|one| one.slot != *slot)).count();
    let ready = new.iter().filter(|one| RunState::of(state, one) == RunState::Ready).count();
    let desired = service.wanted_replicas().map_or(here.len() + away.len(), |replicas| replicas as usize);
    let mut rollout = service.rollout.as_ref().filter(|rollout| rollout.is_in_progress());
    if rollout.is_none() && desired > 0 && completed.len() == desired {
        return format!("{desired}/{desired} completed");
    }
    let mut parts = unready(state, &new);
    parts.extend((!completed.is_empty()).then(|| format!("{} completed", completed.len())));
    let failed =
        service.lifecycle.failed.iter().filter(|slot| here.iter().all(|one| one.slot != **slot)).count();
    parts.extend((failed > 0).then(|| format!("{failed} failed")));
    let (stopping, missing) = (stopping(state, service), desired.saturating_sub(here.len() + finished));
    let warm = state.instances_of(service.id).filter(|one| one.is_warm()).count();
    parts.extend((stopping > warm).then(|| format!("{} stopping", stopping - warm)));
    parts.extend((warm > 0).then(|| format!("{warm} kept for a rollback")));
    let is_global = service.spec.mode.is_per_node();
    parts.extend((missing > 0 && !is_global).then(|| format!("{missing} not created yet")));
    // A project's user sees a rollout only while it replaces containers with another version, or has a problem.
    let is_routine = |rollout: &Rollout| {
        let is_restart = || {
            state.spec(service.id, rollout.from).is_some_and(|from| {
                service.spec.is_restart_of(from) || service.spec.keeps_containers_of(from)
            })
        };
        service.spec.is_in_project()
            && rollout.phase == RolloutPhase::Running
            && !rollout.is_rollback
            && rollout.reason.is_empty()
            && (ready + completed.len() >= desired || is_restart())
    };
    if rollout.take_if(|rollout| is_routine(rollout)).is_some() && ready >= desired && parts.is_empty() {
        parts.push("monitored for failures".to_owned());
    }
    parts.extend(rollout.map(of_rollout));
    parts.extend(
        state.is_held_for_handover(service.id).then(|| "serves until its replacement is ready".to_owned()),
    );
    let details = in_parentheses(&parts);
    if rollout.is_some() {
        let serving = here.iter().filter(|one| RunState::of(state, one) == RunState::Ready).count();
        return format!("{serving} serving, {ready} of {desired} updated{details}");
    }
    // The rollout of a global service does not wait for these nodes.
    let later = away.iter().chain(&old).filter(|_| is_global).filter_map(|one| one.node);
    let later = Vec::from_iter(later.map(|node| state.node_name(node)).collect::<BTreeSet<_>>());
    let later =
        if later.is_empty() { String::new() } else { format!("; {} will catch up later", later.join(", ")) };
    format!("{ready}/{desired} ready{details}{later}")
}

fn of_rollout(rollout: &Rollout) -> String {
    let what = if rollout.is_rollback { "rollback" } else { "rollout" };
    let (phase, pull) = match rollout.phase {
        RolloutPhase::AwaitingPromotion => ("waiting for promotion", ""),
        RolloutPhase::Paused => ("paused", ""),
        RolloutPhase::Running | RolloutPhase::Completed => ("in progress", rollout.pull.as_str()),
    };
    with_reason(with_reason(format!("{what} {phase}"), &rollout.reason), pull)
}

/// Groups the instances that are not ready by cause, in the order of the lifecycle.
fn unready(state: &ClusterState, instances: &[&Instance]) -> Vec<String> {
    let mut groups = BTreeMap::<_, usize>::new();
    let mut unknown = 0;
    for instance in instances {
        let run_state = RunState::of(state, instance);
        unknown += usize::from(run_state == RunState::Unknown);
        if matches!(run_state, RunState::Ready | RunState::Unknown) {
            continue;
        }
        let mut reasons = vec![instance.explanation.as_str(), &instance.observed.message];
        reasons.retain(|reason| !reason.is_empty());
        reasons.dedup();
        *groups.entry((instance.observed.progress.phase, reasons.join("; "))).or_default() += 1;
    }
    let describe = |((phase, reason), count): ((InstancePhase, String), usize)| {
        let word = if phase == InstancePhase::Ready {
            "not ready".to_owned()
        } else {
            phase.to_string().to_lowercase()
        };
        with_reason(format!("{count} {word}"), &reason)
    };
    let unknown = (unknown > 0).then(|| format!("{unknown} unknown: the node is not responding"));
    groups.into_iter().map(describe).chain(unknown).collect()
}

fn with_reason(what: String, reason: &str) -> String {
    if reason.is_empty() { what } else { format!("{what}: {reason}") }
}

fn in_parentheses(parts: &[String]) -> String {
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}
