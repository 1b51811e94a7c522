//! Tests of the rules of routes, including attempts to avoid them.

use std::{
    convert::Infallible,
    io::{Read, Write},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, Empty, Full, StreamBody, combinators::BoxBody};
use hyper::{
    Request, Response,
    body::{Frame, Incoming},
    client::conn::http2,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skein_common::{
    ConfigId,
    config::ConfigRef,
    service::{ForwardAuth, RouteAuth, RouteRateLimit, RouteRules, UpstreamProtocol},
};
use skein_proto::v1;

use super::{
    Duration, EndpointsUpdate, FetchCertificate, Route, TcpListener, TestBalancer, TestEndpoint,
    routes::route,
};

/// Versions of a secret. Each password is `wonder`.
const USERS: [&str; 3] = [
    "alice:$2y$04$abcdefghijklmnopqrstuuetGRvO6QNMBbbIoo5tpQkbPXg26U9Qu",
    "bob:{SHA}w3QkzGJswDXW5OKZHAJw0FELjfM=",
    "alice:wonder",
];

async fn start() -> TestBalancer {
    TestBalancer::bare(FetchCertificate::new(|id| {
        let found = (1..).zip(USERS).find(|(version, _)| ConfigId::from_random(*version) == id);
        async move { found.map(|(_, users)| Bytes::from(users)).ok_or_else(|| "unreachable".to_owned()) }
            .boxed()
    }))
    .await
}

fn basic(version: u64) -> RouteAuth {
    RouteAuth::Basic(ConfigRef { config: "users".to_owned(), id: Some(ConfigId::from_random(version)) })
}

fn login(credentials: &str) -> String {
    format!("authorization: Basic {}\n", BASE64_STANDARD.encode(credentials))
}

fn ruled(rig: &TestBalancer, host: &str, path: &str, set: impl FnOnce(&mut RouteRules)) -> Route {
    let mut route = route(host, path, rig.port);
    set(&mut route.rules);
    route
}

/// Responds with the head of the request. Each header `reply-NAME` sets a part of the response.
async fn reflect(request: Request<Incoming>) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let (mut response, mut lines) = (Response::builder(), vec![format!("{}\n", request.uri())]);
    for (name, value) in request.headers() {
        response = match name.as_str().strip_prefix("reply-") {
            Some("never") => std::future::pending().await,
            Some("status") => response.status(value.as_bytes()),
            Some(name) => response.header(name, value),
            None => response,
        };
        lines.push(format!("{name}: {}\n", value.to_str().unwrap()));
    }
    let text = Bytes::from(lines.concat());
    let body = match request.uri().path() {
        "/pause" => {
            BoxBody::new(StreamBody::new(stream::iter([Ok(Frame::data(text))]).chain(stream::pending())))
        }
        _ => BoxBody::new(Full::new(text)),
    };
    Ok(response.body(body).unwrap())
}

async fn mirror() -> TestEndpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = TestEndpoint::at(9, listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(reflect)));
        }
    });
    endpoint
}

async fn h1(rig: &TestBalancer, url: &str, headers: &str) -> (u16, String) {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let head = format!("GET {path} HTTP/1.1\nhost: {host}\n{headers}connection: close\n\n");
    rig.send_raw_request(&head.replace('\n', "\r\n")).await
}

