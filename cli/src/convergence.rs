//! Describes in one line how far a service is from its desired state.
//!
//! Invariant: the code is pure. A service has converged when the desired number of instances of the current generation
//! is Ready, no older instance is desired, and none is still stopping. A global service does not wait for nodes that
//! are down.

use std::collections::BTreeMap;

use skein_output::{
    instance::{NOT_READY, has_terminated, is_ready, is_wanted, message, phase},
    service::rollout,
    text::{self, with_reason},
};
use skein_proto::v1::{
    Instance, JobPhase, JobRun, LocalVolume, Phase, RolloutPhase, Service, service_spec::Mode,
};

use crate::failure::{UnmetGoal, UnmetGoalReason};

/// The progress of one goal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GoalStatus {
    pub text: String,
    pub reached: bool,
    /// The goal is met only because no instances are planned, which can also mean that planning has not started.
    pub doubtful: bool,
    /// Set when the goal cannot be reached without action by the user.
    pub stuck: Option<UnmetGoal>,
}

impl GoalStatus {
    const fn new(text: String, reached: bool) -> Self {
        Self { text, reached, doubtful: false, stuck: None }
    }
}

/// Returns the progress of a service that must run the spec of `generation`.
pub fn of_running(name: &str, generation: u64, service: &Service, instances: &[&Instance]) -> GoalStatus {
    if let Some(waiting) = waits_for_recovery(name, service).or_else(|| waits_for_step(name, service)) {
        return waiting;
    }
    let desired = desired(service);
    if let Some(schedule) = &service.schedule {
        let next = text::instant(schedule.next.as_ref()).map(text::rfc3339_seconds);
        let next = next.map_or_else(|| "suspended".to_owned(), |next| format!("next run at {next}"));
        return GoalStatus::new(format!("{name} scheduled ({next})"), true);
    }
    if let Some(run) = &service.job {
        return of_job(name, service, run, instances);
    }
    // An instance may be newer than the known state of the service. After a rollback, an older generation with the same
    // spec also counts as current.
    let current = |instance: &&&Instance| {
        instance.generation >= service.generation
            || service.current_generations.contains(&instance.generation)
    };
    let (lost, here): (Vec<&Instance>, Vec<&Instance>) = instances.iter().partition(|i| i.lost);
    let wanted: Vec<&Instance> = here.iter().copied().filter(|i| is_wanted(i)).collect();
    let (new, old): (Vec<&Instance>, Vec<&Instance>) = wanted.iter().partition(current);
    let ready = new.iter().filter(|instance| is_ready(instance)).count();
    let ending = here.iter().filter(|i| !is_wanted(i) && !has_terminated(i)).count();
    let away = if is_global(service) { nodes_of(&lost) } else { Vec::new() };
    // A rollout does not wait for nodes that accept no new instances. They keep their old instance until they accept
    // new ones again.
    let kept = if is_global(service) && has_completed(service) { old.as_slice() } else { &[] };
    let mut parts = parts(&new);
    if ending > 0 {
        parts.push(format!("{ending} stopping"));
    }
    let desired_count = usize::try_from(desired).unwrap_or(usize::MAX);
    let missing = desired_count.saturating_sub(wanted.len() + away.len());
    if missing > 0 {
        let why = service.status.as_ref().map(|status| status.message.as_str()).unwrap_or_default();
        parts.push(with_reason(&format!("{missing} not created yet"), why));
    }
    let stuck = stuck(name, generation, service).or_else(|| failed_dependency(name, service, instances));
    let rollout = rollout(service);
    let is_updating = old.len() > kept.len() || rollout.is_some();
    parts.extend(rollout);
    let running = service.rollout.as_ref().filter(|rollout| rollout.phase() == RolloutPhase::Running);
    parts.extend(running.map(|rollout| rollout.pull.clone()).filter(|pull| !pull.is_empty()));
    let follow_later = away.len() + kept.len();
    let is_complete =
        ready == desired_count || ready > 0 && ready < desired_count && ready + follow_later >= desired_count;
    let reached = stuck.is_none() && parts.is_empty() && !is_updating && ready == new.len() && is_complete;
    let detail = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
    let progress = if is_updating {
        let serving = here.iter().filter(|instance| is_ready(instance)).count();
        format!("{serving} serving, {ready} of {desired} updated")
    } else {
        format!("{ready}/{desired} ready")
    };
    let text = format!("{name} {progress}{detail}{}", deferred_nodes_note(&away, &nodes_of(kept)));
    GoalStatus { doubtful: desired == 0 && is_global(service), stuck, ..GoalStatus::new(text, reached) }
}

