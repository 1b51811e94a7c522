//! Translates Traefik's middlewares into the rules of a route.
//!
//! Invariant: an unknown middleware or option is a restriction. That includes rewrites, which can hide paths.

use serde_json::json;
use skein_common::network::cidr::{Cidr, InvalidCidr};

use super::{LabelRoute, LabelRoutes, LabelValue, TraefikOptions, is_true, list, local_name};

const MAX_CHAIN_DEPTH: usize = 4;
/// Per service. Chains that refer to chains multiply.
const MAX_USES: usize = 1_024;
/// Options of `headers` whose value is that of a response header.
const VALUE_HEADERS: [(&str, &str); 5] = [
    ("contentsecuritypolicy", "Content-Security-Policy"),
    ("custombrowserxssvalue", "X-XSS-Protection"),
    ("customframeoptionsvalue", "X-Frame-Options"),
    ("permissionspolicy", "Permissions-Policy"),
    ("referrerpolicy", "Referrer-Policy"),
];

/// Returns `None` if a middleware is not defined, or is defined differently by two services.
pub(super) fn apply_all(
    names: &str,
    definitions: &[TraefikOptions],
    route: &mut LabelRoute,
    found: &mut LabelRoutes,
    depth: usize,
) -> Option<()> {
    let mut are_defined = true;
    for name in list(names).map(local_name) {
        found.middleware_uses += 1;
        if found.middleware_uses > MAX_USES {
            return None;
        }
        let mut candidates = definitions.iter().map(|all| all.under(&name)).filter(|one| !one.0.is_empty());
        let is_same = |a: &TraefikOptions, b: &TraefikOptions| {
            a.0.keys().chain(b.0.keys()).all(|key| a.get(key) == b.get(key))
        };
        let definition = candidates.next().filter(|first| candidates.all(|other| is_same(first, &other)));
        are_defined &= definition.is_some();
        for (kind, options) in definition.iter().flat_map(TraefikOptions::sections) {
            let applied = match (kind, options.get("middlewares")) {
                ("chain", Some(names)) if depth < MAX_CHAIN_DEPTH => {
                    apply_all(names, definitions, route, found, depth + 1)
                }
                _ => apply(kind, &options, route, found),
            };
            found.restrictions.extend(options.labels().filter(|_| applied.is_none()));
        }
    }
    are_defined.then_some(())
}

fn apply(
    kind: &str,
    options: &TraefikOptions,
    route: &mut LabelRoute,
    found: &mut LabelRoutes,
) -> Option<()> {
    let items = |key| list(options.get(key).unwrap_or_default()).collect::<Vec<_>>();
    match kind {
        "basicauth" => {
            options.has_only(&["users", "usersfile", "realm", "removeheader"])?;
            if options.get("removeheader").is_some_and(is_true) {
                route.set_header("request", "Authorization", "");
            }
            found.ignored.extend(options.under("realm").labels());
            let is_in_file = options.get("usersfile").is_some();
            route.set(
                "auth",
                if is_in_file { found.users_secret(None) } else { found.basic_auth(&items("users"))? },
            )
        }
        // After `stripprefix`, the service was asked about another path than a route would send.
        "forwardauth" if !route.keys.contains_key("strip_path") => {
            options.has_only(&["address", "authresponseheaders", "trustforwardheader"])?;
            route.set_forward_auth(options.get("address")?, &items("authresponseheaders"))
        }
        "ipallowlist" | "ipwhitelist" => {
            options.has_only(&["sourcerange"])?;
            let ranges = items("sourcerange").into_iter().map(|text| match text.parse::<Cidr>() {
                Ok(range) | Err(InvalidCidr::Beyond(range)) => Some(range.to_string()),
                Err(InvalidCidr::Form) => None,
            });
            route.set("allow_from", json!(ranges.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())?))
        }
        "ratelimit" => {
            options.has_only(&["average", "period", "burst"])?;
            let number = |key| options.get(key).unwrap_or("0").parse::<u32>().ok();
            let period = options.get("period").unwrap_or("1");
            let per = format!("{period}{}", if period.parse::<u32>().is_ok() { "s" } else { "" });
            match number("average")? {
                0 => Some(()),
                requests => route.set(
                    "rate_limit",
                    json!({ "requests": requests, "per": per, "burst": number("burst")?.max(1) }),
                ),
            }
        }
        "stripprefix" | "stripprefixregex" => {
            let path = route.request.path.as_deref().unwrap_or_default().trim_end_matches('/');
            let mut prefixes = items("prefixes")
                .into_iter()
                .chain(items("regex"))
                .map(|one| one.trim_start_matches('^').trim_end_matches('/'));
            // Traefik strips the first prefix that matches.
            prefixes.find(|one| one.starts_with(path) || path.starts_with(one)).filter(|one| *one == path)?;
            if path.is_empty() { Some(()) } else { route.set("strip_path", json!(true)) }
        }
        "redirectscheme"
            if options.get("scheme") == Some("https")
                && options.get("port").is_none_or(|port| port == "443") =>
        {
            route.set("tls", json!("auto"))
        }
        "redirectregex" => {
            route.set("redirect_to", json!(host_redirect(options, route.request.host.as_deref()?)?))
        }
        "headers" => headers(options, route, found),
        "compress" => {
            found.ignored.extend(
                options.0.iter().filter(|(key, _)| !key.is_empty()).map(|(_, one)| one.label.clone()),
            );
            if options.get("").is_none_or(is_true) { route.set("compress", json!(true)) } else { Some(()) }
        }
        "retry" | "circuitbreaker" | "errors" => {
            found.ignored.extend(options.labels());
            Some(())
        }
        _ => None,
    }
}

