//! The rules that a route applies to its requests, and their validation.
//!
//! Invariant: every name, value and URL in valid rules can be written to an HTTP header unchanged.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{HTTP_PORT, HTTPS_PORT, Route, is_path};
use crate::{
    Violations,
    config::ConfigRef,
    network::{cidr::Cidr, split_authority},
};

const MAX_RANGES: usize = 256;
const MAX_HEADERS: usize = 32;
const MAX_TEXT: usize = 4096;
const LONGEST_RATE_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// These determine where a message goes and where it ends.
const RESERVED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The rules of a route, in the order in which they apply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRules {
    /// Empty = every client.
    pub allow_from: Vec<Cidr>,
    pub rate_limit: Option<RouteRateLimit>,
    /// Forwards TLS connections by their server name, without decrypting them. Excludes the rules below.
    pub tls_passthrough: bool,
    /// A URL, to which the path and query of the request are appended.
    pub redirect_to: Option<String>,
    pub auth: Option<RouteAuth>,
    /// Removes the route's path from the start of the request's path.
    pub strip_path: bool,
    /// An empty value removes the header.
    pub request_headers: BTreeMap<String, String>,
    pub response_headers: BTreeMap<String, String>,
    pub compress: bool,
}

/// A limit for each client address, on each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteRateLimit {
    pub requests: u32,
    pub per: Duration,
    /// How many requests a client that was idle can send without a pause.
    pub burst: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteAuth {
    /// A secret or config in the htpasswd format.
    Basic(ConfigRef),
    Forward(ForwardAuth),
}

/// A service that decides on each request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// The full name, including the stack's prefix.
    pub service: String,
    /// Port of the container.
    pub port: u16,
    /// May include a query.
    pub path: String,
    /// Headers that are copied from its response to the request.
    pub copy: Vec<String>,
}

impl RouteRules {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether only some clients may use the route.
    #[must_use]
    pub fn restricts_access(&self) -> bool {
        self.auth.is_some() || !self.allow_from.is_empty()
    }

    #[must_use]
    pub const fn users(&self) -> Option<&ConfigRef> {
        if let Some(RouteAuth::Basic(users)) = &self.auth { Some(users) } else { None }
    }

    #[must_use]
    pub const fn forward_auth(&self) -> Option<&ForwardAuth> {
        if let Some(RouteAuth::Forward(forward)) = &self.auth { Some(forward) } else { None }
    }
}

impl Route {
    /// Whether `redirect_to` leads back to this route, and not to a more specific one among `all`.
    #[must_use]
    pub fn redirects_to_itself<'a>(&self, all: impl IntoIterator<Item = &'a Self>) -> bool {
        let Some(target) = self.redirect_target() else { return false };
        let matches = |route: &Self| {
            let rest = target.path.strip_prefix(route.path.trim_end_matches('/'));
            route.covers_host_of(&target)
                && route.claimed_keys().any(|(key, _)| key.listen == target.listen)
                && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let rank = |route: &Self| (route.host == target.host, route.host.len(), route.path.len());
        // A route without a host also matches names that do not lead to this cluster.
        !self.host.is_empty()
            && matches(self)
            && !all.into_iter().any(|other| matches(other) && rank(other) > rank(self))
    }

    /// The host, port and path to which a request for the route's own path is redirected.
    fn redirect_target(&self) -> Option<Self> {
        let (scheme, rest) = self.rules.redirect_to.as_ref()?.split_once("://")?;
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = split_authority(authority)?;
        let listen = port.unwrap_or(if scheme == "https" { HTTPS_PORT } else { HTTP_PORT });
        let kept = if self.rules.strip_path { "" } else { &self.path };
        let path = format!("{}{kept}", path.trim_end_matches('/'));
        Some(Self { listen, ..Self::new(host.to_ascii_lowercase(), path, self.port) })
    }
}

const fn is_host(header: &str) -> bool {
    header.eq_ignore_ascii_case("host")
}

