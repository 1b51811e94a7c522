//! Tests of Docker Swarm features that Skein does not support: each is rejected or causes a warning.

use super::*;

/// Returns the diagnostics for a service followed by additional top-level sections.
fn found(body: &str, sections: &str) -> String {
    findings(&format!("{}{sections}\n", web(body)))
}

#[test]
fn host_and_none_networks_are_reported() {
    for (name, declared, expected) in [
        ("hostnet", "{ external: true, name: host }", Some("hostnet is the node's own network")),
        ("hostnet", "{ external: { name: host } }", Some("hostnet is the node's own network")),
        ("host", "{ external: true }", Some("host is the node's own network")),
        ("nothing", "{ external: true, name: none }", Some("nothing disables networking")),
        ("host", "{ driver: overlay }", None),
        ("host", "{ external: false }", None),
        ("front", "{ external: true, name: host-front }", None),
    ] {
        for networks in [format!("[{name}]"), format!("{{ {name}: {{ aliases: [a] }} }}")] {
            let said =
                found(&format!("networks: {networks}"), &format!("networks: {{ {name}: {declared} }}"));
            let special = said.lines().find(|line| !line.ends_with(keys::FLAT)).unwrap_or_default();
            assert_eq!(special.is_empty(), expected.is_none(), "{declared}: {said}");
            assert!(special.contains(expected.unwrap_or_default()), "{said}");
            assert_eq!(special.contains("warning"), special.contains("own network"), "{said}");
        }
    }
    let said = found("", "networks: { default: { external: true, name: none } }");
    assert!(said.contains("networks.default: default disables networking"), "{said}");
    let unused = found("", "networks: { hostnet: { external: true, name: host } }");
    assert_eq!(unused, "4:1: warning: networks: ignored: all services share one flat network");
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
fn warns_about_tasks_dns_names() {
    let agent = |ports: &str| format!("  agent: {{ image: a, ports: [{ports}] }}");
    let published = "{ target: 90, published: 9001, mode: host }";
    for (body, ports, expected) in [
        (
            "command: -H tcp://tasks.agent:9001",
            "",
            Some("command: tasks.agent resolves to nodes, not to containers: port 9001"),
        ),
        ("command: -H tcp://tasks.shop_agent:9001", "9001", Some("command: tasks.shop_agent resolves")),
        (
            "environment: { SEEDS: tasks.agent }",
            "",
            Some("environment: tasks.agent resolves to nodes, not to containers: a port"),
        ),
        ("entrypoint: [x, 'tasks.other:1']", "", Some("entrypoint: tasks.other resolves")),
        ("command: -H tcp://tasks.agent:9001", published, None),
        ("environment: { SEEDS: tasks.agent }", published, None),
        (
            "command: -H tcp://tasks.agent:90",
            published,
            Some("port 90 is open on those nodes only if agent publishes it with mode: host"),
        ),
        ("command: celery -A tasks.app worker", "", None),
        ("command: ask agent:9001", "", None),
    ] {
        let said = found(body, &agent(ports));
        match expected {
            Some(expected) => assert!(said.contains(expected), "{body}: {said}"),
            None => assert_eq!(said, "", "{body}"),
        }
    }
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
        "",
        "labels of containers are in the engine"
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
