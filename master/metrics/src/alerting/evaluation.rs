//! Evaluates the rules and decides which alerts become pending, fire or resolve.
//!
//! `for` and `keep_firing_for` have the same meaning as in Prometheus. Their timestamps are stored in the replicated
//! alerts.
//!
//! Invariant: a rule that cannot be evaluated leaves its alerts unchanged. While a new leader is still missing metrics,
//! their absence neither resolves a firing alert nor causes one to fire.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    Timestamp,
    alert::{ALERT_NAME, Alert, AlertPhase, LabelSet, SEVERITY},
    metric::{LabelMatcher, MatchOp, SeriesSelector},
};
use skein_master_state::alerts::{AlertChange, AlertStep, AlertingState, MAX_ALERTS};

use super::{
    MAX_ALERTS_OF_RULE,
    inventory::Inventory,
    rules::{Rule, RuleSet},
    template,
};
use crate::{
    expression::{SeriesSource, VectorElement},
    series::RECORD_EVERY,
};

/// A new leader's metrics are considered complete after this time. Agents resend theirs within seconds of finding the
/// leader, so any metric that is still missing does not exist.
const SETTLED_AFTER: Duration = Duration::from_mins(5);
/// How often the value and the annotations of firing alerts are updated. Each update is a write to the state.
const REFRESH_EVERY: Duration = Duration::from_mins(5);
/// A resolved alert is deleted after this time if all receivers have been notified.
const KEEP_RESOLVED: Duration = Duration::from_mins(15);
/// A resolved alert is deleted after this time unconditionally.
const KEEP_UNTOLD: Duration = Duration::from_hours(24);
/// The prefix for a series' label that a common label has replaced, as in Prometheus.
const EXPORTED: &str = "exported_";
/// The prefixes of the node metrics that exist only while the node's agent is connected.
const MEASURED_BY_AGENT: [&str; 9] = [
    "skein_node_cpu_used_",
    "skein_node_disk_",
    "skein_node_load",
    "skein_node_memory_used_",
    "skein_node_network_",
    "skein_node_oom_kills_",
    "skein_node_pids",
    "skein_node_pressure_",
    "skein_node_usage_",
];

/// When this leader started recording metrics.
#[derive(Debug, Clone, Copy)]
pub struct RecordingSince {
    pub recording_since: Timestamp,
}

/// Why a rule cannot be evaluated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleProblem {
    pub rule: String,
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct EvaluationResult {
    pub steps: Vec<AlertStep>,
    pub problems: Vec<RuleProblem>,
}

/// Computes the changes of all alerts at `now`.
#[must_use]
pub fn evaluate_rules(
    alerts: &AlertingState,
    rules: &RuleSet,
    source: &impl SeriesSource,
    now: Timestamp,
    warmth: RecordingSince,
) -> EvaluationResult {
    let mut judgement = EvaluationResult::default();
    let mut by_rule: BTreeMap<&str, Vec<&Alert>> = BTreeMap::new();
    for alert in alerts.alerts() {
        by_rule.entry(alert.rule()).or_default().push(alert);
    }
    let mut room = MAX_ALERTS.saturating_sub(alerts.alert_count());
    let inventory = Inventory::read(source, now, &alerts.config().labels);
    for rule in &rules.rules {
        let known = by_rule.remove(rule.spec.name.as_str()).unwrap_or_default();
        match matching_alerts(alerts, rule, source, now) {
            Ok(mut holding) => {
                if holding.len() > MAX_ALERTS_OF_RULE {
                    let problem = too_many_alerts(holding.len());
                    judgement.problems.push(RuleProblem { rule: rule.spec.name.clone(), problem });
                    keep_within_limit(&mut holding, &known);
                }
                // A user's rule may be about the absence of an object, or use these labels for something else.
                let inventory = rule.is_default.then_some(&inventory);
                let mut pass =
                    RuleEvaluation { alerts, inventory, rule, source, now, warmth, room: &mut room };
                pass.run(&known, holding, &mut judgement.steps);
            }
            Err(problem) => judgement.problems.push(RuleProblem { rule: rule.spec.name.clone(), problem }),
        }
    }
    // The rule was deleted or renamed.
    for alert in by_rule.into_values().flatten() {
        let reason = || "its rule was removed".to_owned();
        match alert.phase {
            AlertPhase::Resolved => judgement.steps.extend(forget(alerts, alert, now)),
            AlertPhase::Pending | AlertPhase::Firing => {
                judgement.steps.push(step(&alert.labels, AlertChange::End { reason: reason() }));
            }
        }
    }
    judgement
}

/// The alerts whose condition is currently true, keyed by label set.
fn matching_alerts(
    alerts: &AlertingState,
    rule: &Rule,
    source: &impl SeriesSource,
    now: Timestamp,
) -> Result<BTreeMap<LabelSet, VectorElement>, String> {
    let elements = rule.expression.elements(source, now).map_err(|error| error.to_string())?;
    // For a default rule, this is not a mistake but a large outage.
    if elements.len() > MAX_ALERTS_OF_RULE && !rule.is_default {
        return Err(too_many_alerts(elements.len()));
    }
    let mut holding = BTreeMap::new();
    for element in elements.into_iter().filter(|element| !element.value.is_nan()) {
        let labels = alert_labels(alerts, rule, &element);
        if holding.insert(labels, element).is_some() {
            return Err("the rule produces two alerts with the same labels".to_owned());
        }
    }
    Ok(holding)
}