pub(super) fn check(route: &Route, field: &str, found: &mut Violations) {
    let rules = &route.rules;
    if rules.is_empty() {
        return;
    }
    let has_dots = route.path.split('/').any(|segment| matches!(segment, "." | ".."));
    if has_dots || route.path.contains("//") || route.path.contains([';', '\\', '*']) {
        let why = "must be a plain prefix such as /admin, without *, ;, \\, // and dot segments";
        found.add(format!("{field}.path"), format!("{:?}: the path of a route with rules {why}", route.path));
    }
    let mut add = |leaf: &str, why: &str| found.add(format!("{field}.rules.{leaf}"), why);
    if rules.allow_from.len() > MAX_RANGES {
        add("allow_from", &format!("too many ranges (the limit is {MAX_RANGES})"));
    }
    if let Some(RouteRateLimit { requests, per, burst }) = rules.rate_limit {
        if requests == 0 || burst == 0 {
            add("rate_limit", "requests and burst must be greater than 0");
        }
        if per.is_zero() || per > LONGEST_RATE_PERIOD {
            add("rate_limit", "per must be greater than 0 and at most 24h");
        }
    }
    let needs_instance = rules.auth.is_some() || !rules.request_headers.is_empty() || rules.compress;
    let reads_http = needs_instance
        || rules.redirect_to.is_some()
        || rules.strip_path
        || !rules.response_headers.is_empty();
    if rules.tls_passthrough
        && (reads_http || route.tls.is_some() || route.path != "/" || route.request_timeout.is_some())
    {
        add(
            "tls_passthrough",
            "passthrough does not decrypt requests, so the route can have only host, port, listen, allow_from and rate_limit",
        );
    }
    if let Some(url) = &rules.redirect_to {
        if !is_redirect_target(url) {
            add(
                "redirect_to",
                &format!("{url:?} is not a URL such as https://shop.example, without a query"),
            );
        }
        if needs_instance {
            add("redirect_to", "a redirect cannot be combined with auth, compress or request headers");
        }
    }
    let [request, response] = [&rules.request_headers, &rules.response_headers]
        .map(|headers| headers.iter().map(|(name, value)| (&**name, &**value)));
    for (_, host) in request.clone().filter(|(name, value)| is_host(name) && split_authority(value).is_none())
    {
        add("request_headers", &format!("{host:?} is not a valid Host: use NAME or NAME:PORT"));
    }
    header_errors(request.filter(|(name, _)| !is_host(name))).for_each(|why| add("request_headers", &why));
    header_errors(response).for_each(|why| add("response_headers", &why));
    if let Some(ForwardAuth { service, port, path, copy }) = rules.forward_auth() {
        if !is_name(service) || *port == 0 || !is_path(&path.replace('?', "/")) || !path.starts_with('/') {
            add(
                "forward_auth",
                "requires the name of a service, its container port, and a path that starts with /",
            );
        }
        header_errors(copy.iter().map(|name| (&**name, ""))).for_each(|why| add("forward_auth", &why));
    }
    if let Some(users) = rules.users() {
        users.check(&format!("{field}.rules.basic_auth"), found);
    }
}

fn is_name(name: &str) -> bool {
    (1..=MAX_TEXT).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn header_errors<'a>(headers: impl Iterator<Item = (&'a str, &'a str)>) -> impl Iterator<Item = String> {
    headers.take(MAX_HEADERS + 1).enumerate().filter_map(|(position, (name, value))| {
        if position == MAX_HEADERS {
            Some(format!("too many headers (the limit is {MAX_HEADERS})"))
        } else if !is_name(name) {
            Some(format!("{name:?} is not a valid header name"))
        } else if RESERVED_HEADERS.iter().any(|reserved| reserved.eq_ignore_ascii_case(name)) {
            Some(format!("the header {name} cannot be changed, because the load balancer manages it"))
        } else if value.len() > MAX_TEXT || value.contains(char::is_control) {
            Some(format!("the value of {name} must be a single line of at most {MAX_TEXT} bytes"))
        } else {
            None
        }
    })
}

fn is_redirect_target(url: &str) -> bool {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    rest.is_some_and(|rest| {
        rest.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
            && is_path(&format!("/{rest}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_loops_if_its_own_route_matches_the_target() {
        let others = [Route::new("a.example", "/new", 80), Route::new("b.example", "/", 80)];
        for (host, path, url, strip_path, loops) in [
            ("a.example", "/app", "http://A.example/app", false, true),
            ("a.example", "/app", "http://a.example:80", false, true),
            ("a.example", "/app", "http://a.example", true, false),
            ("a.example", "/app", "http://a.example/apple", false, false),
            ("a.example", "/", "http://a.example/old", false, true),
            ("a.example", "/", "http://a.example/new", false, false),
            ("a.example", "/", "https://a.example", false, false),
            ("*.example", "/", "http://b.example", false, false),
            ("*.example", "/", "http://c.example", false, true),
            ("", "/", "http://c.example", false, false),
        ] {
            let rules = RouteRules { redirect_to: Some(url.to_owned()), strip_path, ..RouteRules::default() };
            let route = Route { rules, ..Route::new(host, path, 80) };
            assert_eq!(route.redirects_to_itself(&others), loops, "{host}{path} to {url}");
        }
    }
}
