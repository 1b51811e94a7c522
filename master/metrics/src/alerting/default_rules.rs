//! The default alert rules, which are active without configuration.
//!
//! A user-defined rule with the same name overrides a default rule, and `disabled` turns one off. The alert for a
//! leaderless cluster is not a rule, because rules are evaluated only by a leader. Each master sends that alert itself
//! (see `notify/leaderless` in the `master` crate).
//!
//! Invariant: every rule parses and reads only metrics that are in the catalogue. Tests check both.

use std::time::Duration;

use skein_common::alert::{AlertRule, NO_SEVERITY};

/// Name, expression, `for` in minutes, severity, summary, description.
type DefaultRuleRow = (&'static str, &'static str, u64, &'static str, &'static str, &'static str);

#[rustfmt::skip]
const PACK: &[DefaultRuleRow] = &[
    ("Heartbeat", "vector(1)", 0, NO_SEVERITY,
     "Alerting works",
     "Always fires. Send it to a service that notifies you when it stops coming (severity=none reaches only the routes that ask for it)."),
    ("NodeDown", "max by (node) (kube_node_status_condition{condition=\"Ready\", status=\"false\"}) == 1", 0, "critical",
     "Node {{ $labels.node }} is down",
     "The masters have lost contact with its agent. Its instances are replaced on other nodes. See: skein node inspect {{ $labels.node }}"),
    ("NodesHeld", "skein_nodes_held > 0", 1, "critical",
     "Nodes that stopped answering at the same time: {{ $value }}",
     "So many nodes rarely fail together. Nothing is moved until some of them return, or until skein node rm --force confirms that they are gone. Check the network first."),
    ("NodeDiskFilling", "predict_linear(skein_node_disk_used_bytes[1h], 4 * 3600) > skein_node_disk_size_bytes and skein_node_disk_used_bytes / skein_node_disk_size_bytes > 0.5 and count_over_time(skein_node_disk_used_bytes[1h]) >= 60", 10, "warning",
     "The disk of node {{ $labels.node }} will be full within 4 hours",
     "At the rate of the last hour it will hold {{ $value | humanize1024 }}B, which is more than there is."),
    ("NodeDiskFull", "skein_node_disk_used_bytes / skein_node_disk_size_bytes > 0.95", 5, "critical",
     "The disk of node {{ $labels.node }} is {{ $value | humanizePercentage }} full",
     "Images cannot be pulled and containers cannot write when it is full."),
    ("ServiceBelowDesired", "skein_service_missing > 0", 15, "critical",
     "Service {{ $labels.service }} lacks ready instances: {{ $value }}",
     "For 15 minutes. See: skein service ps {{ $labels.service }}"),
    ("ServiceCrashLooping", "increase(skein_service_restarts_total[15m]) > 3", 5, "warning",
     "Containers of service {{ $labels.service }} keep restarting",
     "{{ $value }} restarts in 15 minutes. See: skein service ps {{ $labels.service }}, skein logs {{ $labels.service }}"),
    ("RolloutStuck", "skein_service_rollout_age_seconds > 1800 unless on (service, stack) skein_service_rollout{phase=\"awaiting_promotion\"} == 1", 0, "warning",
     "The rollout of service {{ $labels.service }} makes no progress",
     "It has not changed for {{ $value | humanizeDuration }}. See: skein service inspect {{ $labels.service }}"),
    ("AutoscalerAtMaximum", "skein_autoscale_desired >= skein_autoscale_max and skein_autoscale_max > skein_autoscale_min", 15, "warning",
     "Service {{ $labels.service }} is at its maximum of {{ $value }} instances",
     "For 15 minutes: it may need more than its policy allows. See: skein autoscale explain {{ $labels.service }}"),
    ("AutoscalerMetricBroken", "skein_autoscale_metric_broken == 1", 5, "warning",
     "A metric that scales service {{ $labels.service }} cannot be read",
     "The service is not scaled down until the metric is back. See: skein autoscale explain {{ $labels.service }}"),
    ("PoolProviderFailing", "skein_pool_provider_failing == 1", 5, "warning",
     "The provider of pool {{ $labels.pool }} fails",
     "The pool keeps its size until the provider answers again. See: skein pool inspect {{ $labels.pool }}"),
    ("ClockSet", "skein_clock_set_seconds > 0", 0, "warning",
     "The clock of the leading master changed by {{ $value | humanizeDuration }}",
     "Metrics and the windows of the autoscaler start again, and schedules follow the new time. Check NTP on the masters."),
    ("LeaderFlapping", "changes(skein_raft_term[15m]) > 3", 0, "warning",
     "The masters elected a new leader {{ $value }} times in 15 minutes",
     "Check for slow disks and for packet loss between the masters. See: skein cluster status"),
    ("MemberLagging", "skein_raft_member_lag_entries > 1000", 5, "warning",
     "Master {{ $labels.member }} is {{ $value }} log entries behind",
     "Until it has caught up, the failure of another master may stop the cluster. See: skein cluster status"),
    ("MasterStateDiffers", "skein_raft_member_state_differs == 1", 5, "critical",
     "The state of master {{ $labels.member }} differs from that of the other masters",
     "It could not be replaced, or it differs again. Check the memory of the machine, and that all masters run the same program. See: skein cluster status, skein events"),
    ("SlowFsync", "skein_raft_fsync_seconds{quantile=\"0.99\"} > 0.1", 10, "warning",
     "The disk of master {{ $labels.master }} is slow: {{ $value | humanizeDuration }} for a sync",
     "Every change of the cluster waits for it. Above about 300 ms the masters elect a new leader."),
    ("BackupOverdue", "time() - skein_master_backup_overdue_timestamp_seconds > 0", 15, "warning",
     "The last backup of the cluster's state is too old",
     "Two scheduled backups in a row are missing. The reason: skein backup ls"),
    ("BackupNotRestorable", "skein_master_backup_restore_test_failed == 1", 90, "warning",
     "The newest backup of the cluster's state cannot be restored",
     "Two tests in a row have failed. The reason: skein backup ls"),
    ("VolumeBackupOverdue", "time() - skein_service_backup_overdue_timestamp_seconds > 0", 15, "warning",
     "The last backup of the volumes of service {{ $labels.service }} is too old",
     "Two scheduled backups of a replica in a row are missing. The reason: skein events --subject {{ $labels.service }}"),
    ("CertificateExpiring", "skein_certificate_expiry_timestamp_seconds - time() < 14 * 86400", 0, "warning",
     "Certificate {{ $labels.certificate }} of service {{ $labels.service }} expires in {{ $value | humanizeDuration }}",
     "Deploy the stack with a new certificate. Its containers are not restarted."),
    ("FiguresDropped", "increase(skein_series_dropped_total{what=\"samples\"}[15m]) > 0", 5, "warning",
     "The leading master has no room for all metrics",
     "It keeps the series of services and nodes and drops some of single instances, so rules about single instances may miss one. Let Prometheus scrape the agents for these. See: skein metrics query skein_series"),
    ("AlertReceiverFailing", "skein_alert_receiver_failing == 1", 1, "warning",
     "Notifications to receiver {{ $labels.receiver }} fail",
     "They are retried. See: skein alert rules, skein alert test {{ $labels.receiver }}"),
    ("AlertRuleBroken", "skein_alert_rule_problem == 1", 5, "warning",
     "Rule {{ $labels.rule }} cannot be evaluated",
     "Its alerts stay as they are. See: skein alert rules"),
];

/// The default alert rules.
#[must_use]
pub fn default_rules() -> Vec<AlertRule> {
    PACK.iter().map(rule).collect()
}

fn rule((name, expr, hold_minutes, severity, summary, description): &DefaultRuleRow) -> AlertRule {
    let annotations = [("summary", summary), ("description", description)];
    AlertRule {
        name: (*name).to_owned(),
        expr: (*expr).to_owned(),
        hold: Duration::from_mins(*hold_minutes),
        severity: (*severity).to_owned(),
        annotations: annotations.map(|(name, text)| (name.to_owned(), (*text).to_owned())).into(),
        ..AlertRule::default()
    }
}
