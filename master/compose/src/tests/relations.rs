//! Tests what a project's service takes from its relations to the others.

use skein_common::service::ServiceSpec;

use super::compose_dialect::project;
use crate::Stack;

fn spec<'a>(stack: &'a Stack, key: &str) -> &'a ServiceSpec {
    &stack.services.iter().find(|service| service.key == key).unwrap().spec
}

/// The spec of a service with these keys, and whether a warning names it.
fn completed(keys: &str, deployed: Option<&ServiceSpec>, level: u32) -> (ServiceSpec, bool) {
    let mut stack = project(&format!("services: {{ load: {{ <<: *a, {keys} }} }}"));
    let deployed = deployed.into_iter().map(|spec| (spec.name.clone(), spec.clone())).collect();
    let warning = stack.complete_restart_policies(&deployed, level);
    (spec(&stack, "load").clone(), warning.is_some_and(|one| one.to_string().ends_with(": load")))
}

#[test]
fn a_new_service_without_a_restart_key_needs_evidence() {
    for (keys, level, expected) in [
        ("command: work", 6, (true, None, true)),
        ("expose: [80]", 6, (true, None, true)),
        ("ports: ['80:80']", 6, (true, None, false)),
        ("restart: on-failure", 6, (false, None, false)),
        ("command: work", 5, (false, Some(0), true)),
        ("ports: ['80:80']", 5, (false, None, false)),
    ] {
        let (ServiceSpec { restart, .. }, is_named) = completed(keys, None, level);
        assert_eq!((restart.only_servers, restart.max_attempts, is_named), expected, "{keys} {level}");
        assert_eq!(restart.unhealthy_after.is_some(), level == 6);
    }
}

#[test]
fn a_deployed_service_keeps_its_policies() {
    for (keys, level) in [("init: true", 5), ("init: true, restart: on-failure", 5), ("init: true", 6)] {
        let (deployed, _) = completed(keys, None, level);
        assert_eq!(completed("init: true", Some(&deployed), 6), (deployed, false), "{keys} {level}");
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
        let mut stack = project(&format!(
            "services: {{ php: {{ <<: *a, volumes: ['{path}:/s'] }}, web: {{ <<: *a, volumes_from: [php] }} }}"
        ));
        assert_eq!(spec(&stack, "web").placement.affinities.len(), count, "{path}");
        stack.add_volume_affinities();
        assert_eq!(spec(&stack, "web").placement.affinities.len(), 1, "{path}");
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
