//! Applies agents' reports about their instances.
//!
//! Invariant: progress, including readiness, is monotonic, and a terminal instance stays terminal. Late reports,
//! duplicates, and reports from a node other than the instance's have no effect.

pub mod progress;

use std::cmp::Ordering;

use skein_common::{
    Revision,
    event::{EventReason, EventSeverity},
    instance::{DesiredState, Instance, InstancePhase, ObservedState, ReportedStatus},
};

use self::progress::{ProgressEvent, ProgressOutcome};
use super::{containers, node_data};
use crate::{
    apply::{ApplyCommandResult, ApplyContext, workloads::completions},
    command::{AgentInstanceReport, CommandOutcome},
    replay_rules::ReplayRule,
};

const LOST_BY_NODE: &str = "the node no longer knows this instance";

pub(in crate::apply) fn observe(
    step: &mut ApplyContext<'_>,
    reports: &[AgentInstanceReport],
) -> ApplyCommandResult {
    for report in reports {
        let Some(instance) = step.state.instances.get(&report.instance).cloned() else { continue };
        if instance.node != Some(report.node) {
            continue;
        }
        // This report may be the last one, and have no container. The retention of anonymous volumes counts from it.
        let is_last =
            step.state.follows(ReplayRule::VolumeRelease) && matches!(report.news, ReportedStatus::Gone);
        if instance.occupies().is_some()
            && (is_last || instance.observed.volumes.iter().any(|volume| volume.anonymous))
        {
            node_data::record(step, &instance);
        }
        match &report.news {
            ReportedStatus::Observed(observed) => advance(step, &instance, observed),
            ReportedStatus::Gone => gone(step, &instance),
        }
    }
    Ok(CommandOutcome::Done)
}

fn advance(step: &mut ApplyContext<'_>, before: &Instance, observed: &ObservedState) {
    if !is_newer_report(before, observed) {
        return;
    }
    // An agent that lost its data starts counting again until the masters have sent it the earlier counts
    // (`ReportedFacts`).
    let mut observed = observed.clone();
    if observed.restarts.all() < before.observed.restarts.all() {
        observed.restarts.clone_from(&before.observed.restarts);
    }
    let ready = observed.is_ready();
    let same = before.observed.clock() == observed.clock();
    let since = if same { before.ready_since } else { Some(step.state.time) };
    let ready_since = since.filter(|_| ready);
    let failed_revision = failed_revision(step, before, &observed);
    let instance = Instance { observed, ready_since, failed_revision, ..before.clone() };
    step.put_instance(instance.clone());
    node_data::record(step, &instance);
    completions::record(step, &instance);
    containers::record_server(step, &instance);
    containers::follow_start(step, &before.observed, &instance);
    emit_progress_event(step, &before.observed, &instance);
    emit_readiness_event(step, &before.observed, &instance);
    emit_warning_event(step, &before.observed, &instance);
}

/// A failure counts only once. Further reports on the same attempt do not change its revision.
fn failed_revision(step: &ApplyContext<'_>, before: &Instance, now: &ObservedState) -> Revision {
    let known = &before.observed;
    let phase = now.progress.phase;
    let has_ended =
        phase != known.progress.phase && matches!(phase, InstancePhase::Failed | InstancePhase::Rejected);
    let has_failed = has_ended || now.failed_attempts() > known.failed_attempts();
    if has_failed { step.state.revision } else { before.failed_revision }
}

/// Whether the report shows later progress, or newer details of the same progress (ordered by the agent's clock).
fn is_newer_report(instance: &Instance, reported: &ObservedState) -> bool {
    let known = &instance.observed;
    match progress::next(known.progress, instance.desired, ProgressEvent::Reported(reported.progress)) {
        ProgressOutcome::Becomes(_) => return true,
        ProgressOutcome::Stays if known.progress == reported.progress => {}
        ProgressOutcome::Stays | ProgressOutcome::Forgotten => return false,
    }
    match known.readiness.cmp(&reported.readiness) {
        Ordering::Less => true,
        Ordering::Equal => {
            known.at <= reported.at && ObservedState { at: known.at, ..reported.clone() } != *known
        }
        Ordering::Greater => false,
    }
}

