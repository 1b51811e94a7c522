//! Tests which alerts fire when, and which receivers are notified.

use std::{sync::Arc, time::Duration};

use skein_common::{
    ClusterId, SilenceId,
    alert::{AlertRouteSpec, InhibitionRule, Silence},
};
use skein_master_state::FeatureLevel;

use super::*;

fn high(hold: u64) -> AlertRule {
    rule("High", "figure > 10", hold)
}

#[test]
fn alert_lifecycle_notifies_once_per_transition() {
    let mut town = AlertingFixture::new(config(vec![high(30)]));
    town.measure("n1", 5.0);
    town.passes(2);
    assert!(town.phases().is_empty() && town.commands() == 0);
    town.measure("n1", 11.0);
    town.passes(2);
    assert_eq!(town.phases(), ["n1 pending"]);
    assert_eq!(town.take_received(), [""; 0]);
    town.pass();
    assert_eq!(
        (town.phases(), town.take_received()),
        (vec!["n1 firing".to_owned()], vec!["hook: +n1".to_owned()])
    );
    let alert = town.cluster.state.alerts().alerts().next().unwrap().clone();
    assert_eq!((alert.annotations["summary"].as_str(), alert.value.as_str()), ("n1 at 11", "11"));
    assert_eq!(alert.labels, set(&[("alertname", "High"), ("node", "n1"), ("severity", "warning")]));
    // Without changes, no command is proposed and no notification is sent.
    town.commands();
    town.passes(100);
    assert_eq!((town.commands(), town.take_received()), (0, vec![]));
    // The notification is repeated after an hour.
    town.passes(160);
    assert_eq!(town.take_received(), ["hook: +n1"]);
    town.measure("n1", 9.0);
    town.passes(8);
    assert_eq!(
        (town.phases(), town.take_received()),
        (vec!["n1 resolved".to_owned()], vec!["hook: -n1".to_owned()])
    );
    town.passes(70);
    assert_eq!((town.phases(), town.take_received()), (vec![], vec![]));
    assert_eq!(town.cluster.state.alerts().notification_log().count(), 0);
    assert_eq!(town.reasons(), ["AlertsConfigured", "AlertFiring", "AlertResolved"]);
}

#[test]
fn condition_shorter_than_for_duration_does_not_fire() {
    let mut town = AlertingFixture::new(config(vec![high(60)]));
    for round in 0..20 {
        town.measure("n1", if round % 3 == 0 { 5.0 } else { 11.0 });
        town.pass();
        assert!(!town.is_firing());
    }
    assert_eq!(town.take_received(), [""; 0]);
}

#[test]
fn keep_firing_for_delays_resolution() {
    let mut town =
        AlertingFixture::new(config(vec![AlertRule { keep_firing: Duration::from_mins(2), ..high(0) }]));
    for value in [11.0, 5.0, 5.0, 11.0, 5.0, 5.0, 5.0, 5.0, 5.0, 5.0] {
        town.measure("n1", value);
        town.pass();
        assert!(town.is_firing());
    }
    town.passes(8);
    assert!(!town.is_firing());
    assert_eq!(town.take_received(), ["hook: +n1", "hook: -n1"]);
}

/// A failover at any time neither loses nor repeats a notification.
#[test]
fn failover_neither_loses_nor_duplicates_notifications() {
    let story = |fail_at: Option<usize>| {
        let mut town = AlertingFixture::new(config(vec![high(45)]));
        for round in 0..80 {
            if fail_at == Some(round) {
                town.fail_over();
            }
            let value = if (10..40).contains(&round) { 11.0 } else { 5.0 };
            town.measure("n1", value);
            town.pass();
        }
        (town.take_received(), town.reasons())
    };
    let usual = story(None);
    assert_eq!(usual.0, ["hook: +n1", "hook: -n1"]);
    for fail_at in 0..80 {
        assert_eq!(story(Some(fail_at)), usual, "failover at pass {fail_at}");
    }
}

#[test]
fn missing_metrics_after_failover_do_not_resolve_alerts() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    town.measure("n1", 11.0);
    town.pass();
    town.take_received();
    town.fail_over();
    town.figures.clear();
    town.passes(4);
    assert!(town.is_firing(), "nothing is known yet");
    // The metrics of another node have no effect on this alert.
    town.measure("n2", 1.0);
    town.passes(4);
    assert!(town.is_firing());
    town.measure("n1", 1.0);
    town.pass();
    assert!(!town.is_firing(), "it is known to be well");
    // If the metrics never return, the alert resolves a few minutes later.
    town.measure("n1", 11.0);
    town.passes(10);
    assert!(town.is_firing());
    town.fail_over();
    town.figures.remove("n1");
    town.passes(19);
    assert!(town.is_firing());
    town.passes(2);
    assert!(!town.is_firing());
    // Without a failover, the alert resolves soon after its metric has disappeared.
    town.measure("n1", 11.0);
    town.passes(4);
    assert!(town.is_firing());
    town.figures.remove("n1");
    town.passes(6);
    assert!(!town.is_firing());
}

