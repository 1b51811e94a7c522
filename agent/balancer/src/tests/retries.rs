//! Tests of retries: a request without a response is retried only if that is safe, and a limited number of times.

use std::{net::Ipv4Addr, time::Duration};

use skein_common::service::{BalancePolicy, BalancingAlgorithm, UpstreamProtocol};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{TestBalancer, TestEndpoint, http};

const SOON: Duration = Duration::from_secs(20);

fn in_turn(upstream: UpstreamProtocol) -> BalancePolicy {
    BalancePolicy { algorithm: BalancingAlgorithm::RoundRobin, upstream, ..http() }
}

#[tokio::test]
async fn retries_are_bounded_when_an_instance_resets_requests() {
    let [breaking, good] = [TestEndpoint::start_h2(1).await, TestEndpoint::start_h2(2).await];
    let mut rig = TestBalancer::start(in_turn(UpstreamProtocol::H2c), &[&breaking]).await;
    // From now on there are shared connections.
    for _ in 0..8 {
        assert_eq!(rig.get("/who").await.0, 200);
    }
    let before = breaking.served();
    let answer = timeout(SOON, rig.get("/break-on-1")).await.expect("it is given up");
    assert_eq!((answer.0, breaking.served() - before), (502, 1), "a reset is an answer of a kind");
    rig.serve(&[&breaking, &good]).await;
    for _ in 0..4 {
        assert_eq!(rig.get("/break-on-1").await, (200, "2".to_owned()), "tried elsewhere");
    }
    rig.stop().await;
}

#[tokio::test]
async fn failing_request_does_not_exhaust_the_connection_pool() {
    let breaking = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(in_turn(UpstreamProtocol::Http1), &[&breaking]).await;
    // Many concurrent requests, so that many idle connections remain.
    let mut open = Vec::new();
    for _ in 0..24 {
        let mut stream = rig.connect().await;
        let begun = b"POST /echo HTTP/1.1\r\nhost: web\r\ncontent-length: 2\r\nconnection: close\r\n\r\na";
        stream.write_all(begun).await.unwrap();
        open.push(stream);
    }
    while breaking.served() < 24 {
        tokio::task::yield_now().await;
    }
    for mut stream in open {
        stream.write_all(b"b").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("ab"), "{answer}");
    }
    assert_eq!(rig.get("/break-on-1").await.0, 502);
    assert!(breaking.served() <= 24 + 2, "{} requests", breaking.served());
    rig.stop().await;
}

const POST: &str = "POST /echo HTTP/1.1\r\nhost: web\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello";
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
/// GOAWAY with the last processed request: none.
const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";
/// RST_STREAM for the first request with REFUSED_STREAM.
const REFUSED: &[u8] = b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\x07";

/// Reads a frame: type, flags, stream and content.
async fn frame(stream: &mut TcpStream) -> (u8, u8, u8, Vec<u8>) {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    let mut rest = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
    stream.read_exact(&mut rest).await.unwrap();
    (head[3], head[4], head[8], rest)
}

/// Speaks just enough HTTP/2 to reject its first request and echo the body of the next one.
async fn reject_first_request(listener: TcpListener, no: &[u8]) {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    let (mut refused, mut old) = (None, Vec::new());
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut [0; 24]).await.unwrap();
        stream.write_all(SETTINGS).await.unwrap();
        let mut said = Vec::new();
        loop {
            let (kind, flags, id, data) = frame(&mut stream).await;
            if kind == HEADERS && refused.is_none() {
                stream.write_all(no).await.unwrap();
                refused = Some(id);
                if no == GOAWAY {
                    break;
                }
            } else if kind == DATA && (no == GOAWAY || refused != Some(id)) {
                said.extend(data);
                if flags & 1 == 1 {
                    // ":status: 200", then the body.
                    stream.write_all(&[0, 0, 1, HEADERS, 4, 0, 0, 0, id, 0x88]).await.unwrap();
                    let length = u8::try_from(said.len()).unwrap();
                    stream.write_all(&[0, 0, length, DATA, 1, 0, 0, 0, id]).await.unwrap();
                    stream.write_all(&said).await.unwrap();
                }
            }
        }
        old.push(stream);
    }
}

#[tokio::test]
async fn unprocessed_request_is_retried_with_its_body() {
    for no in [GOAWAY, REFUSED] {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let at = TestEndpoint::at(1, listener.local_addr().unwrap());
        let serving = tokio::spawn(reject_first_request(listener, no));
        let rig = TestBalancer::start(in_turn(UpstreamProtocol::H2c), &[&at]).await;
        let answer = timeout(SOON, rig.send_raw_request(POST)).await.unwrap();
        assert_eq!((answer.0, answer.1.contains("hello")), (200, true), "{answer:?}");
        serving.abort();
        rig.stop().await;
    }
}
