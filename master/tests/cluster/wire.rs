//! Wire-level tests of requests from clients other than tonic.

use std::net::SocketAddr;

use h2::client;
use prost::Message as _;
use skein_proto::v1::{self, instance_service_client::InstanceServiceClient};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tonic::{
    Code,
    codec::CompressionEncoding,
    codegen::http::{HeaderMap, Request},
};

use super::harness::{MasterTestCluster, reason, within_timeout};

/// Frame types (RFC 9113, 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// A header in uncompressed HPACK, after the index or the text of its name.
fn header(name: &[u8], value: &str) -> Vec<u8> {
    [name, &[u8::try_from(value.len()).unwrap()], value.as_bytes()].concat()
}

/// Calls GetStatus with this `:authority`, which h2's client would refuse to send. `None` means that the stream was
/// reset.
async fn status_of(address: SocketAddr, authority: &str) -> Option<v1::GetStatusResponse> {
    let headers = [
        vec![0x83, 0x86], // POST, http
        header(&[0x04], "/skein.v1.ClusterService/GetStatus"),
        header(&[0x01], authority),
        header(&[0x0f, 0x10], "application/grpc"),
        header(b"\x00\x02te", "trailers"),
    ];
    let call = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &headers.concat()),
        frame(DATA, END_STREAM, 1, &[0; 5]), // an empty message
    ];
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(&call.concat()).await.unwrap();
    let mut answer = Vec::new();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]).try_into().unwrap()];
        connection.read_exact(&mut payload).await.unwrap();
        match (head[3], head[4] & END_STREAM) {
            (DATA, _) => answer.extend(payload),
            (HEADERS, END_STREAM) => return Some(v1::GetStatusResponse::decode(&answer[5..]).unwrap()),
            (RST_STREAM, _) => return None,
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authority_header_may_list_several_masters() {
    let cluster = MasterTestCluster::start(1).await;
    let ask = |authority| within_timeout("an answer", status_of(cluster.address(0), authority));
    for authority in [
        "127.0.0.1:7070",
        "10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070",
        "10.0.0.1:7070%2C10.0.0.2:7070",
        "%5B::1%5D:7070%2C%5B::2%5D:7070",
    ] {
        let answer = ask(authority).await.unwrap_or_else(|| panic!("{authority} was refused"));
        assert_eq!(answer.name, "m1");
    }
    for malformed in ["a b", "a/b,c", "a%2,b", "a%zz"] {
        assert!(ask(malformed).await.is_none(), "{malformed}");
    }
    cluster.stop().await;
}

/// The response headers of `ListServices`, for a client that relies on the server to enforce its deadline.
async fn list_services(address: SocketAddr, timeout: &str) -> HeaderMap {
    let connection = TcpStream::connect(address).await.unwrap();
    let (client, connection) = client::handshake(connection).await.unwrap();
    let driver = tokio::spawn(connection);
    let request = Request::post(format!("http://{address}/skein.v1.ServiceService/ListServices"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", timeout);
    let mut client = client.ready().await.unwrap();
    let (answer, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
    body.send_data(vec![0; 5].into(), true).unwrap();
    let headers = answer.await.unwrap().headers().clone();
    driver.abort();
    headers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_deadline_returns_deadline_exceeded() {
    let mut cluster = MasterTestCluster::start(3).await;
    let last = cluster.follower().await;
    for other in (0..3).filter(|other| *other != last) {
        cluster.halt(other).await;
    }
    // Without a quorum a read waits longer than these timeouts.
    for timeout in ["1m", "20m", "50000u"] {
        let answer = within_timeout("an answer", list_services(cluster.address(last), timeout)).await;
        assert_eq!(answer["grpc-status"], (Code::DeadlineExceeded as i32).to_string(), "{timeout}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_size_limit_applies_with_and_without_compression() {
    let cluster = MasterTestCluster::start(1).await;
    let plain = InstanceServiceClient::new(cluster.channel(0));
    let compressed = plain.clone().send_compressed(CompressionEncoding::Gzip);
    let of = |bytes| v1::ListInstancesRequest { service: "x".repeat(bytes), ..Default::default() };
    for mut client in [plain, compressed] {
        let status = client.list_instances(of(1 << 20)).await.unwrap_err();
        assert_eq!(reason(&status), (Code::NotFound, "NOT_FOUND".to_owned()));
        let status = client.list_instances(of(3 << 20)).await.unwrap_err();
        assert_eq!(reason(&status), (Code::ResourceExhausted, "TOO_LARGE".to_owned()));
        assert!(status.message().contains("2097152 bytes"), "{}", status.message());
    }
    cluster.stop().await;
}
