//! Metrics about alerting itself, so that rules can alert on failed notifications.

use skein_common::{
    alert::{ALERT_NAME, AlertPhase, SEVERITY},
    metric::MetricLabels,
};

use super::{ClusterFacts, SampleCollector};

pub(super) fn write(samples: &mut SampleCollector, facts: &ClusterFacts<'_>) {
    let none = MetricLabels::default();
    for alert in facts.state.alerts().alerts().filter(|alert| alert.phase != AlertPhase::Resolved) {
        let own = alert.labels.iter().filter(|(name, _)| *name != ALERT_NAME && *name != SEVERITY);
        let own: MetricLabels = own.map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let labels = MetricLabels::from([
            ("alertname", alert.rule().to_owned()),
            ("alertstate", alert.phase.to_string()),
            ("severity", alert.severity().to_owned()),
            // All labels are joined into one string, because user-defined label names are not in the catalogue.
            ("alert", own.to_string()),
        ]);
        samples.put_bool("skein_alerts", &labels, true);
    }
    for rule in facts.alerts.problems.keys() {
        samples.put_bool("skein_alert_rule_problem", &none.with("rule", rule), true);
    }
    for (receiver, tally) in &facts.alerts.receivers {
        let labels = none.with("receiver", receiver);
        samples.count("skein_alert_notifications_total", &labels, tally.sent);
        samples.count("skein_alert_notifications_failed_total", &labels, tally.failed);
        samples.put_bool("skein_alert_receiver_failing", &labels, tally.problem.is_some());
    }
}
