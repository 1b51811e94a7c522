//! Turns what the masters report about a service or a node into a line of progress, and into the next command if only a
//! user can help.
//!
//! Invariant: the code is pure, and does not decide whether a service is ready.

use std::time::Duration;

use skein_output::{
    instance::{has_terminated, is_ready, is_wanted, phase},
    service::{is_run, stack},
    text::{printable, shorten},
};
use skein_proto::v1::{
    ComposeDialect, Deployment, Instance, LocalVolume, Phase, Readiness, ReadinessState, Service,
};

use crate::{
    failure::{UnmetGoal, UnmetGoalReason},
    images::spec_of,
};

/// The progress of one goal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GoalStatus {
    pub text: String,
    pub reached: bool,
    /// Set when the service is ready, and only its rollout's monitoring remains.
    pub startup_period: Option<Duration>,
    /// Set when the goal cannot be reached without action by the user.
    pub stuck: Option<UnmetGoal>,
}

impl GoalStatus {
    pub(super) const fn new(text: String, reached: bool) -> Self {
        Self { text, reached, startup_period: None, stuck: None }
    }
}

/// One line of progress.
pub fn line(name: &str, summary: &str) -> String {
    const LONGEST: usize = 400;
    shorten(&printable(&format!("{name} {summary}")), LONGEST)
}

/// What has failed. It selects the commands that a hint names.
#[derive(Debug, Clone, Copy)]
pub enum HintScope<'a> {
    /// A service outside a Compose project, or a run of a job.
    Service,
    /// A change to one service of this project, which a rollback of the project would not undo.
    ProjectService(&'a str),
    /// A deployment of this project.
    ProjectDeployment(&'a str),
}

impl<'a> HintScope<'a> {
    pub fn of_deployment(deployment: &'a Deployment) -> Self {
        if deployment.dialect() == ComposeDialect::Project {
            Self::ProjectDeployment(&deployment.stack)
        } else {
            Self::Service
        }
    }

    fn of_service(service: &'a Service) -> Self {
        let is_in_project = !is_run(service) && spec_of(service).is_some_and(|spec| spec.is_in_project());
        stack(service).filter(|_| is_in_project).map_or(Self::Service, Self::ProjectService)
    }

    /// The commands that list the instances of a service, show its logs, and undo the change.
    fn commands(self, name: &str) -> [String; 3] {
        let rollback = format!("skein service rollback {name}");
        let (Self::ProjectService(project) | Self::ProjectDeployment(project)) = self else {
            return [format!("skein service ps {name}"), format!("skein logs {name}"), rollback];
        };
        let key = name.strip_prefix(project).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name);
        // With -p, the commands work in any directory.
        let compose = format!("skein compose -p {project}");
        let rollback =
            if matches!(self, Self::ProjectDeployment(_)) { format!("{compose} rollback") } else { rollback };
        [format!("{compose} ps -a {key}"), format!("{compose} logs {key}"), rollback]
    }
}

/// Describes a reason of the API that requires action by the user.
pub fn unmet_goal(name: &str, reason: &str, message: &str, scope: HintScope<'_>) -> UnmetGoal {
    use UnmetGoalReason as Unmet;
    let [ps, logs, rollback] = scope.commands(name);
    let (obstacle, next) = match reason {
        "AwaitingPromotion" => {
            (Unmet::AwaitingPromotion, format!("skein service promote {name}, or {rollback}"))
        }
        "RolloutPaused" => (
            Unmet::RolloutPaused,
            format!("{rollback}; or find the cause with {ps}, then skein service resume {name}"),
        ),
        "RolledBack" => (Unmet::RolledBack, format!("skein events --subject {name}")),
        "PreStartFailed" => {
            (Unmet::PreStartFailed, "fix the cause and deploy again, which retries the step".to_owned())
        }
        "DependencyFailed" => (Unmet::DependencyFailed, "fix the dependency, then deploy again".to_owned()),
        "JobFailed" => (Unmet::JobFailed, format!("{ps}, then {logs}")),
        "RecoveryOpen" => (Unmet::RecoveryOpen, "skein recovery ls, then skein recovery finish".to_owned()),
        "Superseded" => (Unmet::Superseded, format!("skein service history {name}")),
        _ => (Unmet::InstancesFailed, format!("{ps}, then {logs}")),
    };
    UnmetGoal { name: name.to_owned(), obstacle, message: printable(&format!("{name}: {message}")), next }
}

fn readiness(service: &Service) -> Readiness {
    service.status.as_ref().and_then(|status| status.readiness.clone()).unwrap_or_default()
}

