//! Tests of many idle connections, and of clients that disconnect uncleanly in various ways.

use std::{net::Ipv4Addr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{
    TestBalancer, TestEndpoint,
    endpoint::{KeepAliveClient, answered},
    http,
};

/// Each takes a file descriptor here and one in the balancer.
const MANY: usize = 1_500;

/// The memory of this process.
fn memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1_024
}

#[tokio::test]
async fn idle_connections_use_little_memory() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    // Warm up, so that one-time allocations are not measured.
    let mut warm = Vec::new();
    for _ in 0..100 {
        let mut kept = KeepAliveClient::connect(rig.port).await;
        assert_eq!(kept.get("web", "/who").await.0, 200);
        warm.push(kept);
    }
    let before = memory();
    let mut open = Vec::new();
    for _ in 0..MANY {
        let mut kept = KeepAliveClient::connect(rig.port).await;
        assert_eq!(kept.get("web", "/who").await.0, 200);
        open.push(kept);
    }
    // The memory of the test's own connections is included.
    let each = memory().saturating_sub(before) / MANY as u64;
    println!("{each} bytes an idle connection");
    assert!(each <= 20_000, "{each} bytes an idle connection");
    rig.stop().await;
}

#[tokio::test]
async fn fragmented_head_is_parsed_after_an_idle_period() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let mut stream = rig.connect().await;
    for _ in 0..5 {
        assert_eq!(answered(&mut stream, "web", "/who").await.unwrap(), (200, "1".to_owned()));
        // Longer than the time after which an idle connection loses its buffers; the next request works.
        tokio::time::sleep(Duration::from_millis(40)).await; // polls: the time is what is tested
        stream.write_all(b"GET /who HTTP/1.1\r\nho").await.unwrap();
        tokio::time::sleep(Duration::from_millis(40)).await; // polls: the time is what is tested
        stream.write_all(b"st: web\r\n\r\n").await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n1") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 200"));
    }
    rig.stop().await;
}

#[tokio::test]
async fn slow_reader_receives_the_whole_response() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let mut stream = rig.connect().await;
    let body = "x".repeat(8 << 20);
    let head = format!(
        "POST /echo HTTP/1.1\r\nhost: web\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    let (mut reader, mut writer) = stream.split();
    let sending = async {
        writer.write_all(head.as_bytes()).await.unwrap();
        writer.write_all(body.as_bytes()).await.unwrap();
    };
    let reading = async {
        let mut all = Vec::new();
        let mut piece = vec![0; 256 << 10];
        loop {
            // The client sometimes stops reading for much longer than that time.
            tokio::time::sleep(Duration::from_millis(15)).await; // polls: the time is what is tested
            match reader.read(&mut piece).await.unwrap() {
                0 => return all,
                count => all.extend_from_slice(&piece[..count]),
            }
        }
    };
    let ((), all) = tokio::join!(sending, reading);
    assert!(all.len() > body.len() && all.ends_with(b"xxx"), "{} bytes", all.len());
    rig.stop().await;
}

#[tokio::test]
async fn connection_reset_flood_leaks_nothing() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    for round in 0..600 {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, rig.port)).await.unwrap();
        match round % 3 {
            0 => {}
            1 => stream.write_all(b"GET /who HTTP/1.1\r\nho").await.unwrap(),
            _ => stream.write_all(b"GET /hang HTTP/1.1\r\nhost: web\r\n\r\n").await.unwrap(),
        }
        // Close with RST instead of FIN.
        socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
        drop(stream);
    }
    assert_eq!(rig.get("/who").await.0, 200);
    let gone = async {
        loop {
            let measured = rig.handle.meter().read();
            let in_flight: u32 = measured[0].instances.iter().map(|instance| instance.in_flight).sum();
            if (measured[0].front.connected, in_flight) == (0, 0) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), gone).await.expect("connections and leases end");
    rig.stop().await;
}
