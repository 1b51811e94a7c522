//! Decides what the health check and the probes of a running container mean for its traffic, and when it is restarted.

use skein_common::{
    Timestamp,
    instance::{InstancePhase, ObservedProcess, assignment::Assignment},
    service::{ProbeKind, RestartCondition},
};

use super::{InstanceGoal, LifecycleInput, with_output};
use crate::{
    ContainerHealth,
    progress::TransitionCause,
    record::{InstanceRecord, PAUSED},
};

/// Records the progress of a running container, and the problem that its checks report.
pub(super) fn observe(
    record: &mut InstanceRecord,
    situation: &LifecycleInput<'_>,
    health: &ContainerHealth,
    started_at: Timestamp,
) {
    let now = situation.now;
    let own = if let InstanceGoal::Run(own) = situation.goal { Some(own.as_ref()) } else { None };
    if *health == ContainerHealth::Healthy {
        record.probing.early.finish();
    }
    if *health == ContainerHealth::Paused {
        record.probing.void_running_checks();
    }
    let is_unhealthy = matches!(health, ContainerHealth::Unhealthy { .. });
    record.unhealthy_since = is_unhealthy.then(|| record.unhealthy_since.unwrap_or(now));
    let early = record.probing.early.verdict();
    let has_passed =
        *health == ContainerHealth::Healthy || *health == ContainerHealth::Starting && early == Some(true);
    let (probed, complaint) = verdict_of_probes(record, situation);
    let is_starting = own.is_some_and(|own| may_finish_starting(record, own));
    let is_left_running = own.is_some_and(|own| restart_at(record, own).is_none_or(|at| now < at));
    let failure = match health {
        ContainerHealth::Paused => Some(PAUSED.to_owned()),
        ContainerHealth::Unhealthy { output } if is_left_running && !is_starting => {
            Some(with_output("unhealthy", output))
        }
        _ => (early == Some(false)).then(|| "the health check has passed, but fails now".to_owned()),
    };
    let serves = if failure.is_some() { Some(false) } else { probed };
    let is_ready =
        (has_passed || *health == ContainerHealth::Unchecked) && (serves == Some(true) || record.was_ready());
    record.advance(if is_ready { TransitionCause::Serve } else { TransitionCause::Run }, now);
    // An instance that was Ready before the agent restarted stays Ready until a probe reports otherwise.
    if let Some(serves) = serves {
        record.serve(serves, now);
    }
    if let Some(Assignment { container, restart, .. }) = own {
        let has_probe = ProbeKind::ALL.into_iter().any(|kind| container.probes.get(kind).is_some());
        let process = ObservedProcess {
            started_at,
            is_checked: has_probe || *health != ContainerHealth::Unchecked,
            is_last_resort: restart.unhealthy_after.is_some() && failure.is_some() && probed == Some(true),
        };
        record.set_process((container.is_in_project() || process.is_last_resort).then_some(process), now);
        if restart.only_servers && (has_passed || has_probe && probed == Some(true)) {
            record.mark_server(now);
        }
    }
    if !record.phase().is_terminal() && record.ending.is_none() {
        record.set_obstacle(&failure.unwrap_or(complaint), now);
    }
    let warning = match health {
        ContainerHealth::Unhealthy { output } if is_starting => {
            Some(with_output("unhealthy since it started, and left running", output))
        }
        _ => None,
    };
    record.set_health_warning(warning, now);
}

/// Whether the probes allow traffic, if that is known, and why not.
fn verdict_of_probes(record: &mut InstanceRecord, situation: &LifecycleInput<'_>) -> (Option<bool>, String) {
    let Some(probes) = situation.probes else { return (None, String::new()) };
    let has_started = record.probing.has_started(probes);
    if has_started && probes.startup.is_some() {
        record.mark_started();
    }
    (record.probing.serves(probes).filter(|_| has_started), record.probing.not_ready_reason(probes))
}

/// When the container is restarted unless it passes its health check; `None` = never.
pub(super) fn restart_at(record: &InstanceRecord, own: &Assignment) -> Option<Timestamp> {
    let (since, policy) = (record.unhealthy_since?, &own.restart);
    // Stopping a project's container that is not restarted would turn a busy moment into a permanent outage.
    let is_last_attempt = policy.condition == RestartCondition::None
        || policy.max_attempts == Some(0)
        || policy.unhealthy_after.is_some() && record.exhausted(policy, since).is_some();
    let is_spared = may_finish_starting(record, own) || own.container.is_in_project() && is_last_attempt;
    (!is_spared).then(|| since + policy.unhealthy_after.unwrap_or_default())
}

/// Docker Compose never stops an unhealthy container, so a project's check need not allow for a long first migration.
fn may_finish_starting(record: &InstanceRecord, own: &Assignment) -> bool {
    own.container.is_in_project() && record.phase() < InstancePhase::Ready && !record.was_ready()
}
