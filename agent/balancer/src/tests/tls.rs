//! Tests of TLS on shared ports: certificates by host name, changes while connections are open, redirects.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::FutureExt;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, ServerName},
};
use skein_common::{
    ConfigId,
    config::ConfigRef,
    service::{Route, RouteTls},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{FetchCertificate, TestBalancer, TestEndpoint, endpoint::answered, free_port, routes::route};

/// The configs that the leader has, and the certificates that clients trust.
#[derive(Clone, Default)]
struct TestCertificateStore {
    contents: Arc<Mutex<BTreeMap<ConfigId, Bytes>>>,
}

impl TestCertificateStore {
    /// Adds a certificate for these names, with its key.
    fn put(&self, id: u64, names: &[&str]) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let pem = format!("{}{}", made.cert.pem(), made.signing_key.serialize_pem());
        self.put_raw(id, pem);
        made.cert.der().clone()
    }

    fn put_raw(&self, id: u64, pem: String) {
        self.contents.lock().unwrap().insert(ConfigId::from_random(id), pem.into());
    }

    fn fetch(&self) -> FetchCertificate {
        let contents = Arc::clone(&self.contents);
        FetchCertificate::new(move |id| {
            let found = contents.lock().unwrap().get(&id).cloned();
            async move { found.ok_or_else(|| "there is none".to_owned()) }.boxed()
        })
    }
}

fn with_tls(route: Route, id: u64, redirect_from: Option<u16>) -> Route {
    let certificate = ConfigRef { config: format!("cert-{id}"), id: Some(ConfigId::from_random(id)) };
    Route { tls: Some(RouteTls { certificate, key: None, redirect_from, acme: None }), ..route }
}

/// One service for each host, on one port with TLS.
pub(super) async fn rig(hosts: &[(&str, &TestEndpoint)]) -> TestBalancer {
    let shelf = TestCertificateStore::default();
    let mut rig = TestBalancer::bare(shelf.fetch()).await;
    let mut services = Vec::new();
    for (position, (host, at)) in hosts.iter().enumerate() {
        let id = position as u64 + 1;
        shelf.put(id, &[host]);
        services.push((*host, *at, vec![with_tls(route(host, "/", rig.port), id, None)]));
    }
    rig.route(&services).await;
    while dial(&rig, hosts[0].0, &[]).await.is_none() {
        tokio::task::yield_now().await;
    }
    rig
}

async fn dial(rig: &TestBalancer, host: &str, alpn: &[&[u8]]) -> Option<TlsStream<TcpStream>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
        .with_no_client_auth();
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let stream = TcpStream::connect(("127.0.0.1", rig.port)).await.ok()?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.ok()
}

/// Returns the certificate that the port presented, and the response to one request.
pub(super) async fn ask(
    rig: &TestBalancer,
    host: &str,
    path: &str,
) -> (CertificateDer<'static>, (u16, String)) {
    let mut stream = dial(rig, host, &[b"http/1.1"]).await.unwrap();
    let shown = shown(&stream);
    let answer = answered(&mut stream, host, path).await.unwrap();
    (shown, answer)
}

fn shown(stream: &TlsStream<TcpStream>) -> CertificateDer<'static> {
    stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