/// After a restore the masters change nothing until a user finishes the recovery.
fn waits_for_recovery(name: &str, service: &Service) -> Option<GoalStatus> {
    let readiness = service.status.as_ref()?.readiness.as_ref()?;
    if readiness.reason != "RecoveryOpen" {
        return None;
    }
    let stuck = Some(UnmetGoal {
        name: name.to_owned(),
        obstacle: UnmetGoalReason::RecoveryOpen,
        message: format!("{name}: {}", readiness.message),
        next: "skein recovery ls, then skein recovery finish".to_owned(),
    });
    Some(GoalStatus {
        stuck,
        ..GoalStatus::new(format!("{name} is waiting for the recovery to finish"), false)
    })
}

/// Reports a `pre_start` step that is running or has failed, including a dependency's.
fn waits_for_step(name: &str, service: &Service) -> Option<GoalStatus> {
    let readiness = service.status.as_ref()?.readiness.as_ref()?;
    let text = format!("{name}: {}", readiness.message);
    let obstacle = match readiness.reason.as_str() {
        "PreStartRunning" => None,
        "PreStartFailed" => Some(UnmetGoalReason::PreStartFailed),
        "DependencyFailed" if readiness.message.contains("pre_start") => {
            Some(UnmetGoalReason::DependencyFailed)
        }
        _ => return None,
    };
    let next = "fix the cause and deploy again, which retries the step".to_owned();
    let stuck =
        obstacle.map(|obstacle| UnmetGoal { name: name.to_owned(), obstacle, message: text.clone(), next });
    Some(GoalStatus { stuck, ..GoalStatus::new(text, false) })
}

/// Returns the names of the nodes that should run one of these instances, each once.
fn nodes_of(instances: &[&Instance]) -> Vec<String> {
    let wanted = instances.iter().filter(|instance| is_wanted(instance));
    let names: std::collections::BTreeSet<String> = wanted.map(|one| one.node_name.clone()).collect();
    names.into_iter().collect()
}

/// `; n3 is down and will follow`.
fn deferred_nodes_note(down: &[String], closed: &[String]) -> String {
    let describe = |nodes: &[String], one: &str, several: &str| match nodes {
        [] => String::new(),
        [node] => format!("; {node} {one} and will catch up later"),
        nodes => format!("; {} {several} and will catch up later", nodes.join(", ")),
    };
    describe(down, "is down", "are down")
        + &describe(closed, "is not accepting new instances", "are not accepting new instances")
}

/// Whether the rollout of the latest spec has finished.
fn has_completed(service: &Service) -> bool {
    service.rollout.as_ref().is_some_and(|rollout| {
        rollout.phase() == RolloutPhase::Completed && rollout.generation >= service.generation
    })
}

