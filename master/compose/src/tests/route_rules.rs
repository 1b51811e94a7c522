//! Tests of the rules of routes, and of their translation from the labels of Traefik and Caddy.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;
use skein_common::{random::SplitMix64, service::*};

use super::{findings, stack};
use crate::stack::foreign_labels::{LabelTranslation, translate};

const HASH: &str = "{SHA}w3QkzGJswDXW5OKZHAJw0FELjfM=";

fn file(routes: &str) -> String {
    format!(
        "name: shop\nservices:\n  web: {{ image: x, ports: ['9000:9000', '9001'], x-skein: {{ routes: {routes} }} }}\n  \
         sso: {{ image: x }}\nsecrets: {{ web_htpasswd: {{ external: true }} }}\nconfigs: {{ plain: {{ content: 'a:b' }} }}\n"
    )
}

fn routes(text: &str) -> Vec<Route> {
    stack(&file(text)).services.into_iter().flat_map(|service| service.spec.routes).collect()
}

#[test]
fn rules_are_read() {
    let text = "[{ host: www, redirect_to: 'https://a' }, { host: b, port: 8443, tls: passthrough }, \
        { host: a, port: 80, allow_from: 10.0.0.0/8, rate_limit: { requests: 5, per: 1m }, strip_path: true, compress: true, \
        auth: { forward: 'sso:4180/auth', copy: X-User }, headers: { request: { A: b }, response: { Server: null } } }]";
    let [www, passed, all] = &routes(text)[..] else { panic!("three routes") };
    assert_eq!(www.rules.redirect_to.as_deref(), Some("https://a"));
    assert_eq!((passed.listen, &passed.tls, passed.rules.tls_passthrough), (443, &None, true));
    let forward = ForwardAuth {
        service: "shop_sso".into(),
        port: 4180,
        path: "/auth".into(),
        copy: vec!["X-User".into()],
    };
    let expected = RouteRules {
        allow_from: vec!["10.0.0.0/8".parse().unwrap()],
        rate_limit: Some(RouteRateLimit { requests: 5, per: Duration::from_secs(60), burst: 5 }),
        auth: Some(RouteAuth::Forward(forward)),
        strip_path: true,
        request_headers: [("A".into(), "b".into())].into(),
        response_headers: [("Server".into(), String::new())].into(),
        compress: true,
        ..RouteRules::default()
    };
    assert_eq!(all.rules, expected);
    let sso = stack(&file(text)).services.into_iter().find(|service| service.key == "sso").unwrap();
    assert_eq!(sso.spec.ports[0].container_port, 4180);
}

#[test]
fn invalid_rules_are_reported() {
    for (rules, expected) in [
        ("allow_from: []", "must not be empty"),
        ("allow_from: '${UNSET:-}'", "allow_from"),
        ("auth: null", "must not be empty"),
        ("auth: {}", "expected either"),
        ("auth: { basic: plain }", "line 1 is not USER:HASH"),
        ("auth: { forward: 'https://sso/' }", "expected a service"),
        ("auth: { forward: soo }", "soo is not a service"),
        ("rate_limit: { requests: 1, per: 0s }", "per must be greater"),
        ("redirect_to: a.example", "is not a URL"),
        ("redirect_to: 'http://a', auth: { forward: sso }", "cannot be combined"),
        ("tls: passthrough, auth: { forward: sso }", "does not decrypt"),
        ("path: '/admin/*', auth: { forward: sso }", "plain prefix"),
        ("headers: { request: { Content-Length: 1 } }", "cannot be changed"),
        ("headers: { response: { A: \"b\\r\\nC: d\" } }", "single line"),
    ] {
        let found = findings(&file(&format!("[{{ port: 80, {rules} }}]")));
        assert!(found.contains(expected), "{rules}: {found}");
    }
}