async fn h2(rig: &TestBalancer, url: &str, headers: &str) -> Response<Incoming> {
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(rig.connect().await)).await.unwrap();
    tokio::spawn(connection);
    let headers = headers.lines().map(|line| line.split_once(": ").unwrap());
    let request = headers
        .fold(Request::get(format!("http://{url}")), |request, (name, value)| request.header(name, value));
    sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn no_protocol_or_spelling_avoids_a_restriction() {
    let (web, mut rig) = (TestEndpoint::start(1).await, start().await);
    let routes = vec![
        route("", "/", rig.port),
        route("shop", "/", rig.port),
        ruled(&rig, "shop", "/upgrade", |rules| rules.auth = Some(basic(1))),
        ruled(&rig, "office", "/", |rules| rules.allow_from = vec!["10.0.0.0/8".parse().unwrap()]),
    ];
    rig.route(&[("web", &web, routes)]).await;
    for (url, status) in [
        ("shop/upgrade", 401),
        ("SHOP.:1/x/../upgrade", 401),
        ("shop//%75pgrade/", 401),
        ("shop/upgrade#x", 401),
        ("shop/x/..%2fupgrade", 400),
        ("shop/Upgrade;x", 400),
        ("office/", 403),
        ("a@office/", 400),
        ("office../", 400),
    ] {
        let claims = "x-forwarded-for: 10.0.0.1\nx-real-ip: 10.0.0.1\nforwarded: for=10.0.0.1\n";
        for headers in
            [claims, "connection: upgrade\nupgrade: websocket\n", "connection: upgrade\nupgrade: h2c\n"]
        {
            assert_eq!(h1(&rig, url, headers).await.0, status, "{url} {headers}");
        }
        assert_eq!(h2(&rig, url, claims).await.status(), status, "{url}");
        for method in ["HEAD", "OPTIONS", "POST"] {
            let absolute = format!("{method} http://{url} HTTP/1.0\r\nhost: public\r\n\r\n");
            assert_eq!(rig.send_raw_request(&absolute).await.0, status, "{absolute}");
        }
    }
    assert_eq!(web.served(), 0);
    // Neither a login nor an upgrade that the instance ignores opens the connection for the next request.
    let first = format!(
        "GET /upgrade/x HTTP/1.1\nhost: shop\nconnection: upgrade\nupgrade: websocket\n{}\n",
        login("alice:wonder")
    );
    let both = format!("{first}GET /upgrade/x HTTP/1.1\nhost: shop\nconnection: close\n\n");
    let (status, rest) = rig.send_raw_request(&both.replace('\n', "\r\n")).await;
    assert!(status == 200 && rest.starts_with("1HTTP/1.1 401"), "{rest}");
    let host =
        format!("shop\r\n{}\r\nconnection: upgrade\r\nupgrade: websocket", login("alice:wonder").trim());
    assert_eq!(super::endpoint::answered(&mut rig.connect().await, &host, "/upgrade").await.unwrap().0, 101);
    rig.stop().await;
}

#[tokio::test]
async fn only_current_passwords_are_accepted() {
    let (web, mut rig) = (TestEndpoint::start(1).await, start().await);
    for (version, headers, status) in [
        (1, login("alice:wonder"), 200),
        (1, login("alice:wonder"), 200),
        (1, login("alice:wonde"), 401),
        (1, login("alice"), 401),
        (1, login("bob:wonder"), 401),
        (1, login("alice:wonder") + &login("root:"), 401),
        (2, login("alice:wonder"), 401),
        (2, login("bob:wonder"), 200),
        // An invalid list, and one that cannot be fetched.
        (3, login("alice:wonder"), 503),
        (4, login("bob:wonder"), 503),
    ] {
        rig.route(&[(
            "web",
            &web,
            vec![ruled(&rig, "shop", "/", |rules| rules.auth = Some(basic(version)))],
        )])
        .await;
        let response = h2(&rig, "shop/", &headers).await;
        assert_eq!(response.status(), status, "{version} {headers}");
        assert_eq!(response.headers().contains_key("www-authenticate"), status == 401);
    }
    assert_eq!(web.served(), 3);
    rig.stop().await;
}

#[tokio::test]
async fn addresses_come_from_trusted_proxies_and_rates_survive_updates() {
    let (web, mut rig) = (TestEndpoint::start(1).await, start().await);
    rig.policy.forwarded_from = vec!["127.0.0.1".parse().unwrap()];
    let mut routes = vec![ruled(&rig, "shop", "/", |rules| {
        rules.allow_from = vec!["10.0.0.0/8".parse().unwrap(), "127.0.0.1".parse().unwrap()];
        rules.rate_limit = Some(RouteRateLimit { requests: 1, per: Duration::from_secs(3600), burst: 2 });
    })];
    for (chain, status) in [
        ("10.0.0.1", 200),
        ("192.0.2.1, 10.0.0.1:5, 127.0.0.1", 200),
        ("10.0.0.1", 429),
        ("10.0.0.2", 200),
        ("10.0.0.3, 192.0.2.1", 403),
        ("10.0.0.3\nx-forwarded-for: \u{e9}, 192.0.2.1", 403),
        ("unknown", 403),
    ] {
        routes.push(route(&format!("host{}", routes.len()), "/", rig.port));
        rig.route(&[("web", &web, routes.clone())]).await;
        let response = h2(&rig, "shop/", &format!("x-forwarded-for: {chain}")).await;
        assert_eq!(response.status(), status, "{chain}");
        assert_eq!(response.headers().contains_key("retry-after"), status == 429);
    }
    rig.stop().await;
}

fn forwarding(rig: &TestBalancer) -> Vec<Route> {
    let forward =
        ForwardAuth { service: "sso".into(), port: 80, path: "/auth?a".into(), copy: vec!["X-User".into()] };
    vec![ruled(rig, "shop", "/app", |rules| {
        (rules.auth, rules.strip_path) = (Some(RouteAuth::Forward(forward)), true);
    })]
}

