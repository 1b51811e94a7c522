//! Tests what a project's service takes from its relations to the others.

use skein_common::service::ServiceSpec;

use super::compose_dialect::project;
use crate::Stack;

fn spec<'a>(stack: &'a Stack, key: &str) -> &'a ServiceSpec {
    &stack.services.iter().find(|service| service.key == key).unwrap().spec
}

/// The spec of a service with these keys, and whether a warning names it.
fn completed(keys: &str, deployed: Option<&ServiceSpec>) -> (ServiceSpec, bool) {
    let mut stack = project(&format!("services: {{ load: {{ <<: *a, {keys} }} }}"));
    let deployed = deployed.into_iter().map(|spec| (spec.name.clone(), spec.clone())).collect();
    let warning = stack.complete_restart_policies(&deployed);
    (spec(&stack, "load").clone(), warning.is_some_and(|one| one.to_string().ends_with(": load")))
}

#[test]
fn a_new_service_without_a_restart_key_needs_evidence() {
    for (keys, expected) in [
        ("command: work", (true, None, true)),
        ("expose: [80]", (true, None, true)),
        ("ports: ['80:80']", (true, None, false)),
        ("restart: on-failure", (false, None, false)),
    ] {
        let (ServiceSpec { restart, .. }, is_named) = completed(keys, None);
        assert_eq!((restart.only_servers, restart.max_attempts, is_named), expected, "{keys}");
        assert!(restart.unhealthy_after.is_some());
    }
}

#[test]
fn a_deployed_service_keeps_its_policies() {
    let (current, _) = completed("init: true", None);
    // As releases before 0.6 stored a script and a server.
    let stored = [Some(0), None].map(|max_attempts| {
        let mut spec = current.clone();
        (spec.restart.only_servers, spec.restart.unhealthy_after) = (false, None);
        spec.restart.max_attempts = max_attempts;
        spec
    });
    for deployed in stored.into_iter().chain([current]) {
        assert_eq!(completed("init: true", Some(&deployed)), (deployed, false));
    }
}

#[test]
fn an_optional_dependency_is_marked() {
    let stack = project(
        "services:
  web: { <<: *a, depends_on: { cache: { required: false }, db: { condition: service_healthy } } }
  cache: *a
  db: *a",
    );
    assert_eq!(
        ["shop_cache", "shop_db"].map(|name| spec(&stack, "web").can_start_without(name)),
        [true, false]
    );
}

#[test]
fn volumes_from_has_an_affinity_where_no_data_binds_the_services() {
    for (path, count) in [("/opt/files", 0), ("/run/php", 1)] {
        let stack = project(&format!(
            "services: {{ php: {{ <<: *a, volumes: ['{path}:/s'] }}, web: {{ <<: *a, volumes_from: [php] }} }}"
        ));
        assert_eq!(spec(&stack, "web").placement.affinities.len(), count, "{path}");
    }
}

#[test]
fn the_users_of_a_volume_on_a_device_share_a_node() {
    for (kind, shares) in [("tmpfs", true), ("nfs", false)] {
        let stack = project(&format!(
            "services: {{ a: {{ <<: *a, volumes: ['vol:/v'] }}, b: {{ <<: *a, volumes: ['vol:/v'] }} }}\n\
             volumes: {{ vol: {{ driver_opts: {{ type: {kind}, device: any }} }} }}"
        ));
        assert_eq!(spec(&stack, "a").shares_project_data_with(spec(&stack, "b")), shares, "{kind}");
    }
}