#[tokio::test]
async fn certificates_are_selected_by_sni_and_rotate_without_disconnects() {
    let [shop, blog] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let shelf = TestCertificateStore::default();
    let (first, second) = (shelf.put(1, &["shop.example"]), shelf.put(2, &["*.blog.example"]));
    let mut rig = TestBalancer::bare(shelf.fetch()).await;
    let (port, plain) = (rig.port, free_port().await);
    let blog_route = || vec![with_tls(route("*.blog.example", "/", port), 2, None)];
    let shop_route = |id| vec![with_tls(route("shop.example", "/", port), id, Some(plain))];
    rig.route(&[("shop", &shop, shop_route(1)), ("blog", &blog, blog_route())]).await;
    while dial(&rig, "a.blog.example", &[]).await.is_none_or(|stream| shown(&stream) != second) {
        tokio::task::yield_now().await;
    }
    assert_eq!(ask(&rig, "shop.example", "/who").await, (first.clone(), (200, "1".to_owned())));
    assert_eq!(ask(&rig, "a.blog.example", "/who").await, (second.clone(), (200, "2".to_owned())));
    let (stranger, (status, _)) = ask(&rig, "elsewhere.example", "/").await;
    assert_eq!((stranger, status), (first.clone(), 404), "another name is shown the first");
    let (_, (_, headers)) = ask(&rig, "shop.example", "/headers").await;
    assert!(headers.contains("x-forwarded-proto: https\n"), "{headers}");
    assert!(headers.contains(";proto=https\n"), "{headers}");

    // Without TLS there is a redirect.
    rig.port = plain;
    let (status, _) =
        rig.send_raw_request("GET /a?b HTTP/1.1\r\nhost: shop.example\r\nconnection: close\r\n\r\n").await;
    assert_eq!(status, 308);
    rig.port = port;

    // Another certificate for the same name, while a connection is open.
    let mut open = dial(&rig, "shop.example", &[]).await.unwrap();
    assert_eq!(answered(&mut open, "shop.example", "/who").await.unwrap().0, 200);
    let third = shelf.put(3, &["shop.example"]);
    rig.route(&[("shop", &shop, shop_route(3)), ("blog", &blog, blog_route())]).await;
    while dial(&rig, "shop.example", &[]).await.is_none_or(|stream| shown(&stream) != third) {
        tokio::task::yield_now().await;
    }
    assert_eq!(answered(&mut open, "shop.example", "/who").await.unwrap(), (200, "1".to_owned()));
    // One config holds no certificate, the other does not exist: the last valid certificate stays.
    shelf.put_raw(4, "no certificate".to_owned());
    for id in [4, 5] {
        rig.route(&[("shop", &shop, shop_route(id)), ("blog", &blog, blog_route())]).await;
        assert_eq!(ask(&rig, "shop.example", "/who").await, (third.clone(), (200, "1".to_owned())));
    }
    assert_eq!(answered(&mut open, "shop.example", "/who").await.unwrap(), (200, "1".to_owned()));
    rig.stop().await;
}

#[tokio::test]
async fn a_client_waits_for_its_certificate_without_delaying_other_hosts() {
    let (one, shelf) = (TestEndpoint::start(1).await, TestCertificateStore::default());
    let (shop, blog) = (shelf.put(1, &["shop.example"]), shelf.put(2, &["blog.example"]));
    let release = tokio_util::sync::CancellationToken::new();
    let gate = release.clone();
    let fetch = FetchCertificate::new(move |id| {
        let (content, gate) = (shelf.contents.lock().unwrap()[&id].clone(), gate.clone());
        Box::pin(async move {
            if id == ConfigId::from_random(2) {
                gate.cancelled().await;
            }
            Ok(content)
        })
    });
    let mut rig = TestBalancer::bare(fetch).await;
    let routes = [("shop.example", 1), ("blog.example", 2)]
        .map(|(host, id)| with_tls(route(host, "/", rig.port), id, None));
    rig.route(&[("web", &one, routes.into())]).await;
    let other_host = async {
        for _ in 0..2 {
            assert_eq!(ask(&rig, "shop.example", "/who").await.0, shop);
        }
        release.cancel();
    };
    let ((presented, _), ()) = tokio::join!(ask(&rig, "blog.example", "/who"), other_host);
    assert_eq!(presented, blog);
    rig.stop().await;
}