fn gone(step: &mut ApplyContext<'_>, instance: &Instance) {
    let is_orphan = !step.state.services.contains_key(&instance.service);
    let desired = if is_orphan { DesiredState::Remove } else { instance.desired };
    let before = instance.observed.progress;
    let progress = match progress::next(before, desired, ProgressEvent::Gone) {
        ProgressOutcome::Forgotten => return step.drop_instance(instance.id),
        ProgressOutcome::Stays => return,
        ProgressOutcome::Becomes(progress) => progress,
    };
    let wanted = instance.desired == DesiredState::Run;
    let message = if wanted { LOST_BY_NODE.to_owned() } else { instance.observed.message.clone() };
    let observed = ObservedState {
        progress,
        at: step.state.time,
        container_id: String::new(),
        process: None,
        message,
        reported_cause: instance.observed.reported_cause.filter(|_| !wanted),
        ..instance.observed.clone()
    };
    let failed_revision = failed_revision(step, instance, &observed);
    let ended = Instance { observed, failed_revision, ..instance.clone() };
    step.put_instance(ended.clone());
    emit_progress_event(step, &instance.observed, &ended);
}

/// Emits events for changes that matter to users. Changes that a user requested emit none.
fn emit_progress_event(step: &mut ApplyContext<'_>, before: &ObservedState, instance: &Instance) {
    let now = instance.observed.progress;
    if instance.desired != DesiredState::Run || before.progress == now {
        return;
    }
    let has_failed = instance.observed.failed_attempts() > before.failed_attempts();
    let (severity, reason, what) = match now.phase {
        InstancePhase::Failed => (EventSeverity::Warning, EventReason::InstanceFailed, "failed".to_owned()),
        InstancePhase::Rejected => {
            (EventSeverity::Warning, EventReason::InstanceRejected, "failed to start".to_owned())
        }
        InstancePhase::Stopped => (EventSeverity::Info, EventReason::InstanceCompleted, "exited".to_owned()),
        _ if now.attempt > before.progress.attempt => {
            let severity = if has_failed { EventSeverity::Warning } else { EventSeverity::Info };
            (severity, EventReason::InstanceRestarted, format!("is restarting, attempt {}", now.attempt))
        }
        _ => return,
    };
    let node = instance.node.map(|node| step.state.node_name(node)).unwrap_or_default();
    let name = step.state.instance_name(instance);
    let message = format!("{name} on {node} {what}{}", cause(&instance.observed));
    step.instance_event(severity, reason, instance, message);
}

/// Reports that a Ready attempt has stopped serving or has resumed.
fn emit_readiness_event(step: &mut ApplyContext<'_>, before: &ObservedState, instance: &Instance) {
    let now = &instance.observed;
    let same_phase = before.progress == now.progress && now.progress.phase == InstancePhase::Ready;
    if instance.desired != DesiredState::Run || !same_phase || before.is_ready() == now.is_ready() {
        return;
    }
    let node = instance.node.map(|node| step.state.node_name(node)).unwrap_or_default();
    let name = step.state.instance_name(instance);
    let (severity, reason, message) = if now.is_ready() {
        (EventSeverity::Info, EventReason::InstanceReady, format!("{name} on {node} is ready again"))
    } else {
        (
            EventSeverity::Warning,
            EventReason::InstanceNotReady,
            format!("{name} on {node} is not ready{}", cause(now)),
        )
    };
    step.instance_event(severity, reason, instance, message);
}

/// Reports a node-level problem while the instance itself is healthy.
fn emit_warning_event(step: &mut ApplyContext<'_>, before: &ObservedState, instance: &Instance) {
    let now = &instance.observed;
    let is_new = now.warns && !(before.warns && before.message == now.message);
    if instance.desired == DesiredState::Run && is_new {
        let node = instance.node.map(|node| step.state.node_name(node)).unwrap_or_default();
        let name = step.state.instance_name(instance);
        let message = format!("{name} on {node}: {}", now.message);
        step.instance_event(EventSeverity::Warning, EventReason::InstanceWarning, instance, message);
    }
}