fn too_many_alerts(count: usize) -> String {
    format!("the rule produces {count} alerts, more than the limit of {MAX_ALERTS_OF_RULE}")
}

/// Keeps the active alerts, so that none resolves for lack of space, and as many others as fit.
fn keep_within_limit(holding: &mut BTreeMap<LabelSet, VectorElement>, known: &[&Alert]) {
    let active = known.iter().filter(|alert| alert.phase != AlertPhase::Resolved);
    let mut kept: BTreeSet<LabelSet> = active.map(|alert| alert.labels.clone()).collect();
    holding.retain(|labels, _| {
        kept.contains(labels) || kept.len() < MAX_ALERTS_OF_RULE && kept.insert(labels.clone())
    });
}

fn alert_labels(alerts: &AlertingState, rule: &Rule, element: &VectorElement) -> LabelSet {
    let mut labels: LabelSet =
        element.labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let filled = |text: &String| template::fill(text, &element.labels, element.value);
    for (name, value) in &alerts.config().labels {
        // Receivers route by the common value, but only the series' own value distinguishes the alerts.
        if let Some(own) = labels.insert(name.clone(), value.clone()).filter(|own| own != value) {
            labels.insert(format!("{EXPORTED}{name}"), own);
        }
    }
    labels.extend(rule.spec.labels.iter().map(|(name, text)| (name.clone(), filled(text))));
    if !rule.spec.severity.is_empty() {
        labels.insert(SEVERITY.to_owned(), rule.spec.severity.clone());
    }
    labels.insert(ALERT_NAME.to_owned(), rule.spec.name.clone());
    labels.retain(|_, value| !value.is_empty());
    labels
}

fn step(labels: &LabelSet, change: AlertChange) -> AlertStep {
    AlertStep { labels: labels.clone(), change }
}

/// Deletes a resolved alert once all receivers have been notified.
fn forget(alerts: &AlertingState, alert: &Alert, now: Timestamp) -> Option<AlertStep> {
    let since = now.since(alert.resolved_at.unwrap_or(alert.since));
    let is_owed = || alerts.notification_log().any(|(_, told)| told.firing.contains(&alert.labels));
    (since > KEEP_UNTOLD || since > KEEP_RESOLVED && !is_owed())
        .then(|| step(&alert.labels, AlertChange::Forget))
}

/// The evaluation of one rule.
struct RuleEvaluation<'a, S> {
    alerts: &'a AlertingState,
    rule: &'a Rule,
    inventory: Option<&'a Inventory>,
    source: &'a S,
    now: Timestamp,
    warmth: RecordingSince,
    /// How many more alerts may be created.
    room: &'a mut usize,
}