/// Explains why a rollout does not continue automatically, and suggests the command that continues it.
fn stuck(name: &str, generation: u64, service: &Service) -> Option<UnmetGoal> {
    let rollout = service.rollout.as_ref()?;
    let (obstacle, message, next) = match rollout.phase() {
        RolloutPhase::AwaitingPromotion => (
            UnmetGoalReason::AwaitingPromotion,
            format!("{name}: the canaries are ready, and the rollout is waiting for promotion"),
            format!("skein service promote {name}, or skein service rollback {name}"),
        ),
        RolloutPhase::Paused => (
            UnmetGoalReason::RolloutPaused,
            with_reason(&format!("{name}: the rollout is paused"), &rollout.reason),
            format!(
                "skein service ps {name}, then skein service resume {name} or skein service rollback {name}"
            ),
        ),
        RolloutPhase::Completed if rollout.is_rollback && service.generation > generation => (
            UnmetGoalReason::RolledBack,
            with_reason(&format!("{name}: the rollout failed and was rolled back"), &rollout.reason),
            format!("skein events --subject {name}"),
        ),
        _ => return None,
    };
    Some(UnmetGoal { name: name.to_owned(), obstacle, message, next })
}

/// Reports a failed dependency, which only the user can fix.
fn failed_dependency(name: &str, service: &Service, instances: &[&Instance]) -> Option<UnmetGoal> {
    let explained = instances.iter().filter(|_| service.waits_for_dependencies).map(|i| &i.explanation);
    let reason = explained.into_iter().find(|text| text.ends_with("which has failed"))?;
    Some(UnmetGoal {
        name: name.to_owned(),
        obstacle: UnmetGoalReason::DependencyFailed,
        message: format!("{name} is {reason}"),
        next: "skein job ls, then skein logs JOB".to_owned(),
    })
}

/// Returns the progress of a job, which has converged when it has completed.
fn of_job(name: &str, service: &Service, run: &JobRun, instances: &[&Instance]) -> GoalStatus {
    let completed = service.status.as_ref().map_or(0, |status| status.completed);
    let wanted = desired(service);
    match run.phase() {
        // The reason lists the skipped nodes.
        JobPhase::Completed => {
            GoalStatus::new(with_reason(&format!("{name} {completed}/{wanted} completed"), &run.reason), true)
        }
        JobPhase::Failed => {
            let text = format!("{name} failed: {}", run.reason);
            let stuck = Some(UnmetGoal {
                name: name.to_owned(),
                obstacle: UnmetGoalReason::JobFailed,
                message: text.clone(),
                next: format!("skein service ps {name}, then skein logs {name}"),
            });
            GoalStatus { stuck, ..GoalStatus::new(text, false) }
        }
        JobPhase::Running | JobPhase::Unspecified => {
            let alive: Vec<_> =
                instances.iter().copied().filter(|i| is_wanted(i) && !has_terminated(i)).collect();
            let parts = parts(&alive);
            let detail = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
            GoalStatus::new(format!("{name} {completed}/{wanted} completed{detail}"), false)
        }
    }
}

fn is_global(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| matches!(spec.mode, Some(Mode::Global(_))))
}

fn desired(service: &Service) -> u32 {
    let counted = service.status.as_ref().map_or(0, |status| status.desired);
    match service.spec.as_ref().and_then(|spec| spec.mode.as_ref()) {
        Some(Mode::Global(_) | Mode::GlobalJob(_)) => counted,
        Some(Mode::Job(mode)) => mode.completions.unwrap_or(1),
        Some(Mode::Replicated(mode)) => mode.replicas.unwrap_or(1),
        None => 1,
    }
}

/// Groups the instances that are not Ready by cause, in the order of the lifecycle.
fn parts(instances: &[&Instance]) -> Vec<String> {
    let mut groups = BTreeMap::<(i32, String), usize>::new();
    for instance in instances.iter().filter(|instance| !is_ready(instance)) {
        *groups.entry((phase(instance).into(), message(instance))).or_default() += 1;
    }
    let part = |((number, reason), count): ((i32, String), usize)| {
        let phase = Phase::try_from(number).unwrap_or_default();
        let word = match phase {
            Phase::Ready => NOT_READY.to_owned(),
            phase => text::enum_word(phase.as_str_name(), "PHASE_"),
        };
        with_reason(&format!("{count} {word}"), &reason)
    };
    groups.into_iter().map(part).collect()
}

