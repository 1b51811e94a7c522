//! The routing updates that all sessions share.

use skein_common::routed::NetworkView;
use skein_master_planner::testing::{spec, tunnel};
use skein_proto::{
    convert::Hello,
    routing::RoutingDecoder,
    v1::{self, session_request, session_response::Message},
};

use super::{
    agent::{ScriptedAgent, hello},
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
            other => assert!(!matches!(other, Message::Network(_) | Message::Endpoints(_)), "{other:?}"),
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
