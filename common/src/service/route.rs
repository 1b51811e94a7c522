//! Routes, which assign the requests on a shared port to services by host and path.
//!
//! Invariant: plain data that has the same meaning on every node. The most specific host wins, then the longest path.
//!
//! See `routes` in `agent/core` for request matching.

pub(super) mod rules;

use std::{collections::BTreeSet, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use self::rules::RouteRules;
use super::{PortPublishing, Protocol, ServiceSpec};
use crate::{ConfigId, Violations, config::ConfigRef};

/// The default port of routes.
pub const HTTP_PORT: u16 = 80;
/// The default port of routes with TLS.
pub const HTTPS_PORT: u16 = 443;
const MAX_ROUTES: usize = 64;
/// Maximum length of a DNS name.
const MAX_HOST: usize = 253;
const MAX_LABEL: usize = 63;
const MAX_PATH: usize = 1024;

/// A host and path on a port on which every node listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// `shop.example`, `*.example` (any name below it), or empty for every host. Lower case.
    pub host: String,
    /// Begins with `/` and matches whole segments: `/api` matches `/api/x`, but not `/apix`.
    pub path: String,
    /// Port of the container.
    pub port: u16,
    /// The port on which every node's balancer listens. Several services can use the same one.
    pub listen: u16,
    #[serde(default)]
    pub tls: Option<RouteTls>,
    /// Time until the head of the response; `None` = as in the service's policy.
    #[serde(default)]
    pub request_timeout: Option<Duration>,
    #[serde(default, skip_serializing_if = "RouteRules::is_empty")]
    pub rules: RouteRules,
}

/// TLS settings. The balancer terminates TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteTls {
    /// PEM: the certificate first, then the intermediate certificates.
    pub certificate: ConfigRef,
    /// PEM; `None` = the key is in the same config as the certificate.
    #[serde(default)]
    pub key: Option<ConfigRef>,
    /// Requests without TLS on this port are redirected to the port with TLS; `None` = no redirect.
    #[serde(default)]
    pub redirect_from: Option<u16>,
    /// The cluster obtains the certificate. `certificate` then has no name, and has an id only in endpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<RouteAcme>,
}

/// Marks a route with `tls: auto`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RouteAcme {
    /// The thumbprint of the cluster's ACME account, for responses to challenges. Set only in endpoints.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub thumbprint: String,
}

impl RouteTls {
    /// TLS with the certificate and key in this secret or config.
    #[must_use]
    pub fn named(certificate: &str, redirect_from: Option<u16>) -> Self {
        Self { certificate: ConfigRef::named(certificate), key: None, redirect_from, acme: None }
    }

    /// TLS with a certificate that the cluster obtains.
    #[must_use]
    pub fn automatic(redirect_from: Option<u16>) -> Self {
        Self { acme: Some(RouteAcme::default()), ..Self::named("", redirect_from) }
    }

    fn configs(&self) -> impl Iterator<Item = &ConfigRef> {
        let has_certificate = self.acme.is_none() || self.certificate.id.is_some();
        has_certificate.then_some(&self.certificate).into_iter().chain(&self.key)
    }

    fn check_automatic(&self, host: &str, field: &str, found: &mut Violations) {
        if *self != Self::automatic(self.redirect_from) {
            found
                .add(format!("{field}.tls"), "auto cannot be combined with a certificate, key or thumbprint");
        }
        if let Some(why) = crate::network::acme::host_error(host) {
            found.add(format!("{field}.tls"), why);
        }
    }
}

/// The part of a port that a route uses. No other route may use the same.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteKey {
    pub listen: u16,
    pub host: String,
    pub path: String,
}

impl fmt::Display for RouteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = if self.host.is_empty() { "every host" } else { &self.host };
        write!(f, "{host}{} on port {}", self.path, self.listen)
    }
}

impl Route {
    /// A route without TLS and rules.
    #[must_use]
    pub fn new(host: impl Into<String>, path: impl Into<String>, port: u16) -> Self {
        let (host, path, rules) = (host.into(), path.into(), RouteRules::default());
        Self { host, path, port, listen: HTTP_PORT, tls: None, request_timeout: None, rules }
    }

    #[must_use]
    pub fn key(&self) -> RouteKey {
        RouteKey { listen: self.listen, host: self.host.clone(), path: self.path.clone() }
    }

    /// Whether this route matches every host that `other` matches.
    #[must_use]
    pub fn covers_host_of(&self, other: &Self) -> bool {
        let is_below = self.host.strip_prefix('*').is_some_and(|suffix| other.host.ends_with(suffix));
        self.host.is_empty() || self.host == other.host || is_below
    }

    /// Whether some host matches both routes.
    #[must_use]
    pub fn shares_host_with(&self, other: &Self) -> bool {
        self.covers_host_of(other) || other.covers_host_of(self)
    }

