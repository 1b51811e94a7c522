//! Detects a container engine that is unresponsive, or that responds but starts nothing.
//!
//! Invariant: an engine that responds again within [`SILENT_AFTER`] is never reported as unavailable, so that a Docker
//! upgrade does not move instances. The masters decide how to react, as they do for a lost node.
//!
//! A lost node gets no traffic, which is an outage for a replica that cannot move. While such a replica and all other
//! services still run, as with Docker's `live-restore`, the node therefore reports a fault and is only withdrawn.
//!
//! See `worker/engine_watch.rs` for how containers are observed.

use std::{mem, sync::Arc, time::Duration};

use skein_agent_core::EngineVerdict;
use skein_common::{instance::assignment::Assignment, service::RestartCondition};
use tokio::{
    sync::watch,
    task,
    time::{Instant, sleep, timeout},
};

use super::ContainerRuntime;

/// If the engine is unresponsive for this long, the node is considered unable to start and stop containers.
const SILENT_AFTER: Duration = Duration::from_secs(20);
/// The timeout of a check: enough for an engine with hundreds of containers on a busy machine.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The containers that ran when the engine last responded, by the engine's id.
pub(crate) type LastRunning = Vec<(String, Arc<Assignment>)>;

/// Polls the engine forever, and publishes in `answers` whether it is responsive. Before that, `report` gets whether it
/// is unresponsive on a node that should keep serving.
pub(crate) async fn monitor_engine(
    runtime: Arc<dyn ContainerRuntime>,
    answers: watch::Sender<bool>,
    running: impl Fn() -> LastRunning,
    report: impl Fn(bool),
) {
    let mut last = Instant::now();
    loop {
        let left = Some(SILENT_AFTER.saturating_sub(last.elapsed())).filter(|left| !left.is_zero());
        let limit = left.map_or(ANSWER_WITHIN, |left| left.min(ANSWER_WITHIN));
        // The check lists containers, because a hung engine often still responds to version requests.
        let is_answered = matches!(timeout(limit, runtime.owners()).await, Ok(Ok(_)));
        if is_answered {
            last = Instant::now();
        }
        let is_there = last.elapsed() < SILENT_AFTER;
        let serves = !is_there && {
            let (runtime, running) = (Arc::clone(&runtime), running());
            let check = move || should_keep_serving(&running, |id| !runtime.processes(id).is_empty());
            task::spawn_blocking(check).await.unwrap_or_default()
        };
        report(serves);
        let has_changed = answers.send_if_modified(|known| mem::replace(known, is_there) != is_there);
        if has_changed && !is_there {
            let seconds = SILENT_AFTER.as_secs();
            tracing::error!(seconds, keeps_serving = serves, "the container engine is not responding");
        }
        sleep(if is_answered { ASK_EVERY } else { ASK_AGAIN }).await;
    }
}

/// Reports whether the engine is missing, until it first responds. The masters withdraw such a node before
/// [`SILENT_AFTER`], so a node that has joined before, and may have instances, reports nothing.
pub(crate) async fn monitor_first_response(
    runtime: Arc<dyn ContainerRuntime>,
    is_new_node: bool,
    report: impl Fn(bool),
) {
    while is_new_node && !matches!(timeout(ANSWER_WITHIN, runtime.owners()).await, Ok(Ok(_))) {
        report(true);
        sleep(ASK_AGAIN).await;
    }
    report(false);
}

/// Reports forever whether the engine cannot start containers. Docker lists containers from memory, but asks containerd
/// for its version. That call also runs two programs, so it is made only on suspicion, and until the fault has ended.
pub(crate) async fn monitor_starts(
    runtime: Arc<dyn ContainerRuntime>,
    verdict: watch::Receiver<EngineVerdict>,
    report: impl Fn(bool),
) {
    let mut is_hung = false;
    loop {
        sleep(ASK_EVERY).await;
        let verdict = *verdict.borrow();
        is_hung = match verdict {
            EngineVerdict::Hung => true,
            EngineVerdict::Working if !is_hung => false,
            _ => !matches!(timeout(ANSWER_WITHIN, runtime.version()).await, Ok(Ok(_))),
        };
        report(is_hung);
    }
}

/// Jobs get no traffic, and may finish in the meantime.
fn should_keep_serving(running: &[(String, Arc<Assignment>)], is_alive: impl Fn(&str) -> bool) -> bool {
    let services = || running.iter().filter(|(_, assignment)| assignment.is_named);
    let is_bound = |one: &Assignment| {
        one.container.mounts.iter().any(|mount| mount.storage().pins())
            || !one.exclusive_sources.is_empty()
            || !one.anonymous_volumes.is_empty()
            || one.restart.condition == RestartCondition::None
    };
    services().any(|(_, assignment)| is_bound(assignment)) && services().all(|(id, _)| is_alive(id))
}

