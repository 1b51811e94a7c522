//! Tests what a project's service takes from its relations to the others.

use skein_common::service::ServiceSpec;

use super::compose_dialect::project;
use crate::Stack;

fn spec<'a>(stack: &'a Stack, key: &str) -> &'a ServiceSpec {
    &stack.services.iter().find(|service| service.key == key).unwrap().spec
}

#[test]
fn a_script_without_a_restart_key_is_not_repeated() {
    for (keys, others, limit) in [
        ("command: seed", "", Some(0)),
        ("depends_on: [db]", "db: *a", Some(0)),
        ("init: true", "", None),
        ("command: seed, restart: on-failure", "", None),
        ("command: seed, deploy: { restart_policy: { condition: on-failure } }", "", None),
        ("command: serve, expose: [80]", "", None),
        ("command: work, scale: 2", "", None),
        ("command: serve", "web: { <<: *a, profiles: [web], depends_on: [seed] }", None),
    ] {
        let stack = project(&format!("services: {{ seed: {{ <<: *a, {keys} }}, {others} }}"));
        assert_eq!(spec(&stack, "seed").restart.max_attempts, limit, "{keys}");
    }
}

#[test]
fn a_worker_or_database_without_a_restart_key_is_restarted() {
    for (keys, limit) in [
        (["worker", "redis", "db", "import-worker", "cassandra-seed"], None),
        (["import", "minio-init", "init_db", "db-seed", "app-migrations"], Some(0)),
    ] {
        for key in keys {
            let stack = project(&format!("services: {{ {key}: {{ <<: *a, command: run }} }}"));
            assert_eq!(spec(&stack, key).restart.max_attempts, limit, "{key}");
        }
    }
}

#[test]
fn a_deployed_service_keeps_its_restarts() {
    let text = "services: { seed: { <<: *a, command: work } }";
    let restarted = text.replace("work", "work, restart: on-failure");
    let awaited = text.replace("} }", "}, web: { <<: *a, depends_on: [seed] } }");
    for (before, after) in [(text, text), (restarted.as_str(), text), (text, awaited.as_str())] {
        let (mut stack, deployed) = (project(after), spec(&project(before), "seed").clone());
        stack.keep_restarts(&[(deployed.name.clone(), deployed.clone())].into());
        assert!(spec(&stack, "seed").can_reuse_instances(&deployed), "{before} {after}");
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
