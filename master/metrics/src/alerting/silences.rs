//! Decides which alerts are suppressed by silences or inhibition.

use std::collections::BTreeMap;

use skein_common::{
    SilenceId, Timestamp,
    alert::{Alert, InhibitionRule, LabelSet, Silence, matcher},
    metric::LabelMatcher,
};
use skein_master_state::alerts::AlertingState;

/// Why an alert's notifications are suppressed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SuppressionReason {
    pub silences: Vec<SilenceId>,
    /// The alerts that inhibit it.
    pub inhibited_by: Vec<LabelSet>,
}

impl SuppressionReason {
    #[must_use]
    pub const fn is_muted(&self) -> bool {
        !self.silences.is_empty() || !self.inhibited_by.is_empty()
    }
}

/// Rejects `a='x'`, `a==x` and Alertmanager's `a="x", b="y"`, whose values would include the syntax. It is not part of
/// [`matcher`], because masters must apply old commands as before.
#[must_use]
pub fn matcher_mistake(text: &str) -> Option<String> {
    let value = text.find(['=', '~']).map_or("", |at| text[at + 1..].trim_start_matches(['~', ' ']));
    if value.starts_with(['\'', '=']) {
        return Some(format!(
            "{text:?} has an invalid value: use one = and double quotes, as in node=\"n1\""
        ));
    }
    let (mut is_quoted, mut letters) = (false, text.chars());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => _ = letters.next(),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted && matcher(letters.as_str()).is_ok() => {
                return Some(format!(
                    "{text:?} contains several matchers: specify each one separately, or quote a value with a comma"
                ));
            }
            _ => {}
        }
    }
    None
}

/// Parsed matchers. An invalid one matches nothing.
pub(super) struct Matchers(Option<Vec<LabelMatcher>>);

impl Matchers {
    pub(super) fn of(texts: &[String]) -> Self {
        Self(texts.iter().map(|text| matcher(text).ok()).collect())
    }

    pub(super) fn matches_labels(&self, labels: &LabelSet) -> bool {
        let value = |matcher: &LabelMatcher| labels.get(matcher.label()).map_or("", String::as_str);
        self.0.as_ref().is_some_and(|all| all.iter().all(|matcher| matcher.holds(value(matcher))))
    }
}

/// All firing alerts that are muted at `now`, by their labels.
#[must_use]
pub fn suppressed_alerts(alerts: &AlertingState, now: Timestamp) -> BTreeMap<LabelSet, SuppressionReason> {
    let firing: Vec<&Alert> = alerts.firing().map(AsRef::as_ref).collect();
    let mut found: BTreeMap<LabelSet, SuppressionReason> = BTreeMap::new();
    for silence in alerts.silences().filter(|silence| is_active(silence, now)) {
        let matchers = Matchers::of(&silence.matchers);
        for alert in firing.iter().filter(|alert| matchers.matches_labels(&alert.labels)) {
            found.entry(alert.labels.clone()).or_default().silences.push(silence.id);
        }
    }
    for inhibition in &alerts.config().inhibit {
        inhibit(inhibition, &firing, &mut found);
    }
    found
}

/// Whether a silence matches these labels.
#[must_use]
pub fn is_silenced(alerts: &AlertingState, labels: &LabelSet, now: Timestamp) -> bool {
    let mut active = alerts.silences().filter(|silence| is_active(silence, now));
    active.any(|silence| Matchers::of(&silence.matchers).matches_labels(labels))
}

#[must_use]
fn is_active(silence: &Silence, now: Timestamp) -> bool {
    silence.starts_at <= now && now < silence.ends_at
}

/// As in Alertmanager, an alert that matches both sides inhibits neither itself nor others that match both.
fn inhibit(
    inhibition: &InhibitionRule,
    firing: &[&Alert],
    found: &mut BTreeMap<LabelSet, SuppressionReason>,
) {
    let (source, target) = (Matchers::of(&inhibition.source), Matchers::of(&inhibition.target));
    let sources: Vec<&&Alert> = firing.iter().filter(|alert| source.matches_labels(&alert.labels)).collect();
    for alert in firing.iter().filter(|alert| target.matches_labels(&alert.labels)) {
        let is_both = source.matches_labels(&alert.labels);
        let same = |other: &Alert| {
            inhibition.equal.iter().all(|label| other.labels.get(label) == alert.labels.get(label))
        };
        let by =
            sources.iter().find(|other| same(other) && !(is_both && target.matches_labels(&other.labels)));
        if let Some(by) = by {
            found.entry(alert.labels.clone()).or_default().inhibited_by.push(by.labels.clone());
        }
    }
}
