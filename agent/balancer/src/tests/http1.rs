//! Tests of HTTP/1.1 connections: the handover to hyper, and when a connection to an instance is reused.

use std::net::Ipv4Addr;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{TestBalancer, TestEndpoint, http};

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