#[test]
fn a_way_around_a_restriction_is_reported() {
    for (protected, open, expected) in [
        ("port: 80, path: /admin", "host: a", ""),
        ("port: 80", "host: a, path: /public", ""),
        ("port: 80", "host: b", ""),
        ("port: 80", "path: /", ""),
        ("port: 9000", "host: b", "port 9000 is also published"),
        ("port: 80, path: /admin", "host: b", "b/admin on port 80 reaches"),
        ("port: 80", "host: a, listen: 81", "a/ on port 81 reaches"),
        ("port: 80, path: /admin", "host: a, path: /v1, strip_path: true", "a/v1/admin on port 80 reaches"),
    ] {
        let found = findings(&file(&format!(
            "[{{ host: a, allow_from: 10.0.0.1, {protected} }}, {{ port: 80, {open} }}]"
        )));
        assert!(
            found.contains(expected) && found.contains("allow_from") != expected.is_empty(),
            "{open}: {found}"
        );
    }
}

/// Parses `name=value | ...`, where `R` is a router for the host `www.a` and `M` is its middleware.
fn labels(text: &str) -> BTreeMap<String, String> {
    let router =
        "R.rule=Host(`www.a`) | R.middlewares=m@swarm | traefik.http.services.s.loadbalancer.server.port=80";
    let text = if text.starts_with("M.") { format!("{router} | {text}") } else { text.to_owned() };
    let text = text
        .replace("R.", "traefik.http.routers.r.")
        .replace("M.", "traefik.http.middlewares.m.")
        .replace("HASH", HASH);
    text.split(" | ")
        .map(|label| label.split_once('=').unwrap())
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

fn translated(mut own: BTreeMap<String, String>) -> LabelTranslation {
    translate(
        "web",
        &mut own,
        &[&labels("traefik.http.middlewares.staff.ipWhiteList.sourceRange=10.1.2.3/8")],
    )
}

const EQUIVALENTS: [(&str, &str); 13] = [
    ("M.basicAuth.users=a:HASH,b:HASH", "auth: { basic: web_htpasswd }"),
    ("M.chain.middlewares=staff", "allow_from: 10.0.0.0/8"),
    (
        "M.forwardauth.address=http://sso:81/a?b | M.forwardauth.authResponseHeaders=A, B",
        "auth: { forward: 'sso:81/a?b', copy: [A, B] }",
    ),
    ("M.ratelimit.average=9 | M.ratelimit.period=60", "rate_limit: { requests: 9, per: 1m, burst: 1 }"),
    (
        "M.stripprefix.prefixes=/x,/api | R.rule=Host(`www.a`) && PathPrefix(`/api`)",
        "path: /api, strip_path: true",
    ),
    (
        r"M.redirectregex.regex=^https?://www\.(.+) | M.redirectregex.replacement=https://${1}",
        "redirect_to: 'https://a'",
    ),
    (
        "M.headers.stsSeconds=9 | M.headers.stsPreload=true | M.headers.customRequestHeaders.a=",
        "headers: { request: { a: '' }, response: { Strict-Transport-Security: 'max-age=9; preload' } }",
    ),
    (
        "M.redirectscheme.scheme=https | traefik.http.routers.s.rule=Host(`www.a`) | traefik.http.routers.s.tls.certresolver=le",
        "tls: auto",
    ),
    (
        "traefik.tcp.routers.t.rule=HostSNI(`www.a`) | traefik.tcp.routers.t.tls.passthrough=true | traefik.tcp.services.t.loadbalancer.server.port=80",
        "tls: passthrough",
    ),
    (
        "traefik.frontend.rule=Host:www.a;PathPrefixStrip:/api | traefik.port=80 | traefik.frontend.auth.basic=a:HASH",
        "path: /api, strip_path: true, auth: { basic: web_htpasswd }",
    ),
    (
        "caddy=www.a | caddy.reverse_proxy={{upstreams}} | caddy.basic_auth.a=HASH | caddy.encode=gzip",
        "tls: auto, compress: true, auth: { basic: web_htpasswd }",
    ),
    (
        "caddy_1=http://www.a | caddy_1.handle_path=/api/* | caddy_1.handle_path.0_reverse_proxy={{upstreams 80}} | caddy_1.header.A=\"b, c\"",
        "path: /api/, strip_path: true, headers: { response: { A: 'b, c' } }",
    ),
    (
        "caddy=www.a | caddy.reverse_proxy={{upstreams 80}} | caddy.forward_auth=sso:81 | caddy.forward_auth.uri=/a",
        "tls: auto, auth: { forward: 'sso:81/a' }",
    ),
];

#[test]
fn import_and_hint_translate_labels_into_the_same_rules() {
    for (given, rules) in EQUIVALENTS {
        let (done, expected) =
            (translated(labels(given)), routes(&format!("[{{ host: www.a, port: 80, {rules} }}]")));
        assert_eq!(done.notes, [""; 0], "{given}");
        assert_eq!(routes(&done.extension["routes"].to_string()), expected, "{given}");
        let labels = json!(labels(&format!(
            "{given} | traefik.http.middlewares.staff.ipallowlist.sourcerange=10.0.0.0/8"
        )));
        let hints = findings(
            &json!({ "services": { "web": { "image": "x", "deploy": { "labels": labels } } } })
                .to_string()
                .replace('$', "$$"),
        );
        let hint = hints.rsplit_once("{ routes: ").unwrap().1.split_once(" } instead").unwrap().0;
        assert!(routes(hint) == expected && !hints.contains(HASH), "{hints}");
    }
}

#[test]
fn container_labels_get_the_same_hint() {
    let labels = [
        "traefik.http.routers.a.rule=Host(`a.example`)",
        "traefik.http.services.a.loadbalancer.server.port=80",
    ];
    let hint = findings(&json!({ "services": { "web": { "image": "x", "labels": labels } } }).to_string());
    assert!(
        hint.contains("services.web.labels: Traefik") && hint.contains("{ host: a.example, port: 80 }"),
        "{hint}"
    );
}

#[test]
fn what_cannot_be_enforced_prevents_the_route() {
    for given in [
        "M.digestauth.users=a:b:c",
        "M.addprefix.prefix=/public",
        "M.chain.middlewares=m",
        "M.forwardauth.address=https://sso.example/",
        "M.basicauth.users=a:HASH | M.basicauth.headerField=X-User",
        "M.ipallowlist.sourcerange=10.0.0.1 | M.ipallowlist.ipstrategy.depth=2",
        "M.ipallowlist.sourcerange=10.0.0.1 | R.middlewares=m,staff",
        "M.chain.middlewares=staff | traefik.http.middlewares.staff.compress=true",
        "M.chain.middlewares=staff | traefik.http.routers.open.rule=Host(`www.a`)",
        "caddy=a | caddy.reverse_proxy={{upstreams}} | caddy.basicauth=/admin/* | caddy.basicauth.a=HASH",
    ] {
        let done = translated(labels(given));
        assert!(done.extension.is_empty() && done.notes[0].contains("cannot enforce"), "{given}: {done:?}");
    }
}

#[test]
fn damaged_labels_never_lose_their_authentication() {
    let protected: Vec<_> = EQUIVALENTS.iter().filter(|(_, rules)| rules.contains("auth")).collect();
    let mut written = 0;
    for seed in 0..3000 {
        let mut random = SplitMix64::new(seed);
        let mut given = labels(protected[random.index(protected.len())].0);
        let position = random.index(given.len());
        let value = given.values_mut().nth(position).unwrap();
        let at = random.index(value.len());
        value.replace_range(at..=at, ["", ",", ":", "`", " ", "\u{e9}", "\"", ";"][random.index(8)]);
        for route in
            translated(given.clone()).extension.values().flat_map(|routes| routes.as_array().unwrap())
        {
            assert!(route["auth"].is_object(), "{given:?}");
            written += 1;
        }
    }
    assert!(written > 100, "{written}");
}
