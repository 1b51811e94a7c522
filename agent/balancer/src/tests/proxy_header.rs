//! Tests of the PROXY protocol on real connections.

use skein_agent_core::proxy_protocol;
use skein_common::service::{BalanceMode, BalancePolicy};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::{TestBalancer, TestEndpoint, http};

const FROM: &str = "203.0.113.7:4711";
const TO: &str = "192.0.2.1:80";

fn introduced(request: &[u8]) -> Vec<u8> {
    [&proxy_protocol::header(FROM.parse().unwrap(), TO.parse().unwrap())[..], request].concat()
}

#[tokio::test]
async fn instance_receives_the_client_address_in_a_proxy_header() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = TestEndpoint::at(1, listener.local_addr().unwrap());
    let policy = BalancePolicy {
        mode: BalanceMode::Tcp,
        send_proxy: true,
        proxy_from: vec!["127.0.0.0/8".parse().unwrap()],
        ..BalancePolicy::default()
    };
    let rig = TestBalancer::start(policy, &[&at]).await;
    let mut client = rig.connect().await;
    client.write_all(&introduced(b"hello")).await.unwrap();
    let (mut instance, _) = listener.accept().await.unwrap();
    let mut fixed = [0; proxy_protocol::FIXED];
    instance.read_exact(&mut fixed).await.unwrap();
    let mut rest = vec![0; proxy_protocol::rest(&fixed).unwrap()];
    instance.read_exact(&mut rest).await.unwrap();
    let source = proxy_protocol::source(&fixed, &rest).unwrap();
    assert_eq!(source, Some(FROM.parse().unwrap()), "through two balancers");
    let mut hello = [0; 5];
    instance.read_exact(&mut hello).await.unwrap();
    assert_eq!(&hello, b"hello");
    rig.stop().await;
}

#[tokio::test]
async fn trusted_proxy_must_send_a_proxy_header_which_is_honored() {
    let one = TestEndpoint::start(1).await;
    let mut policy = http();
    policy.proxy_from = vec!["127.0.0.1".parse().unwrap()];
    let mut rig = TestBalancer::start(policy, &[&one]).await;
    let request = b"GET /headers HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";
    let asked = |bytes: Vec<u8>| {
        let connecting = rig.connect();
        async move {
            let mut stream = connecting.await;
            let _ = stream.write_all(&bytes).await;
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer).await;
            String::from_utf8_lossy(&answer).into_owned()
        }
    };
    let answer = asked(introduced(request)).await;
    assert!(answer.contains("x-forwarded-for: 203.0.113.7\n"), "{answer}");
    assert!(answer.contains("forwarded: for=203.0.113.7;proto=http\n"), "{answer}");
    assert_eq!(asked(request.to_vec()).await, "", "no introduction, no answer");
    assert_eq!(asked(introduced(b"")[..20].to_vec()).await.len(), 0);
    let answer = asked([&b"PROXY TCP4 203.0.113.8 192.0.2.1 4711 80\r\n"[..], request].concat()).await;
    assert!(answer.contains("x-forwarded-for: 203.0.113.8\n"), "{answer}");
    assert_eq!(asked([&b"PROXY "[..], &[b'x'; 200], request].concat()).await, "");
    assert_eq!(one.served(), 2);
    // Now no client is trusted: the header is invalid input.
    rig.policy.proxy_from = vec!["192.0.2.0/24".parse().unwrap()];
    rig.serve(&[&one]).await;
    assert_eq!(rig.get("/who").await, (200, "1".to_owned()));
    let mut stream = rig.connect().await;
    stream.write_all(&introduced(request)).await.unwrap();
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer).await;
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 400"), "{answer}");
    rig.stop().await;
}
