//! Follows the log with agents that lag, reconnect and change their leader.

use std::collections::BTreeMap;

use skein_common::{
    InstanceId, NodeId, ServiceId,
    endpoint::{BalancedPort, Endpoint, EndpointsUpdate},
    random::mix,
    routed::{NetworkEntry, NetworkKey, NetworkView, NodeLocation},
    service::{BalancePolicy, Protocol},
};
use skein_master_leader::routing_log::{MAX_STEPS, RoutingPosition, RoutingStep};
use skein_master_state::endpoints::SentEndpoints;
use skein_proto::routing::{RoutingDecoder, RoutingJoiner};

use super::*;

type Version = Arc<RoutingVersion<WireRouting>>;

#[derive(Debug, Default)]
struct Content {
    view: NetworkView,
    services: BTreeMap<ServiceId, ServiceEndpoints>,
    decoder: RoutingDecoder,
}

impl Content {
    fn apply(&mut self, network: NetworkUpdate, endpoints: EndpointsUpdate) {
        self.view.apply(network);
        self.services.retain(|id, _| endpoints.from.is_some() && !endpoints.removals.contains(id));
        self.services.extend(endpoints.services.into_iter().map(|one| (one.service, one)));
    }

    /// Returns whether that took a full update.
    async fn follow(&mut self, version: &Version, position: &mut RoutingPosition) -> bool {
        let (steps, mut joiner) = (version.steps_from(position), RoutingJoiner::default());
        for step in steps.clone() {
            let header = header(step.is_full());
            let parts = packed(version, step.content).await.into_parts((&header).into(), Bytes::new());
            let (network, endpoints) =
                self.decoder.unpack(&parts.into_iter().find_map(|part| joiner.take(part)).unwrap()).unwrap();
            self.apply(network.try_into().unwrap(), endpoints.into());
        }
        steps.iter().any(RoutingStep::is_full)
    }

    /// Returns the first version of a new leader, which knows no source addresses.
    fn elect(&mut self) -> Version {
        self.view.nodes.values_mut().for_each(|node| node.source = None);
        let entries = self.view.nodes.values().cloned().map(NetworkEntry::Node).collect();
        let endpoints =
            EndpointsUpdate { services: self.services.values().cloned().collect(), ..header(true) };
        Arc::new(Version::default().next(NetworkUpdate { entries, ..Default::default() }, Some(endpoints), 1))
    }

    fn change(&mut self, version: &Version, seed: u64) -> Version {
        let [node, service, kind, value, ..] = mix(seed).to_be_bytes();
        let (node, service) =
            (NodeId::from_random((node % 8).into()), ServiceId::from_random((service % 8).into()));
        let (mut network, mut endpoints) = (NetworkUpdate::default(), header(kind > 240));
        if kind < 80 {
            network.removals.push(NetworkKey::Node(node));
            endpoints.removals.push(service);
        } else {
            let (host, source) = (format!("host{value}"), Some([10, 0, 0, value].into()));
            let location = NodeLocation { node, host, source, is_down: false, is_withdrawn: false };
            network.entries.push(NetworkEntry::Node(location));
            endpoints.services.push(ServiceEndpoints {
                service,
                name: format!("web{value}"),
                stack: String::new(),
                aliases: Vec::new(),
                address: None,
                policy: BalancePolicy::default(),
                ports: vec![port(value)],
                routes: Vec::new(),
            });
        }
        let next = Arc::new(version.next(network.clone(), Some(endpoints.clone()), seed));
        self.apply(network, endpoints);
        next
    }
}

/// Has an endpoint for each bit that is set.
fn port(bits: u8) -> BalancedPort {
    let endpoints = (0..8).filter(|bit| bits >> bit & 1 == 1).map(|bit: u64| Endpoint {
        instance: InstanceId::from_random(bit + 1),
        host: format!("10.0.0.{bit}"),
        port: 80,
        weight: 1,
        place: None,
    });
    BalancedPort {
        container_port: 80,
        protocol: Protocol::Tcp,
        published: None,
        endpoints: endpoints.collect(),
    }
}

fn header(is_full: bool) -> EndpointsUpdate {
    SentEndpoints::new(1).header(1, is_full, &BTreeMap::new())
}

fn reconnected(version: &Version) -> RoutingPosition {
    RoutingPosition::Digest(version.step(StepContent::Entries(Selection::Everything)).digest.to_vec())
}

#[tokio::test]
async fn an_agent_that_keeps_up_needs_one_full_update_whoever_leads() {
    let (mut leader, mut agent) = (Content::default(), Content::default());
    let (mut version, mut position) = (leader.elect(), RoutingPosition::Digest(Vec::new()));
    assert!(agent.follow(&version, &mut position).await);
    for round in 0..500 {
        match mix(round) % 5 {
            0 => position = reconnected(&version),
            1 => (position, version) = (reconnected(&version), leader.elect()),
            _ => {}
        }
        for step in 0..mix(round) % 4 {
            version = leader.change(&version, round * 4 + step);
        }
        assert!(!agent.follow(&version, &mut position).await, "round {round}");
        assert_eq!((&agent.view, &agent.services), (&leader.view, &leader.services), "round {round}");
    }
}

#[tokio::test]
async fn an_agent_whose_position_is_not_in_the_log_receives_everything() {
    for (missed, has_new_leader) in [(MAX_STEPS as u64 + 1, false), (10, true)] {
        let (mut leader, mut agent) = (Content::default(), Content::default());
        let (first, mut position) = (leader.elect(), RoutingPosition::Digest(Vec::new()));
        let known = (1_000..1_020).fold(first, |version, seed| leader.change(&version, seed));
        agent.follow(&known, &mut position).await;
        let digest = reconnected(&known);
        let mut version = (0..missed).fold(known, |version, seed| leader.change(&version, seed));
        if has_new_leader {
            (position, version) = (digest, leader.elect());
        }
        assert!(agent.follow(&version, &mut position).await);
        assert_eq!((&agent.view, &agent.services), (&leader.view, &leader.services));
    }
}
