//! Tests of ports that several services share, without TLS.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::FutureExt;
use skein_common::service::Route;
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;

use super::{FetchCertificate, ProxyConfig, TestBalancer, TestEndpoint, free_port, http};

/// There are no certificates.
pub(super) fn none() -> FetchCertificate {
    FetchCertificate::new(|_| async { Err("there is none".to_owned()) }.boxed())
}

pub(super) fn route(host: &str, path: &str, listen: u16) -> Route {
    Route { listen, ..Route::new(host, path, 80) }
}

async fn ask(rig: &TestBalancer, host: &str, path: &str) -> (u16, String) {
    rig.send_raw_request(&format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n")).await
}

#[tokio::test]
async fn requests_are_routed_by_host_and_path() {
    let [shop, api, other] =
        [TestEndpoint::start(1).await, TestEndpoint::start(2).await, TestEndpoint::start(3).await];
    let mut rig = TestBalancer::bare(none()).await;
    let (port, second) = (rig.port, free_port().await);
    rig.route(&[
        ("shop", &shop, vec![route("shop.example", "/", port), route("", "/", second)]),
        ("api", &api, vec![route("shop.example", "/api", port)]),
        ("other", &other, vec![route("*.example", "/", port)]),
    ])
    .await;
    let said = |number: &str| (200, number.to_owned());
    let none = (404, "skein: no route matches this host and path\n".to_owned());
    for (host, path, expected) in [
        ("shop.example", "/", said("1")),
        ("Shop.Example:8080", "/x?y=/api", said("1")),
        ("shop.example", "/api", said("2")),
        ("shop.example", "/api/x", said("2")),
        ("shop.example", "/apix", said("1")),
        ("a.example", "/api", said("3")),
        ("elsewhere", "/", none.clone()),
    ] {
        assert_eq!(ask(&rig, host, path).await, expected, "{host}{path}");
    }
    // Each request on a connection is routed individually, so a route change does not need a new connection.
    let mut kept = super::endpoint::KeepAliveClient::connect(port).await;
    assert_eq!(kept.get("shop.example", "/api").await, said("2"));
    rig.route(&[("shop", &shop, vec![route("shop.example", "/", port)]), ("other", &other, Vec::new())])
        .await;
    assert_eq!(kept.get("shop.example", "/api").await, said("1"));
    assert_eq!(kept.get("a.example", "/").await, none);
    // The second port has no route any more.
    rig.port = second;
    while tokio::net::TcpStream::connect(("127.0.0.1", second)).await.is_ok() {
        tokio::task::yield_now().await;
    }
    rig.port = port;
    // Neither has the first: the idle connection is closed.
    rig.route(&[]).await;
    assert!(kept.is_closed().await);
    rig.stop().await;
}

#[tokio::test]
async fn a_port_of_another_process_is_reported_and_not_shared() {
    let (one, port) = (TestEndpoint::start(1).await, free_port().await);
    let other = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    other.set_reuse_port(true).unwrap();
    other.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).unwrap();
    other.listen(1).unwrap();
    let (warn, warnings) = watch::channel(crate::PortWarnings::new());
    let config = ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads: 1 };
    let mut rig = TestBalancer::begin_idle(port, config, http(), |balancer| balancer.with_warnings(warn));
    let is_reported = || warnings.borrow().values().any(|warning| warning.contains("another process"));
    rig.route(&[("shop", &one, vec![route("", "/", port)])]).await;
    assert!(is_reported());
    rig.serve(&[&one]).await;
    assert!(is_reported() && rig.handle.taken_ports().contains(&port));
    drop(other);
    rig.serve(&[&one]).await;
    assert!(!is_reported() && rig.handle.taken_ports().is_empty());
    rig.route(&[("shop", &one, vec![route("", "/", port)])]).await;
    assert!(!is_reported(), "its own closing sockets are no conflict");
    rig.stop().await;
}
