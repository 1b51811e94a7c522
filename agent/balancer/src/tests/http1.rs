//! Tests of HTTP/1.1 connections: the handover to hyper, and when a connection to an instance is reused.

use std::net::Ipv4Addr;

use http_body_util::BodyExt;
use hyper::Method;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{TestBalancer, TestEndpoint, h2, http, routes};

const GET: &str = "GET / HTTP/1.1\r\nhost: web\r\n\r\n";

pub(super) async fn read_through(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap().into());
    }
    text
}

/// Sends a request on a new connection to a new balancer. The test plays both the client and the instance.
async fn exchange(request: &str, response: &str) -> (TestBalancer, TcpStream, TcpStream) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let rig = TestBalancer::start(http(), &[&TestEndpoint::at(1, listener.local_addr().unwrap())]).await;
    let mut client = rig.connect().await;
    client.write_all(request.as_bytes()).await.unwrap();
    let (mut instance, _) = listener.accept().await.unwrap();
    read_through(&mut instance, "\r\n\r\n").await;
    instance.write_all(response.as_bytes()).await.unwrap();
    (rig, client, instance)
}

#[tokio::test]
async fn pipelined_requests_stay_in_order_when_hyper_takes_over() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let requests = [
        "content-length: 2\r\n\r\n#1",
        "connection: content-length\r\ncontent-length: 2\r\n\r\n#2",
        "transfer-encoding: chunked\r\n\r\n2\r\n#3\r\n0\r\n\r\n",
        "connection: close\r\ncontent-length: 2\r\n\r\n#4",
    ];
    let requests = requests.map(|rest| format!("POST /echo HTTP/1.1\r\nhost: web\r\n{rest}"));
    let (_, responses) = rig.send_raw_request(&requests.concat()).await;
    let order: String = responses.split('#').skip(1).map(|rest| &rest[..1]).collect();
    assert_eq!((order.as_str(), one.served()), ("1234", 4));
    rig.stop().await;
}

#[tokio::test]
async fn instance_connection_is_reused_only_after_exactly_one_response() {
    for (response, is_reused) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n#", true),
        ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n#\r\n0\r\nx: y\r\n\r\n", true),
        ("HTTP/1.0 200 OK\r\nconnection: keep-alive\r\ncontent-length: 1\r\n\r\n#", true),
        ("HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n", true),
        ("HTTP/1.1 204 No Content\r\ncontent-length: 2\r\n\r\n", false),
        ("HTTP/1.0 200 OK\r\ncontent-length: 1\r\n\r\n#", false),
        ("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 1\r\n\r\n#", false),
        ("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n#HTTP/1.1 204 No Content\r\n\r\n", false),
    ] {
        let (rig, client, mut instance) = exchange(&GET.repeat(2), response).await;
        assert_eq!(instance.read_u8().await.is_ok(), is_reused, "{response}");
        drop((client, instance));
        rig.stop().await;
    }
}

#[tokio::test]
async fn closing_instance_completes_only_a_response_without_framing() {
    for (rest, is_complete) in [("\r\n#", true), ("transfer-encoding: chunked\r\n\r\n1\r\n#\r\n", false)] {
        let (rig, mut client, instance) = exchange(GET, &format!("HTTP/1.1 200 OK\r\n{rest}")).await;
        read_through(&mut client, "1\r\n#\r\n").await;
        drop(instance);
        assert_eq!(client.read_u8().await.ok(), is_complete.then_some(b'0'));
        drop(client);
        rig.stop().await;
    }
}

#[tokio::test]
async fn bytes_that_arrive_with_an_upgrade_response_reach_the_client() {
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let request = format!("GET / HTTP/1.1\r\nhost: web\r\n{upgrade}");
    let (rig, mut client, _) =
        exchange(&request, &format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}hi")).await;
    assert!(read_through(&mut client, "\r\n\r\nhi").await.starts_with("HTTP/1.1 101"));
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn chunked_get_body_is_forwarded_with_its_length_or_rejected() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let get = async |path: &str, chunks: &str| {
        let head =
            format!("GET {path} HTTP/1.1\r\nhost: web\r\nconnection: close\r\ntransfer-encoding: chunked");
        rig.send_raw_request(&format!("{head}\r\n\r\n{chunks}0\r\n\r\n")).await
    };
    assert_eq!(get("/echo", "2\r\nqu\r\n3\r\nery\r\n").await, (200, "query".to_owned()));
    assert!(get("/headers", "1\r\nq\r\n").await.1.contains("content-length: 1\n"));
    assert_eq!(get("/echo", "").await, (200, String::new()));
    assert_eq!(get("/echo", &format!("10001\r\n{}\r\n", "x".repeat(0x10001))).await.0, 411);
    rig.stop().await;
}

#[tokio::test]
async fn response_may_have_many_headers_and_an_unreadable_one_is_reported_as_such() {
    let cookies = |count| {
        format!("HTTP/1.1 200 OK\r\n{}content-length: 2\r\n\r\nok", "set-cookie: a=\r\n".repeat(count))
    };
    let tls_alert = "\x15\x03\x01\x00\x02\x02\x16".to_owned();
    let invalid = "response is invalid";
    for (response, expected) in
        [(cookies(110), "\r\n\r\nok"), (cookies(1_000), invalid), (tls_alert, invalid)]
    {
        let (rig, mut client, _instance) = exchange("POST / HTTP/1.0\r\n\r\n", &response).await;
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert!(received.contains(expected), "{received}");
        rig.stop().await;
    }
}

#[tokio::test]
async fn http2_responses_without_a_body_are_well_formed() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (web, mut rig) =
        (TestEndpoint::at(1, listener.local_addr().unwrap()), TestBalancer::bare(routes::none()).await);
    rig.route(&[("web", &web, vec![routes::route("", "/app", rig.port)])]).await;
    let mut sender = h2::http2(rig.port).await;
    let deleted = sender.send_request(h2::request("/app"));
    let (mut instance, _) = listener.accept().await.unwrap();
    read_through(&mut instance, "\r\n\r\n").await;
    instance.write_all(b"HTTP/1.1 204 No Content\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
    assert!(!deleted.await.unwrap().headers().contains_key("content-length"));
    let mut head = h2::request("/other");
    *head.method_mut() = Method::HEAD;
    let response = sender.send_request(head).await.unwrap();
    assert_eq!(response.status(), 404);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "");
    rig.stop().await;
}