#[test]
fn absence_alerts_wait_for_metrics_after_failover() {
    for expr in [
        "absent(figure{node=\"n1\"})",
        "figure{node=\"n2\"} unless on () figure{node=\"n1\"}",
        "count(figure) < 2",
        "2 > count(figure)",
    ] {
        let mut town = AlertingFixture::new(config(vec![rule("Gone", expr, 0)]));
        town.measure("n1", 1.0);
        town.measure("n2", 1.0);
        town.passes(25);
        town.fail_over();
        town.figures.remove("n1");
        town.passes(3);
        assert_eq!(town.phases().len(), 1, "{expr} holds");
        town.measure("n1", 1.0);
        town.passes(2);
        assert_eq!((town.is_firing(), town.take_received()), (false, vec![]), "{expr}");
        // An alert about a missing metric fires only after all existing metrics have had time to arrive.
        town.fail_over();
        town.figures.remove("n1");
        town.passes(19);
        assert!(!town.is_firing(), "{expr}");
        town.passes(2);
        assert_eq!((town.is_firing(), town.take_received().len()), (true, 1), "{expr}");
    }
}

#[test]
fn rate_alert_resolves_only_after_its_window_refills() {
    let mut town = AlertingFixture::new(config(vec![rule("Grows", "rate(figure[2m]) > 0.5", 0)]));
    let mut value = 0.0;
    let mut grow = |town: &mut AlertingFixture, by: f64, passes: usize| {
        for _ in 0..passes {
            value += by;
            town.measure("n1", value);
            town.pass();
        }
    };
    grow(&mut town, 15.0, 12);
    assert!(town.is_firing());
    town.fail_over();
    grow(&mut town, 15.0, 3);
    assert!(town.is_firing());
    town.fail_over();
    grow(&mut town, 0.0, 5);
    assert!(town.is_firing(), "75 s of figures say nothing about 2 minutes");
    grow(&mut town, 0.0, 5);
    assert!(!town.is_firing());
    assert_eq!(town.reasons(), ["AlertsConfigured", "AlertFiring", "AlertResolved"]);
}

#[test]
fn alerts_in_a_group_share_one_notification() {
    let mut wanted = config(vec![high(0)]);
    wanted.route.group_wait = Some(Duration::from_secs(30));
    let mut town = AlertingFixture::new(wanted);
    town.measure("n1", 11.0);
    town.pass();
    town.measure("n2", 11.0);
    town.passes(2);
    assert_eq!(town.take_received(), ["hook: +n1 +n2"]);
    // Changes to a group that was already notified wait for the group interval. The notification also contains the
    // alerts that still fire.
    town.measure("n3", 11.0);
    town.measure("n1", 1.0);
    town.passes(3);
    assert_eq!(town.take_received(), [""; 0]);
    town.passes(2);
    assert_eq!(town.take_received(), ["hook: +n2 +n3 -n1"]);
    let mut wanted = config(vec![high(0)]);
    wanted.route.group_by = Some(vec!["...".to_owned()]);
    let mut town = AlertingFixture::new(wanted);
    town.measure("n1", 11.0);
    town.measure("n2", 11.0);
    town.pass();
    assert_eq!(town.take_received(), ["hook: +n1", "hook: +n2"]);
}

#[test]
fn routes_select_receivers() {
    let mut wanted = config(vec![high(0)]);
    let to = |receiver: &str, matcher: &str, goes_on| AlertRouteSpec {
        matchers: vec![matcher.to_owned()],
        receiver: receiver.to_owned(),
        goes_on,
        ..AlertRouteSpec::default()
    };
    wanted.receivers = ["hook", "log", "team", "quiet"].map(webhook).into();
    wanted.route.routes = vec![
        to("log", "node=~\"n.*\"", true),
        to("team", "node=n1", false),
        to("quiet", "severity=none", false),
    ];
    let of = |labels: &[(&str, &str)]| receivers_of(&wanted, &set(labels)).join(" ");
    assert_eq!(of(&[("node", "n1")]), "log team");
    assert_eq!(of(&[("node", "n2")]), "log");
    assert_eq!(of(&[("node", "x")]), "hook");
    assert_eq!(of(&[("severity", "none")]), "quiet");
    wanted.route.routes.pop();
    assert_eq!(receivers_of(&wanted, &set(&[("severity", "none")])), [""; 0]);
    wanted.receivers.push(alertmanager("am"));
    wanted.route.receiver = "am".to_owned();
    assert_eq!(receivers_of(&wanted, &set(&[("severity", "none")])), ["am"]);
}