/// Returns the progress of a service that is being removed.
pub fn of_removed(name: &str, service: Option<&Service>, instances: &[&Instance]) -> GoalStatus {
    if let Some(waiting) = service.and_then(|service| waits_for_recovery(name, service)) {
        return waiting;
    }
    let left = instances.iter().filter(|instance| !has_terminated(instance) && !instance.lost).count();
    match (service, left) {
        (None, _) => GoalStatus::new(format!("{name} removed"), true),
        (Some(_), 0) => GoalStatus::new(format!("{name} stopped; removing its record"), false),
        (Some(_), left) => GoalStatus::new(format!("{name} stopping ({left} left)"), false),
    }
}

/// Returns the progress of a node that is being drained.
pub fn of_drained(name: &str, instances: &[&Instance], volumes: &[LocalVolume]) -> GoalStatus {
    let left: Vec<&str> = instances
        .iter()
        .filter(|instance| !has_terminated(instance))
        .map(|instance| instance.name.as_str())
        .collect();
    if left.is_empty() {
        let waiting = volumes.iter().filter(|volume| volume.is_awaited);
        let waiting: Vec<_> =
            waiting.map(|one| format!("{} (volume {})", one.instance_name, one.name)).collect();
        if waiting.is_empty() {
            return GoalStatus::new(format!("{name} drained"), true);
        }
        // The instance waits for its data, which exists only on this node.
        let text = format!(
            "{name} drained; these instances stay down until the node is reactivated: {}",
            waiting.join(", ")
        );
        let stuck = UnmetGoal {
            name: name.to_owned(),
            obstacle: UnmetGoalReason::VolumesOnNode,
            message: text.clone(),
            next: format!("skein node activate {name}"),
        };
        return GoalStatus { stuck: Some(stuck), ..GoalStatus::new(text, false) };
    }
    let shown = left.iter().take(5).copied().collect::<Vec<_>>().join(", ");
    let more = if left.len() > 5 { ", ..." } else { "" };
    GoalStatus::new(format!("{name} draining ({} left: {shown}{more})", left.len()), false)
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{Desired, Observed, ReplicatedMode, Rollout, ServiceSpec, ServiceStatus};

    use super::*;

    fn service(replicas: u32, generation: u64) -> Service {
        Service {
            generation,
            spec: Some(ServiceSpec {
                mode: Some(Mode::Replicated(ReplicatedMode { replicas: Some(replicas) })),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn instance(generation: u64, desired: Desired, phase: Phase, explanation: &str) -> Instance {
        Instance {
            generation,
            desired: desired.into(),
            observed: Some(Observed { attempt: 1, phase: phase.into(), ..Default::default() }),
            explanation: explanation.to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn status_describes_why_a_service_has_not_converged() {
        use Desired::{Remove, Run, Stop};
        use Phase::{Failed, Pending, Pulling, Ready, Stopped, Stopping};
        let run = |phase| instance(1, Run, phase, "");
        let pending = || instance(1, Run, Pending, "3 nodes: 2 insufficient memory, 1 drained");
        let mut lost = instance(1, Stop, Ready, "");
        lost.lost = true;
        for (replicas, instances, text, reached) in [
            (2, vec![run(Ready), run(Ready)], "web 2/2 ready", true),
            (0, vec![], "web 0/0 ready", true),
            (2, vec![], "web 0/2 ready (2 not created yet)", false),
            (
                5,
                vec![run(Ready), run(Ready), run(Ready), run(Pulling), pending()],
                "web 3/5 ready (1 pending: 3 nodes: 2 insufficient memory, 1 drained, 1 pulling)",
                false,
            ),
            (1, vec![run(Ready), instance(1, Remove, Stopping, "")], "web 1/1 ready (1 stopping)", false),
            (1, vec![run(Ready), instance(1, Stop, Stopped, "")], "web 1/1 ready", true),
            (1, vec![run(Ready), lost], "web 1/1 ready", true),
            (1, vec![run(Ready), run(Ready)], "web 2/1 ready", false),
            (1, vec![run(Failed)], "web 0/1 ready (1 failed)", false),
        ] {
            let all: Vec<&Instance> = instances.iter().collect();
            let status = of_running("web", 1, &service(replicas, 1), &all);
            assert_eq!((status.text.as_str(), status.reached), (text, reached));
        }
        let old = [instance(1, Run, Ready, ""), instance(2, Run, Ready, "")];
        let status = of_running("web", 2, &service(2, 2), &old.iter().collect::<Vec<_>>());
        assert_eq!(status.text, "web 2 serving, 1 of 2 updated");
        assert!(!status.reached);
    }

    #[test]
    fn commands_do_not_wait_for_a_service_while_a_recovery_is_open() {
        let mut service = service(1, 1);
        let (reason, message) = ("RecoveryOpen".to_owned(), "a recovery is open".to_owned());
        let readiness = Some(skein_proto::v1::Readiness { reason, message, ..Default::default() });
        service.status = Some(ServiceStatus { readiness, ..Default::default() });
        let ready = instance(1, Desired::Run, Phase::Ready, "");
        for status in [of_running("web", 1, &service, &[&ready]), of_removed("web", Some(&service), &[])] {
            let stuck = status.stuck.unwrap();
            assert!(!status.reached && stuck.obstacle == UnmetGoalReason::RecoveryOpen, "{stuck}");
            assert!(stuck.next.contains("skein recovery finish"), "{stuck}");
        }
    }

    #[test]
    fn global_service_uses_the_desired_count_from_the_cluster() {
        let mut global = service(0, 1);
        global.spec.as_mut().unwrap().mode = Some(Mode::Global(Default::default()));
        assert!(of_running("web", 1, &global, &[]).doubtful);
        global.status = Some(ServiceStatus { desired: 2, ..Default::default() });
        let ready = instance(1, Desired::Run, Phase::Ready, "");
        assert!(!of_running("web", 1, &global, &[&ready]).reached);
        assert!(of_running("web", 1, &global, &[&ready, &ready]).reached);
    }

    /// The cluster's status may or may not count the instance on a node that is down.
    #[test]
    fn a_global_service_does_not_wait_for_a_node_that_is_down() {
        let ready = instance(2, Desired::Run, Phase::Ready, "");
        let mut lost = instance(1, Desired::Run, Phase::Ready, "");
        (lost.lost, lost.node_name) = (true, "n3".to_owned());
        for (desired, instances, text, reached) in [
            (3, vec![&ready, &ready, &lost], "web 2/3 ready; n3 is down and will catch up later", true),
            (2, vec![&ready, &ready, &lost], "web 2/2 ready; n3 is down and will catch up later", true),
            (
                4,
                vec![&ready, &ready, &lost],
                "web 2/4 ready (1 not created yet); n3 is down and will catch up later",
                false,
            ),
            (1, vec![&lost], "web 0/1 ready; n3 is down and will catch up later", false),
        ] {
            let mut global = service(0, 2);
            global.spec.as_mut().unwrap().mode = Some(Mode::Global(Default::default()));
            global.status = Some(ServiceStatus { desired, ..Default::default() });
            let status = of_running("web", 2, &global, &instances);
            assert_eq!((status.text.as_str(), status.reached), (text, reached));
        }
    }

    #[test]
    fn a_global_service_does_not_wait_for_a_paused_node() {
        let ready = instance(2, Desired::Run, Phase::Ready, "");
        let mut kept = instance(1, Desired::Run, Phase::Ready, "");
        "n3".clone_into(&mut kept.node_name);
        for (phase, generation, text, reached) in [
            (
                RolloutPhase::Completed,
                2,
                "web 1/2 ready; n3 is not accepting new instances and will catch up later",
                true,
            ),
            (RolloutPhase::Running, 2, "web 2 serving, 1 of 2 updated (rollout in progress)", false),
            (RolloutPhase::Completed, 1, "web 2 serving, 1 of 2 updated", false),
        ] {
            let mut global = service(0, 2);
            global.spec.as_mut().unwrap().mode = Some(Mode::Global(Default::default()));
            global.status = Some(ServiceStatus { desired: 2, ..Default::default() });
            global.rollout = Some(Rollout { generation, phase: phase.into(), ..Default::default() });
            let status = of_running("web", 2, &global, &[&ready, &kept]);
            assert_eq!((status.text.as_str(), status.reached), (text, reached));
        }
    }

    #[test]
    fn rollout_status_shows_progress_and_required_action() {
        let ready = |generation| instance(generation, Desired::Run, Phase::Ready, "");
        let look = |phase: RolloutPhase, is_rollback, reason: &str, instances: &[Instance]| {
            let mut service = service(2, 3);
            service.current_generations = vec![3, 1];
            let reason = reason.to_owned();
            service.rollout = Some(Rollout {
                generation: 3,
                phase: phase.into(),
                is_rollback,
                reason,
                ..Default::default()
            });
            of_running("web", 2, &service, &instances.iter().collect::<Vec<_>>())
        };
        let status = look(RolloutPhase::Running, false, "", &[ready(3), ready(2)]);
        assert_eq!(status.text, "web 2 serving, 1 of 2 updated (rollout in progress)");
        assert_eq!((status.reached, status.stuck), (false, None));
        let status = look(RolloutPhase::Paused, false, "web.1 failed", &[ready(3), ready(2)]);
        assert_eq!(status.text, "web 2 serving, 1 of 2 updated (rollout paused: web.1 failed)");
        let stuck = status.stuck.unwrap();
        assert!(
            stuck.obstacle == UnmetGoalReason::RolloutPaused
                && stuck.next.contains("skein service resume web")
        );
        let status = look(RolloutPhase::AwaitingPromotion, false, "", &[ready(3), ready(2)]);
        let stuck = status.stuck.unwrap();
        assert!(
            stuck.obstacle == UnmetGoalReason::AwaitingPromotion
                && stuck.next.contains("service promote web")
        );
        // Instances of an earlier generation with the same spec count as current.
        let status = look(RolloutPhase::Completed, false, "", &[ready(3), ready(1)]);
        assert_eq!((status.text.as_str(), status.reached), ("web 2/2 ready", true));
        let status = look(RolloutPhase::Completed, true, "it failed", &[ready(3), ready(1)]);
        let stuck = status.stuck.unwrap();
        assert!(!status.reached && stuck.obstacle == UnmetGoalReason::RolledBack, "{stuck}");
        assert_eq!(stuck.message, "web: the rollout failed and was rolled back: it failed");
        let status = look(RolloutPhase::Running, false, "", &[ready(3), ready(1)]);
        assert!(!status.reached, "it is still being watched");
    }

    #[test]
    fn reports_removal_and_drain_progress() {
        let service = service(1, 1);
        let stopping = instance(1, Desired::Remove, Phase::Stopping, "");
        assert_eq!(of_removed("web", Some(&service), &[&stopping]).text, "web stopping (1 left)");
        assert!(of_removed("web", None, &[]).reached);
        assert!(!of_drained("n1", &[&stopping], &[]).reached);
        let stopped = instance(1, Desired::Stop, Phase::Stopped, "");
        let (name, instance_name) = ("pgdata".to_owned(), "db.1".to_owned());
        let mut volume = LocalVolume { name, instance_name, is_awaited: false };
        assert!(of_drained("n1", &[&stopped], std::slice::from_ref(&volume)).reached);
        volume.is_awaited = true;
        let status = of_drained("n1", &[&stopped], &[volume]);
        assert_eq!(
            status.text,
            "n1 drained; these instances stay down until the node is reactivated: db.1 (volume pgdata)"
        );
        assert!(!status.reached && status.stuck.is_some());
    }
}
