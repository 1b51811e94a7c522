//! Translates Traefik's routers into routes.

mod middleware;
mod version1;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{
    Labels,
    proxies::{LabelRoute, LabelRoutes, is_true, list},
    traefik_rule::{self, RequestMatch},
};

/// The conventional names of Traefik's ports 80 and 443. Any other entry point may be private.
const HTTP_ENTRY_POINTS: [&str; 2] = ["web", "http"];
const HTTPS_ENTRY_POINTS: [&str; 3] = ["websecure", "web-secure", "https"];

#[derive(Debug, Clone)]
struct LabelValue {
    /// The name as the user wrote it.
    label: String,
    value: String,
}

/// Labels by the rest of their name, in lower case, because Traefik ignores the case of its keys.
#[derive(Debug, Default)]
struct TraefikOptions(BTreeMap<String, LabelValue>);

impl TraefikOptions {
    fn of(labels: &Labels) -> Self {
        let options = labels.iter().filter_map(|(label, value)| {
            let key = label.to_lowercase().strip_prefix("traefik.")?.to_owned();
            Some((key, LabelValue { label: label.clone(), value: value.trim().to_owned() }))
        });
        Self(options.collect())
    }

    /// The label `prefix` itself gets the empty key.
    fn under(&self, prefix: &str) -> Self {
        let inner = self.0.iter().filter_map(|(key, value)| {
            let rest = key.strip_prefix(prefix)?;
            Some((if rest.is_empty() { rest } else { rest.strip_prefix('.')? }.to_owned(), value.clone()))
        });
        Self(inner.collect())
    }

    fn sections(&self) -> impl Iterator<Item = (&str, Self)> {
        let names: BTreeSet<_> = self.0.keys().filter_map(|key| key.split('.').next()).collect();
        names.into_iter().map(|name| (name, self.under(name)))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(|one| one.value.as_str())
    }

    fn labels(&self) -> impl Iterator<Item = String> {
        self.0.values().map(|one| one.label.clone())
    }

    fn has_only(&self, keys: &[&str]) -> Option<()> {
        self.0.keys().all(|key| keys.contains(&key.as_str())).then_some(())
    }

    fn listens_on(&self, names: &[&str]) -> bool {
        self.get("entrypoints").is_some_and(|given| list(given).any(|name| names.contains(&name)))
    }

    fn has_tls(&self) -> bool {
        self.listens_on(&HTTPS_ENTRY_POINTS) || self.under("tls").0.values().any(|one| one.value != "false")
    }
}

/// `others` are the labels of all services, because any of them can define a middleware.
pub(super) fn read(service: &str, labels: &Labels, others: &[&Labels]) -> LabelRoutes {
    let mut found = LabelRoutes { service: service.to_owned(), ..LabelRoutes::default() };
    let options = version1::upgrade(TraefikOptions::of(labels));
    let all: Vec<_> = others.iter().map(|labels| TraefikOptions::of(labels)).collect();
    let definitions: Vec<_> = all.iter().chain([&options]).map(|one| one.under("http.middlewares")).collect();
    let mut routers: Vec<_> = options.under("http.routers").sections().map(|(_, router)| router).collect();
    routers.sort_by_key(|router| !router.has_tls());
    for router in &routers {
        http_router(router, &options.under("http.services"), &definitions, &mut found);
    }
    for (_, router) in options.under("tcp.routers").sections() {
        if passthrough_router(&router, &options.under("tcp.services"), &mut found).is_none() {
            found.ignored.extend(router.labels());
            found.notes.insert("a TCP router without TLS passthrough needs a port under ports instead, which is open to every client".to_owned());
        }
    }
    let is_mixed = found.routes.len() > 1 && found.routes.iter().any(LabelRoute::is_restricted);
    for path in found
        .routes
        .iter()
        .filter(|route| is_mixed && route.is_restricted())
        .filter_map(|route| route.request.path.as_ref())
    {
        found.notes.insert(format!(
            "routes match whole segments, so the rules for {path} do not cover a path such as {path}.php"
        ));
    }
    for (key, LabelValue { label, value }) in options.0 {
        match key.split('.').collect::<Vec<_>>()[..] {
            // It may have put a protected router before a more specific public one.
            ["http", "routers", _, "priority"] if is_mixed => found.restrictions.extend([label]),
            ["http", "routers", _, "priority"] => found.ignored.extend([label]),
            ["enable"] | ["http", "services", _, "loadbalancer", "passhostheader"] if is_true(&value) => {}
            // These select one of several proxies.
            ["constraint-label" | "tags"] if value.contains("public") => {}
            ["http", "services", _, "loadbalancer", "server", "scheme"] if value == "http" => {}
            ["docker" | "swarm", "network" | "lbswarm"]
            | ["http" | "tcp", "routers" | "middlewares", ..]
            | ["http" | "tcp", "services", _, "loadbalancer", "server", "port"] => {}
            ["http", "services", ..] | ["tcp" | "udp" | "backend" | "protocol", ..] => {
                found.ignored.extend([label]);
            }
            _ => found.restrictions.extend([label]),
        }
    }
    found
}