fn silence(town: &AlertingFixture, matcher: &str, minutes: u64) -> CommandKind {
    let (starts_at, id) = (town.cluster.now, SilenceId::from_random(town.cluster.now.unix_ms()));
    CommandKind::CreateSilence {
        silence: Arc::new(Silence {
            id,
            matchers: vec![matcher.to_owned()],
            starts_at,
            ends_at: starts_at + Duration::from_mins(minutes),
            author: "a".to_owned(),
            comment: "b".to_owned(),
        }),
    }
}

#[test]
fn silence_suppresses_notifications_until_it_expires() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    let kind = silence(&town, "node=n1", 10);
    town.cluster.accept(kind);
    town.measure("n1", 11.0);
    town.passes(30);
    assert_eq!((town.is_firing(), town.take_received()), (true, vec![]));
    town.passes(15);
    assert_eq!(town.take_received(), ["hook: +n1"]);
    // A receiver that was notified of an alert is notified of its resolution, even if the alert is silenced now.
    let kind = silence(&town, "node=~\"n.\"", 60);
    town.cluster.accept(kind);
    town.measure("n1", 1.0);
    town.measure("n2", 11.0);
    town.passes(10);
    assert_eq!(town.take_received(), ["hook: -n1"]);
    let id = town.cluster.state.alerts().silences().last().unwrap().id;
    town.cluster.accept(CommandKind::ExpireSilence { id });
    town.passes(5);
    assert_eq!(town.take_received(), ["hook: +n2"]);
    let over = silence(&town, "node=n1", 0);
    assert!(town.cluster.apply(over).outcome.is_err());
    let wrong = silence(&town, "node", 5);
    let refused = town.cluster.apply(wrong).outcome.unwrap_err().to_string();
    assert!(refused.contains("silence.matchers[0]: \"node\" is not a matcher"), "{refused}");
}

#[test]
fn inhibited_alerts_are_not_sent() {
    let mut wanted = config(vec![rule("Dead", "figure > 100", 0), high(0)]);
    wanted.inhibit = vec![InhibitionRule {
        source: vec!["alertname=Dead".to_owned()],
        target: vec!["alertname=~\"High|Dead\"".to_owned()],
        equal: vec!["node".to_owned()],
    }];
    let mut town = AlertingFixture::new(wanted);
    town.measure("n1", 200.0);
    town.measure("n2", 11.0);
    town.pass();
    let mut heard = town.take_received();
    heard.sort();
    assert_eq!(heard, ["hook: +n1", "hook: +n2"], "High of n1 is not told, Dead does not inhibit itself");
    let muted = suppressed_alerts(town.cluster.state.alerts(), town.cluster.now);
    assert_eq!(muted.len(), 1);
    town.measure("n1", 50.0);
    town.passes(6);
    assert!(town.take_received().contains(&"hook: +n1 +n2".to_owned()), "no longer inhibited");
}

#[test]
fn alerts_are_resent_to_alertmanager_until_resolved() {
    let mut wanted = config(vec![high(0)]);
    wanted.receivers = vec![alertmanager("hook")];
    wanted.route.group_wait = Some(Duration::from_mins(5));
    let mut town = AlertingFixture::new(wanted);
    town.measure("n1", 11.0);
    town.pass();
    assert_eq!(town.take_received(), ["hook: +n1"]);
    town.commands();
    town.passes(12);
    assert_eq!(
        (town.take_received().len(), town.commands()),
        (3, 0),
        "every minute, and nothing is replicated for it"
    );
    // The alert is still resent to Alertmanager while it is silenced.
    let kind = silence(&town, "node=n1", 60);
    town.cluster.accept(kind);
    town.passes(8);
    assert_eq!(town.take_received().len(), 2);
    town.measure("n1", 1.0);
    town.passes(8);
    assert_eq!(town.take_received(), ["hook: -n1"]);
}

#[test]
fn notifications_are_retried_until_the_receiver_recovers() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    town.measure("n1", 11.0);
    town.deaf = true;
    town.passes(10);
    town.fail_over();
    town.passes(10);
    town.deaf = false;
    town.pass();
    assert_eq!(town.take_received(), ["hook: +n1"]);
    town.deaf = true;
    town.measure("n1", 1.0);
    town.passes(200);
    assert_eq!(town.phases(), ["n1 resolved"], "kept until it is told");
    town.deaf = false;
    town.pass();
    assert_eq!(town.take_received(), ["hook: -n1"]);
    town.pass();
    assert_eq!(town.phases(), [""; 0]);
}

