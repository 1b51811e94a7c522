//! Table rows for alerts, rules, receivers and silences.

use skein_proto::{
    convert::duration_from_wire,
    v1::{Alert, AlertPhase, ReceiverStatus, RuleStatus, Silence},
};

use super::{TableRow, text};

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
    columns!(|alert, now| {
        let since = match alert.phase() {
            AlertPhase::Resolved => alert.resolved_at.as_ref(),
            AlertPhase::Firing => alert.fired_at.as_ref(),
            AlertPhase::Pending | AlertPhase::Unspecified => alert.since.as_ref(),
        };
        [
            column("ALERT", TableRow::name(alert)),
            column("STATE", state(alert)),
            column("SEVERITY", alert.labels.get("severity").cloned().unwrap_or_default()),
            column("AGE", text::age(since, now)),
            column("ABOUT", other_labels(alert)),
            column("SUMMARY", alert.annotations.get("summary").cloned().unwrap_or_default()),
            wide("VALUE", alert.value.clone()),
            wide("RECEIVERS", alert.receivers.join(",")),
        ]
    });

    name_and_json!(|row| row.labels.get("alertname").cloned().unwrap_or_default(), "Alert");
}

impl TableRow for RuleStatus {
    columns!(|status, _| {
        let rule = status.rule.clone().unwrap_or_default();
        let hold = rule.hold.and_then(|hold| duration_from_wire("for", hold).ok()).unwrap_or_default();
        [
            column("RULE", rule.name),
            column("SEVERITY", rule.severity),
            column("FOR", if hold.is_zero() { String::new() } else { text::duration(hold) }),
            column("FIRING", status.firing.to_string()),
            column("PENDING", status.pending.to_string()),
            column("FROM", if status.is_default { "default pack" } else { "you" }.to_owned()),
            column("PROBLEM", status.problem.clone()),
            wide("EXPRESSION", rule.expr.split_whitespace().collect::<Vec<_>>().join(" ")),
        ]
    });

    name_and_json!(|row| row.rule.clone().unwrap_or_default().name, "RuleStatus");
}

impl TableRow for ReceiverStatus {
    columns!(|status, _| {
        [
            column("RECEIVER", status.name.clone()),
            column("KIND", status.kind.clone()),
            column("SENT", status.sent.to_string()),
            column("FAILED", status.failed.to_string()),
            column("PROBLEM", status.problem.clone()),
        ]
    });

    name_and_json!(|row| row.name.clone(), "ReceiverStatus");
}

impl TableRow for Silence {
    columns!(|silence, now| {
        let ends = text::instant(silence.ends_at.as_ref()).unwrap_or_default();
        let starts = text::instant(silence.starts_at.as_ref()).unwrap_or_default();
        let (state, when) = if ends <= now {
            ("expired", format!("{} ago", text::duration(now.since(ends))))
        } else if starts > now {
            ("pending", format!("in {}", text::duration(ends.since(now))))
        } else {
            ("active", format!("in {}", text::duration(ends.since(now))))
        };
        [
            column("ID", silence.id.clone()),
            column("STATE", state.to_owned()),
            column("ENDS", when),
            column("MATCHERS", silence.matchers.join(" ")),
            column("AUTHOR", silence.author.clone()),
            column("COMMENT", silence.comment.clone()),
        ]
    });

    name_and_json!(|row| row.id.clone(), "Silence");
}
