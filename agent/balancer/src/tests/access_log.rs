//! Tests of the access log with real requests, connections and datagrams.

use std::{net::Ipv4Addr, sync::mpsc::Receiver, time::Duration};

use serde_json::{Value, json};
use skein_common::service::{BalancePolicy, BalancingAlgorithm};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UdpSocket,
    time,
};
use tokio_util::task::TaskTracker;

use super::{TestBalancer, TestEndpoint, http, udp};
use crate::{AccessLog, AccessLogTarget};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the next line. It is written when the response has been sent completely.
async fn line(lines: &Receiver<Vec<u8>>) -> Value {
    let next = async {
        loop {
            if let Ok(line) = lines.try_recv() {
                return serde_json::from_slice::<Value>(&line).unwrap();
            }
            tokio::task::yield_now().await;
        }
    };
    time::timeout(TEST_TIMEOUT, next).await.unwrap()
}

fn logged(policy: BalancePolicy) -> BalancePolicy {
    BalancePolicy {
        access_log: true,
        algorithm: BalancingAlgorithm::RoundRobin,
        slow_start: Duration::ZERO,
        ..policy
    }
}

fn assert_has(line: &Value, expected: &Value) {
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&line[field], value, "{field} of {line}");
    }
}

#[tokio::test]
async fn each_request_is_logged_with_its_outcome() {
    let (log, lines, _) = AccessLog::memory(64);
    let (one, two) = (TestEndpoint::start(1).await, TestEndpoint::start(2).await);
    let mut rig = TestBalancer::logged(logged(http()), &[&one], log).await;
    let request = "POST /echo?a=b HTTP/1.1\r\nhost: web:80\r\nuser-agent: curl/8\r\nx-request-id: r1\r\ncontent-length: 5\r\n\
                   traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\nconnection: close\r\n\r\nhello";
    assert_eq!(rig.send_raw_request(request).await.0, 200);
    let said = line(&lines).await;
    assert_has(
        &said,
        &json!({
            "service": "web", "protocol": "HTTP/1.1", "tls": false, "method": "POST", "host": "web:80",
            "path": "/echo?a=b", "status": 200, "received": 5, "sent": 5, "retries": 0, "user_agent": "curl/8",
            "request_id": "r1", "trace": "0af7651916cd43dd8448eb211c80319c",
            "upstream": one.address.to_string(), "instance": one.instance.to_string(),
        }),
    );
    assert!(
        said["time"].as_str().unwrap().ends_with('Z')
            && said["client"].as_str().unwrap().starts_with("127.0.0.1:")
    );
    assert!(said["duration_ms"].as_f64().unwrap() >= 0.0 && said.get("error").is_none());

    // The request is sent to another instance: there is still one line.
    rig.serve(&[&one, &two]).await;
    for _ in 0..2 {
        assert_eq!(rig.get("/break-on-1").await.0, 200);
    }
    let retries: u64 =
        line(&lines).await["retries"].as_u64().unwrap() + line(&lines).await["retries"].as_u64().unwrap();
    assert_eq!(retries, 1);

    rig.serve(&[]).await;
    rig.policy.timeouts.connect = Duration::from_millis(20);
    rig.serve(&[]).await;
    assert_eq!(rig.get("/who").await.0, 503);
    assert_has(
        &line(&lines).await,
        &json!({ "status": 503, "error": "no instance is ready", "path": "/who" }),
    );

    // The policy applies immediately, without a restart.
    rig.policy.access_log = false;
    rig.serve(&[&one]).await;
    assert_eq!(rig.get("/who").await.0, 200);
    rig.policy.access_log = true;
    rig.serve(&[&one]).await;
    assert_eq!(rig.get("/headers").await.0, 200);
    assert_has(&line(&lines).await, &json!({ "path": "/headers" }));
    rig.stop().await;
}

#[tokio::test]
async fn upgraded_connection_is_logged_when_it_closes() {
    let (log, lines, _) = AccessLog::memory(64);
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::logged(logged(http()), &[&one], log).await;
    let mut stream = rig.connect().await;
    let request = b"GET /upgrade HTTP/1.1\r\nhost: web\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(b"ping").await.unwrap();
    let mut echo = [0; 4];
    stream.read_exact(&mut echo).await.unwrap();
    assert!(lines.try_recv().is_err(), "it is not over");
    drop(stream);
    assert_has(&line(&lines).await, &json!({ "status": 101, "received": 4, "sent": 4 }));
    let counts = &rig.handle.meter().read()[0].instances[0].counts;
    assert_eq!((counts.bytes_in, counts.bytes_out), (4, 4));
    rig.stop().await;
}

#[tokio::test]
async fn each_tcp_connection_and_udp_session_is_logged() {
    let (log, lines, _) = AccessLog::memory(64);
    let one = TestEndpoint::start(1).await;
    let mut rig = TestBalancer::logged(logged(BalancePolicy::default()), &[&one], log).await;
    assert_eq!(rig.get("/who").await.0, 200);
    let said = line(&lines).await;
    assert_has(&said, &json!({ "protocol": "tcp", "upstream": one.address.to_string(), "retries": 0 }));
    assert!(
        said["received"].as_u64() > Some(0)
            && said["sent"].as_u64() > Some(0)
            && said.get("status").is_none()
    );

    let (echo, _serving) = udp::echo(2).await;
    rig.policy.timeouts.idle = Duration::from_millis(200);
    udp::serve(&mut rig, &[&echo]).await;
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.connect((Ipv4Addr::LOCALHOST, rig.port)).await.unwrap();
    assert_eq!(udp::ask(&client, "hello").await, "2:hello");
    let said = line(&lines).await;
    assert_has(
        &said,
        &json!({ "protocol": "udp", "sent": 7, "received": 5, "client": client.local_addr().unwrap().to_string() }),
    );
    rig.stop().await;
}

#[tokio::test]
async fn client_behind_a_trusted_proxy_is_logged() {
    let one = TestEndpoint::start(1).await;
    let request = "GET / HTTP/1.0\r\nx-forwarded-for: 10.0.0.1, 203.0.113.9\r\n\r\n";
    for (trusted, expected) in [("127.0.0.1", json!("203.0.113.9")), ("192.0.2.1", Value::Null)] {
        let (log, lines, _) = AccessLog::memory(64);
        let policy = BalancePolicy { forwarded_from: vec![trusted.parse().unwrap()], ..logged(http()) };
        let rig = TestBalancer::logged(policy, &[&one], log).await;
        assert_eq!(rig.send_raw_request(request).await.0, 200);
        assert_has(&line(&lines).await, &json!({ "forwarded_for": expected }));
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_download_that_a_shutdown_interrupts_is_logged() {
    let (file, tasks) = (tempfile::NamedTempFile::new().unwrap(), TaskTracker::new());
    let log = AccessLog::open(AccessLogTarget::File(file.path().into()), &tasks).unwrap();
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::logged(logged(http()), &[&one], log).await;
    let mut stream = rig.connect().await;
    stream.write_all(b"GET /large HTTP/1.1\r\nhost: web\r\n\r\n").await.unwrap();
    stream.read_u8().await.unwrap();
    rig.stop().await;
    tasks.close();
    tasks.wait().await;
    assert_has(&serde_json::from_reader(file).unwrap(), &json!({ "path": "/large", "status": 200 }));
}