#[cfg(test)]
mod tests {
    use skein_common::{
        InstanceId, ServiceId,
        instance::{DesiredState, assignment::ReportedFacts},
        routed::InstanceNetwork,
        service::{ContainerSpec, Generation, ResourceRequirements, RestartPolicy},
    };

    use super::*;
    use crate::{network::node_checks::NodeChecks, runtime::fake::FakeRuntime};

    fn container(name: &str) -> (String, Arc<Assignment>) {
        let assignment = Assignment {
            instance: InstanceId::from_random(1),
            service: ServiceId::from_random(1),
            service_name: name.to_owned(),
            stack: String::new(),
            depends_on: Vec::new(),
            slot: 1,
            generation: Generation(1),
            desired: DesiredState::Run,
            container: ContainerSpec::new(name),
            resources: ResourceRequirements::default(),
            resizable: false,
            may_sleep: false,
            lineage: None,
            never_starts: false,
            awaits_creation: false,
            container_name: None,
            restart: RestartPolicy::default(),
            ports: Vec::new(),
            network: InstanceNetwork::HostPorts,
            is_named: name != "job",
            fenced: false,
            replaceable: false,
            expected_volumes: Vec::new(),
            exclusive_sources: Vec::from_iter((name != "web").then(|| "/srv".to_owned())),
            awaited_ports: None,
            must_listen: false,
            route_ports: Vec::new(),
            anonymous_volumes: [].into(),
            declared_ports: Vec::new(),
            priority: None,
            devices: Vec::new(),
            attempt: 1,
            known: ReportedFacts::default(),
        };
        (name.to_owned(), Arc::new(assignment))
    }

    #[test]
    fn a_node_serves_without_its_engine_only_for_a_replica_that_cannot_move() {
        for (names, exited, expected) in [
            ("db web job", "job", true),
            ("db web", "web", false),
            ("db", "db", false),
            ("web job", "", false),
        ] {
            let running = Vec::from_iter(names.split(' ').map(container));
            assert_eq!(should_keep_serving(&running, |id| id != exited), expected, "{names}, {exited}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hung_engine_is_detected_and_a_short_restart_is_tolerated() {
        let engine = FakeRuntime::new();
        let (sender, mut answers) = watch::channel(true);
        let following = tokio::spawn(monitor_engine(Arc::new(engine.clone()), sender, Vec::new, drop));
        let restart = |is_away: bool| {
            engine.set_faults(|faults| faults.unavailable = is_away.then(|| "it restarts".to_owned()));
        };
        restart(true);
        assert!(timeout(SILENT_AFTER / 2, answers.changed()).await.is_err());
        restart(false);
        assert!(timeout(SILENT_AFTER * 3, answers.changed()).await.is_err());

        let hung = Instant::now();
        engine.set_faults(|faults| faults.hang = true);
        assert!(!*answers.wait_for(|answers| !answers).await.unwrap());
        assert!(hung.elapsed() <= SILENT_AFTER, "{:?}", hung.elapsed());
        engine.set_faults(|faults| faults.hang = false);
        assert!(*answers.wait_for(|answers| *answers).await.unwrap());
        following.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_node_reports_a_missing_engine_at_once() {
        for is_new_node in [true, false] {
            let (engine, checks) = (FakeRuntime::new(), NodeChecks::default());
            engine.set_faults(|faults| faults.unavailable = Some("no socket".to_owned()));
            let own = checks.clone();
            let report = move |is_missing| own.engine.lock().is_missing = is_missing;
            let monitor = tokio::spawn(monitor_first_response(Arc::new(engine.clone()), is_new_node, report));
            sleep(ASK_AGAIN / 2).await;
            assert_eq!(checks.report().faults.iter().any(|fault| fault.is_engine), is_new_node);
            engine.set_faults(|faults| faults.unavailable = None);
            monitor.await.unwrap();
            assert!(checks.report().faults.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspicion_needs_a_failed_probe_and_a_fault_outlasts_its_instances() {
        use EngineVerdict::{Hung, Suspect, Working};
        let (engine, verdict, (report, is_hung)) =
            (FakeRuntime::new(), watch::Sender::default(), watch::channel(false));
        let report = move |is_hung| _ = report.send_replace(is_hung);
        tokio::spawn(monitor_starts(Arc::new(engine.clone()), verdict.subscribe(), report));
        for step @ (found, hangs, expected) in [
            (Suspect, false, false),
            (Suspect, true, true),
            (Working, true, true),
            (Working, false, false),
            (Hung, false, true),
        ] {
            verdict.send_replace(found);
            engine.set_faults(|faults| faults.version_hangs = hangs);
            let mut reports = is_hung.clone();
            reports.mark_unchanged();
            reports.changed().await.unwrap();
            assert_eq!(*reports.borrow(), expected, "{step:?}");
        }
    }
}
