//! The routes that the labels of a reverse proxy describe.
//!
//! Invariant: a label counts as an access restriction unless it is translated or known to be harmless. One restriction
//! prevents all routes of the service, because a public route for a host would also serve that host's protected paths.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value as Json, json};
use skein_common::{access::htpasswd, service::host_error};

use super::traefik_rule::{MAX_ROUTES, RequestMatch};
use crate::service::routes::rules::forward_address;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct LabelRoute {
    pub request: RequestMatch,
    pub port: Option<u16>,
    /// The other keys of the route.
    pub keys: Map<String, Json>,
}

impl LabelRoute {
    /// Returns `None` if the key already has another value, because a route has each rule only once.
    pub fn set(&mut self, key: &str, value: Json) -> Option<()> {
        (*self.keys.entry(key).or_insert_with(|| value.clone()) == value).then_some(())
    }

    pub fn set_header(&mut self, direction: &str, name: &str, value: &str) {
        self.keys.entry("headers").or_insert(Json::Null)[direction][name] = json!(value);
    }

    /// Returns `None` for an address outside the cluster.
    pub fn set_forward_auth(&mut self, address: &str, copy: &[&str]) -> Option<()> {
        let to = forward_address(address).filter(|to| !to.service.contains('.'))?;
        let mut auth = json!({ "forward": format!("{}:{}{}", to.service, to.port, to.path) });
        if !copy.is_empty() {
            auth["copy"] = json!(copy);
        }
        self.set("auth", auth)
    }

    pub fn is_restricted(&self) -> bool {
        self.keys.contains_key("auth") || self.keys.contains_key("allow_from")
    }

    /// An automatic certificate requires a host.
    fn lacks_host(&self) -> bool {
        let RequestMatch { host, path } = &self.request;
        host.as_ref().map_or(path.is_none() || self.keys.contains_key("tls"), |host| {
            host_error(&host.to_lowercase()).is_some()
        })
    }

    /// Returns all keys, with placeholders for what is unknown.
    fn entries(&self) -> impl Iterator<Item = (String, Json)> {
        let host = if self.lacks_host() { Some("HOST") } else { self.request.host.as_deref() };
        let port = self.port.map_or(json!("PORT"), Json::from);
        let first = [("host", json!(host)), ("path", json!(self.request.path)), ("port", port)].into_iter();
        first
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key.to_owned(), value))
            .chain(self.keys.clone())
    }
}

#[derive(Debug, Default)]
pub(super) struct LabelRoutes {
    /// The start of the names of secrets.
    pub service: String,
    pub routes: Vec<LabelRoute>,
    /// The labels configure the proxy itself, which needs no route.
    pub is_proxy: bool,
    /// How often a middleware was looked up.
    pub middleware_uses: usize,
    /// The content of each htpasswd file; `None` = the labels only have its path.
    pub secrets: BTreeMap<String, Option<String>>,
    /// Labels without an equivalent that may restrict access.
    pub restrictions: BTreeSet<String>,
    /// Other labels without an equivalent.
    pub ignored: BTreeSet<String>,
    /// Differences that the user must review.
    pub notes: BTreeSet<String>,
}

impl LabelRoutes {
    /// Returns `None` if a different route has the same requests.
    pub fn add(&mut self, route: LabelRoute) -> Option<()> {
        if let Some(known) = self.routes.iter().find(|known| known.request == route.request) {
            return (*known == route).then_some(());
        }
        (self.routes.len() < MAX_ROUTES).then(|| self.routes.push(route))
    }

    /// Returns the value of `auth` for these lines of `user:hash`, if nodes can verify them.
    pub fn basic_auth(&mut self, users: &[impl std::borrow::Borrow<str>]) -> Option<Json> {
        let content = users.join("\n") + "\n";
        htpasswd::parse(content.as_bytes()).ok()?;
        Some(self.users_secret(Some(content)))
    }

    /// Returns the value of `auth` for a secret with this content.
    pub fn users_secret(&mut self, content: Option<String>) -> Json {
        let known = self.secrets.iter().find(|(_, known)| content.is_some() && **known == content);
        let name = match (known, self.secrets.len()) {
            (Some((name, _)), _) => name.clone(),
            (None, 0) => format!("{}_htpasswd", self.service),
            (None, count) => format!("{}_htpasswd{}", self.service, count + 1),
        };
        self.secrets.insert(name.clone(), content);
        json!({ "basic": name })
    }

    pub fn needs_no_route(&self) -> bool {
        self.is_proxy && self.routes.is_empty() && self.restrictions.is_empty()
    }

    /// Returns the value of `x-skein.routes`, if it is complete and safe.
    pub fn to_json(&self) -> Option<Json> {
        let is_complete = self.routes.iter().all(|route| route.port.is_some() && !route.lacks_host());
        (is_complete && !self.routes.is_empty() && self.restrictions.is_empty())
            .then(|| self.routes.iter().map(|route| Json::Object(route.entries().collect())).collect())
    }

    /// Describes the routes in one line of YAML.
    pub fn describe(&self) -> String {
        if self.needs_no_route() {
            return "x-skein.routes on the other services".to_owned();
        }
        let unknown = self.routes.is_empty().then(LabelRoute::default);
        let routes = self.routes.iter().chain(&unknown).map(|route| flow_map(route.entries()));
        format!("x-skein: {{ routes: [{}] }}", routes.collect::<Vec<_>>().join(", "))
    }

    /// Returns what [`Self::describe`] leaves to the user.
    pub fn remarks(&self) -> Vec<String> {
        let secrets = self
            .secrets
            .keys()
            .map(|name| format!("declare {name} as a secret with one USER:HASH on each line"));
        let ignored = self.ignored.iter().map(|label| format!("{label} is not translated"));
        secrets.chain(self.notes.iter().cloned()).chain(ignored).collect()
    }
}

fn flow_map(entries: impl Iterator<Item = (String, Json)>) -> String {
    let entries = entries.map(|(key, value)| format!("{}: {}", flow(key.into()), flow(value)));
    format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
}

fn flow(value: Json) -> String {
    let is_plain = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
            && !text.eq_ignore_ascii_case("null")
    };
    match value {
        Json::Object(entries) => flow_map(entries.into_iter()),
        Json::Array(items) => format!("[{}]", items.into_iter().map(flow).collect::<Vec<_>>().join(", ")),
        Json::String(text) if is_plain(&text) => text,
        other => other.to_string().replace('$', "$$"),
    }
}

/// Splits a list that is separated by commas.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Reads a boolean as Go does.
pub(super) fn is_true(text: &str) -> bool {
    ["1", "t", "true"].contains(&text.to_lowercase().as_str())
}
