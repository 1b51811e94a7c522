//! Applies agents' reports about their instances.
//!
//! Invariant: progress, including readiness, is monotonic, and a terminal instance stays terminal. Late reports,
//! duplicates, and reports from a node other than the instance's have no effect.

use std::cmp::Ordering;

use skein_common::{
    Revision,
    event::Severity,
    instance::{Desired, Instance, News, Observed, Phase, Slot},
};

use super::{
    Answer, Step,
    progress::{self, Input, Next},
};
use crate::command::{Outcome, Report};

const LOST_BY_NODE: &str = "the node no longer knows this instance";

pub(super) fn observe(step: &mut Step<'_>, reports: &[Report]) -> Answer {
    for report in reports {
        let Some(instance) = step.state.instances.get(&report.instance).cloned() else { continue };
        if instance.node != Some(report.node) {
            continue;
        }
        match &report.news {
            News::Observed(observed) => advance(step, &instance, observed),
            News::Gone => gone(step, &instance),
        }
    }
    Ok(Outcome::Done)
}

fn advance(step: &mut Step<'_>, before: &Instance, observed: &Observed) {
    if !is_news(before, observed) {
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
    settle(step, &instance);
    tell(step, &before.observed, &instance);
    tell_readiness(step, &before.observed, &instance);
    tell_warning(step, &before.observed, &instance);
}

/// A failure counts only once. Further reports on the same attempt do not change its revision.
fn failed_revision(step: &Step<'_>, before: &Instance, now: &Observed) -> Revision {
    let known = &before.observed;
    let phase = now.progress.phase;
    let has_ended = phase != known.progress.phase && matches!(phase, Phase::Failed | Phase::Rejected);
    let has_failed = has_ended || now.failed_attempts() > known.failed_attempts();
    if has_failed { step.state.revision } else { before.failed_revision }
}

/// From the first run on, the local volumes of the slot can contain data.
pub(super) fn settle(step: &mut Step<'_>, instance: &Instance) {
    let (Some(node), Slot::Number(_)) = (instance.node, instance.slot) else { return };
    let key = (instance.service, instance.slot);
    let runs = instance.observed.progress.phase.is_running() && !instance.lost;
    if !runs || step.state.homes.get(&key) == Some(&node) || step.state.service(instance.service).is_none() {
        return;
    }
    if step.state.spec_of(instance).is_some_and(|spec| spec.has_local_volumes()) {
        step.state.homes.insert(key, node);
    }
}

/// Whether the report shows later progress, or newer details of the same progress (ordered by the agent's clock).
fn is_news(instance: &Instance, reported: &Observed) -> bool {
    let known = &instance.observed;
    match progress::next(known.progress, instance.desired, Input::Reported(reported.progress)) {
        Next::Becomes(_) => return true,
        Next::Stays if known.progress == reported.progress => {}
        Next::Stays | Next::Forgotten => return false,
    }
    match known.readiness.cmp(&reported.readiness) {
        Ordering::Less => true,
        Ordering::Equal => known.at <= reported.at && Observed { at: known.at, ..reported.clone() } != *known,
        Ordering::Greater => false,
    }
}

fn gone(step: &mut Step<'_>, instance: &Instance) {
    let is_orphan = !step.state.services.contains_key(&instance.service);
    let desired = if is_orphan { Desired::Remove } else { instance.desired };
    let before = instance.observed.progress;
    let progress = match progress::next(before, desired, Input::Gone) {
        Next::Forgotten => return step.drop_instance(instance.id),
        Next::Stays => return,
        Next::Becomes(progress) => progress,
    };
    let wanted = instance.desired == Desired::Run;
    let message = if wanted { LOST_BY_NODE.to_owned() } else { instance.observed.message.clone() };
    let observed = Observed {
        progress,
        at: step.state.time,
        container_id: String::new(),
        message,
        ..instance.observed.clone()
    };
    let failed_revision = failed_revision(step, instance, &observed);
    let ended = Instance { observed, failed_revision, ..instance.clone() };
    step.put_instance(ended.clone());
    tell(step, &instance.observed, &ended);
}

/// Emits events for changes that matter to users. Changes that a user requested emit none.
fn tell(step: &mut Step<'_>, before: &Observed, instance: &Instance) {
    let now = instance.observed.progress;
    if instance.desired != Desired::Run || before.progress == now {
        return;
    }
    let has_failed = instance.observed.failed_attempts() > before.failed_attempts();
    let (severity, reason, what) = match now.phase {
        Phase::Failed => (Severity::Warning, "InstanceFailed", "failed".to_owned()),
        Phase::Rejected => (Severity::Warning, "InstanceRejected", "could not start".to_owned()),
        Phase::Stopped => (Severity::Info, "InstanceCompleted", "ended".to_owned()),
        _ if now.attempt > before.progress.attempt => {
            let severity = if has_failed { Severity::Warning } else { Severity::Info };
            (severity, "InstanceRestarted", format!("is restarted, attempt {}", now.attempt))
        }
        _ => return,
    };
    let node = instance.node.map(|node| step.state.node_name(node)).unwrap_or_default();
    let name = step.state.instance_name(instance);
    let message = format!("{name} on {node} {what}{}", cause(&instance.observed));
    step.instance_event(severity, reason, instance, message);
}

/// Reports that a Ready attempt has stopped serving or has resumed.
fn tell_readiness(step: &mut Step<'_>, before: &Observed, instance: &Instance) {
    let now = &instance.observed;
    let same_phase = before.progress == now.progress && now.progress.phase == Phase::Ready;
    if instance.desired != Desired::Run || !same_phase || before.is_ready() == now.is_ready() {
        return;
    }
    let node = instance.node.map(|node| step.state.node_name(node)).unwrap_or_default();
    let name = step.state.instance_name(instance);
    let (severity, reason, message) = if now.is_ready() {
        (Severity::Info, "InstanceReady", format!("{name} on {node} is ready again"))
    } else {
        (Severity::Warning, "InstanceNotReady", format!("{name} on {node} is not ready{}", cause(now)))
    };
    step.instance_event(severity, reason, instance, message);
}

/// Reports a node-level problem while the instance itself is healthy.
fn tell_warning(step: &mut Step<'_>, before: &Observed, instance: &Instance) {
    let now = &instance.observed;
    let is_new = now.warns && !(before.warns && before.message == now.message);
    if instance.desired == Desired::Run && is_new {
        let node = instance.node.map(|node| step.state.node_name(node)).unwrap_or_default();
        let name = step.state.instance_name(instance);
        let message = format!("{name} on {node}: {}", now.message);
        step.instance_event(Severity::Warning, "InstanceWarning", instance, message);
    }
}

fn cause(observed: &Observed) -> String {
    match (observed.message.as_str(), observed.exit_code) {
        ("", None) => String::new(),
        ("", Some(code)) => format!(": exit code {code}"),
        (message, _) => format!(": {message}"),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::instance::{Progress, Restarts};

    use super::*;
    use crate::{
        CommandKind,
        testing::{Cluster, spec},
    };

    #[test]
    fn an_interrupted_attempt_is_no_failure() {
        for (interrupted, failures, severity) in [(0, 1, Severity::Warning), (1, 0, Severity::Info)] {
            let mut cluster = Cluster::new(1);
            let service = cluster.create(spec("web"));
            cluster.settle();
            let (id, node) = (cluster.live(service)[0].id, cluster.node("n1"));
            let seen = cluster.state.events_after(0).count();
            let restarts = Restarts { total: 1 - interrupted, interrupted, ..Restarts::default() };
            let progress = Progress { attempt: 2, phase: Phase::Ready };
            let news = News::Observed(Observed { restarts, ..Observed::of(progress, cluster.now) });
            cluster.accept(CommandKind::Observe { reports: vec![Report { node, instance: id, news }] });
            let instance = cluster.live(service).remove(0);
            assert_eq!(instance.observed.failed_attempts(), failures);
            assert_eq!(instance.failed_revision > Revision::default(), failures > 0);
            let told: Vec<_> = cluster.state.events_after(0).skip(seen).collect();
            let told: Vec<_> = told.iter().map(|event| (&*event.reason, event.severity)).collect();
            assert_eq!(told, [("InstanceRestarted", severity)]);
        }
    }
    #[test]
    fn a_warning_is_told_once() {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(spec("web"));
        cluster.settle();
        let (instance, node) = (cluster.live(service).remove(0), cluster.node("n1"));
        let seen = cluster.state.events_after(0).count();
        for (message, warns) in [("port 80 is taken", true), ("port 80 is taken", true), ("", false)] {
            let (at, message) = (cluster.now, message.to_owned());
            let news = News::Observed(Observed { at, message, warns, ..instance.observed.clone() });
            cluster
                .accept(CommandKind::Observe { reports: vec![Report { node, instance: instance.id, news }] });
        }
        let told: Vec<_> = cluster.state.events_after(0).skip(seen).collect();
        let told: Vec<_> = told.iter().map(|event| event.message.as_str()).collect();
        assert_eq!(told, ["web.1 on n1: port 80 is taken"]);
    }
}
