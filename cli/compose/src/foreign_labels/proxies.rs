//! Derives routes from the labels of Traefik and Caddy.
//!
//! Invariant: a label counts as an access restriction unless it is known to be harmless. One restriction prevents all
//! routes of the service, because a public route for a host would also serve that host's protected paths.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use super::{
    Labels,
    traefik_rule::{self, RequestMatch},
};

/// The conventional names of Traefik's ports 80 and 443. Any other entry point may be private.
const PUBLIC_ENTRY_POINTS: [&str; 4] = ["web", "websecure", "http", "https"];
const HARMLESS_MIDDLEWARES: [&str; 3] = ["compress", "redirectscheme", "retry"];

#[derive(Debug, Default)]
pub(super) struct LabelRoutes {
    /// The requests, and the container port that serves them if it is known.
    routes: BTreeSet<(RequestMatch, Option<u16>)>,
    has_tls: bool,
    /// Labels without an equivalent that may restrict access.
    pub restrictions: Vec<String>,
    /// Other labels without an equivalent.
    pub ignored: BTreeSet<String>,
}

impl LabelRoutes {
    /// Returns the value of `x-skein.routes`, if it is complete and safe.
    pub fn to_json(&self) -> Option<Json> {
        if self.routes.is_empty() || !self.restrictions.is_empty() {
            return None;
        }
        let routes = self.routes.iter().map(|(RequestMatch { host, path }, port)| {
            let (host, port) = (host.as_ref()?, (*port)?);
            Some(match path {
                Some(path) => json!({ "host": host, "path": path, "port": port }),
                None => json!({ "host": host, "port": port }),
            })
        });
        routes.collect()
    }

    pub fn tls_note(&self) -> Option<String> {
        let hosts: BTreeSet<_> =
            self.routes.iter().filter_map(|(request, _)| request.host.as_deref()).collect();
        let hosts = Vec::from_iter(hosts).join(", ");
        self.has_tls.then(|| {
            format!("{hosts} used TLS: add tls: CONFIG to each route, where CONFIG holds the certificate")
        })
    }

    /// Describes the routes in one line, with placeholders for what is unknown.
    pub fn describe(&self) -> String {
        let unknown = self.routes.is_empty().then(Default::default);
        let routes = self.routes.iter().chain(&unknown).map(|(RequestMatch { host, path }, port)| {
            let host = host.as_deref().unwrap_or("HOST");
            let path = path.as_ref().map(|path| format!(", path: {path}")).unwrap_or_default();
            let port = port.map_or_else(|| "PORT".to_owned(), |port| port.to_string());
            let tls = if self.has_tls { ", tls: CONFIG" } else { "" };
            format!("{{ host: {host}{path}, port: {port}{tls} }}")
        });
        format!("x-skein: {{ routes: [{}] }}", routes.collect::<Vec<_>>().join(", "))
    }
}

pub(super) fn of_traefik(labels: &Labels) -> LabelRoutes {
    // Traefik ignores the case of label names.
    let lower: Labels =
        labels.iter().map(|(label, value)| (label.to_lowercase(), value.to_lowercase())).collect();
    let mut found = LabelRoutes::default();
    for (label, value) in labels {
        let (key, list) = (label.to_lowercase(), value.to_lowercase());
        let Some(key) = key.strip_prefix("traefik.") else { continue };
        let names = || list.split(',').map(local_name);
        match key.split('.').collect::<Vec<_>>().as_slice() {
            ["http", "routers", router, "rule"] => match traefik_rule::parse(value) {
                Some(requests) => {
                    found.routes.extend(requests.into_iter().map(|one| (one, port_of(&lower, router))));
                }
                None => found.restrictions.push(label.clone()),
            },
            ["http", "routers", _, "entrypoints"]
                if names().any(|name| PUBLIC_ENTRY_POINTS.contains(&name)) =>
            {
                found.has_tls |= names().any(|name| matches!(name, "websecure" | "https"));
            }
            ["http", "routers", _, "tls"]
            | ["http", "routers", _, "tls", "certresolver"]
            | ["http", "routers", _, "tls", _, "main" | "sans"] => {
                found.has_tls |= list != "false";
            }
            ["http", "routers", _, "middlewares"] if names().all(|name| is_harmless(&lower, name)) => {
                found.ignored.insert(label.clone());
            }
            ["enable"] if list == "true" => {}
            ["docker" | "swarm", "network" | "lbswarm"]
            | ["http", "routers", _, "service"]
            | ["http", "services", _, "loadbalancer", "server", "port"] => {}
            ["http", "services" | "middlewares", ..]
            | ["http", "routers", _, "priority"]
            | ["tcp" | "udp", ..] => {
                found.ignored.insert(label.clone());
            }
            _ => found.restrictions.push(label.clone()),
        }
    }
    found
}

/// Strips the provider from a reference to an object that labels define.
fn local_name(name: &str) -> &str {
    name.trim().trim_end_matches("@docker").trim_end_matches("@swarm")
}

fn is_harmless(labels: &Labels, middleware: &str) -> bool {
    let prefix = format!("traefik.http.middlewares.{middleware}.");
    let mut kinds =
        labels.keys().filter_map(|label| label.strip_prefix(&prefix)?.split('.').next()).peekable();
    kinds.peek().is_some() && kinds.all(|kind| HARMLESS_MIDDLEWARES.contains(&kind))
}

/// A router uses the Traefik service that it refers to, or else the only one.
fn port_of(labels: &Labels, router: &str) -> Option<u16> {
    let ports = labels.iter().filter_map(|(label, port)| {
        Some((label.strip_prefix("traefik.http.services.")?.strip_suffix(".loadbalancer.server.port")?, port))
    });
    let ports: BTreeMap<_, _> = ports.collect();
    let port = match labels.get(&format!("traefik.http.routers.{router}.service")) {
        Some(service) => ports.get(local_name(service)),
        None => ports.values().next().filter(|_| ports.len() == 1),
    };
    port?.parse().ok()
}

/// Reads `caddy: shop.example` and `caddy.reverse_proxy: "{{upstreams 8080}}"`. Caddy serves HTTPS by default.
pub(super) fn of_caddy(labels: &Labels) -> LabelRoutes {
    let upstream = labels.get("caddy.reverse_proxy").and_then(|value| {
        value.trim().strip_prefix("{{")?.strip_suffix("}}")?.trim().strip_prefix("upstreams")
    });
    let port = upstream.and_then(|port| port.trim().parse().ok());
    let mut found = LabelRoutes { has_tls: true, ..LabelRoutes::default() };
    for (label, value) in labels.iter().filter(|(label, _)| label.split(['.', '_']).next() == Some("caddy")) {
        match label.as_str() {
            "caddy" if !value.contains([':', '/']) => {
                let hosts = value.split([',', ' ']).filter(|host| !host.is_empty());
                found.routes.extend(
                    hosts.map(|host| (RequestMatch { host: Some(host.to_owned()), path: None }, port)),
                );
            }
            "caddy.reverse_proxy" if upstream.is_some() => {}
            "caddy.encode" | "caddy.log" | "caddy.tls" => drop(found.ignored.insert(label.clone())),
            _ => found.restrictions.push(label.clone()),
        }
    }
    found
}
