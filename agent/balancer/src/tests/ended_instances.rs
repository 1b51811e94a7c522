//! Tests that an instance that has exited on this node receives no requests, even if the masters still list it, and that
//! a request does not wait for an instance that has vanished.

use std::time::Duration;

use skein_agent_core::HeldInstances;
use skein_common::{
    Timestamp,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus},
};
use socket2::{SockFilter, SockRef};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    sync::watch,
};

use super::{TestBalancer, TestEndpoint, http};

fn holding(endpoint: &TestEndpoint, attempt: u32, phase: InstancePhase) -> HeldInstances {
    let news =
        ReportedStatus::Observed(ObservedState::of(AttemptProgress { attempt, phase }, Timestamp::default()));
    HeldInstances { news: [(endpoint.instance, news)].into_iter().collect(), ..HeldInstances::default() }
}

#[tokio::test]
async fn exited_local_instance_gets_no_requests_until_it_runs_again() {
    let (mine, other) = (TestEndpoint::start(1).await, TestEndpoint::start(2).await);
    let (holds, holdings) = watch::channel(holding(&mine, 1, InstancePhase::Ready));
    let rig = TestBalancer::holding(http(), &[&mine, &other], holdings).await;
    // Waits until both instances have responded, or until one has responded many times and the other never.
    let settles = async |both: bool| {
        let mut alone = 0;
        loop {
            let before = mine.served();
            for _ in 0..8 {
                assert_eq!(rig.get("/who").await.0, 200);
            }
            alone = if mine.served() == before { alone + 1 } else { 0 };
            if (both && alone == 0) || (!both && alone == 3) {
                return;
            }
        }
    };
    settles(true).await;
    for (attempt, phase, is_asked) in [
        (1, InstancePhase::Failed, false),
        (2, InstancePhase::Running, false),
        (2, InstancePhase::Ready, true),
        (2, InstancePhase::Stopping, false),
        (3, InstancePhase::Assigned, false),
        (3, InstancePhase::Ready, true),
    ] {
        holds.send_replace(holding(&mine, attempt, phase));
        settles(is_asked).await;
    }
    // An instance that is unknown here may run on another node.
    holds.send_replace(HeldInstances::default());
    settles(true).await;
    rig.stop().await;
}

#[tokio::test]
async fn a_request_to_a_removed_instance_is_retried_only_if_the_instance_has_vanished() {
    /// The BPF instruction `ret #0`, which drops a packet before TCP acknowledges it.
    const DROP: SockFilter = SockFilter::new(0x06, 0, 0, 0);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (removed, other) =
        (TestEndpoint::at(1, listener.local_addr().unwrap()), TestEndpoint::start(2).await);
    let mut policy = http();
    // Shorter than the ordinary keep-alive, which would also end the wait.
    policy.timeouts.request = Duration::from_secs(25);
    let mut rig = TestBalancer::start(policy, &[&removed]).await;
    let request = async || {
        let mut client = rig.connect().await;
        client.write_all(b"GET /who HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        accepted.read_u8().await.unwrap();
        (client, accepted)
    };
    let ((mut patient, mut draining), (mut stranded, vanished)) = (request().await, request().await);
    SockRef::from(&vanished).attach_filter(&[DROP]).unwrap();
    rig.serve(&[&other]).await;

    let mut response = String::new();
    stranded.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    // This connection has been probed for as long as the other one.
    draining.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    response.clear();
    patient.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    rig.stop().await;
}
