//! Tests of long plaintext responses, which bypass the balancer's buffers.

use std::net::Ipv4Addr;

use futures_util::future::join_all;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpSocket},
};

use super::{TestBalancer, TestEndpoint, endpoint::answered, http};

/// Larger than a socket's send buffer. No part occurs twice, or in the body for another path.
fn body(path: &str) -> String {
    (0..6_000).map(|line| format!("{path} {line} {}\n", ".".repeat(1_000))).collect()
}

/// Responds to `/short` and `/long` with a wrong `Content-Length`.
async fn instance() -> TestEndpoint {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let endpoint = TestEndpoint::at(1, listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            tokio::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    let ["GET", path, _] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
                    let body = body(path);
                    let length = body.len() + usize::from(path == "/short") * 50_000;
                    let surplus = if path == "/long" { "HTTP/1.1 204 Forged\r\n\r\n" } else { "" };
                    let response =
                        format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}{surplus}");
                    if lines.get_mut().write_all(response.as_bytes()).await.is_err() || path == "/short" {
                        return;
                    }
                }
            });
        }
    });
    endpoint
}

#[tokio::test]
async fn concurrent_slow_clients_each_receive_their_own_bytes() {
    let rig = TestBalancer::start(http(), &[&instance().await]).await;
    let download = async |client| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        let mut stream = socket.connect((Ipv4Addr::LOCALHOST, rig.port).into()).await.unwrap();
        for path in [format!("/{client}/first"), format!("/{client}/second")] {
            assert!(answered(&mut stream, "web", &path).await.unwrap() == (200, body(&path)), "{path}");
        }
    };
    join_all((0..6).map(download)).await;
    rig.stop().await;
}

#[tokio::test]
async fn surplus_bytes_are_dropped_and_missing_ones_close_the_connection() {
    let rig = TestBalancer::start(http(), &[&instance().await]).await;
    let mut stream = rig.connect().await;
    for path in ["/long", "/next"] {
        assert!(answered(&mut stream, "web", path).await.unwrap() == (200, body(path)), "{path}");
    }
    assert!(answered(&mut stream, "web", "/short").await.is_err());
    rig.stop().await;
}