/// Returns the progress of a service that must run the spec of `generation`.
pub fn of_running(name: &str, generation: u64, service: &Service) -> GoalStatus {
    let readiness = readiness(service);
    let is_settled = service.status.as_ref().is_none_or(|status| status.stopping == 0);
    let mut status = GoalStatus::new(line(name, &readiness.summary), false);
    match readiness.state() {
        // This rollback preceded the command.
        ReadinessState::Failed if readiness.reason == "RolledBack" && service.generation == generation => {
            status.reached = is_settled;
        }
        ReadinessState::Healthy => status.reached = is_settled,
        ReadinessState::Failed | ReadinessState::AwaitingPromotion => {
            let scope = HintScope::of_service(service);
            status.stuck = Some(unmet_goal(name, &readiness.reason, &readiness.message, scope));
        }
        ReadinessState::Converging | ReadinessState::Unspecified => {
            status.startup_period = readiness.remaining_startup();
        }
    }
    status
}

/// Whether the instance has the service's spec. A change of only the replicas gives it no new generation.
pub fn is_current(service: &Service, one: &Instance) -> bool {
    let is_updated = service.status.as_ref().is_some_and(|own| own.running > 0 && own.updated >= own.running);
    one.generation >= service.generation
        || (is_updated && matches!(phase(one), Phase::Running | Phase::Ready))
}

/// Like [`of_running`], where it is enough that each replica has started its process, which may since have exited or
/// failed its health check.
pub fn of_started(name: &str, generation: u64, service: &Service, instances: &[Instance]) -> GoalStatus {
    let mut status = of_running(name, generation, service);
    if service.generation != generation && matches!(&*readiness(service).reason, "RollingBack" | "RolledBack")
    {
        return status;
    }
    let wanted: Vec<_> = instances.iter().filter(|one| is_wanted(one) && !one.lost).collect();
    let unstarted: Vec<_> = wanted.iter().filter(|one| !has_process_started(service, one)).collect();
    let desired = service.status.as_ref().map_or(0, |status| status.desired);
    let has_started = match service.job {
        Some(_) => instances.iter().any(|one| has_process_started(service, one)),
        None => desired > 0 && u32::try_from(wanted.len()) == Ok(desired) && unstarted.is_empty(),
    };
    if has_started {
        return GoalStatus::new(format!("{name} started"), true);
    }
    // One replica may exit while another is still starting.
    if !unstarted.is_empty() && unstarted.iter().all(|one| is_current(service, one) && !has_terminated(one)) {
        status.stuck.take_if(|stuck| stuck.obstacle == UnmetGoalReason::InstancesFailed);
    }
    status
}

fn has_process_started(service: &Service, one: &Instance) -> bool {
    // The agent stops a container whose hook fails, so only the usual wait tells whether its start has succeeded.
    let has_hooks = spec_of(service).is_some_and(|spec| !spec.container.options().post_start.is_empty());
    let Some(observed) = one.observed.as_ref().filter(|_| is_current(service, one)) else { return false };
    let has_exited = observed.exit_code.is_some() && phase(one) != Phase::Rejected;
    (!has_hooks && (has_exited || is_ready(one)))
        || observed.process.is_some_and(|process| process.is_checked)
}

/// Returns the progress of a service that is being removed.
pub fn of_removed(name: &str, service: Option<&Service>, instances: &[&Instance]) -> GoalStatus {
    let left = instances.iter().filter(|instance| !has_terminated(instance) && !instance.lost).count();
    match (service, left) {
        (None, _) => GoalStatus::new(format!("{name} removed"), true),
        (Some(service), _) if readiness(service).reason == "RecoveryOpen" => of_running(name, 0, service),
        (Some(_), 0) => GoalStatus::new(format!("{name} stopped; removing its record"), false),
        (Some(_), left) => GoalStatus::new(format!("{name} stopping ({left} left)"), false),
    }
}