fn http_router(
    router: &TraefikOptions,
    services: &TraefikOptions,
    definitions: &[TraefikOptions],
    found: &mut LabelRoutes,
) {
    if router.get("service").is_some_and(|service| matches!(service, "api@internal" | "dashboard@internal")) {
        found.is_proxy = true;
        found.notes.insert(
            "routes replace Traefik and its dashboard: remove this service, which may hold ports 80 and 443"
                .to_owned(),
        );
        return;
    }
    let Some(requests) = router.get("rule").and_then(traefik_rule::parse) else {
        found.restrictions.extend(
            router.0.get("rule").map_or_else(|| router.labels().collect(), |rule| vec![rule.label.clone()]),
        );
        return;
    };
    for mut request in requests {
        request.path.take_if(|path| path == "/" && request.host.is_some());
        // A route with TLS also redirects plain requests, which replaces the router for them.
        let is_twin = |route: &LabelRoute| route.request == request && route.keys.contains_key("tls");
        let is_for_dashboard = found.is_proxy && router.get("service").is_none();
        if !router.has_tls() && (is_for_dashboard || found.routes.iter().any(is_twin)) {
            continue;
        }
        let mut route = LabelRoute { request, port: port_of(router, services), ..LabelRoute::default() };
        for (key, LabelValue { label, value }) in &router.0 {
            let is_translated = match key.split('.').collect::<Vec<_>>()[..] {
                ["rule" | "service" | "priority" | "tls"]
                | ["tls", "certresolver"]
                | ["tls", _, "main" | "sans"] => true,
                ["entrypoints"] => {
                    router.listens_on(&HTTP_ENTRY_POINTS) || router.listens_on(&HTTPS_ENTRY_POINTS)
                }
                ["middlewares"] => middleware::apply_all(value, definitions, &mut route, found, 0).is_some(),
                _ => false,
            };
            found.restrictions.extend((!is_translated).then(|| label.clone()));
        }
        if router.has_tls() {
            route.keys.insert("tls".to_owned(), json!("auto"));
        } else if route.keys.contains_key("tls")
            && (router.listens_on(&HTTP_ENTRY_POINTS) || !found.routes.is_empty())
        {
            // The router never served the service: it only redirected to HTTPS.
            continue;
        }
        if let Some(host) = &route.request.host
            && route.keys.contains_key("tls")
            && router.get("tls.certresolver").is_none()
        {
            found.notes.insert(format!("{host} used TLS without a certificate resolver: to keep its certificate, replace auto with a secret that holds it"));
        }
        if found.add(route).is_none() {
            found.restrictions.extend(router.under("rule").labels());
        }
    }
}

fn passthrough_router(
    router: &TraefikOptions,
    services: &TraefikOptions,
    found: &mut LabelRoutes,
) -> Option<()> {
    router.has_only(&["rule", "entrypoints", "service", "tls", "tls.passthrough"])?;
    let is_public = router.get("entrypoints").is_none() || router.listens_on(&HTTPS_ENTRY_POINTS);
    router.get("tls.passthrough").filter(|value| is_public && is_true(value))?;
    for RequestMatch { host, .. } in traefik_rule::parse(&router.get("rule")?.replace("HostSNI(", "Host("))? {
        let mut route = LabelRoute {
            request: RequestMatch { host, path: None },
            port: port_of(router, services),
            ..LabelRoute::default()
        };
        route.set("tls", json!("passthrough"))?;
        found.add(route)?;
    }
    Some(())
}

/// Strips the provider from a reference to an object that labels define.
fn local_name(name: &str) -> String {
    name.trim_end_matches("@docker").trim_end_matches("@swarm").to_lowercase()
}

/// A router uses the Traefik service that it refers to, or else the only one.
fn port_of(router: &TraefikOptions, services: &TraefikOptions) -> Option<u16> {
    let service = match router.get("service") {
        Some(name) => services.under(&local_name(name)),
        None => services.sections().next().filter(|_| services.sections().count() == 1)?.1,
    };
    service.get("loadbalancer.server.port")?.parse().ok()
}
