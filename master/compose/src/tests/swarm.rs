//! Tests of Docker Swarm features that Skein does not support: each is rejected or causes a warning.

use super::*;
use crate::stack::roles::RoleCounts;

/// Returns the diagnostics for a service followed by additional top-level sections.
fn found(body: &str, sections: &str) -> String {
    findings(&format!("{}{sections}\n", web(body)))
}

#[test]
fn the_none_network_is_rejected() {
    let said = found("networks: [nothing]", "networks: { nothing: { external: true, name: none } }");
    assert!(said.contains("nothing disables networking") && !said.contains("warning"), "{said}");
    let said = found("", "networks: { default: { external: true, name: none } }");
    assert!(said.contains("networks.default: default disables networking"), "{said}");
    assert_eq!(found("", "networks: { unused: { external: true, name: none } }"), "");
}

#[test]
fn unmatched_role_constraint_is_dropped_unless_data_is_local() {
    let sections = "volumes:\n  data:\n  folder: { driver_opts: { type: none, o: bind, device: /srv/x } }\n  remote: { driver_opts: \
                    { type: nfs, o: addr=10.0.0.1, device: ':/x' } }\n";
    let (managers, workers) =
        (RoleCounts { managers: 3, workers: 0 }, RoleCounts { managers: 0, workers: 3 });
    let both = RoleCounts { managers: 1, workers: 2 };
    for (volume, constraint, roles, expected) in [
        ("data:/d", "node.role == manager", workers, "waits"),
        ("data:/d", "node.role != worker", workers, "waits"),
        ("folder:/d", "node.role == manager", workers, "waits"),
        ("./conf:/d", "Node.Role==Manager", workers, "waits"),
        ("data:/d", "node.role == manager", both, ""),
        ("data:/d", "node.role == manager", managers, ""),
        ("data:/d", "node.role == worker", managers, "ignored"),
        ("data:/d", "node.role == worker", workers, ""),
        ("data:/d:ro", "node.role == manager", workers, "ignored"),
        ("remote:/d", "node.role == manager", workers, "ignored"),
        ("/var/run/docker.sock:/var/run/docker.sock", "node.role == manager", workers, "ignored"),
        ("/d", "node.role == manager", workers, "ignored"),
        ("/d", "node.role == manager", RoleCounts::default(), ""),
        ("/d", "node.labels.role == manager", workers, ""),
    ] {
        let body = format!(
            "volumes: ['{volume}']\ndeploy: {{ placement: {{ constraints: [{constraint}, node.labels.a == b] }} }}"
        );
        let mut stack = stack(&(web(&body) + sections));
        let found = lines(&stack.drop_unmatched_roles(roles));
        let left = stack.services[0].spec.placement.constraints.len();
        let (said, expected_left) = match expected {
            "waits" => ("no node is a manager, so the service will stay pending", 2),
            "ignored" => ("ignored, because no node is a ", 1),
            _ => ("", 2),
        };
        assert_eq!(found.is_empty(), said.is_empty(), "{volume} {constraint}: {found}");
        assert!(found.contains(said), "{volume} {constraint}: {found}");
        assert_eq!(left, expected_left, "{volume} {constraint}");
    }
    let role = |label: Option<&'static str>| label;
    assert_eq!(RoleCounts::count([role(None), role(Some("Manager")), role(Some("db"))].into_iter()), both);
}

#[test]
fn warns_about_labels_for_swarm_tools() {
    let labels = "deploy: { labels: { traefik.http.routers.web.rule: 'Host(`a.example`)', \
                  traefik.http.services.web.loadbalancer.server.port: '80' } }";
    assert_eq!(
        findings(&web(labels)),
        "4:23: warning: services.web.deploy.labels: Traefik cannot read these labels, because Skein does not provide \
         the Swarm API: use x-skein: { routes: [{ host: a.example, port: 80 }] } instead"
    );
    let routes = "\nx-skein: { routes: [{ host: a.example, port: 80 }] }";
    assert_eq!(findings(&web(&format!("{labels}{routes}"))), "", "it is there");
    assert_eq!(
        findings(&web("labels: { traefik.enable: 'true' }")),
        "4:13: warning: services.web.labels: Traefik cannot read these labels from containers on other nodes: \
         use x-skein: { routes: [{ host: HOST, port: PORT }] } instead"
    );
}

#[test]
fn variables_from_dotenv_are_tracked() {
    for (body, names) in [
        ("command: $FROM_DOTENV", &["FROM_DOTENV"][..]),
        ("environment: [FROM_DOTENV]", &["FROM_DOTENV"]),
        ("environment: { FROM_DOTENV: own }", &[]),
        ("command: $TAG", &[]),
        ("command: x", &[]),
    ] {
        let found = stack(&web(body)).from_dotenv;
        assert_eq!(found.iter().map(String::as_str).collect::<Vec<_>>(), names, "{body}");
    }
}