#[tokio::test]
async fn challenges_precede_the_redirect_and_the_previous_certificate_stays() {
    let one = TestEndpoint::start(1).await;
    let mut rig = rig(&[("shop.example", &one)]).await;
    let (before, plain) = (ask(&rig, "shop.example", "/who").await, free_port().await);
    let acme = Some(skein_common::service::RouteAcme { thumbprint: "thumb".to_owned() });
    let tls = Some(RouteTls { acme, ..RouteTls::automatic(Some(plain)) });
    rig.route(&[("shop.example", &one, vec![Route { tls, ..route("shop.example", "/", rig.port) }])]).await;
    assert_eq!(ask(&rig, "shop.example", "/who").await, before);
    let mut stream = TcpStream::connect(("127.0.0.1", plain)).await.unwrap();
    for (host, token, expected) in [
        ("Shop.example:80", "0123456789abcdefghij-_", 200),
        ("shop.example", "short", 308),
        ("shop.example", "0123456789abcdefghij%3C", 308),
        ("other.example", "0123456789abcdefghij-_", 404),
    ] {
        let (status, body) =
            answered(&mut stream, host, &format!("/.well-known/acme-challenge/{token}")).await.unwrap();
        assert_eq!((status, body == format!("{token}.thumb")), (expected, expected == 200), "{host} {token}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn challenges_are_served_over_tls_before_the_first_certificate() {
    let mut rig = TestBalancer::bare(TestCertificateStore::default().fetch()).await;
    let acme = Some(skein_common::service::RouteAcme { thumbprint: "thumb".to_owned() });
    let tls = Some(RouteTls { acme, ..RouteTls::automatic(Some(free_port().await)) });
    let routes = vec![Route { tls, ..route("shop.example", "/", rig.port) }];
    rig.route(&[("shop", &TestEndpoint::start(1).await, routes)]).await;
    let (_, response) = ask(&rig, "shop.example", "/.well-known/acme-challenge/0123456789abcdefghij-_").await;
    assert_eq!(response, (200, "0123456789abcdefghij-_.thumb".to_owned()));
    rig.stop().await;
}

#[tokio::test]
async fn http2_is_negotiated_with_alpn() {
    use bytes::Bytes;
    use http_body_util::{BodyExt, Empty};
    let one = TestEndpoint::start(1).await;
    let rig = rig(&[("shop.example", &one)]).await;
    assert!(dial(&rig, "shop.example", &[b"http/1.0"]).await.is_some(), "as curl --http1.0 offers it");
    let stream = dial(&rig, "shop.example", &[b"h2", b"http/1.1"]).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let executor = hyper_util::rt::TokioExecutor::new();
    let io = hyper_util::rt::TokioIo::new(stream);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Empty<Bytes>>(executor, io).await.unwrap();
    tokio::spawn(connection);
    let request = hyper::Request::get("https://shop.example/who").body(Empty::new()).unwrap();
    let answer = sender.send_request(request).await.unwrap();
    assert_eq!(answer.status(), 200);
    assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), "1");
    rig.stop().await;
}

/// Accepts any certificate; the test compares it.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl rustls::client::danger::ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        let provider = rustls::crypto::ring::default_provider();
        let known = &provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signed, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        let provider = rustls::crypto::ring::default_provider();
        let known = &provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signed, known)
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        rustls::crypto::ring::default_provider().signature_verification_algorithms.supported_schemes()
    }
}

#[tokio::test]
async fn passthrough_shares_a_port_with_terminated_hosts() {
    let [shop, vault] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    // A second balancer acts as the service that terminates TLS.
    let inner = rig(&[("vault.example", &vault)]).await;
    let behind = TestEndpoint::at(3, ([127, 0, 0, 1], inner.port).into());
    let shelf = TestCertificateStore::default();
    let own = shelf.put(1, &["shop.example"]);
    let mut rig = TestBalancer::bare(shelf.fetch()).await;
    let passed = [("*.example", "127.0.0.1"), ("office.example", "10.0.0.0/8")].map(|(host, range)| {
        let mut route = route(host, "/", rig.port);
        (route.rules.tls_passthrough, route.rules.allow_from) = (true, vec![range.parse().unwrap()]);
        route
    });
    let terminated = vec![with_tls(route("shop.example", "/", rig.port), 1, None)];
    rig.route(&[("shop", &shop, terminated), ("vault", &behind, passed.to_vec())]).await;
    while dial(&rig, "shop.example", &[]).await.is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(ask(&rig, "shop.example", "/").await, (own, (200, "1".to_owned())));
    assert_eq!(ask(&rig, "vault.example", "/").await, ask(&inner, "vault.example", "/").await);
    assert!(dial(&rig, "office.example", &[]).await.is_none());
    let mut other = dial(&rig, "shop.example", &[]).await.unwrap();
    assert_eq!(answered(&mut other, "office.example", "/").await.unwrap().0, 421);
    assert_eq!(rig.get("/").await.0, 0, "plain HTTP is not passed through");
    rig.stop().await;
    inner.stop().await;
}

