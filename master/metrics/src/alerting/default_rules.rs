//! The default alert rules, which are active without configuration.
//!
//! A user-defined rule with the same name overrides a default rule, and `disabled` turns one off. The alert for a
//! leaderless cluster is not a rule, because rules are evaluated only by a leader. Each master sends that alert itself
//! (see `notify/leaderless` in the `master` crate).
//!
//! Invariant: every rule parses and reads only metrics that are in the catalogue. `tests/defaults.rs` has a fault
//! for each rule.

use std::time::Duration;

use skein_common::alert::{AlertRule, NO_SEVERITY};

/// Name, expression, `for` in minutes, severity, summary, description.
type DefaultRuleRow = (&'static str, &'static str, u64, &'static str, &'static str, &'static str);

#[rustfmt::skip]
const PACK: &[DefaultRuleRow] = &[
    ("Heartbeat", "vector(1)", 0, NO_SEVERITY,
     "The alerting pipeline is working",
     "This alert always fires. Route it to a service that notifies you when it stops arriving (severity=none is sent only to routes that match it explicitly)."),
    // Not `unless`: a new leader holds such rules back for five minutes.
    ("NodeDown", "max by (node) (kube_node_status_condition{condition=\"Ready\", status=\"false\"}) == 1 and on (node) skein_node_maintenance == 0", 0, "critical",
     "Node {{ $labels.node }} is down",
     "The masters have lost contact with its agent. Instances without data there are being replaced on other nodes. Visitors still connect to it, unless a load balancer or skein cluster entry-point leads them away. If the machine is lost, restore its data with skein volume restore --node {{ $labels.node }}. See: skein node inspect {{ $labels.node }}"),
    ("NodeDegraded", "skein_node_fault == 1", 1, "critical",
     "Node {{ $labels.node }} is degraded: {{ $labels.cause }}",
     "The node is up, but containers do not work there as they should. For the fix, see: skein doctor"),
    ("NodesHeld", "skein_nodes_held > 0", 1, "critical",
     "Nodes that became unresponsive at the same time: {{ $value }}",
     "This many nodes rarely fail together. No instances are rescheduled until some of the nodes recover, or until skein node rm --force confirms that they are gone. Check the network first."),
    ("MaintenanceStalled", "skein_node_maintenance_stalled == 1", 0, "critical",
     "Node {{ $labels.node }} has not recovered from its reboot",
     "No other machine is rebooted until it recovers, is removed, or you run skein node reboot --cancel. See: skein node ls"),
    ("RebootOverdue", "skein_node_reboot_required_seconds > 14 * 86400", 0, "warning",
     "Node {{ $labels.node }} has required a reboot for {{ $value | humanizeDuration }}",
     "Installed updates take effect only after a reboot. See: skein node reboot --required --dry-run"),
    ("NodeDiskFilling", "predict_linear(skein_node_disk_used_bytes[1h], 4 * 3600) > skein_node_disk_size_bytes and skein_node_disk_used_bytes / skein_node_disk_size_bytes > 0.5 and count_over_time(skein_node_disk_used_bytes[1h]) >= 60 and min_over_time(skein_node_disk_size_bytes[1h]) > 0.9 * skein_node_disk_size_bytes", 10, "warning",
     "The disk of node {{ $labels.node }} is predicted to fill up within 4 hours",
     "At the last hour's growth rate, usage will reach {{ $value | humanize1024 }}B, which exceeds the disk's capacity."),
    ("NodeDiskFull", "skein_node_disk_used_bytes / skein_node_disk_size_bytes > 0.95", 5, "critical",
     "The disk of node {{ $labels.node }} is {{ $value | humanizePercentage }} full",
     "Image pulls, backups or container writes fail once it is full. On the node, df -h shows which disk it is."),
    ("NodeMemoryLow", "skein_node_usage_ratio{resource=\"memory\"} > 0.95", 5, "warning",
     "Node {{ $labels.node }} uses {{ $value | humanizePercentage }} of its memory",
     "When it runs out, instances above their reservation are killed. See: skein top instances"),
    ("NodeCpuOverloaded", "skein_node_overloaded{resource=\"cpu\"} == 1 or skein_node_usage_ratio{resource=\"cpu\"} > 0.95", 15, "warning",
     "Node {{ $labels.node }} is short of CPU",
     "Its instances are slowed down, and no move or new node has relieved it. See: skein top instances, skein pool ls"),
    ("NodeReliefBlocked", "skein_node_relief_blocked == 1", 10, "warning",
     "Service {{ $labels.service }} cannot leave the overloaded node {{ $labels.node }}",
     "It is not known to be interchangeable. If it may restart and briefly run twice, add io.skein.movable=true to its deploy.labels."),
    // Samples add the child processes of instances that are not ready, for which agents send no warning.
    ("ServiceOutOfMemory", "skein_service_oom_killed == 1 or sum by (service, stack, node) (increase(skein_instance_oom_kills_total[10m])) > 0", 0, "warning",
     "Service {{ $labels.service }} ran out of memory on node {{ $labels.node }}",
     "A process was killed because the node had no memory left, or the container reached its limit. See: skein events --subject {{ $labels.service }}"),
    ("ServiceUnavailable", "skein_service_unavailable == 1", 5, "critical",
     "Service {{ $labels.service }} is unavailable",
     "The service has had no working instance for 5 minutes. See: skein service ps {{ $labels.service }}"),
    ("ServiceBelowDesired", "skein_service_missing > 0", 15, "critical",
     "Service {{ $labels.service }} is missing ready instances: {{ $value }}",
     "The service has had fewer ready instances than desired for 15 minutes. See: skein service ps {{ $labels.service }}"),
    // Rounded, because `increase` extrapolates three crashes to slightly more. The long window holds four crashes at
    // the longest default backoff. The short ones keep a burst of crashes that has ended from firing: the last crash
    // must be recent, and may be a little older only if the crashes have lasted for 20 minutes.
    ("ServiceCrashLooping", "round(increase(skein_service_crashes_total[30m])) > 3 and (increase(skein_service_crashes_total[5m]) > 0 or (increase(skein_service_crashes_total[10m]) > 0 and round(increase(skein_service_crashes_total[30m])) > round(increase(skein_service_crashes_total[20m]))))", 6, "warning",
     "Service {{ $labels.service }} is crash looping",
     "{{ $value }} restarts in 30 minutes. See: skein service ps {{ $labels.service }}, skein logs -p {{ $labels.service }}"),
    ("ServiceRequestsFailing", "skein_service_error_ratio > 0.25 and skein_service_request_rate > 0.1 and on (service) skein_service_desired > 0", 10, "critical",
     "{{ $value | humanizePercentage }} of the requests to service {{ $labels.service }} fail",
     "Its instances return server errors, do not respond, or cannot accept the requests. See: skein balance {{ $labels.service }}, skein logs {{ $labels.service }}"),
    ("JobFailed", "skein_job_last_run_failed == 1", 0, "warning",
     "Job {{ $labels.service }} failed",
     "For the cause, see: skein events --subject {{ $labels.service }}. To retry: skein job run {{ $labels.service }}"),
    ("JobBlocked", "skein_job_blocked == 1", 60, "warning",
     "Job {{ $labels.service }} is waiting for a run to start or finish",
     "A run cannot start, or it is still running and later runs are skipped. See: skein job history {{ $labels.service }}"),
    ("RolloutStuck", "skein_service_rollout_age_seconds > 1800 unless on (service, stack) skein_service_rollout{phase=\"awaiting_promotion\"} == 1", 0, "warning",
     "The rollout of service {{ $labels.service }} is stuck",
     "The rollout has not progressed for {{ $value | humanizeDuration }}. See: skein service inspect {{ $labels.service }}"),
    ("ReleaseFailing", "skein_service_release_failing == 1", 0, "critical",
     "The latest release of service {{ $labels.service }} fails requests",
     "It fails far more often than the previous version. To see whether it was rolled back: skein events --subject {{ $labels.service }}. To undo it: skein service rollback {{ $labels.service }}"),
    ("AutoscalerAtMaximum", "skein_autoscale_desired >= skein_autoscale_max and skein_autoscale_max > skein_autoscale_min", 15, "warning",
     "Service {{ $labels.service }} is at its maximum of {{ $value }} instances",
     "The service has been at its maximum for 15 minutes and may need more instances than its autoscale policy allows. See: skein autoscale explain {{ $labels.service }}"),
    ("AutoscalerMetricBroken", "skein_autoscale_metric_broken == 1", 5, "warning",
     "An autoscaling metric of service {{ $labels.service }} is unavailable",
     "The service is not scaled down until the metric is available again. See: skein autoscale explain {{ $labels.service }}"),
    ("PoolProviderFailing", "skein_pool_provider_failing == 1", 5, "warning",
     "The provider of pool {{ $labels.pool }} is failing",
     "The pool cannot scale until the provider recovers. See: skein pool inspect {{ $labels.pool }}"),
    ("PoolMachinesUnusable", "skein_pool_blocked{cause=\"machines\"} == 1", 1, "warning",
     "New machines of pool {{ $labels.pool }} do not help",
     "They differ from the template or cannot run instances, so the pool has stopped requesting them. See: skein pool ls"),
    ("PoolBudgetReached", "skein_pool_blocked{cause=\"budget\"} == 1", 5, "warning",
     "The cost limit keeps pool {{ $labels.pool }} from growing",
     "The pool needs a machine that pools.max_hourly_cost does not allow. See: skein pool ls"),
    ("PoolRepairBlocked", "skein_pool_blocked{cause=\"repair\"} == 1", 5, "warning",
     "Pool {{ $labels.pool }} cannot replace a dead node",
     "The machine still costs money and counts toward the maximum. See: skein pool ls"),
    ("PoolDrainBlocked", "skein_pool_blocked{cause=~\"drain|replacement\"} == 1", 5, "warning",
     "Pool {{ $labels.pool }} cannot remove a node",
     "A drain, a deletion or skein pool replace is not making progress. See: skein pool ls"),
    ("PoolMachinesUnverified", "skein_pool_blocked{cause=\"unverified\"} == 1", 15, "warning",
     "Pool {{ $labels.pool }} keeps machines whose contents are unknown",
     "They were adopted, or found after a restore, and cost money until you verify or delete them. See: skein pool ls"),
    ("PoolMachineKept", "skein_pool_blocked{cause=\"service\"} == 1", 5, "warning",
     "Pool {{ $labels.pool }} keeps an unneeded machine for a service that cannot move",
     "If the service may restart and briefly run twice, add io.skein.movable=true to its deploy.labels. For its name, see: skein pool ls"),
    ("ClockSet", "skein_clock_set_seconds > 0", 0, "warning",
     "The leader's clock jumped by {{ $value | humanizeDuration }}",
     "Metrics and autoscaler windows are reset, and schedules follow the new time. Check NTP on the masters."),
    // Aggregated, because the `master` label changes with the leader.
    ("MasterDown", "max by (member) (skein_raft_member_up) == 0", 5, "critical",
     "Master {{ $labels.member }} is down",
     "The failure of another master may make the cluster unavailable. Start or replace it. See: skein cluster status, and skein doctor on its machine"),
    ("MasterNotVoting", "skein_raft_members{role=\"learner\"} > 0", 30, "warning",
     "Masters that have not become voters: {{ $value }}",
     "A learner does not count toward the quorum. See: skein cluster status"),
    ("MasterDiskLow", "skein_master_disk_free_bytes < 256 * 1024 * 1024", 1, "critical",
     "Master {{ $labels.master }} has only {{ $value | humanize1024 }}B of free disk space",
     "The leader rejects new work when its disk is almost full. Free up space in its data directory's file system."),
    ("RecoveryUnfinished", "skein_recovery_open == 1", 30, "critical",
     "The recovery from a backup is not finished",
     "No instance is started or replaced until you run skein recovery finish. See: skein recovery ls"),
    ("UpgradeIncomplete", "skein_upgrade_incomplete == 1", 24 * 60, "warning",
     "The upgrade of the masters is incomplete",
     "New features are rejected until all masters run the new version. See: skein cluster status"),
    // Not `changes(skein_raft_term[15m])`: rules see only the samples of the current term.
    ("LeaderFlapping", "max(skein_raft_recent_elections) > 3", 0, "warning",
     "The leader changed {{ $value }} times in 15 minutes",
     "Check for slow disks and for packet loss between the masters. See: skein cluster status"),
    ("MemberLagging", "skein_raft_member_lag_entries > 1000", 5, "warning",
     "Master {{ $labels.member }} is {{ $value }} log entries behind",
     "Until it has caught up, the failure of another master may make the cluster unavailable. See: skein cluster status"),
    ("MasterStateDiffers", "skein_raft_member_state_differs == 1", 5, "critical",
     "The state of master {{ $labels.member }} has diverged from the other masters",
     "The state could not be replaced, or it has diverged again. Check the machine's memory, and verify that all masters run the same binary. See: skein cluster status, skein events"),
    ("SlowFsync", "skein_raft_fsync_seconds{quantile=\"0.99\"} > 0.1", 10, "warning",
     "The disk of master {{ $labels.master }} is slow: {{ $value | humanizeDuration }} per fsync",
     "Every write to the cluster state waits for an fsync. Latency above about 300 ms triggers leader elections."),
    ("BackupOverdue", "time() - skein_master_backup_overdue_timestamp_seconds > 0", 15, "warning",
     "The cluster state backup is overdue",
     "Two consecutive scheduled backups are missing, or the leader has no backup-dir. See: skein backup ls"),
    ("BackupNotRestorable", "skein_master_backup_restore_test_failed == 1", 90, "warning",
     "The latest cluster state backup cannot be restored",
     "Two consecutive restore tests have failed. See: skein backup ls"),
    ("VolumeSingleCopy", "skein_service_volume_copies < 2", 15, "warning",
     "The replicated volumes of service {{ $labels.service }} lack a current copy",
     "The service cannot fail over until both copies are in sync. See: skein volume ls"),
    ("VolumeWritesFrozen", "skein_service_volume_frozen == 1", 1, "critical",
     "Writes to the replicated volumes of service {{ $labels.service }} are frozen",
     "The primary has lost its standby, and may not continue alone. See: skein volume ls"),
    ("VolumeFillingUp", "skein_service_volume_used_ratio >= 0.85", 5, "warning",
     "The replicated volumes of service {{ $labels.service }} are almost full",
     "Raise x-skein.size of a volume, and deploy. See: skein volume ls"),
    ("VolumeBackupOverdue", "time() - skein_service_backup_overdue_timestamp_seconds > 0", 15, "warning",
     "The volume backup of service {{ $labels.service }} is overdue",
     "Two consecutive scheduled backups of a replica are missing. See: skein events --subject {{ $labels.service }}"),
    ("VolumeBackupSuspended", "skein_service_backup_suspended == 1", 15, "warning",
     "Service {{ $labels.service }} has volumes that are not being backed up",
     "The first backup failed, backups omit data, or new volumes or a rebuild must be confirmed. See: skein events --subject {{ $labels.service }}"),
    ("VolumeBackupPauseLong", "skein_service_backup_pause_ratio >= 0.6", 0, "warning",
     "The data of service {{ $labels.service }} is outgrowing the pause of its backups",
     "Above the limit it gets one backup a day, and above 60 s none. Use a dump, as in x-skein: { backup: { dump: 'pg_dump -U postgres --clean --if-exists DB', load: 'psql -U postgres -1 -v ON_ERROR_STOP=1 DB' } }, or run: skein cluster config --set volume_backups.max_pause_seconds=15"),
    ("VolumeBackupNotRestorable", "skein_volume_verification_failed == 1", 90, "warning",
     "The volume backups failed their verification",
     "A backup is corrupt, or the repository cannot be read. See: skein volume tasks"),
    ("VolumeRestoreFailed", "skein_service_restore_failed == 1", 1, "warning",
     "A volume restore of service {{ $labels.service }} failed",
     "Retry skein volume restore, or add --cancel to keep the current data. See: skein volume tasks"),
    ("RestoreDrillFailed", "skein_stack_drill_failed == 1", 0, "warning",
     "The restore drill of stack {{ $labels.stack }} failed",
     "Its backups may not bring it back. Remove the cause, take a backup, and run: skein backup drill {{ $labels.stack }}"),
    ("CertificateExpiring", "skein_certificate_expiry_timestamp_seconds - time() < 14 * 86400", 0, "warning",
     "Certificate {{ $labels.certificate }} of service {{ $labels.service }} expires in {{ $value | humanizeDuration }}",
     "Redeploy the stack with a renewed certificate. This does not restart its containers."),
    ("CertificateOverdue", "skein_acme_certificate_overdue == 1", 15, "warning",
     "The automatic certificate for {{ $labels.host }} is missing, or its renewal is overdue",
     "Check the host's DNS record and port 80. For the last error, see: skein certificate ls"),
    ("EntryPointProviderFailing", "skein_entry_point_provider_failing == 1", 1, "critical",
     "The entry point's provider is failing",
     "Visitors are not led away from lost nodes, and no entry node can leave traffic. See: skein cluster entry-point test"),
    ("FiguresDropped", "increase(skein_series_dropped_total{what=\"samples\"}[15m]) > 0", 5, "warning",
     "The leader is dropping metrics because its metrics store is full",
     "Service and node series are kept, but some per-instance series are dropped, so per-instance rules may miss an instance. Scrape the agents with Prometheus to collect them. See: skein metrics query skein_series"),
    ("AlertReceiverFailing", "skein_alert_receiver_failing == 1", 1, "warning",
     "Notifications to receiver {{ $labels.receiver }} are failing",
     "Delivery is being retried. See: skein alert rules, skein alert test {{ $labels.receiver }}"),
    ("AlertRuleBroken", "skein_alert_rule_problem == 1", 5, "warning",
     "Rule {{ $labels.rule }} cannot be evaluated",
     "Its alerts may neither fire nor resolve. See: skein alert rules"),
];

/// `keep_firing_for` in minutes, for causes that recur instead of lasting.
const KEEP_FIRING: &[(&str, u64)] = &[("ServiceCrashLooping", 10)];

/// The default alert rules.
#[must_use]
pub fn default_rules() -> Vec<AlertRule> {
    PACK.iter().map(rule).collect()
}

fn rule((name, expr, hold_minutes, severity, summary, description): &DefaultRuleRow) -> AlertRule {
    let annotations = [("summary", summary), ("description", description)];
    let keep_minutes = KEEP_FIRING.iter().find(|(rule, _)| rule == name).map_or(0, |(_, minutes)| *minutes);
    AlertRule {
        name: (*name).to_owned(),
        expr: (*expr).to_owned(),
        hold: Duration::from_mins(*hold_minutes),
        keep_firing: Duration::from_mins(keep_minutes),
        severity: (*severity).to_owned(),
        annotations: annotations.map(|(name, text)| (name.to_owned(), (*text).to_owned())).into(),
        ..AlertRule::default()
    }
}