/// Recognizes a redirect of a whole host: `^https?://www\.(.+)` or `^https?://old\.example/(.*)` to `URL${1}`.
fn host_redirect(options: &TraefikOptions, host: &str) -> Option<String> {
    let (regex, replacement) = (options.get("regex")?.replace('\\', ""), options.get("replacement")?);
    let pattern = regex.trim_start_matches('^').trim_end_matches('$');
    let pattern = pattern.strip_prefix("https?://").or_else(|| pattern.strip_prefix("https://"))?;
    let start = pattern.strip_suffix("(.*)").or_else(|| pattern.strip_suffix("(.+)"))?;
    let target = replacement
        .strip_suffix("${1}")
        .or_else(|| replacement.strip_suffix("$1"))
        .filter(|url| !url.contains(['$', '?']))?;
    Some(format!("{target}{}", format!("{host}/").strip_prefix(start)?).strip_suffix('/')?.to_owned())
}

fn headers(options: &TraefikOptions, route: &mut LabelRoute, found: &mut LabelRoutes) -> Option<()> {
    let flag = |key, text| if options.get(key).is_some_and(is_true) { text } else { "" };
    for (key, LabelValue { label, value }) in &options.0 {
        let mut respond = |name, value: &str| route.set_header("response", name, value);
        match key.split_once('.').unwrap_or((key, "")) {
            ("customrequestheaders" | "customresponseheaders", "" | "host") | ("allowedhosts", _) => {
                return None;
            }
            ("customrequestheaders", name) => route.set_header("request", name, value),
            ("customresponseheaders", name) => respond(name, value),
            ("browserxssfilter", _) if is_true(value) => respond("X-XSS-Protection", "1; mode=block"),
            ("contenttypenosniff", _) if is_true(value) => respond("X-Content-Type-Options", "nosniff"),
            ("framedeny", _) if is_true(value) && options.get("customframeoptionsvalue").is_none() => {
                respond("X-Frame-Options", "DENY");
            }
            ("stsseconds", _) => {
                let (subdomains, preload) =
                    (flag("stsincludesubdomains", "; includeSubDomains"), flag("stspreload", "; preload"));
                respond("Strict-Transport-Security", &format!("max-age={value}{subdomains}{preload}"));
            }
            ("sslredirect", _) if is_true(value) => route.set("tls", json!("auto"))?,
            ("sslhost", _) if route.request.host.as_ref() == Some(value) => {}
            ("stsincludesubdomains" | "stspreload" | "forcestsheader", _) => {}
            _ => match VALUE_HEADERS.iter().find(|(option, _)| option == key) {
                Some((_, name)) => route.set_header("response", name, value),
                None => drop(found.ignored.insert(label.clone())),
            },
        }
    }
    Some(())
}