#[tokio::test]
async fn forward_authentication_fails_closed_and_its_identity_cannot_be_forged() {
    let (web, sso, mut rig) = (TestEndpoint::start(1).await, mirror().await, start().await);
    rig.route(&[("web", &web, forwarding(&rig))]).await;
    assert_eq!(h1(&rig, "shop/app", "").await.0, 503);
    rig.route(&[("web", &web, forwarding(&rig)), ("sso", &sso, Vec::new())]).await;
    for failure in ["reply-status: 500\n", "reply-never: 1\n"] {
        assert_eq!(h1(&rig, "shop/app", failure).await.0, 503);
    }
    let forged = "x-user: forged\nx_user: forged\nx-original-url: forged\nconnection: x-user\n";
    let (status, asked) =
        h1(&rig, "shop/x/../app?q", &format!("{forged}x-forwarded-uri: forged\nreply-status: 401\n")).await;
    assert!(status == 401 && asked.starts_with("/auth?a\n") && !asked.contains("forged"), "{asked}");
    for line in ["uri: /app?q", "method: GET", "host: shop", "proto: http", "for: 127.0.0.1"] {
        assert!(asked.contains(&format!("\nx-forwarded-{line}\n")), "{asked}");
    }
    assert_eq!(
        h2(&rig, "shop/app", "reply-status: 302\nreply-location: /login").await.headers()["location"],
        "/login"
    );
    assert_eq!(web.served(), 0);
    for reply in ["", "reply-x-user: alice\n"] {
        let (status, seen) = h1(&rig, "shop/app/headers", &format!("{forged}{reply}")).await;
        assert!(status == 200 && !seen.contains("forged"), "{seen}");
        assert_eq!(seen.contains("\nx-user: alice\n"), !reply.is_empty(), "{seen}");
    }
    let upload = "POST /app/echo HTTP/1.0\r\nhost: shop\r\ncontent-length: 4\r\n\r\nbody";
    assert_eq!(rig.send_raw_request(upload).await, (200, "body".to_owned()));

    let both = TestEndpoint::start_h2(2).await;
    rig.policy.upstream = UpstreamProtocol::H2c;
    rig.route(&[("web", &both, forwarding(&rig)), ("sso", &both, Vec::new())]).await;
    assert_eq!((rig.send_raw_request(upload).await, both.served()), ((200, "body".to_owned()), 2));
    rig.stop().await;
}

