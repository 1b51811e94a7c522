//! `x-skein.updates`, and the values of `pull_policy` that mean it.

use std::time::Duration;

use skein_common::service::ImageUpdatePolicy;

use super::{findings, only, web};

#[test]
fn a_service_overrides_its_stack_and_a_periodic_pull_only_notifies() {
    for (top, own, expected) in [
        ("{}", "init: true", None),
        ("{}", "pull_policy: daily", Some(false)),
        ("{}", "pull_policy: every_12h", Some(false)),
        ("{}", "x-skein: { updates: auto }", Some(true)),
        ("{ updates: auto }", "pull_policy: weekly", Some(true)),
        ("{ updates: auto }", "x-skein: { updates: notify }", Some(false)),
        ("{ updates: auto }", "x-skein: { updates: off }", None),
        ("{ updates: { mode: notify } }", "init: true", Some(false)),
    ] {
        let stack = super::stack(&format!("x-skein: {top}\n{}", web(own)));
        let spec = &stack.services[0].spec;
        assert_eq!(spec.image_updates, expected.map(ImageUpdatePolicy::new).map(Box::new), "{top}, {own}");
        assert_eq!(stack.warnings.len(), 0, "{top}, {own}");
        assert!(own.starts_with("init") || spec.can_reuse_instances(&only("init: false")), "{own}");
    }
}

#[test]
fn the_long_form_has_a_schedule_and_a_minimum_age() {
    let spec = only("x-skein: { updates: { schedule: '0 3 * * *', time_zone: Europe/Berlin, min_age: 0s } }");
    let (schedule, time_zone) = ("0 3 * * *".to_owned(), "Europe/Berlin".to_owned());
    let expected = ImageUpdatePolicy { is_automatic: true, schedule, time_zone, min_age: Duration::ZERO };
    assert_eq!(spec.image_updates.as_deref(), Some(&expected));
    for (value, finding) in
        [("{ schedule: nightly }", "is not a valid cron expression"), ("always", "notify")]
    {
        let found = findings(&web(&format!("x-skein: {{ updates: {value} }}")));
        assert!(found.contains("services.web.x-skein.updates") && found.contains(finding), "{found}");
    }
}
