//! Table rows for alerts, rules, receivers and silences.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::{
    convert::duration_from_wire,
    v1::{Alert, AlertPhase, ReceiverStatus, RuleStatus, Silence},
};

use super::{Column, TableRow, column, json, text, wide};

/// Labels that have a column of their own, so they are not repeated.
const KNOWN: [&str; 2] = ["alertname", "severity"];

fn other_labels(alert: &Alert) -> String {
    text::pairs(alert.labels.iter().filter(|(name, _)| !KNOWN.contains(&name.as_str())))
}

fn state(alert: &Alert) -> String {
    let phase = text::enum_word(alert.phase().as_str_name(), "ALERT_PHASE_");
    match (alert.phase(), alert.silenced_by.is_empty(), alert.inhibited_by.is_empty()) {
        (AlertPhase::Firing, false, _) => format!("{phase}, silenced"),
        (AlertPhase::Firing, _, false) => format!("{phase}, inhibited"),
        _ => phase,
    }
}

impl TableRow for Alert {
    const COLUMNS: &'static [Column] = &[
        column("ALERT"),
        column("STATE"),
        column("SEVERITY"),
        column("AGE"),
        column("ABOUT"),
        column("SUMMARY"),
        wide("VALUE"),
        wide("RECEIVERS"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let since = match self.phase() {
            AlertPhase::Resolved => self.resolved_at.as_ref(),
            AlertPhase::Firing => self.fired_at.as_ref(),
            AlertPhase::Pending | AlertPhase::Unspecified => self.since.as_ref(),
        };
        vec![
            TableRow::name(self),
            state(self),
            self.labels.get("severity").cloned().unwrap_or_default(),
            text::age(since, now),
            other_labels(self),
            self.annotations.get("summary").cloned().unwrap_or_default(),
            self.value.clone(),
            self.receivers.join(","),
        ]
    }

    fn name(&self) -> String {
        self.labels.get("alertname").cloned().unwrap_or_default()
    }

    fn json(&self) -> Value {
        json::of_message("Alert", self)
    }
}

impl TableRow for RuleStatus {
    const COLUMNS: &'static [Column] = &[
        column("RULE"),
        column("SEVERITY"),
        column("FOR"),
        column("FIRING"),
        column("PENDING"),
        column("FROM"),
        column("PROBLEM"),
        wide("EXPRESSION"),
    ];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let rule = self.rule.clone().unwrap_or_default();
        let hold = rule.hold.and_then(|hold| duration_from_wire("for", hold).ok()).unwrap_or_default();
        vec![
            rule.name,
            rule.severity,
            if hold.is_zero() { String::new() } else { text::duration(hold) },
            self.firing.to_string(),
            self.pending.to_string(),
            if self.is_default { "default pack" } else { "you" }.to_owned(),
            self.problem.clone(),
            rule.expr.split_whitespace().collect::<Vec<_>>().join(" "),
        ]
    }

    fn name(&self) -> String {
        self.rule.clone().unwrap_or_default().name
    }

    fn json(&self) -> Value {
        json::of_message("RuleStatus", self)
    }
}

impl TableRow for ReceiverStatus {
    const COLUMNS: &'static [Column] =
        &[column("RECEIVER"), column("KIND"), column("SENT"), column("FAILED"), column("PROBLEM")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        vec![
            self.name.clone(),
            self.kind.clone(),
            self.sent.to_string(),
            self.failed.to_string(),
            self.problem.clone(),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("ReceiverStatus", self)
    }
}

impl TableRow for Silence {
    const COLUMNS: &'static [Column] = &[
        column("ID"),
        column("STATE"),
        column("ENDS"),
        column("MATCHERS"),
        column("AUTHOR"),
        column("COMMENT"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let ends = text::instant(self.ends_at.as_ref()).unwrap_or_default();
        let starts = text::instant(self.starts_at.as_ref()).unwrap_or_default();
        let (state, when) = if ends <= now {
            ("expired", format!("{} ago", text::duration(now.since(ends))))
        } else if starts > now {
            ("pending", format!("in {}", text::duration(ends.since(now))))
        } else {
            ("active", format!("in {}", text::duration(ends.since(now))))
        };
        vec![
            self.id.clone(),
            state.to_owned(),
            when,
            self.matchers.join(" "),
            self.author.clone(),
            self.comment.clone(),
        ]
    }

    fn name(&self) -> String {
        self.id.clone()
    }

    fn json(&self) -> Value {
        json::of_message("Silence", self)
    }
}
