//! Tests of an agent that starts without masters and serves the saved endpoints.

use std::net::Ipv4Addr;

use bytes::Bytes;
use skein_common::{ConfigId, ServiceId, endpoint::RefusedEndpoints};
use tokio::net::TcpStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{TestBalancer, TestEndpoint, get_from, http};
use crate::{Balancer, ProxyConfig, SavedEndpoints};

#[tokio::test]
async fn saved_endpoints_are_served_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let memory = SavedEndpoints::new(folder.path());
    assert!(memory.load().is_none());
    let one = TestEndpoint::start(1).await;
    let rig =
        TestBalancer::begin(http(), &[&one], |balancer| balancer.with_saved_endpoints(memory.clone(), None))
            .await;
    let port = rig.port;
    rig.stop().await;
    // Its threads exit shortly afterwards, and accept connections until then.
    while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_ok() {
        tokio::task::yield_now().await;
    }
    memory.save_certificate(ConfigId::from_random(1), Bytes::from_static(b"pem")).await;
    assert_eq!(memory.certificate(ConfigId::from_random(1)).await.as_deref(), Some(&b"pem"[..]));

    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    let config = ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads: 1 };
    let (balancer, handle) = Balancer::new(config, stop.clone());
    tasks.spawn(balancer.with_saved_endpoints(memory.clone(), memory.load()).run());
    while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_err() {
        tokio::task::yield_now().await;
    }
    assert_eq!(get_from(port, "/who").await, (200, "1".to_owned()));
    // The first message of a master replaces them: it has no service.
    let mut nothing = memory.load().unwrap();
    nothing.services.clear();
    nothing.generation = 1;
    handle.begin_session().await;
    handle.apply_fully(nothing).await.unwrap();
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    assert!(memory.load().unwrap().services.is_empty());
    assert_eq!(memory.certificate(ConfigId::from_random(1)).await, None, "no route names it");
    std::fs::write(folder.path().join("endpoints"), b"nonsense").unwrap();
    assert!(memory.load().is_none());
}

#[tokio::test]
async fn invalid_update_keeps_the_previous_endpoints() {
    let one = TestEndpoint::start(1).await;
    let mut rig = TestBalancer::start(http(), &[&one]).await;
    let mut update = rig.update(&[]);
    update.services.clear();
    update.refused = vec![RefusedEndpoints {
        service: ServiceId::from_random(1),
        name: "web".to_owned(),
        reason: "policy: 99 is unknown".to_owned(),
    }];
    rig.handle.apply_fully(update).await.unwrap();
    assert_eq!(rig.get("/who").await, (200, "1".to_owned()));
    rig.stop().await;
}