    /// All keys that the route uses, each with whether it uses TLS. A redirect uses the same host and path without TLS.
    pub fn claimed_keys(&self) -> impl Iterator<Item = (RouteKey, bool)> + use<'_> {
        let key = |listen| RouteKey { listen, ..self.key() };
        let redirect = self.tls.as_ref().and_then(|tls| tls.redirect_from);
        std::iter::once((key(self.listen), self.tls.is_some() || self.rules.tls_passthrough))
            .chain(redirect.map(|listen| (key(listen), false)))
    }

    /// The configs that the route refers to.
    pub fn configs(&self) -> impl Iterator<Item = &ConfigRef> {
        self.certificate_configs().chain(self.rules.users())
    }

    /// The configs that hold the route's certificate and key.
    pub fn certificate_configs(&self) -> impl Iterator<Item = &ConfigRef> {
        self.tls.iter().flat_map(RouteTls::configs)
    }
}

impl ServiceSpec {
    /// The hosts of routes with `tls: auto`.
    pub fn acme_hosts(&self) -> impl Iterator<Item = &str> {
        let is_automatic = |route: &&Route| route.tls.as_ref().is_some_and(|tls| tls.acme.is_some());
        self.routes.iter().filter(is_automatic).map(|route| route.host.as_str())
    }

    /// Whether a container or a route uses the secret with this name.
    #[must_use]
    pub fn uses_secret(&self, name: &str) -> bool {
        self.container.configs.iter().any(|mount| mount.secret && mount.config == name)
            || self.routes.iter().flat_map(Route::configs).any(|config| config.config == name)
    }

    /// Whether a container or a route uses the config or secret with this id.
    #[must_use]
    pub fn uses_config(&self, id: ConfigId) -> bool {
        self.container.configs.iter().any(|mount| mount.id == Some(id))
            || self.routes.iter().flat_map(Route::configs).any(|config| config.id == Some(id))
    }
}

/// Describes the access rules that requests no longer pass if the routes `after` replace those `before`. Old logs
/// replay with these texts in their events.
pub fn lost_access_rules<'a>(
    before: impl IntoIterator<Item = &'a Route>,
    after: impl IntoIterator<Item = &'a Route> + Clone,
) -> Vec<String> {
    let mut lost = Vec::new();
    for old in before.into_iter().filter(|route| route.rules.restricts_access()) {
        // Without the route itself, its requests go to the most specific one that covers it.
        let covering = after
            .clone()
            .into_iter()
            .filter(|new| new.covers_host_of(old) && old.path.starts_with(&new.path));
        let Some(new) = covering.max_by_key(|new| (new.listen == old.listen, new.host.len(), new.path.len()))
        else {
            continue;
        };
        let (was, is) = (&old.rules, &new.rules);
        let is_wider =
            is.allow_from.is_empty() || is.allow_from.iter().any(|range| !was.allow_from.contains(range));
        let rules = [
            ("auth", was.auth.is_some() && is.auth.is_none()),
            ("allow_from", !was.allow_from.is_empty() && is_wider),
        ];
        for (rule, _) in rules.into_iter().filter(|(_, is_lost)| *is_lost) {
            let key = old.key();
            lost.push(format!("this removes the {rule} rule of route {key}"));
        }
    }
    lost
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    if spec.routes.len() > MAX_ROUTES {
        found.add(
            "spec.routes",
            format!("too many routes: {} (the limit is {MAX_ROUTES})", spec.routes.len()),
        );
    }
    if spec.schedule.is_some() && !spec.routes.is_empty() {
        found.add("spec.routes", "runs of a scheduled job cannot share a route: remove it");
    }
    let mut taken = BTreeSet::new();
    for (position, route) in spec.routes.iter().enumerate() {
        let field = format!("spec.routes[{position}]");
        check_route(spec, route, &field, found);
        rules::check(route, &field, found);
        for (key, _) in route.claimed_keys() {
            if !taken.insert(key.clone()) {
                found.add(field.clone(), format!("{key} is routed twice"));
            }
        }
    }
    let kinds =
        || spec.routes.iter().flat_map(Route::claimed_keys).map(|(key, has_tls)| (key.listen, has_tls));
    for listen in kinds().filter(|(_, has_tls)| *has_tls).map(|(listen, _)| listen).collect::<BTreeSet<_>>() {
        if kinds().any(|kind| kind == (listen, false)) {
            found.add("spec.routes", format!("port {listen} cannot serve both TLS and plaintext"));
        }
    }
}

