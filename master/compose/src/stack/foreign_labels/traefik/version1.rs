//! Rewrites the frontend labels of Traefik 1 as a router and a middleware of later versions.
//!
//! Invariant: a label that is not understood keeps its name, and so counts as a restriction.

use super::{HTTPS_ENTRY_POINTS, LabelValue, TraefikOptions, list};

// Names in labels of later versions cannot contain `@`.
const NAME: &str = "@1";
const ROUTER: &str = "http.routers.@1";
const MIDDLEWARE: &str = "http.middlewares.@1";
const BALANCER: &str = "http.services.@1.loadbalancer";

pub(super) fn upgrade(old: TraefikOptions) -> TraefikOptions {
    let (mut new, has_frontend) = (TraefikOptions::default(), old.get("frontend.rule").is_some());
    for (key, LabelValue { label, value }) in old.0 {
        let mut put = |section: &str, key: &str, value: &str| {
            let mut insert = |key, value: &str| {
                new.0.insert(key, LabelValue { label: label.clone(), value: value.to_owned() })
            };
            insert(format!("{section}.{key}"), value);
            if section == MIDDLEWARE {
                insert(format!("{ROUTER}.middlewares"), NAME);
            }
        };
        match key.split('.').collect::<Vec<_>>()[..] {
            ["frontend", "rule"] => {
                let conditions =
                    value.split(';').map(str::trim).filter(|one| !one.is_empty()).map(|condition| {
                        let (mut kind, arguments) = condition.split_once(':').unwrap_or((condition, ""));
                        if kind == "PathPrefixStrip" {
                            put(MIDDLEWARE, "stripprefix.prefixes", arguments);
                            kind = "PathPrefix";
                        }
                        format!("{kind}(`{}`)", list(arguments).collect::<Vec<_>>().join("`,`"))
                    });
                let rule = conditions.collect::<Vec<_>>().join("&&");
                put(ROUTER, "rule", &rule);
                put(ROUTER, "service", NAME);
            }
            ["frontend", key @ ("entrypoints" | "priority")] => put(ROUTER, key, &value),
            ["frontend", "redirect", "entrypoint"] if HTTPS_ENTRY_POINTS.contains(&&*value) => {
                put(ROUTER, "tls", "true");
            }
            ["frontend", "auth", "basic"] => put(MIDDLEWARE, "basicauth.users", &value),
            ["frontend", "auth", kind @ ("basic" | "forward"), key] => {
                put(MIDDLEWARE, &format!("{kind}auth.{key}"), &value);
            }
            ["frontend", "whitelist", key] => put(MIDDLEWARE, &format!("ipallowlist.{key}"), &value),
            ["frontend", "headers", key] => put(MIDDLEWARE, &format!("headers.{key}"), &value),
            ["frontend", "passhostheader"] => put(BALANCER, "passhostheader", &value),
            ["port"] if has_frontend => put(BALANCER, "server.port", &value),
            // These do not change what a single service receives.
            ["backend" | "weight" | "port" | "passhostheader" | "loglevel"]
            | ["backend", "loadbalancer", "swarm" | "method"]
            | ["frontend", "redirect", "permanent"] => {}
            _ => drop(new.0.insert(key, LabelValue { label, value })),
        }
    }
    new
}
