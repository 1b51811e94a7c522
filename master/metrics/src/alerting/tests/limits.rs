//! Tests that an alert is neither lost nor repeated because of a limit, a label or a receiver's settings.

use super::*;

#[test]
fn a_common_label_does_not_merge_alerts() {
    let mut wanted = config(vec![rule("High", "figure > 10", 0)]);
    wanted.labels = set(&[("node", "production")]);
    let mut town = AlertingFixture::new(wanted);
    town.measure("n1", 11.0);
    town.measure("n2", 11.0);
    town.pass();
    town.measure("n1", 1.0);
    town.pass();
    let firing: Vec<_> = town.cluster.state.alerts().firing().map(|alert| &alert.labels).collect();
    let expected = set(&[
        ("alertname", "High"),
        ("exported_node", "n2"),
        ("node", "production"),
        ("severity", "warning"),
    ]);
    assert_eq!(firing, [&expected]);
}

#[test]
fn a_resolution_that_is_not_sent_repeats_no_other_alert() {
    let mut wanted = config(vec![rule("High", "figure > 10", 0)]);
    wanted.receivers[0].send_resolved = false;
    let mut town = AlertingFixture::new(wanted);
    town.measure("n1", 11.0);
    town.measure("n2", 11.0);
    town.pass();
    town.measure("n1", 1.0);
    town.passes(240);
    // The empty notification is not sent, and does not delay the hourly reminder.
    assert_eq!(town.take_received(), ["hook: +n1 +n2", "hook: ", "hook: +n2"]);
}

#[test]
fn a_default_rule_over_the_limit_still_alerts() {
    let (mut cluster, mut store) = (Cluster::new(0), SeriesStore::default());
    let (rules, recording_since) = (RuleSet::of(&AlertConfig::default()), cluster.now);
    // The second recording adds jobs that are sorted before the known ones.
    for first in [1_100, 1_000] {
        cluster.pass(Duration::from_secs(15));
        let failed = (first..2_000).map(|number: u32| Sample {
            name: "skein_job_last_run_failed",
            labels: [("service", number.to_string())].into(),
            value: 1.0,
        });
        store.record(cluster.now, failed);
        let since = RecordingSince { recording_since };
        let result = evaluate_rules(cluster.state.alerts(), &rules, &store, cluster.now, since);
        assert_eq!(result.problems.len(), 1);
        cluster.accept(CommandKind::Alerts(AlertPass { steps: result.steps, ..AlertPass::default() }));
        let alerts = cluster.state.alerts().alerts().filter(|alert| alert.rule() == "JobFailed");
        assert_eq!(alerts.count(), MAX_ALERTS_OF_RULE);
    }
}
