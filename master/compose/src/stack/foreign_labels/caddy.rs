//! Translates the labels of caddy-docker-proxy into routes.
//!
//! Invariant: a directive with a matcher, or one that is not understood, is a restriction.

use std::collections::BTreeMap;

use serde_json::json;
use skein_common::access::htpasswd;

use super::{
    Labels,
    proxies::{LabelRoute, LabelRoutes},
};

/// What the directives of one site have set so far.
#[derive(Default)]
struct CaddySite {
    route: LabelRoute,
    users: Vec<String>,
    authenticator: String,
    copy: Vec<String>,
}

pub(super) fn read(service: &str, labels: &Labels) -> LabelRoutes {
    let mut found = LabelRoutes { service: service.to_owned(), ..LabelRoutes::default() };
    let mut sites = BTreeMap::<&str, CaddySite>::new();
    for (label, value) in labels.iter().filter(|(label, _)| label.split(['.', '_']).next() == Some("caddy")) {
        let (name, directive) = label.split_once('.').unwrap_or((label, ""));
        let site = sites.entry(name).or_default();
        if directive.split('.').next().map(bare) == Some("log") || (directive == "tls" && value.contains('@'))
        {
            found.ignored.insert(label.clone());
        } else if !directive.is_empty() && site.apply(directive, value.trim()).is_none() {
            found.restrictions.insert(label.clone());
        }
    }
    let any_port = sites.values().find_map(|site| site.route.port);
    for (name, mut site) in sites {
        if site.route.keys.contains_key("redirect_to") {
            site.route.port = any_port;
        }
        if labels.get(name).and_then(|addresses| site.finish(addresses, &mut found)).is_none() {
            found.restrictions.insert(name.to_owned());
        }
    }
    found
}

/// Removes the numbers that order and separate directives: `1_header_2`.
fn bare(name: &str) -> &str {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let name = name.split_once('_').filter(|(order, _)| is_number(order)).map_or(name, |(_, name)| name);
    name.rsplit_once('_').filter(|(_, suffix)| is_number(suffix)).map_or(name, |(name, _)| name)
}

impl CaddySite {
    fn apply(&mut self, directive: &str, value: &str) -> Option<()> {
        let words = shlex::split(value)?;
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let route = &mut self.route;
        match (&directive.split('.').map(bare).collect::<Vec<_>>()[..], &words[..]) {
            (block @ (["reverse_proxy"] | ["handle" | "handle_path", "reverse_proxy"]), _)
                if route.port.is_none() =>
            {
                let upstream =
                    value.strip_prefix("{{")?.strip_suffix("}}")?.trim().strip_prefix("upstreams")?;
                let port = upstream.trim().trim_start_matches("http").trim();
                route.port = Some(if port.is_empty() { 80 } else { port.parse().ok()? });
                // A block without a proxy of its own hides its path.
                ((block.len() == 2) == route.request.path.is_some()).then_some(())?;
            }
            ([kind @ ("handle" | "handle_path")], [pattern])
                if route.request.path.is_none() && route.port.is_none() =>
            {
                let path =
                    pattern.strip_suffix('*').filter(|path| path.starts_with('/') && !path.contains('*'))?;
                route.request.path = Some(path.to_owned());
                if *kind == "handle_path" {
                    route.set("strip_path", json!(true))?;
                }
            }
            (["basic_auth" | "basicauth"], [] | ["*" | "/*"]) => self.users.push(String::new()),
            (["basic_auth" | "basicauth", user], [hash]) => {
                let line = format!("{user}:{hash}");
                htpasswd::parse(line.as_bytes()).ok()?;
                self.users.push(line);
            }
            (["forward_auth"], [address]) if self.authenticator.is_empty() => {
                self.authenticator.push_str(address);
            }
            (["forward_auth", "uri"], [path]) if !path.contains('{') => self.authenticator.push_str(path),
            (["forward_auth", "copy_headers"], names) if !value.contains('>') => {
                self.copy.extend(names.iter().map(|name| (*name).to_owned()));
            }
            (["redir"], [url] | [url, "permanent" | "301" | "308"]) => {
                route
                    .set("redirect_to", json!(url.strip_suffix("{uri}").filter(|url| !url.contains('{'))?))?;
            }
            (["encode"], _) => route.set("compress", json!(true))?,
            (["header"], []) => {}
            (["header", name @ ..], _) => set_header(route, "response", &[name, &words].concat())?,
            (["request_header"] | ["reverse_proxy", "header_up"], _) => set_header(route, "request", &words)?,
            _ => return None,
        }
        Some(())
    }

    fn finish(mut self, addresses: &str, found: &mut LabelRoutes) -> Option<()> {
        if !self.users.is_empty() {
            self.route.set("auth", found.basic_auth(&self.users)?)?;
        }
        if !self.authenticator.is_empty() {
            self.route.set_forward_auth(
                &self.authenticator,
                &self.copy.iter().map(String::as_str).collect::<Vec<_>>(),
            )?;
        }
        for address in addresses.split([',', ' ']).filter(|address| !address.is_empty()) {
            let mut route = self.route.clone();
            // Caddy obtains a certificate by default.
            if !address.starts_with("http://") {
                route.set("tls", json!("auto"))?;
            }
            let host = address.trim_start_matches("http://").trim_start_matches("https://");
            route.request.host =
                Some(Some(host).filter(|host| !host.is_empty() && !host.contains([':', '/']))?.to_owned());
            found.add(route)?;
        }
        Some(())
    }
}

/// Reads `NAME VALUE` or `-NAME`, without placeholders and wildcards.
fn set_header(route: &mut LabelRoute, direction: &str, words: &[&str]) -> Option<()> {
    let (name, value) = match words {
        [name] => (name.strip_prefix('-')?, ""),
        [name, value] => (*name, *value),
        _ => return None,
    };
    let is_literal = name.starts_with(char::is_alphabetic) && !name.contains('*') && !value.contains('{');
    (is_literal && !name.eq_ignore_ascii_case("host")).then(|| route.set_header(direction, name, value))
}
