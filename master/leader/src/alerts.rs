//! Evaluates the alert rules after each recording, sends the notifications that are due, and logs the results.
//!
//! Invariant: a group has at most one notification in flight. It is logged before it is sent, and the next one waits
//! until its result is logged. If the leader fails in between, the next leader resends the notification, so receivers
//! may see duplicates but miss nothing.
//!
//! See `skein-master-metrics` for the decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    Revision, Timestamp,
    alert::{GroupKey, LabelSet, ReceiverKind},
    batches::by_size,
    time::backoff::Backoff,
};
use skein_master_metrics::alerting::{self, AlertFacts, DueNotification, RuleSet};
use skein_master_state::{
    CommandKind,
    alerts::{AlertChange, AlertPass, AlertStep, AlertingState, NotificationLogEntry},
};

use crate::{
    controller::{BATCH_BYTES, Controller, Output, Pass, Policy, Runner, Signal},
    effect::{Effect, Event},
    inputs::Inputs,
};

/// Interval between checks for due notifications.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Maximum number of notifications in flight.
const MAX_IN_FLIGHT: usize = 32;
/// For a group whose notification failed.
const RETRY: Backoff = Backoff { initial: Duration::from_secs(2), max: Duration::from_mins(2) };
/// How long expired silences are retained.
const KEEP_SILENCES: Duration = Duration::from_hours(24 * 5);

#[derive(Debug, Default)]
struct Alerts {
    facts: AlertFacts,
    /// The compiled rules, with the configuration revision that they were compiled from.
    rules: Option<(Revision, RuleSet)>,
    evaluated_at: Option<Timestamp>,
    /// The previous pass has evaluated the rules. Notifications come next, even if there is a new recording.
    has_evaluated: bool,
    look_at: Duration,
    /// Groups whose notification is in flight, or whose result is not in the log yet.
    in_flight: BTreeSet<GroupKey>,
    /// Results that are not in the log yet.
    unlogged: Vec<NotificationLogEntry>,
    /// The previous pass has proposed those results, and the intent to send these notifications.
    logging: Option<Vec<DueNotification>>,
    /// When each group was last resent to Alertmanager. Resends are more frequent than their log entries.
    repeated: BTreeMap<GroupKey, Timestamp>,
    /// The next attempt of each group whose notification failed, and its number of failures.
    retries: BTreeMap<GroupKey, (Duration, u32)>,
    /// The receivers that have sent `Retry-After`. It applies to all their groups.
    quiet_until: BTreeMap<String, Duration>,
}

pub fn runner() -> Runner {
    let warning = Some("alerts not committed; retrying");
    Runner::new(
        Policy { warning, signal: Some(Signal::Recording), ..Policy::named("alerts") },
        Alerts::default(),
    )
}

impl Controller for Alerts {
    fn pass(&mut self, Pass { state, now, elapsed, inputs, events, has_failed }: Pass<'_>) -> Output {
        let (alerts, mut output) = (state.alerts(), Output::new([], Duration::ZERO));
        if let Some(notices) = self.logging.take() {
            if has_failed {
                notices.iter().for_each(|notice| _ = self.in_flight.remove(&notice.group));
            } else {
                self.unlogged.drain(..).for_each(|entry| _ = self.in_flight.remove(&entry.group));
                output.effects.extend(notices.into_iter().map(|notice| Effect::Notify(Box::new(notice))));
            }
        }
        let has_results = !events.is_empty();
        for event in events {
            let Event::Notified(notice, result) = event else { continue };
            self.record_result(&notice, result, elapsed);
        }
        let steps = if self.has_evaluated { None } else { self.evaluate_rules(alerts, inputs) };
        self.has_evaluated = steps.is_some();
        if let Some(mut steps) = steps {
            // Nobody is on call for a sealed copy. An earlier alert with the same labels must still end.
            steps.retain(|step| {
                state.seal(state.stack_of_alert(&step.labels)).is_none()
                    || alerts.alert(&step.labels).is_some()
            });
            alerting::add_causes(state, &mut steps);
            // Annotations may be long, and a large outage fires thousands of alerts together.
            let batches = by_size(steps, BATCH_BYTES, weight).into_iter();
            output.commands.extend(
                batches.map(|steps| CommandKind::Alerts(AlertPass { steps, ..AlertPass::default() })),
            );
            self.look_at = elapsed;
        } else if has_results || self.look_at <= elapsed {
            let (mut log, notices) = self.begin_notifications(alerts, now, elapsed);
            log.sent.extend(self.unlogged.iter().cloned());
            let expired = alerts.silences().filter(|silence| silence.ends_at < now - KEEP_SILENCES);
            log.drop_silences = expired.map(|silence| silence.id).collect();
            self.logging = (!log.is_empty() || !notices.is_empty()).then_some(notices);
            output.commands.extend((!log.is_empty()).then_some(CommandKind::Alerts(log)));
        }
        output.wake_in =
            Some(if self.logging.is_some() { Duration::ZERO } else { self.look_at.saturating_sub(elapsed) });
        output.effects.push(Effect::PublishAlerts(self.facts.clone()));
        output
    }
}

