//! Describes a project's container to tools that read the Docker socket, as Docker Compose would.
//!
//! Invariant: pure. It omits `config-hash` and `oneoff=False`, by which Docker Compose selects its own containers, and the
//! paths of the project, in which update tools would run Docker Compose.
//!
//! See `docs/design/projects.md` for the rationale.

use std::collections::BTreeSet;

use bollard::models::ContainerCreateBody;
use skein_common::service::{HealthTest, service_key};

use super::{super::ContainerConfig, exposed, image::SelectedImage};

pub(super) const COMPOSE_LABELS: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];

pub(super) fn describe(body: &mut ContainerCreateBody, config: &ContainerConfig, image: &SelectedImage) {
    let labels = body.labels.get_or_insert_default();
    let mut label =
        |name: &str, value: &str| labels.entry(name.to_owned()).or_insert_with(|| value.to_owned()).clone();
    let project = label(COMPOSE_LABELS[0], &config.stack);
    let service = label(COMPOSE_LABELS[1], service_key(&config.stack, &config.identity.service_name));
    // A run inherits its service's routers under another name, and Traefik drops a router that has two definitions.
    let is_run = is_command(config, "-run-");
    if is_run {
        label("com.docker.compose.oneoff", "True");
    } else if !is_command(config, "-pre-start-") {
        label("com.docker.compose.container-number", &config.identity.slot.max(1).to_string());
    }
    // Docker lists the ports itself outside routed networks, and a job without a name must not receive requests.
    let is_routed = config.network.address().is_some() && body.networking_config.is_some();
    if !is_routed || config.exposed.is_none() || is_run {
        return;
    }
    body.exposed_ports = Some(config.declared_ports.clone());
    let ports = config.declared_ports.iter().chain(&image.exposed).filter_map(|key| exposed::read(key));
    if let Some((lowest, _)) = ports.min() {
        let present = labels.keys().chain(&image.labels).map(String::as_str);
        let missing = missing_traefik_ports(present, &format!("{service}_{project}"));
        labels.extend(missing.into_iter().map(|label| (label, lowest.to_string())));
    }
}

/// The masters put the `kind` of a command into the name of its job.
fn is_command(config: &ContainerConfig, kind: &str) -> bool {
    let is_unchecked =
        config.container.healthcheck.as_ref().is_some_and(|check| check.test == HealthTest::Disabled);
    is_unchecked && config.identity.service_name.contains(kind)
}

/// The labels whose value Traefik would take from `NetworkSettings.Ports`, which Docker leaves empty for a network
/// plugin. This follows `pkg/provider/docker/config.go` in Traefik, which ignores the case of its keys.
fn missing_traefik_ports<'a>(labels: impl Iterator<Item = &'a str>, name: &str) -> BTreeSet<String> {
    let keys: Vec<Vec<_>> =
        labels.filter_map(|label| Some(label.strip_prefix("traefik.")?.split('.').collect())).collect();
    let starts_with = |key: &[&str], path: &[&str]| {
        key.len() >= path.len() && key.iter().zip(path).all(|(own, part)| own.eq_ignore_ascii_case(part))
    };
    let has = |path: &[&str]| keys.iter().any(|key| starts_with(key, path));
    let uses = |protocol| has(&[protocol, "routers"]) || has(&[protocol, "services"]);
    // Version 1 would read the new label as a segment with a frontend of its own.
    let is_plain = !(keys.is_empty() || uses("tcp") || uses("udp") || has(&["frontend"]) || has(&["port"]));
    let words = name.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty());
    let (default, mut missing) = (Vec::from_iter(words).join("-"), BTreeSet::new());
    for (protocol, is_used) in
        [("http", is_plain || has(&["http"])), ("tcp", uses("tcp")), ("udp", uses("udp"))]
    {
        let declared = keys.iter().filter(|key| starts_with(key, &[protocol, "services"]));
        let lacks_port = |service: &&str| {
            let has_server = |key| has(&[protocol, "services", service, "loadbalancer", "server", key]);
            has(&[protocol, "services", service, "loadbalancer"]) && !has_server("port") && !has_server("url")
        };
        let implicit = (is_used && !has(&[protocol, "services"])).then_some(default.as_str());
        let services = declared.filter_map(|key| key.get(2).copied()).filter(lacks_port).chain(implicit);
        missing.extend(
            services.map(|name| format!("traefik.{protocol}.services.{name}.loadbalancer.server.port")),
        );
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_that_traefik_would_detect_are_added() {
        for (given, expected) in [
            ("", ""),
            ("enable", "http.services.my-web-shop"),
            ("http.routers.a.rule", "http.services.my-web-shop"),
            ("enable tcp.routers.a.rule", "tcp.services.my-web-shop"),
            (
                "udp.routers.a.service http.routers.a.rule",
                "http.services.my-web-shop udp.services.my-web-shop",
            ),
            ("http.services.Own.loadBalancer.sticky.cookie", "http.services.Own"),
            (
                "http.services.a.loadBalancer.server.Port http.services.b.loadbalancer.server.scheme",
                "http.services.b",
            ),
            ("http.services.a.loadbalancer.server.url", ""),
            ("http.services.a.weighted.services", ""),
            ("enable frontend.rule", ""),
        ] {
            let labels = Vec::from_iter(given.split_whitespace().map(|key| format!("traefik.{key}")));
            let found =
                missing_traefik_ports(labels.iter().map(String::as_str).chain(["team"]), "my._web_shop");
            let expected =
                expected.split_whitespace().map(|key| format!("traefik.{key}.loadbalancer.server.port"));
            assert_eq!(found, BTreeSet::from_iter(expected), "{given}");
        }
    }
}