/// Returns the progress of a node that is being drained. `count` is from the node, which can be ahead of `instances`.
pub fn of_drained(name: &str, instances: &[&Instance], count: u32, volumes: &[LocalVolume]) -> GoalStatus {
    let left: Vec<&str> = instances
        .iter()
        .filter(|instance| !has_terminated(instance))
        .map(|instance| instance.name.as_str())
        .collect();
    if left.is_empty() && count > 0 {
        return GoalStatus::new(format!("{name} draining ({count} left)"), false);
    }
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
        // A replicated volume waits for its standby, and cannot be moved.
        let can_move = volumes.iter().any(|one| one.is_awaited && one.handover.is_empty());
        let or_move =
            if can_move { format!(", or skein node drain {name} --move-data") } else { String::new() };
        let stuck = UnmetGoal {
            name: name.to_owned(),
            obstacle: UnmetGoalReason::VolumesOnNode,
            message: text.clone(),
            next: format!("skein node activate {name}{or_move}"),
        };
        return GoalStatus { stuck: Some(stuck), ..GoalStatus::new(text, false) };
    }
    let shown = left.iter().take(5).copied().collect::<Vec<_>>().join(", ");
    let more = if left.len() > 5 { ", ..." } else { "" };
    GoalStatus::new(format!("{name} draining ({} left: {shown}{more})", left.len()), false)
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{Desired, Observed, Phase, Readiness, ServiceStatus};

    use super::*;

    fn instance(desired: Desired, phase: Phase) -> Instance {
        let observed = Some(Observed { attempt: 1, phase: phase.into(), ..Default::default() });
        Instance { desired: desired.into(), observed, ..Default::default() }
    }

    #[test]
    fn the_masters_readiness_decides() {
        use ReadinessState::{Converging, Failed, Healthy};
        for (state, reason, stopping, generation, expected) in [
            (Healthy, "", 0, 2, "reached"),
            (Healthy, "", 1, 2, "waits"),
            (Converging, "RollingOut", 0, 2, "waits"),
            (Failed, "RolledBack", 0, 3, "rolled-back"),
            (Failed, "RolledBack", 0, 2, "reached"),
            (Failed, "DependencyFailed", 0, 2, "dependency-failed"),
            (Failed, "OfALaterVersion", 0, 2, "instances-failed"),
        ] {
            let readiness =
                Some(Readiness { state: state.into(), reason: reason.to_owned(), ..Default::default() });
            let status = Some(ServiceStatus { readiness, stopping, ..Default::default() });
            let found = of_running("web", 2, &Service { generation, status, ..Default::default() });
            let waiting = if found.reached { "reached" } else { "waits" };
            assert_eq!(found.stuck.map_or(waiting, |stuck| stuck.obstacle.name()), expected, "{reason}");
        }
    }

    /// The outcome of a start of generation 2, for a service whose failure has this reason.
    fn start(reason: &str, generation: u64, phases: [Phase; 2]) -> &'static str {
        let (state, reason) = (ReadinessState::Failed.into(), reason.to_owned());
        let readiness = Some(Readiness { state, reason, ..Default::default() });
        let status = Some(ServiceStatus { readiness, desired: 2, ..Default::default() });
        let instances = phases.map(|phase| {
            let mut one = Instance { generation, ..instance(Desired::Run, phase) };
            one.observed.as_mut().unwrap().exit_code = (phase == Phase::Failed).then_some(7);
            one
        });
        let found = of_started("web", 2, &Service { generation, status, ..Default::default() }, &instances);
        found.stuck.map_or(if found.reached { "reached" } else { "waits" }, |stuck| stuck.obstacle.name())
    }

    #[test]
    fn the_exit_of_one_replica_does_not_fail_the_start_of_another() {
        let with = |second| start("RestartsExhausted", 2, [Phase::Failed, second]);
        assert_eq!(
            [Phase::Starting, Phase::Failed, Phase::Rejected].map(with),
            ["waits", "reached", "instances-failed"]
        );
    }

    #[test]
    fn the_containers_of_a_rollback_are_no_successful_start() {
        assert_eq!(start("RolledBack", 3, [Phase::Failed; 2]), "rolled-back");
        assert_eq!(start("RolledBack", 2, [Phase::Failed; 2]), "reached", "an earlier rollback");
    }

    #[test]
    fn a_hint_names_the_commands_that_fit_the_stack() {
        let next = |reason, scope| unmet_goal("shop_web", reason, "", scope).next;
        let [project, swarm] = [ComposeDialect::Project, ComposeDialect::Swarm].map(|dialect| Deployment {
            stack: "shop".to_owned(),
            dialect: dialect.into(),
            ..Default::default()
        });
        let (project, swarm) = (HintScope::of_deployment(&project), HintScope::of_deployment(&swarm));
        assert_eq!(next("JobFailed", swarm), "skein service ps shop_web, then skein logs shop_web");
        assert_eq!(
            next("JobFailed", project),
            "skein compose -p shop ps -a web, then skein compose -p shop logs web"
        );
        assert!(next("RolloutPaused", project).starts_with("skein compose -p shop rollback; or"));
        let one_service = HintScope::ProjectService("shop");
        assert!(next("RolloutPaused", one_service).starts_with("skein service rollback shop_web; or"));
    }

    #[test]
    fn reports_removal_and_drain_progress() {
        let service = Service::default();
        let stopping = instance(Desired::Remove, Phase::Stopping);
        assert_eq!(of_removed("web", Some(&service), &[&stopping]).text, "web stopping (1 left)");
        assert!(of_removed("web", None, &[]).reached);
        assert!(!of_drained("n1", &[&stopping], 1, &[]).reached);
        assert_eq!(of_drained("n1", &[], 1, &[]).text, "n1 draining (1 left)");
        let stopped = instance(Desired::Stop, Phase::Stopped);
        let (name, instance_name) = ("pgdata".to_owned(), "db.1".to_owned());
        let mut volume = LocalVolume { name, instance_name, ..LocalVolume::default() };
        assert!(of_drained("n1", &[&stopped], 0, std::slice::from_ref(&volume)).reached);
        volume.is_awaited = true;
        let replicated = LocalVolume { handover: "the standby is down".to_owned(), ..volume.clone() };
        assert_eq!(of_drained("n1", &[], 0, &[replicated]).stuck.unwrap().next, "skein node activate n1");
        let status = of_drained("n1", &[&stopped], 0, &[volume]);
        assert_eq!(
            status.text,
            "n1 drained; these instances stay down until the node is reactivated: db.1 (volume pgdata)"
        );
        assert!(!status.reached && status.stuck.unwrap().next.ends_with("--move-data"));
    }
}
