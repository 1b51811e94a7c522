//! Invalid configurations, each with the path of the invalid field.

use std::collections::BTreeMap;

use skein_common::alert::{AlertRouteSpec, EmailSecurity, EmailTarget, InhibitionRule};

use super::*;

type ConfigMutation = fn(&mut AlertConfig);

#[test]
#[allow(clippy::too_many_lines)] // A table.
fn invalid_alert_config_reports_the_field_path() {
    let cases: &[(ConfigMutation, &str, &str)] = &[
        (|c| c.rules[0].expr = "up >\n > 1".to_owned(), "rules[0].expr", "line 2, column 2"),
        (|c| c.rules[0].expr.clear(), "rules[0].expr", "line 1, column 1"),
        (|c| c.rules[0].name.clear(), "rules[0].name", "name"),
        (|c| c.rules.push(c.rules[0].clone()), "rules[1].name", "twice"),
        (|c| c.rules[0].hold = Duration::MAX, "rules[0].for", "must be at most"),
        (
            |c| c.rules[0].annotations = set(&[("a", "{{ range }}")]),
            "rules[0].annotations.a",
            "{{ range }} is not supported",
        ),
        (|c| c.rules[0].labels = set(&[("a-b", "")]), "rules[0].labels.a-b", "is not a valid name"),
        (|c| c.disabled = vec!["Nope".to_owned()], "disabled[0]", "is not a default rule"),
        (|c| c.route.receiver = "x".to_owned(), "route.receiver", "the receiver \"x\" is not defined"),
        (|c| c.route.receiver.clear(), "route.receiver", "is required"),
        (|c| c.route.matchers = vec!["a=b".to_owned()], "route.matchers", "root route"),
        (|c| c.route.routes = vec![AlertRouteSpec::default()], "route.routes[0].matchers", "at least one"),
        (|c| c.route.group_by = Some(vec!["a b".to_owned()]), "route.group_by[0]", "not a valid label name"),
        (|c| c.route.repeat_interval = Some(Duration::ZERO), "route.repeat_interval", "must be between"),
        (
            |c| {
                let matchers = vec!["a=~\"(\"".to_owned()];
                c.route.routes = vec![AlertRouteSpec { matchers, ..AlertRouteSpec::default() }];
            },
            "route.routes[0].matchers[0]",
            "not a valid regex",
        ),
        (
            |c| {
                c.receivers[0].kind =
                    ReceiverKind::Webhook { format: None, url: "hook".to_owned(), headers: BTreeMap::new() }
            },
            "receivers[0].webhook.url",
            "not a valid URL",
        ),
        (
            |c| c.receivers[0].kind = ReceiverKind::Alertmanager { urls: vec![], headers: BTreeMap::new() },
            "receivers[0].alertmanager.urls",
            "1 to 64",
        ),
        (
            |c| c.receivers[0].kind = ReceiverKind::Exec { command: vec!["page".to_owned()] },
            "receivers[0].exec.command",
            "absolute path",
        ),
        (
            |c| c.receivers[0].kind = ReceiverKind::Email(EmailTarget::default()),
            "receivers[0].email.to",
            "1 to 64",
        ),
        (
            |c| {
                c.receivers[0].kind = ReceiverKind::Email(EmailTarget {
                    host: "mail".to_owned(),
                    from: "a@b".to_owned(),
                    to: vec!["c@d".to_owned()],
                    username: "u".to_owned(),
                    password_file: "/p".to_owned(),
                    security: EmailSecurity::None,
                    ..EmailTarget::default()
                });
            },
            "receivers[0].email.security",
            "requires TLS",
        ),
        (|c| c.receivers.push(webhook("hook")), "receivers[1].name", "twice"),
        (|c| c.inhibit = vec![InhibitionRule::default()], "inhibit[0].source", "at least one"),
    ];
    for (change, field, said) in cases {
        let mut config = config(vec![rule("High", "figure > 1", 0)]);
        assert_eq!(violations(&config).0, []);
        change(&mut config);
        let found = violations(&config).0;
        let is_named = found.iter().any(|one| one.field == *field && one.description.contains(said));
        assert!(is_named, "{field} {said}: {found:?}");
    }
}

#[test]
fn alert_config_with_stale_etag_is_rejected() {
    let mut cluster = Cluster::new(1);
    let configure =
        |expected, rules| CommandKind::ConfigureAlerts { expected, config: Arc::new(config(rules)) };
    cluster.accept(configure(Some(skein_common::Revision(0)), vec![]));
    let now = cluster.state.alerts().modified_revision();
    assert!(
        cluster.apply(configure(Some(skein_common::Revision(0)), vec![rule("A", "up", 0)])).outcome.is_err()
    );
    cluster.accept(configure(Some(now), vec![rule("A", "up", 0)]));
}

#[test]
fn default_rules_are_valid_and_use_known_metrics() {
    let config = AlertConfig::default();
    assert_eq!(violations(&config).0, []);
    let names: Vec<String> = default_rules().into_iter().map(|rule| rule.name).collect();
    let rules = RuleSet::of(&config);
    assert_eq!(rules.rules.len(), names.len(), "all of them parse");
    let own = AlertConfig { rules: default_rules(), ..AlertConfig::default() };
    assert_eq!(violations(&own).0, [], "and so they would if they were a user's");
    assert!(RuleSet::of(&own).rules.iter().all(|rule| !rule.is_default));
    for rule in &rules.rules {
        for (selector, back) in rule.expression.selections() {
            let is_known = crate::catalogue::find(&selector.name).is_some();
            assert!(is_known, "{}: {} is not in the catalogue", rule.spec.name, selector.name);
            assert!(back <= Duration::from_hours(1), "{}: the leader keeps one hour", rule.spec.name);
        }
    }
}

#[test]
fn matchers_whose_value_would_include_their_syntax_are_rejected() {
    for (text, is_joined) in [
        (r#"severity="critical", team="db""#, true),
        ("node=n3,service=web", true),
        ("node='n3'", true),
        ("node!~'n3'", true),
        (r#"node=="n3""#, true),
        (r#"note="'a'""#, false),
        (r#"note="a,b=c""#, false),
        (r#"note="a\",b=c""#, false),
        ("node=~n[0-9]{1,2}", false),
    ] {
        let (mut config, matchers) = (config(vec![]), vec![text.to_owned()]);
        config.route.routes = vec![AlertRouteSpec { matchers, ..AlertRouteSpec::default() }];
        assert_eq!(violations(&config).0.len(), usize::from(is_joined), "{text}");
    }
}