fn cause(observed: &ObservedState) -> String {
    match (observed.message.as_str(), observed.exit_code) {
        ("", None) => String::new(),
        ("", Some(code)) => format!(": exit code {code}"),
        (message, _) => format!(": {message}"),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{
        ClusterId,
        instance::{AttemptProgress, InstanceCause, ReportedRestarts},
    };

    use super::*;
    use crate::{
        CommandKind, FeatureLevel,
        testing::{Cluster, spec},
    };

    #[test]
    fn interrupted_attempt_is_not_a_failure() {
        for (interrupted, failures, severity) in [(0, 1, EventSeverity::Warning), (1, 0, EventSeverity::Info)]
        {
            let mut cluster = Cluster::new(1);
            let service = cluster.create(spec("web"));
            cluster.settle();
            let (id, node) = (cluster.live(service)[0].id, cluster.node("n1"));
            let seen = cluster.state.events_after(0).count();
            let restarts =
                ReportedRestarts { total: 1 - interrupted, interrupted, ..ReportedRestarts::default() };
            let progress = AttemptProgress { attempt: 2, phase: InstancePhase::Ready };
            let news = ReportedStatus::Observed(ObservedState {
                restarts,
                ..ObservedState::of(progress, cluster.now)
            });
            cluster.accept(CommandKind::Observe {
                reports: vec![AgentInstanceReport { node, instance: id, news }],
            });
            let instance = cluster.live(service).remove(0);
            assert_eq!(instance.observed.failed_attempts(), failures);
            assert_eq!(instance.failed_revision > Revision::default(), failures > 0);
            let told: Vec<_> = cluster.state.events_after(0).skip(seen).collect();
            let told: Vec<_> = told.iter().map(|event| (event.reason.as_str(), event.severity)).collect();
            assert_eq!(told, [("InstanceRestarted", severity)]);
        }
    }

    #[test]
    fn an_event_has_the_reported_cause_whatever_the_message_says() {
        for (reported, message, expected) in [
            (InstanceCause::OutOfMemory, "killed", Some(InstanceCause::OutOfMemory)),
            (InstanceCause::Other, "out of memory (exit code 137)", None),
        ] {
            let mut cluster = Cluster::unformed(1);
            let (id, level) = (ClusterId::from_random(1), FeatureLevel::NEWEST);
            cluster.accept(CommandKind::FormCluster { id, level, routed: false });
            let service = cluster.create(spec("web"));
            cluster.settle();
            cluster.report_change(cluster.live(service)[0].id, |observed| {
                observed.progress.phase = InstancePhase::Failed;
                (observed.reported_cause, observed.message) = (Some(reported), message.to_owned());
            });
            let event = cluster
                .state
                .events_after(0)
                .find(|event| event.reason.as_str() == "InstanceFailed")
                .unwrap();
            assert_eq!(event.cause, expected);
        }
    }

    #[test]
    fn warning_is_reported_once() {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(spec("web"));
        cluster.settle();
        let (instance, node) = (cluster.live(service).remove(0), cluster.node("n1"));
        let seen = cluster.state.events_after(0).count();
        for (message, warns) in [("port 80 is taken", true), ("port 80 is taken", true), ("", false)] {
            let (at, message) = (cluster.now, message.to_owned());
            let news =
                ReportedStatus::Observed(ObservedState { at, message, warns, ..instance.observed.clone() });
            cluster.accept(CommandKind::Observe {
                reports: vec![AgentInstanceReport { node, instance: instance.id, news }],
            });
        }
        let told: Vec<_> = cluster.state.events_after(0).skip(seen).collect();
        let told: Vec<_> = told.iter().map(|event| event.message.as_str()).collect();
        assert_eq!(told, ["web.1 on n1: port 80 is taken"]);
    }
}