fn check_route(spec: &ServiceSpec, route: &Route, field: &str, found: &mut Violations) {
    if let Some(why) = host_error(&route.host) {
        found.add(format!("{field}.host"), format!("{:?} {why}", route.host));
    }
    if let Some(tls) = route.tls.as_ref().filter(|tls| tls.acme.is_some()) {
        tls.check_automatic(&route.host, field, found);
    }
    if !is_path(&route.path) {
        found.add(
            format!("{field}.path"),
            format!("{:?} is not a valid path: it must start with / and contain only ASCII characters without spaces, ? and #; percent-encode others", route.path),
        );
    }
    let is_served = |port: &super::PortSpec| {
        (port.container_port, port.protocol) == (route.port, Protocol::Tcp)
            && matches!(port.publish, PortPublishing::Ingress { .. })
    };
    if !spec.ports.iter().any(is_served) {
        found.add(
            format!("{field}.port"),
            format!("{} is not a TCP port with ingress mode in spec.ports", route.port),
        );
    }
    for listen in route.claimed_keys().map(|(key, _)| key.listen).collect::<BTreeSet<_>>() {
        if listen == 0 {
            found.add(format!("{field}.listen"), "must be between 1 and 65535");
        }
        if spec.ports.iter().any(|port| port.publish == PortPublishing::Ingress { port: Some(listen) }) {
            found.add(
                format!("{field}.listen"),
                format!("{listen} is already a published port of this service"),
            );
        }
    }
    if route.request_timeout.is_some_and(|limit| limit.is_zero()) {
        found.add(format!("{field}.request_timeout"), "must be greater than 0");
    }
    for config in route.certificate_configs() {
        config.check(&format!("{field}.tls"), found);
    }
}

fn is_path(path: &str) -> bool {
    path.starts_with('/')
        && path.len() <= MAX_PATH
        && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte))
}

/// Why the string is not a valid host. `*` can only replace whole labels at the beginning.
#[must_use]
pub fn host_error(host: &str) -> Option<&'static str> {
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_label = |label: &str| {
        (1..=MAX_LABEL).contains(&label.len())
            && label.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || b"-_".contains(&c))
    };
    let is_name = name.len() <= MAX_HOST && name.split('.').all(is_label);
    if !host.is_ascii() {
        return Some("is not a valid host: write international names in Punycode (xn--...)");
    }
    (!host.is_empty() && !is_name)
        .then_some("is not a valid host: use shop.example or *.example, in lowercase and without a port")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{ContainerSpec, PortSpec};

    fn route(host: &str, path: &str) -> Route {
        Route::new(host, path, 80)
    }

    fn with_tls(route: Route, redirect_from: Option<u16>) -> Route {
        let certificate = ConfigRef::named("cert");
        Route {
            listen: HTTPS_PORT,
            tls: Some(RouteTls { certificate, key: None, redirect_from, acme: None }),
            ..route
        }
    }

    fn wrong(routes: Vec<Route>, published: Option<u16>) -> String {
        let publish = PortPublishing::Ingress { port: published };
        let ports = vec![PortSpec { container_port: 80, protocol: Protocol::Tcp, publish }];
        let spec = ServiceSpec { ports, routes, ..ServiceSpec::new("web", ContainerSpec::new("web")) };
        spec.violations().to_string()
    }

    #[test]
    fn invalid_routes_are_reported() {
        for host in ["", "shop.example", "*.example", "a", "x-1.y_z"] {
            assert_eq!(wrong(vec![route(host, "/")], None), "", "{host}");
        }
        for host in ["Shop.example", "shop.example:80", "*", "*.*.example", "a..b", "shop.*", " "] {
            assert!(wrong(vec![route(host, "/")], None).contains("spec.routes[0].host"), "{host}");
        }
        for path in ["", "api", "/a b", "/a?b"] {
            assert!(wrong(vec![route("", path)], None).contains("spec.routes[0].path"), "{path}");
        }
        for (routes, published, expected) in [
            (
                vec![route("", "/"), route("", "/")],
                None,
                "spec.routes[1]: every host/ on port 80 is routed twice",
            ),
            (
                vec![route("", "/")],
                Some(80),
                "spec.routes[0].listen: 80 is already a published port of this service",
            ),
            (vec![Route { port: 81, ..route("", "/") }], None, "spec.routes[0].port: 81 is not a TCP port"),
            (vec![Route { listen: 0, ..route("", "/") }], None, "spec.routes[0].listen"),
            (
                vec![with_tls(route("", "/"), Some(HTTPS_PORT))],
                None,
                "spec.routes[0]: every host/ on port 443 is routed twice",
            ),
            (
                vec![with_tls(route("a", "/"), None), Route { listen: HTTPS_PORT, ..route("b", "/") }],
                None,
                "spec.routes: port 443 cannot serve both TLS and plaintext",
            ),
        ] {
            let said = wrong(routes, published);
            assert!(said.contains(expected), "{said} for {expected}");
        }
        assert_eq!(wrong(vec![with_tls(route("a", "/"), Some(80)), route("b", "/")], None), "");
    }
}
