//! Tests of the top-level `x-skein`.

use super::*;

fn highly_available(body: &str) -> String {
    format!("x-skein: {{ availability: high }}\n{}", web(body))
}

#[test]
fn high_availability_rolls_back_a_failed_update_by_default() {
    for (keys, action) in [
        ("init: true", FailureAction::Rollback),
        ("deploy: { update_config: { delay: 1s }, rollback_config: { delay: 1s } }", FailureAction::Rollback),
        ("deploy: { update_config: { failure_action: pause } }", FailureAction::Pause),
    ] {
        let spec = stack(&highly_available(keys)).services.remove(0).spec;
        assert_eq!(spec.update.failure_action, action, "{keys}");
        assert!(spec.rollback.is_none_or(|policy| policy.failure_action == FailureAction::Pause));
        assert_eq!(only(keys).update.failure_action, FailureAction::Pause);
    }
}

#[test]
fn traffic_judges_a_release_unless_the_file_opts_out() {
    assert!(only("x-skein: { judge_traffic: false }").update.ignores_traffic);
    assert!(!only("x-skein: { judge_traffic: true }").update.ignores_traffic);
}

#[test]
fn a_service_can_declare_that_it_needs_the_internet() {
    assert!(only("x-skein: { needs_internet: true }").networking.needs_internet);
    assert!(!only("x-skein: { needs_internet: false }").networking.needs_internet);
}

#[test]
fn high_availability_changes_the_default_order() {
    for (update, order) in [
        ("parallelism: 2", UpdateOrder::Automatic),
        ("order: stop-first", UpdateOrder::StopFirst),
        ("order: start-first", UpdateOrder::StartFirst),
    ] {
        let body = format!("deploy: {{ update_config: {{ {update} }}, rollback_config: {{ delay: 1s }} }}");
        let (spec, plain) = (stack(&highly_available(&body)).services.remove(0).spec, only(&body));
        assert!(spec.is_highly_available() && !plain.is_highly_available());
        assert_eq!(spec.update.order, order);
        assert_eq!(spec.rollback.unwrap().order, UpdateOrder::Automatic);
        assert!(spec.can_reuse_instances(&plain));
    }
    assert!(stack(&highly_available("ports: ['80:80']")).services[0].spec.starts_first());
}

#[test]
fn mistakes_in_the_top_level_extension_are_errors() {
    for (keys, expected) in [
        ("availability: hihg", "is not one of standard, high"),
        ("availabilty: high", "did you mean availability?"),
        ("priority: 70", "move it into a service"),
    ] {
        let found = findings(&format!("x-skein: {{ {keys} }}\n{}", web("")));
        assert!(found.contains(expected), "{found}");
    }
}
