//! Tests of which endpoints a node uses when a master sends invalid ones, and when there is no master at all.

use std::net::Ipv4Addr;

use skein_agent::{
    agent::{Agent, AgentConfig},
    runtime::fake::FakeRuntime,
};
use skein_agent_balancer::ProxyConfig;
use skein_common::ServiceId;
use skein_proto::v1::{self, session_request};
use tokio::net::TcpStream;

use super::demand::{free_port, scaled_to_zero_update, serve};
use crate::scripted::{CALM, MockMasterHandle, config, within};

async fn listened(port: u16) {
    while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_err() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn invalid_endpoints_are_ignored_and_saved_ones_served_offline() {
    let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
    let proxy = Some(ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads: 1 });
    let config = AgentConfig { proxy, ..config(&[&master], folder.path()) };
    let agent = Agent::start(config.clone(), FakeRuntime::new()).await.unwrap();
    let (mut session, _) = master.accept_hello().await;
    session.welcome(1, CALM).await;
    let port = free_port();
    serve(&mut session, 1, port).await;
    // A full update with settings that this agent does not support, for one known service and one new service.
    let mut update = v1::EndpointsUpdate::from(&scaled_to_zero_update(1, port));
    update.generation = 2;
    update.services[0].policy = Some(v1::BalancePolicy { mode: 99, ..Default::default() });
    let other = ServiceId::from_random(10).to_string();
    update.services.push(v1::ServiceEndpoints { service_id: other, ..update.services[0].clone() });
    session.send_endpoints(update).await;
    within("the rest of the message", async {
        loop {
            match session.next().await.expect("the session goes on") {
                session_request::Message::EndpointsApplied(applied) if applied.generation == 2 => break,
                _ => {}
            }
        }
    })
    .await;
    listened(port).await;
    agent.stop().await;
    drop(session);
    master.kill();

    let agent = Agent::start(config, FakeRuntime::new()).await.unwrap();
    within("the port", listened(port)).await;
    agent.stop().await;
}
