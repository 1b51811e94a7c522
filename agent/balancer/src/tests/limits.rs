//! Tests of client limits: size, minimum rate, duration, and which headers a client may set.

use std::time::{Duration, Instant};

use skein_common::service::{BalancePolicy, Route};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    TestBalancer, TestEndpoint,
    endpoint::KeepAliveClient,
    get_from, http,
    routes::{none, route},
};

#[tokio::test]
async fn oversized_request_is_rejected() {
    let one = TestEndpoint::start(1).await;
    let mut policy = http();
    policy.limits.body_bytes = Some(5);
    let rig = TestBalancer::start(policy, &[&one]).await;
    let post = |head: &str, body: &str| {
        format!("POST /echo HTTP/1.1\r\nhost: web\r\n{head}\r\nconnection: close\r\n\r\n{body}")
    };
    assert_eq!(rig.send_raw_request(&post("content-length: 5", "hello")).await, (200, "hello".to_owned()));
    let (status, said) = rig.send_raw_request(&post("content-length: 6", "hello!")).await;
    assert_eq!(status, 413);
    assert_eq!(said, "skein: web: the request body exceeds this service's limit of 5 bytes\n");
    assert_eq!(one.served(), 1, "nobody was asked");
    // Without `Content-Length`.
    let pieces = "3\r\nabc\r\n3\r\ndef\r\n0\r\n\r\n";
    let read = post("transfer-encoding: chunked", pieces).replace("/echo", "/read");
    assert_eq!(rig.send_raw_request(&read).await.0, 413);
    let instances = &rig.handle.meter().read()[0].instances;
    assert_eq!(instances[0].counts.endings.broken, 0, "its instance is not blamed");
    rig.stop().await;
}

#[tokio::test]
async fn too_slow_upload_is_aborted() {
    let one = TestEndpoint::start(1).await;
    let mut policy = http();
    policy.timeouts.request = Duration::from_millis(200);
    let rig = TestBalancer::start(policy, &[&one]).await;
    let mut stream = rig.connect().await;
    stream.write_all(b"POST /read HTTP/1.1\r\nhost: web\r\ncontent-length: 1000\r\n\r\n").await.unwrap();
    let (mut reader, mut writer) = stream.split();
    let trickling = async {
        while writer.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await; // polls: the time is what is tested
        }
        std::future::pending::<()>().await;
    };
    let mut answer = Vec::new();
    tokio::select! {
        _ = reader.read_to_end(&mut answer) => {}
        () = trickling => {}
    }
    assert!(answer.starts_with(b"HTTP/1.1 408"), "{}", String::from_utf8_lossy(&answer));
    rig.stop().await;
}

#[tokio::test]
async fn stalled_client_gets_408_and_stalled_instance_causes_504() {
    let one = TestEndpoint::start(1).await;
    let mut policy = http();
    policy.timeouts.request = Duration::from_millis(200);
    let rig = TestBalancer::start(policy, &[&one]).await;
    // The client sends nothing more, and the instance reads nothing more.
    let all = "x".repeat(32 << 20);
    for (path, body, status) in [("/read", "x", 408), ("/hang", all.as_str(), 504)] {
        let mut stream = rig.connect().await;
        let head = format!("POST {path} HTTP/1.1\r\nhost: web\r\ncontent-length: {}\r\n\r\n", 32 << 20);
        let (mut reader, mut writer) = stream.split();
        let sending = async {
            writer.write_all(head.as_bytes()).await?;
            writer.write_all(body.as_bytes()).await
        };
        let mut answer = [0; 12];
        let (_, read) = tokio::join!(sending, reader.read_exact(&mut answer));
        read.unwrap();
        assert_eq!(answer, *format!("HTTP/1.1 {status}").as_bytes(), "{path}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn connection_limit_of_a_service_is_enforced() {
    let one = TestEndpoint::start(1).await;
    let mut policy = http();
    policy.limits.connections = 3;
    let rig = TestBalancer::start(policy, &[&one]).await;
    let mut kept = Vec::new();
    for _ in 0..3 {
        let mut each = KeepAliveClient::connect(rig.port).await;
        assert_eq!(each.get("web", "/who").await.0, 200);
        kept.push(each);
    }
    assert!(KeepAliveClient::connect(rig.port).await.is_closed().await);
    let front = rig.handle.meter().read()[0].front;
    assert_eq!((front.connected, front.connections, front.refused), (3, 3, 1));
    drop(kept);
    while rig.get("/who").await.0 != 200 {
        tokio::task::yield_now().await;
    }
    rig.stop().await;
}

#[tokio::test]
async fn route_timeout_overrides_the_service_timeout() {
    let one = TestEndpoint::start(1).await;
    let mut rig = TestBalancer::bare(none()).await;
    let quick = Route { request_timeout: Some(Duration::from_millis(50)), ..route("", "/", rig.port) };
    rig.route(&[("shop", &one, vec![quick])]).await;
    let answer = tokio::time::timeout(Duration::from_secs(20), get_from(rig.port, "/hang")).await.unwrap();
    assert_eq!(answer.0, 504);
    rig.stop().await;
}

#[tokio::test]
async fn keep_alive_timeout_follows_the_service_policy() {
    let one = TestEndpoint::start(1).await;
    // Longer than a head may take (2 s here), and shorter than a request may.
    for idle in [Duration::from_millis(100), Duration::from_millis(2_600)] {
        let mut policy = http();
        policy.timeouts.idle = idle;
        let rig = TestBalancer::start(policy, &[&one]).await;
        let mut kept = KeepAliveClient::connect(rig.port).await;
        let began = Instant::now();
        assert_eq!(kept.get("web", "/who").await.0, 200);
        assert!(kept.is_closed().await);
        assert!(
            began.elapsed() >= idle && began.elapsed() < Duration::from_secs(20),
            "{:?}",
            began.elapsed()
        );
        rig.stop().await;
    }
}

#[tokio::test]
async fn forwarding_headers_are_accepted_only_from_trusted_proxies() {
    let one = TestEndpoint::start(1).await;
    let request = "GET /headers HTTP/1.1\r\nhost: web\r\nx-forwarded-proto: https\r\n\
                   x-forwarded-host: bank.example\r\nforwarded: proto=https;host=bank.example\r\n\
                   connection: close\r\n\r\n";
    for (from, proto, host) in [("192.0.2.0/24", "http", "web"), ("127.0.0.0/8", "https", "bank.example")] {
        let policy = BalancePolicy { forwarded_from: vec![from.parse().unwrap()], ..http() };
        let rig = TestBalancer::start(policy, &[&one]).await;
        let (_, headers) = rig.send_raw_request(request).await;
        for expected in [format!("x-forwarded-proto: {proto}\n"), format!("x-forwarded-host: {host}\n")] {
            assert!(headers.contains(&expected), "{expected:?} is missing in\n{headers}");
        }
        assert_eq!(headers.matches("x-forwarded-proto").count(), 1, "{headers}");
        assert_eq!(headers.contains("\nforwarded: proto=https;host=bank"), proto == "https", "{headers}");
        rig.stop().await;
    }
}

#[tokio::test]
async fn http_1_0_request_may_omit_the_host() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let (status, headers) = rig.send_raw_request("GET /headers HTTP/1.0\r\n\r\n").await;
    assert_eq!(status, 200);
    assert!(headers.contains("host: web\n"), "{headers}");
    rig.stop().await;
}