impl Alerts {
    /// `None` = there is no new recording.
    fn evaluate_rules(&mut self, alerts: &AlertingState, inputs: &dyn Inputs) -> Option<Vec<AlertStep>> {
        let (at, since) = inputs.recording().filter(|(at, _)| self.evaluated_at != Some(*at))?;
        self.evaluated_at = Some(at);
        let revision = alerts.modified_revision();
        self.rules.take_if(|(of, _)| *of != revision);
        let (_, rules) = self.rules.get_or_insert_with(|| (revision, RuleSet::of(alerts.config())));
        let result = alerting::evaluate_rules(alerts, rules, &**inputs.series(), at, since);
        let unreadable =
            rules.rules.iter().filter_map(|one| Some((one.spec.name.clone(), one.unreadable_data()?)));
        self.facts.problems =
            unreadable.chain(result.problems.into_iter().map(|one| (one.rule, one.problem))).collect();
        Some(result.steps)
    }

    /// Returns the notifications that are due and not in flight, and what must be logged before they are sent.
    fn begin_notifications(
        &mut self,
        alerts: &AlertingState,
        now: Timestamp,
        elapsed: Duration,
    ) -> (AlertPass, Vec<DueNotification>) {
        if elapsed < self.look_at {
            return Default::default();
        }
        self.look_at = elapsed + LOOK_EVERY;
        let (mut notices, mut log) = alerting::due_notifications(alerts, now, &self.repeated);
        let due: BTreeSet<&GroupKey> = notices.iter().map(|notice| &notice.group).collect();
        self.retries.retain(|group, _| due.contains(group));
        self.repeated.retain(|group, _| alerts.notification_log().any(|(known, _)| known == group));
        let waiting: BTreeSet<&String> = self.retries.keys().map(|group| &group.receiver).collect();
        self.facts.receivers.retain(|name, tally| {
            tally.problem.take_if(|_| !waiting.contains(name));
            alerts.config().receivers.iter().any(|one| one.name == *name)
        });
        self.quiet_until.retain(|_, until| elapsed < *until);
        notices.retain(|notice| {
            self.retries.get(&notice.group).is_none_or(|(at, _)| *at <= elapsed)
                && !self.quiet_until.contains_key(&notice.receiver.name)
                && self.in_flight.len() < MAX_IN_FLIGHT
                && self.in_flight.insert(notice.group.clone())
        });
        // A group with a notification in flight will be written to the log again.
        log.drop_groups.retain(|group| !self.in_flight.contains(group));
        log.sent.retain(|entry| !self.in_flight.contains(&entry.group));
        log.sent.extend(notices.iter().filter_map(DueNotification::intent));
        (log, notices)
    }

    fn record_result(
        &mut self,
        notice: &DueNotification,
        result: Result<(), (String, Duration)>,
        elapsed: Duration,
    ) {
        let is_alertmanager = matches!(notice.receiver.kind, ReceiverKind::Alertmanager { .. });
        let entry = match &result {
            Ok(()) if notice.is_repeat && is_alertmanager => {
                self.repeated.insert(notice.group.clone(), notice.after.at);
                None
            }
            Ok(()) => Some(notice.entry_after_delivery()),
            // The intent stays in the log, so the receiver learns of the alert even if it resolves first.
            Err(_) => None,
        };
        match entry {
            Some(entry) => self.unlogged.push(entry),
            None => _ = self.in_flight.remove(&notice.group),
        }
        let tally = self.facts.receivers.entry(notice.receiver.name.clone()).or_default();
        let failures = self.retries.remove(&notice.group).map_or(0, |(_, failures)| failures) + 1;
        if result.is_ok() {
            tally.sent += u64::from(!notice.alerts.is_empty());
        } else {
            tally.failed += 1;
            self.retries.insert(notice.group.clone(), (elapsed + RETRY.after(failures), failures));
        }
        tally.problem = result.err().map(|(problem, retry_after)| {
            self.quiet_until.insert(notice.receiver.name.clone(), elapsed + retry_after);
            problem
        });
    }
}

/// Approximate size of a step in a command.
fn weight(AlertStep { labels, change }: &AlertStep) -> usize {
    let size = |set: &LabelSet| set.iter().map(|(name, value)| name.len() + value.len() + 8).sum::<usize>();
    let details = match change {
        AlertChange::Begin { annotations, .. } | AlertChange::Fire { annotations, .. } => size(annotations),
        _ => 0,
    };
    128 + size(labels) + details
}