impl<S: SeriesSource> RuleEvaluation<'_, S> {
    fn run(
        &mut self,
        known: &[&Alert],
        mut holding: BTreeMap<LabelSet, VectorElement>,
        steps: &mut Vec<AlertStep>,
    ) {
        holding.retain(|labels, _| self.removed_kind(labels).is_none());
        let mut seen = BTreeSet::new();
        for alert in known {
            seen.insert(&alert.labels);
            let change = match holding.get(&alert.labels) {
                Some(element) => self.on_condition_true(alert, element),
                None => self.on_condition_false(alert),
            };
            steps.extend(change.map(|change| step(&alert.labels, change)));
        }
        for (labels, element) in &holding {
            if seen.contains(labels) || *self.room == 0 {
                continue;
            }
            *self.room -= 1;
            steps.push(step(labels, self.begin(element)));
        }
    }

    fn removed_kind(&self, labels: &LabelSet) -> Option<&'static str> {
        self.inventory?.removed_kind(labels)
    }

    fn begin(&self, element: &VectorElement) -> AlertChange {
        AlertChange::Begin {
            annotations: self.annotations(element),
            value: template::number(element.value),
            fires: self.rule.spec.hold.is_zero() && self.may_fire(),
        }
    }

    fn annotations(&self, element: &VectorElement) -> LabelSet {
        let annotations = self.rule.spec.annotations.iter();
        annotations
            .map(|(name, text)| (name.clone(), template::fill(text, &element.labels, element.value)))
            .collect()
    }

    fn on_condition_true(&self, alert: &Alert, element: &VectorElement) -> Option<AlertChange> {
        match alert.phase {
            AlertPhase::Pending if self.now.since(alert.since) >= self.rule.spec.hold && self.may_fire() => {
                let (annotations, value) = (self.annotations(element), template::number(element.value));
                Some(AlertChange::Fire { annotations, value })
            }
            AlertPhase::Pending => None,
            AlertPhase::Firing if alert.quiet_since.is_some() => Some(AlertChange::Loud),
            AlertPhase::Firing => self.refresh(alert, element),
            AlertPhase::Resolved => Some(self.begin(element)),
        }
    }

    /// All alerts are refreshed in the same pass, so that they share a command.
    fn refresh(&self, alert: &Alert, element: &VectorElement) -> Option<AlertChange> {
        if u128::from(self.now.unix_ms()) % REFRESH_EVERY.as_millis() >= RECORD_EVERY.as_millis() {
            return None;
        }
        let (annotations, value) = (self.annotations(element), template::number(element.value));
        (annotations != alert.annotations || value != alert.value)
            .then_some(AlertChange::Fire { annotations, value })
    }

    fn on_condition_false(&self, alert: &Alert) -> Option<AlertChange> {
        if alert.phase == AlertPhase::Resolved {
            return forget(self.alerts, alert, self.now).map(|step| step.change);
        }
        if let Some(kind) = self.removed_kind(&alert.labels) {
            return Some(AlertChange::End { reason: format!("its {kind} was removed") });
        }
        if !self.may_resolve(alert) {
            // The condition may be true unnoticed, so this time does not count toward `keep_firing_for`.
            return alert.quiet_since.map(|_| AlertChange::Loud);
        }
        let reason = "its condition is no longer true".to_owned();
        let keep = self.rule.spec.keep_firing;
        match (alert.phase, alert.quiet_since) {
            (AlertPhase::Firing, None) if !keep.is_zero() => Some(AlertChange::Quiet),
            (AlertPhase::Firing, Some(quiet)) if self.now.since(quiet) < keep => None,
            _ => Some(AlertChange::End { reason }),
        }
    }

    /// Whether this leader has been recording long enough to treat missing metrics as nonexistent.
    fn is_settled(&self) -> bool {
        let recorded = self.now.since(self.warmth.recording_since);
        recorded >= SETTLED_AFTER.max(self.rule.expression.looks_back())
    }

    /// Whether an alert may fire when its condition is true. If the expression depends on missing metrics, the alert
    /// stays pending until they are known not to exist.
    fn may_fire(&self) -> bool {
        !self.rule.expression.asks_absence() || self.is_settled()
    }

    /// Whether a metric of the alert has only just disappeared, as it does while an agent reconnects.
    fn is_interrupted(&self, alert: &Alert) -> bool {
        let (source, now) = (self.source, self.now);
        let instants = self.rule.expression.selections().into_iter().filter(|(_, back)| back.is_zero());
        instants.map(|(selector, _)| narrowed(selector, alert)).any(|selector| {
            source.instant(&selector, now, true).is_empty()
                && !source.find(&selector, now - source.lookback(), now, true).is_empty()
        })
    }

    /// Whether the alert fires for a measurement of a node that has recently been disconnected. A full disk can be what
    /// has stopped its agent.
    fn is_unmeasured(&self, alert: &Alert) -> bool {
        let is_measured = |name: &str| MEASURED_BY_AGENT.iter().any(|prefix| name.starts_with(prefix));
        if alert.phase != AlertPhase::Firing
            || !alert.labels.contains_key("node")
            || !self.rule.expression.selections().iter().any(|(selector, _)| is_measured(&selector.name))
        {
            return false;
        }
        let session = narrowed(&SeriesSelector::named("skein_node_session"), alert);
        let found = self.source.find(&session, self.now - self.source.lookback(), self.now, true);
        found.iter().flat_map(|series| &series.points).any(|point| point.value < 1.0)
    }

    /// Whether an alert may resolve when its condition is no longer true. Its metrics must be available again, or the
    /// recording must be complete.
    fn may_resolve(&self, alert: &Alert) -> bool {
        if self.is_interrupted(alert) || self.is_unmeasured(alert) {
            return false;
        }
        if self.is_settled() {
            return true;
        }
        self.rule.expression.selections().into_iter().all(|(selector, back)| {
            let narrowed = narrowed(selector, alert);
            // The whole range must be recorded again. Otherwise a rate would be computed from too few points.
            let found =
                self.source.find(&narrowed, self.now - back.max(self.source.lookback()), self.now, false);
            let reaches = |first: Timestamp| self.now.since(first) + self.source.lookback() >= back;
            !found.is_empty()
                && found.iter().all(|series| series.points.first().is_some_and(|point| reaches(point.at)))
        })
    }
}

/// Restricts the selector to the alert's own series, in which each of the alert's labels is either equal or absent.
fn narrowed(selector: &SeriesSelector, alert: &Alert) -> SeriesSelector {
    let mut narrowed = selector.clone();
    for (name, value) in &alert.labels {
        if name == ALERT_NAME || name == SEVERITY {
            continue;
        }
        let value = alert.labels.get(&format!("{EXPORTED}{name}")).unwrap_or(value);
        // One pattern that matches a missing or an equal label.
        let pattern = format!("|{}", escaped(value));
        narrowed.matchers.extend(LabelMatcher::new(name.as_str(), MatchOp::Matches, pattern).ok());
    }
    narrowed
}

fn escaped(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for letter in value.chars() {
        if !letter.is_alphanumeric() && letter.is_ascii() {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}
