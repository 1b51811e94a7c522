//! Tests of request bodies: flow control, and uploads that are answered before they are read.

use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use skein_common::service::UpstreamProtocol;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time,
};

use super::{
    TestBalancer, TestEndpoint,
    http1::read_through,
    routes::{none, route},
};

/// Larger than all buffers and windows along the path together.
const LARGE: usize = 24 << 20;

/// Hosts whose uploads are not read, and their status.
const UNREAD: [(&str, u16); 5] =
    [("office", 403), ("moved", 308), ("unknown", 404), ("gone", 502), ("web", 200)];

async fn rejecting(web: &TestEndpoint) -> TestBalancer {
    let (mut rig, mut gone) = (TestBalancer::bare(none()).await, TestEndpoint::start(2).await);
    gone.kill().await;
    let mut routes = ["office", "moved", "web"].map(|host| route(host, "/", rig.port));
    routes[0].rules.allow_from = vec!["10.0.0.0/8".parse().unwrap()];
    routes[1].rules.redirect_to = Some("https://web".to_owned());
    rig.route(&[("web", web, routes.into()), ("gone", &gone, vec![route("gone", "/", rig.port)])]).await;
    rig
}

fn post(host: &str, length: usize, headers: &str) -> String {
    format!("POST / HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n{headers}\r\n")
}

#[tokio::test]
async fn client_that_reads_only_after_its_upload_receives_the_status() {
    let web = TestEndpoint::start(1).await;
    let mut rig = rejecting(&web).await;
    let upload = async |rig: &TestBalancer, host, status| {
        let mut stream = rig.connect().await;
        stream.write_all(post(host, LARGE, "connection: close\r\n").as_bytes()).await.unwrap();
        stream.write_all(&vec![b'x'; LARGE]).await.expect(host);
        assert!(read_through(&mut stream, "\r\n").await.starts_with(&format!("HTTP/1.1 {status}")), "{host}");
    };
    for (host, status) in UNREAD {
        upload(&rig, host, status).await;
    }
    rig.policy.limits.body_bytes = Some(5);
    rig.route(&[("web", &web, vec![route("web", "/", rig.port)])]).await;
    upload(&rig, "web", 413).await;
    rig.stop().await;
}

#[tokio::test]
async fn denied_http2_upload_is_not_reset() {
    let rig = rejecting(&TestEndpoint::start(1).await).await;
    let (mut sender, connection) = h2::client::handshake(rig.connect().await).await.unwrap();
    tokio::spawn(connection);
    let (response, mut upload) =
        sender.send_request(Request::post("http://office/").body(()).unwrap(), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    while let Some(data) = body.data().await {
        data.unwrap();
    }
    let mut left = LARGE;
    while left > 0 {
        upload.reserve_capacity(left);
        let count =
            std::future::poll_fn(|context| upload.poll_capacity(context)).await.unwrap().unwrap().min(left);
        left -= count;
        upload.send_data(Bytes::from(vec![0; count]), left == 0).unwrap();
    }
    rig.stop().await;
}

#[tokio::test]
async fn rest_of_an_unread_upload_is_never_parsed_as_a_request() {
    let web = TestEndpoint::start(1).await;
    let rig = rejecting(&web).await;
    let body = "GET /headers HTTP/1.1\r\nhost: web\r\n\r\n";
    for host in ["office", "web"] {
        let mut stream = rig.connect().await;
        stream.write_all(post(host, body.len(), "").as_bytes()).await.unwrap();
        read_through(&mut stream, "\r\n\r\n").await;
        time::sleep(Duration::from_millis(2_500)).await; // polls: the pause is what is tested
        let next = format!("{body}GET / HTTP/1.1\r\nhost: unknown\r\nconnection: close\r\n\r\n");
        stream.write_all(next.as_bytes()).await.unwrap();
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.unwrap();
        assert!(rest.contains("HTTP/1.1 404") && !rest.contains("HTTP/1.1 200"), "{host}: {rest}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn denied_client_is_not_asked_to_continue() {
    let rig = rejecting(&TestEndpoint::start(1).await).await;
    let mut stream = rig.connect().await;
    stream.write_all(post("office", 1, "expect: 100-continue\r\n").as_bytes()).await.unwrap();
    let head = read_through(&mut stream, "not allowed\n").await;
    assert!(head.starts_with("HTTP/1.1 403") && head.contains("connection: close"), "{head}");
    stream.write_all(b"x").await.unwrap();
    assert!(stream.read_u8().await.is_err());
    rig.stop().await;
}

#[tokio::test]
async fn http2_upload_may_send_megabytes_per_round_trip_unless_it_may_be_grpc() {
    let (web, mut rig) = (TestEndpoint::start(1).await, TestBalancer::bare(none()).await);
    for (upstream, window) in [(UpstreamProtocol::Http1, 4 << 20), (UpstreamProtocol::H2c, 256 << 10)] {
        rig.policy.upstream = upstream;
        rig.route(&[("web", &web, vec![route("web", "/", rig.port)])]).await;
        let mut stream = rig.connect().await;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.unwrap();
        let mut settings = vec![0; head[2].into()];
        stream.read_exact(&mut settings).await.unwrap();
        let initial_window_size = settings.chunks(6).find_map(|entry| entry.strip_prefix(&[0, 4]));
        assert_eq!(initial_window_size, Some(&u32::to_be_bytes(window)[..]), "{upstream:?}");
    }
    rig.stop().await;
}