#[tokio::test]
async fn trusted_proxy_that_terminated_tls_gets_the_routes_of_the_tls_port() {
    let one = TestEndpoint::start(1).await;
    let (mut rig, plain) =
        (TestBalancer::bare(TestCertificateStore::default().fetch()).await, free_port().await);
    // This route has no redirect, so the plain port does not know it.
    let mut admin = with_tls(route("shop", "/admin", rig.port), 1, None);
    admin.rules.allow_from = vec!["10.0.0.0/8".parse().unwrap()];
    let routes = vec![with_tls(route("shop", "/", rig.port), 1, Some(plain)), admin];
    for (trusted, path, proto, status) in [
        ("127.0.0.1", "/", "https", 200),
        ("127.0.0.1", "/admin", "https", 403),
        ("127.0.0.1", "/x/../admin", "https", 403),
        ("127.0.0.1", "/", "http", 308),
        ("127.0.0.1", "/", "https, http", 308),
        ("192.0.2.1", "/", "https", 308),
    ] {
        rig.policy.forwarded_from = vec![trusted.parse().unwrap()];
        rig.route(&[("shop", &one, routes.clone())]).await;
        let request = format!("GET {path} HTTP/1.0\r\nhost: shop\r\nx-forwarded-proto: {proto}\r\n\r\n");
        assert_eq!(super::send_raw_request_to(plain, &request).await.0, status, "{trusted} {path} {proto}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn a_wrong_certificate_of_another_route_does_not_replace_a_valid_one() {
    let (one, shelf) = (TestEndpoint::start(1).await, TestCertificateStore::default());
    let (wrong, valid) = (shelf.put(1, &["other.example"]), shelf.put(2, &["shop.example"]));
    let mut rig = TestBalancer::bare(shelf.fetch()).await;
    let routes = [
        ("other.example", "/", 1),
        ("www.shop.example", "/", 2),
        ("shop.example", "/api", 1),
        ("shop.example", "/", 2),
    ]
    .map(|(host, path, id)| with_tls(route(host, path, rig.port), id, None));
    rig.route(&[("web", &one, routes.into())]).await;
    // These wait until both certificates are loaded.
    assert_eq!(ask(&rig, "other.example", "/who").await.0, wrong);
    assert_eq!(ask(&rig, "www.shop.example", "/who").await.0, valid);
    assert_eq!(ask(&rig, "shop.example", "/who").await.0, valid);
    rig.stop().await;
}

#[tokio::test]
async fn an_old_certificate_of_another_route_does_not_hide_a_renewed_one() {
    let (one, shelf) = (TestEndpoint::start(1).await, TestCertificateStore::default());
    shelf.put(1, &["shop.example"]);
    let mut params = rcgen::CertificateParams::new(["shop.example".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let renewed = params.self_signed(&key).unwrap();
    shelf.put_raw(2, renewed.pem() + &key.serialize_pem());
    let mut params = rcgen::CertificateParams::new(["shop.example".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(2021, 1, 1);
    params.not_after = rcgen::date_time_ymd(2022, 1, 1);
    shelf.put_raw(3, params.self_signed(&key).unwrap().pem() + &key.serialize_pem());
    let mut rig = TestBalancer::bare(shelf.fetch()).await;
    let routes = [
        ("www.example", "/", 2),
        ("shop.example", "/api", 1),
        ("shop.example", "/expired", 3),
        ("shop.example", "/", 2),
    ]
    .map(|(host, path, id)| with_tls(route(host, path, rig.port), id, None));
    rig.route(&[("web", &one, routes.into())]).await;
    // The first request waits until the renewed certificate is loaded.
    for host in ["www.example", "shop.example"] {
        assert_eq!(&ask(&rig, host, "/who").await.0, renewed.der());
    }
    rig.stop().await;
}