#[test]
fn deleting_a_rule_resolves_its_alerts() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    town.measure("n1", 11.0);
    town.pass();
    let other = config(vec![rule("Other", "figure > 1000", 0)]);
    town.cluster.accept(CommandKind::ConfigureAlerts { expected: None, config: Arc::new(other) });
    town.passes(5);
    assert_eq!(town.take_received(), ["hook: +n1", "hook: -n1"]);
    town.passes(70);
    assert_eq!(town.phases(), [""; 0]);
}

#[test]
fn alert_that_becomes_pending_again_is_resolved_once() {
    let mut town = AlertingFixture::new(config(vec![high(60)]));
    town.measure("n1", 11.0);
    town.passes(6);
    town.measure("n1", 1.0);
    town.pass();
    town.deaf = true;
    town.measure("n1", 11.0);
    town.pass();
    assert_eq!(town.phases(), ["n1 pending"]);
    town.deaf = false;
    town.measure("n1", 1.0);
    town.passes(6);
    assert_eq!(town.take_received(), ["hook: +n1", "hook: -n1"]);
}

/// The leader failed after sending a notification and before logging the result. The next leader sends it again, or
/// sends the current state.
#[test]
fn notification_with_unknown_outcome_is_resent() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    for (value, then, expected) in [
        (11.0, 1.0, ["hook: +n1", "hook: -n1"]),
        (11.0, 11.0, ["hook: +n1", "hook: +n1"]),
        (1.0, 11.0, ["hook: -n1", "hook: +n1"]),
        (1.0, 1.0, ["hook: -n1", "hook: -n1"]),
    ] {
        town.measure("n1", value);
        town.dumb = true;
        while town.told.is_empty() {
            town.pass();
        }
        town.dumb = false;
        town.fail_over();
        town.measure("n1", then);
        town.passes(8);
        assert_eq!(town.take_received(), expected, "{value}, then {then}");
    }
}

#[test]
fn a_series_is_not_counted_together_with_its_successor() {
    let mut town = AlertingFixture::new(config(vec![rule("Two", "count(figure) > 1", 0)]));
    for node in ["old", "new", "newer"] {
        town.figures.clear();
        town.measure(node, 1.0);
        town.pass();
        assert_eq!(town.phases(), [""; 0]);
    }
}

#[test]
fn a_short_gap_in_its_metric_does_not_resolve_an_alert() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    town.measure("n1", 11.0);
    town.passes(25);
    town.figures.clear();
    town.passes(2);
    assert!(town.is_firing());
}

#[test]
fn an_alert_that_ends_before_it_can_be_sent_is_reported_as_resolved() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    town.measure("n1", 11.0);
    town.pass();
    // Within the group interval.
    town.measure("n2", 11.0);
    town.pass();
    town.measure("n2", 1.0);
    town.passes(10);
    assert_eq!(town.take_received(), ["hook: +n1", "hook: +n1 -n2"]);

    let mut town = AlertingFixture::new(config(vec![high(0)]));
    town.deaf = true;
    town.measure("n1", 11.0);
    town.pass();
    town.measure("n1", 1.0);
    town.passes(100);
    town.deaf = false;
    town.passes(10);
    assert_eq!(town.take_received(), ["hook: -n1"]);
}

#[test]
fn the_text_of_a_firing_alert_follows_its_value_every_five_minutes() {
    let mut town = AlertingFixture::new(config(vec![high(0)]));
    let (id, level) = (ClusterId::from_random(1), FeatureLevel::NEWEST);
    town.cluster.accept(CommandKind::FormCluster { id, level, routed: false });
    town.measure("n1", 11.0);
    town.pass();
    town.commands();
    for value in 12..32 {
        town.measure("n1", f64::from(value));
        town.pass();
    }
    assert_eq!(town.commands(), 1);
    town.passes(20);
    let alert = town.cluster.state.alerts().alerts().next().unwrap().clone();
    assert_eq!((alert.annotations["summary"].as_str(), alert.value.as_str()), ("n1 at 31", "31"));
    assert_eq!(town.reasons(), ["AlertsConfigured", "AlertFiring"]);
    assert_eq!(town.take_received(), ["hook: +n1"]);
}

#[test]
fn the_failure_of_the_default_receiver_is_reported_to_the_pager() {
    let mut wanted = config(vec![]);
    wanted.receivers.push(webhook("pager"));
    let (matchers, receiver) = (vec!["severity=critical".to_owned()], "pager".to_owned());
    wanted.route.routes = vec![AlertRouteSpec { matchers, receiver, ..AlertRouteSpec::default() }];
    for (failing, expected) in [("hook", "hook pager"), ("pager", "hook")] {
        let labels =
            set(&[("alertname", "AlertReceiverFailing"), ("severity", "warning"), ("receiver", failing)]);
        assert_eq!(receivers_of(&wanted, &labels).join(" "), expected);
    }
}
