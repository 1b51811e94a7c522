//! The routing updates that all sessions share.

use skein_common::{
    ServiceId,
    instance::{InstancePhase, assignment::AssignmentContent},
    metric::load::{FrontLoad, LoadReport, PortLoad},
    routed::NetworkView,
    service::{PortPublishing, Protocol},
};
use skein_master_planner::testing::{publishing, replicated, spec, tunnel};
use skein_proto::{
    convert::Hello,
    routing::RoutingDecoder,
    v1::{self, session_request, session_response::Message},
};

use super::{
    agent::{ScriptedAgent, hello, report},
    harness::MasterTestCluster,
};

async fn connect(cluster: &MasterTestCluster, digest: &[u8]) -> ScriptedAgent {
    let mut hello = Hello { network: Some(tunnel(1)), ..hello(1) };
    hello.description.balances = true;
    let wire = v1::Hello { routing_digest: Some(digest.to_vec().into()), ..(&hello).into() };
    ScriptedAgent::connect_as(cluster.address(cluster.leader().await), hello, wire).await
}

async fn next_update(agent: &mut ScriptedAgent) -> v1::RoutingUpdate {
    loop {
        match agent.next().await.unwrap() {
            Message::Routing(update) => return update,
            other => assert!(!matches!(other, Message::Network(_)), "{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_continues_from_its_digest_until_it_requests_a_resync() {
    let cluster = MasterTestCluster::start_with(1, |config| config.forms_routed = true).await;
    let (mut agent, mut view) = (connect(&cluster, &[]).await, NetworkView::default());
    let mut decoder = RoutingDecoder::default();
    let first = next_update(&mut agent).await;
    view.apply(decoder.unpack(&first).unwrap().0.try_into().unwrap());
    assert_eq!(view.peers.len(), 1, "the first view contains the node itself");

    cluster.apply(0, &spec("web")).await;
    let (mut agent, mut generation) = (connect(&cluster, &first.digest).await, 0);
    while view.members.is_empty() {
        let (network, endpoints) = decoder.unpack(&next_update(&mut agent).await).unwrap();
        assert_eq!(endpoints.from_generation, Some(generation));
        generation = endpoints.generation;
        view.apply(network.try_into().unwrap());
    }

    agent.send(session_request::Message::Resync(v1::Resync::default())).await;
    loop {
        let (network, _) = decoder.unpack(&next_update(&mut agent).await).unwrap();
        if network.complete {
            assert_eq!(view.apply(network.try_into().unwrap()), []);
            break;
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_outside_a_network_has_a_sample_of_its_endpoints_until_it_uses_the_service() {
    let cluster = MasterTestCluster::start_with(1, |config| config.forms_routed = true).await;
    let inside = Hello { network: Some(tunnel(2)), ..hello(2) };
    let (mut inside, _) = ScriptedAgent::join(cluster.address(0), inside).await;
    cluster.apply(0, &publishing(replicated("db", 5), 80, PortPublishing::Ingress { port: None })).await;
    let mut reports = Vec::new();
    while reports.len() < 5 {
        let (AssignmentContent::Full(all) | AssignmentContent::Delta { upserts: all, .. }) =
            inside.update().await.content;
        reports.extend(all.iter().map(|one| report(one.instance, 1, InstancePhase::Ready)));
    }
    inside.report(&reports).await;

    let (mut outside, mut decoder) = (connect(&cluster, &[]).await, RoutingDecoder::default());
    let mut view = NetworkView::default();
    let mut wait_for = async |agent: &mut ScriptedAgent, count: usize| -> ServiceId {
        loop {
            let (network, endpoints) = decoder.unpack(&next_update(agent).await).unwrap();
            view.apply(network.try_into().unwrap());
            assert!(view.members.is_empty());
            if let Some(service) =
                endpoints.services.last().filter(|one| one.ports[0].endpoints.len() == count)
            {
                return service.service_id.parse().unwrap();
            }
        }
    };
    let service = wait_for(&mut outside, 3).await;
    let (protocol, front) = (Protocol::Tcp, FrontLoad { connections: 1, ..FrontLoad::default() });
    let port =
        PortLoad { service, container_port: 80, protocol, published: None, front, instances: Vec::new() };
    let load = Some((&LoadReport { ports: vec![port], ..LoadReport::default() }).into());
    outside.send(session_request::Message::Heartbeat(v1::Heartbeat { load, ..Default::default() })).await;
    wait_for(&mut outside, 5).await;
    cluster.stop().await;
}