#[tokio::test]
async fn paths_and_headers_are_rewritten() {
    let (web, mut rig) = (mirror().await, start().await);
    let changes =
        [("X-Set", "ours"), ("X-Gone", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    let routes = vec![
        route("shop", "/", rig.port),
        ruled(&rig, "shop", "/api/", |rules| {
            (rules.strip_path, rules.request_headers, rules.response_headers) =
                (true, changes.clone().into(), changes.into());
        }),
        ruled(&rig, "shop", "/old", |rules| {
            (rules.strip_path, rules.redirect_to) = (true, Some("https://new/docs/".into()));
        }),
        ruled(&rig, "www", "/", |rules| rules.redirect_to = Some("https://shop".into())),
    ];
    rig.route(&[("web", &web, routes)]).await;
    for (path, sent) in [
        ("/api?a", "/?a"),
        ("/%61pi/x/", "/x/"),
        ("/api//x", "/x"),
        ("/api/a%2fb", "/a%2fb"),
        ("/api/../x", "/x"),
    ] {
        assert_eq!(h1(&rig, &format!("shop{path}"), "").await.1.lines().next(), Some(sent));
    }
    let (_, seen) = h1(
        &rig,
        "shop/api",
        "x_set: forged\nx-gone: forged\nx_forwarded_prefix: forged\nconnection: x-set\n",
    )
    .await;
    assert!(
        seen.contains("x-set: ours\n")
            && seen.contains("x-forwarded-prefix: /api\n")
            && !seen.contains("forged"),
        "{seen}"
    );
    let response = h2(&rig, "shop/api", "reply-x-set: theirs\nreply-x-gone: theirs").await;
    assert!(response.headers()["x-set"] == "ours" && !response.headers().contains_key("x-gone"));
    for (url, place) in [
        ("www//a?b", "https://shop/a?b"),
        ("shop/old", "https://new/docs/"),
        ("shop/old/a", "https://new/docs/a"),
    ] {
        let response = h2(&rig, url, "").await;
        assert!(response.status() == 308 && response.headers()["location"] == place, "{response:?}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn text_is_compressed_without_delaying_a_stream() {
    let (web, mut rig) = (mirror().await, start().await);
    rig.route(&[("web", &web, vec![ruled(&rig, "shop", "/", |rules| rules.compress = true)])]).await;
    let padding = "x".repeat(2000);
    for (accepted, kind, is_compressed) in [
        ("br, GZIP;q=0.5", "text/html; charset=utf-8", true),
        ("*", "image/svg+xml", true),
        ("gzip;q=0.0, *", "text/html", false),
        ("gzip", "text/event-stream", false),
        ("gzip", "application/grpc+json", false),
        ("gzip", "text/html\nreply-content-encoding: br", false),
        ("gzip", "text/html\nreply-cache-control: no-transform", false),
        ("gzip", "text/html\nreply-content-range: bytes 0-1/9", false),
    ] {
        let headers = format!(
            "accept-encoding: {accepted}\nreply-content-type: {kind}\nreply-etag: \"1\"\nx: {padding}"
        );
        let (head, body) = h2(&rig, "shop/", &headers).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert_eq!(body.len() < padding.len(), is_compressed, "{accepted} {kind}");
        if is_compressed {
            assert_eq!(
                ["content-encoding", "vary", "etag"].map(|name| &head.headers[name]),
                ["gzip", "Accept-Encoding", "W/\"1\""]
            );
            let mut text = String::new();
            flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text).unwrap();
            assert!(text.contains(&padding));
        }
    }
    let mut body =
        h2(&rig, "shop/pause", "accept-encoding: gzip\nreply-content-type: text/plain").await.into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    while !decoder.get_ref().starts_with(b"/pause\n") {
        decoder.write_all(&body.frame().await.unwrap().unwrap().into_data().unwrap()).unwrap();
        decoder.flush().unwrap();
    }
    drop(body);
    rig.stop().await;
}

#[tokio::test]
async fn rules_apply_to_routes_in_the_form_of_version_0_7() {
    let (web, mut rig) = (TestEndpoint::start(1).await, start().await);
    let mut update = rig.update(&[&web]);
    let service = &mut update.services[0];
    service.ports[0].published = None;
    let protected = ruled(&rig, "shop.example", "/admin", |rules| rules.auth = Some(basic(1)));
    service.routes = vec![route("blog.example", "/", rig.port), protected];
    let mut wire = v1::EndpointsUpdate::from(&update);
    wire.services[0].all_routes = wire.services[0].routes.clone();
    wire.services[0].routes.truncate(1);
    assert_eq!(EndpointsUpdate::from(wire.clone()), update);
    rig.handle.apply_fully(wire.into()).await.unwrap();
    assert_eq!(h1(&rig, "blog.example/", "").await.0, 200);
    rig.stop().await;
}

/// Serves `shop` with forward authentication. Both services are mirrors.
async fn copying(names: &[&str]) -> TestBalancer {
    let (both, mut rig) = (mirror().await, start().await);
    let copy = names.iter().map(|name| (*name).to_owned()).collect();
    let forward = ForwardAuth { service: "sso".into(), port: 80, path: "/".into(), copy };
    let routes = vec![ruled(&rig, "shop", "/", |rules| rules.auth = Some(RouteAuth::Forward(forward)))];
    rig.route(&[("web", &both, routes), ("sso", &both, Vec::new())]).await;
    rig
}

#[tokio::test]
async fn authenticator_receives_the_credentials_that_it_replaces() {
    let rig = copying(&["Authorization", "Cookie"]).await;
    let sent = "authorization: client\ncookie: client\n";
    let (_, asked) = h1(&rig, "shop/", &format!("{sent}reply-status: 401\n")).await;
    assert!(asked.contains("\nauthorization: client\n") && asked.contains("\ncookie: client\n"), "{asked}");
    let (_, seen) = h1(&rig, "shop/", &format!("{sent}reply-authorization: internal\n")).await;
    assert!(seen.contains("\nauthorization: internal\n") && !seen.contains("client"), "{seen}");
    rig.stop().await;
}

#[tokio::test]
async fn cookies_of_the_authenticator_reach_the_client_if_they_are_copied() {
    // The service sets the same two cookies.
    for (copy, cookies, is_private) in [("X-User", 2, false), ("Set-Cookie", 4, true)] {
        let rig = copying(&[copy]).await;
        let response = h2(&rig, "shop/", "reply-set-cookie: a=1\nreply-set-cookie: b=2").await;
        assert_eq!(response.headers().get_all("set-cookie").iter().count(), cookies);
        assert_eq!(
            response.headers().get("cache-control").is_some_and(|value| value == "private"),
            is_private
        );
        rig.stop().await;
    }
}
