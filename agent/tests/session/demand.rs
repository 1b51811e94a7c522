//! Tests that the leader learns of a request to a service without instances before the next heartbeat is due.

use std::{net::Ipv4Addr, time::Duration};

use skein_agent::{
    agent::{Agent, AgentConfig},
    runtime::fake::FakeRuntime,
};
use skein_agent_balancer::ProxyConfig;
use skein_common::{
    ServiceId,
    endpoint::{BalancedPort, EndpointsUpdate, ServiceEndpoints},
    metric::load::LoadReport,
    service::{BalancePolicy, Protocol},
};
use skein_proto::v1::{Monitoring, session_request, session_response};
use tokio::net::TcpStream;

use crate::{
    ports::ReservedPort,
    scripted::{CALM, MockMasterHandle, ScriptedSession, config},
};

/// Reserves a port for this test.
pub fn free_port() -> u16 {
    ReservedPort::reserve().unwrap().keep()
}

pub fn scaled_to_zero_update(term: u64, port: u16) -> EndpointsUpdate {
    let mut policy = BalancePolicy::default();
    policy.timeouts.hold = Some(Duration::from_secs(60));
    let port = BalancedPort {
        container_port: 80,
        protocol: Protocol::Tcp,
        published: Some(port),
        endpoints: Vec::new(),
    };
    let service = ServiceEndpoints {
        service: ServiceId::from_random(9),
        name: "web".to_owned(),
        stack: String::new(),
        aliases: Vec::new(),
        address: None,
        policy,
        ports: vec![port],
        routes: Vec::new(),
        route_keys_on_disk: false,
        port_claim: 0,
    };
    EndpointsUpdate {
        term,
        generation: 1,
        from: None,
        services: vec![service],
        refused: Vec::new(),
        removals: Vec::new(),
        labels: None,
    }
}

/// Sends the agent a service without instances, and waits until the agent listens on its port.
pub async fn serve(session: &mut ScriptedSession, term: u64, port: u16) {
    session.send_endpoints((&scaled_to_zero_update(term, port)).into()).await;
    while !matches!(session.next().await, Some(session_request::Message::EndpointsApplied(applied)) if applied.generation == 1)
    {
    }
}

/// Waits for the first load report with waiting requests, and returns their number.
async fn wait_for_waiting_requests(session: &mut ScriptedSession) -> u32 {
    loop {
        let Some(session_request::Message::Heartbeat(beat)) = session.next().await else { continue };
        let report = LoadReport::try_from(beat.load.unwrap()).unwrap();
        if let Some(port) = report.ports.first().filter(|port| port.front.waiting > 0) {
            return port.front.waiting;
        }
    }
}

#[tokio::test]
async fn request_to_a_scaled_to_zero_service_is_reported_immediately() {
    let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
    let proxy = Some(ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads: 1 });
    let config = AgentConfig { proxy, ..config(&[&master], folder.path()) };
    let agent = Agent::start(config, FakeRuntime::new()).await.unwrap();
    let (mut session, _) = master.accept_hello().await;
    // Far longer than any wait here, so every heartbeat that arrives was sent early.
    session.welcome(1, CALM * 3).await;
    let port = free_port();
    serve(&mut session, 1, port).await;
    let _client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    assert_eq!(wait_for_waiting_requests(&mut session).await, 1);

    // Another leader does not know of the waiting requests, and learns of them from its first heartbeat.
    drop(session);
    let (mut session, _) = master.accept_hello().await;
    session.welcome(2, CALM * 3).await;
    assert_eq!(wait_for_waiting_requests(&mut session).await, 1);
    agent.stop().await;
}

#[tokio::test]
async fn a_jump_in_requests_to_an_autoscaled_service_requests_a_pass() {
    let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
    let proxy = Some(ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads: 1 });
    let config = AgentConfig { proxy, ..config(&[&master], folder.path()) };
    let agent = Agent::start(config, FakeRuntime::new()).await.unwrap();
    let (mut session, _) = master.accept_hello().await;
    session.welcome(1, CALM * 3).await;
    let (port, mut clients) = (free_port(), Vec::new());
    serve(&mut session, 1, port).await;
    for _ in 0..20 {
        clients.push(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap());
    }
    let autoscaled_service_ids = vec![ServiceId::from_random(9).to_string()];
    session
        .send(session_response::Message::Monitoring(Monitoring {
            autoscaled_service_ids,
            ..Monitoring::default()
        }))
        .await;
    while !matches!(session.next().await.unwrap(), session_request::Message::Heartbeat(beat) if beat.demand_jumped)
    {
    }
    agent.stop().await;
}
