//! Follows the log of a changing cluster with agents that lag, reconnect and change their leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    NodeId, ServiceId,
    endpoint::{EndpointsUpdate, ServiceEndpoints},
    node::Liveness,
    random::mix,
    routed::{MemberState, NetworkView},
    service::{PortPublishing, STACK_LABEL, ServicePath, ServiceSpec},
};
use skein_master_leader::{
    controller::LeaderTime,
    dispatch::{DispatchBooks, DispatchPass, Dispatcher, Trigger},
    routing_log::{RoutingLog, RoutingPosition, RoutingVersion, SAMPLE_SIZE},
};
use skein_master_planner::testing::{Cluster, Planning as _, in_networks, publishing, replicated};
use skein_master_state::{
    ClusterState, CommandKind,
    endpoints::{EndpointBook, SentEndpoints},
    networks::{NetworkBook, NetworkSnapshot},
};
use skein_proto::routing::{RoutingDecoder, RoutingJoiner};

use super::*;

type Version = Arc<RoutingVersion<WireRouting>>;

#[derive(Default)]
struct Leader {
    log: RoutingLog<WireRouting>,
    network: NetworkBook,
    endpoints: EndpointBook,
    sent: Option<(NetworkSnapshot, SentEndpoints)>,
}

impl Leader {
    fn publish(&mut self, state: &ClusterState) -> Version {
        let (current, number) = (self.network.follow(state), self.endpoints.write_all(state));
        let network = current.update_since(self.sent.as_ref().map(|(sent, _)| sent));
        let mut sent = self.sent.take().map_or(SentEndpoints::new(0), |(_, sent)| sent);
        let endpoints = sent.difference(&self.endpoints, BTreeMap::new());
        self.sent = Some((current, sent));
        self.log.append(network.unwrap_or_default(), endpoints, number)
    }
}

struct Agent {
    node: NodeId,
    is_scoped: bool,
    position: RoutingPosition,
    sent: SentEndpoints,
    digest: Vec<u8>,
    decoder: RoutingDecoder,
    view: NetworkView,
    services: BTreeMap<ServiceId, ServiceEndpoints>,
}

impl Agent {
    fn new(node: NodeId, is_scoped: bool) -> Self {
        let (position, (digest, decoder, view, services)) =
            (RoutingPosition::new(node, Vec::new(), ShardSums::new(), is_scoped), Default::default());
        Self { node, is_scoped, position, sent: SentEndpoints::new(1), digest, decoder, view, services }
    }

    fn reconnect(&mut self) {
        let sums = shard_sums(&self.decoder.shard_sums);
        self.sent = SentEndpoints::new(1);
        self.position = RoutingPosition::new(self.node, self.digest.clone(), sums, self.is_scoped);
    }

    /// Returns whether that took a full update, and its size.
    async fn follow(&mut self, version: &Version) -> (bool, usize) {
        let (step, mut joiner) = (version.step_from(&mut self.position), RoutingJoiner::default());
        let header = self.sent.header(1, step.is_full, &BTreeMap::new());
        let whole =
            parts((&header).into(), step).await.into_iter().find_map(|part| joiner.take(part)).unwrap();
        let (network, endpoints) = self.decoder.unpack(&whole).unwrap();
        let EndpointsUpdate { from, services, removals, .. } = endpoints.into();
        self.view.apply(network.try_into().unwrap());
        self.services.retain(|id, _| from.is_some() && !removals.contains(id));
        self.services.extend(services.into_iter().map(|one| (one.service, one)));
        self.digest = whole.digest.to_vec();
        (from.is_none(), whole.part.len())
    }

    fn endpoints(&self, service: ServiceId) -> usize {
        self.services[&service].ports[0].endpoints.len()
    }

    /// Checks that the agent has exactly what it needs. With `has_traffic`, it may have more.
    fn check(&self, state: &ClusterState, has_traffic: bool) {
        let mut all = NetworkView::default();
        all.apply(NetworkBook::default().follow(state).update_since(None).unwrap());
        let local = Vec::from_iter(all.members.values().filter(|member| member.node == self.node));
        let networks: BTreeSet<_> = local.iter().flat_map(|member| member.networks.iter()).collect();
        let stacks: BTreeSet<_> = local.iter().map(|member| &all.services[&member.service].stack).collect();
        let is_near = |service: ServiceId, mut names: Vec<&String>| {
            names.retain(|name| networks.contains(name));
            !self.is_scoped || !names.is_empty() || stacks.contains(&all.services[&service].stack)
        };
        let members = all.members.clone().into_iter().filter(|(address, member)| {
            has_traffic && self.view.members.contains_key(address)
                || member.state == MemberState::Lost
                || is_near(member.service, member.networks.iter().collect())
        });
        assert_eq!(self.view, NetworkView { members: members.collect(), ..all.clone() });
        assert_eq!(self.services.len(), all.services.len());
        for (id, service) in &all.services {
            let (mut expected, held) = (state.endpoints_of(*id).unwrap(), &self.services[id]);
            let is_proxied = !service.proxied.is_empty() && is_near(*id, service.networks.keys().collect());
            let is_whole = !self.is_scoped || is_proxied || expected.ports[0].published.is_some();
            if !(is_whole || has_traffic && *held == expected) {
                expected.ports[0].endpoints.truncate(SAMPLE_SIZE);
            }
            assert_eq!(*held, expected);
        }
    }
}

fn service(number: u8, replicas: u32, published: Option<u16>) -> ServiceSpec {
    let stack = format!("stack{}", number / 2);
    let spec = replicated(&format!("{stack}_s{number}"), replicas);
    let mut spec = publishing(spec, 80, PortPublishing::Ingress { port: published });
    spec.labels.insert(STACK_LABEL.to_owned(), stack);
    spec.update.parallelism = 0;
    spec
}

fn change(cluster: &mut Cluster, services: &[ServiceId], seed: u64) {
    let [kind, number, replicas, networks, path, node, ..] = mix(seed).to_be_bytes();
    let number = number % 6;
    if kind < 100 {
        let published = (path < 40).then_some(8_000 + u16::from(number));
        let names = [&[][..], &[], &["a"], &["b"], &["a", "c"]][usize::from(networks % 5)];
        let mut spec = in_networks(service(number, (replicas % 7).into(), published), names);
        spec.networking.path = if path % 2 == 0 { ServicePath::Proxy } else { ServicePath::Automatic };
        cluster.update(services[usize::from(number)], spec);
    } else if kind < 160 {
        let liveness = if kind < 110 { Liveness::Down } else { Liveness::Ready };
        cluster.judge(cluster.node(&format!("n{}", 1 + node % 8)), liveness);
    }
    cluster.pass(Duration::from_secs(10));
    cluster.step();
    cluster.run_agents();
}

#[tokio::test]
async fn each_agent_has_what_it_needs_after_one_full_update_whoever_leads() {
    let (mut cluster, mut leader) = (Cluster::routed(8), Leader::default());
    let services = Vec::from_iter((0..6).map(|number| cluster.create(service(number, 1, None))));
    let nodes = cluster.state.nodes().enumerate();
    let mut agents = Vec::from_iter(nodes.map(|(index, node)| Agent::new(node.id, index > 0)));
    let (mut partial_views, mut samples) = (0, 0);
    for round in 0..400 {
        change(&mut cluster, &services, round);
        let (version, is_elected) = (leader.publish(&cluster.state), round % 10 == 0);
        for (index, agent) in (0..).zip(&mut agents) {
            let [skips, reconnects, uses, service, ..] = mix(round << 8 | index | 1 << 32).to_be_bytes();
            if skips < 128 && round > 0 {
                continue;
            }
            if reconnects < 64 {
                agent.reconnect();
            }
            let service = services[usize::from(service % 6)];
            if uses < 64 && index > 5 && round > 0 {
                version.record_traffic(&mut agent.position, [service]);
                assert!(!agent.follow(&version).await.0, "round {round}");
                assert_eq!(Some(&agent.services[&service]), cluster.state.endpoints_of(service).as_ref());
            }
            assert_eq!(agent.follow(&version).await.0, round == 0, "round {round}");
            agent.check(&cluster.state, index > 5);
            let count = |id: &&ServiceId| cluster.state.endpoints_of(**id).unwrap().ports[0].endpoints.len();
            samples += services.iter().filter(|id| agent.endpoints(**id) < count(id)).count();
            let members = cluster.state.instances().filter_map(|one| cluster.state.network_member(one));
            partial_views += usize::from(agent.view.members.len() < members.count());
        }
        if is_elected {
            leader = Leader::default();
            leader.publish(&cluster.state);
            agents.iter_mut().for_each(Agent::reconnect);
        }
    }
    assert!(partial_views > 50 && samples > 50, "{partial_views}, {samples}");
}

#[tokio::test]
async fn an_agent_with_an_unknown_version_and_no_checksums_receives_everything() {
    for (missed, has_new_leader) in [(WireRouting::MAX_VERSIONS + 1, false), (1, true)] {
        let (mut cluster, mut leader) = (Cluster::routed(2), Leader::default());
        let (web, mut agent) = (cluster.create(service(0, 2, None)), Agent::new(cluster.node("n1"), true));
        cluster.settle();
        agent.follow(&leader.publish(&cluster.state)).await;
        cluster.scale(web, 1);
        cluster.settle();
        if has_new_leader {
            leader = Leader::default();
            agent.decoder.shard_sums.clear();
            agent.reconnect();
        }
        let version = (0..missed).map(|_| leader.publish(&cluster.state)).reduce(|_, last| last).unwrap();
        assert!(agent.follow(&version).await.0);
        agent.check(&cluster.state, false);
    }
}

#[tokio::test]
async fn a_new_leader_sends_source_addresses_only_to_agents_that_receive_everything() {
    let cluster = Cluster::routed(2);
    let (node, source) = (cluster.node("n1"), [198, 18, 0, 9].into());
    for is_scoped in [false, true] {
        let (mut agent, mut next) = (Agent::new(node, is_scoped), Leader::default());
        agent.follow(&Leader::default().publish(&cluster.state)).await;
        agent.reconnect();
        next.network.record_source(node, source);
        let (is_full, bytes) = agent.follow(&next.publish(&cluster.state)).await;
        assert_eq!((is_full, bytes == 0), (false, is_scoped));
        assert_eq!(agent.view.nodes[&node].source, (!is_scoped).then_some(source));
    }
}

#[tokio::test]
async fn an_agent_receives_everything_while_networks_are_not_isolated() {
    let mut cluster = Cluster::new(2);
    let (web, mut agent) = (cluster.create(service(0, 6, None)), Agent::new(cluster.node("n1"), true));
    cluster.settle();
    agent.follow(&Leader::default().publish(&cluster.state)).await;
    assert_eq!((agent.endpoints(web), agent.digest.len()), (6, 16), "the digest is only the sum");
}

#[tokio::test]
async fn a_new_leader_sends_an_agent_that_is_behind_only_the_shards_that_differ() {
    for is_scoped in [false, true] {
        let mut cluster = Cluster::routed(2);
        let services = Vec::from_iter((0..60).map(|number| cluster.create(service(number, 4, None))));
        cluster.settle();
        let mut agent = Agent::new(cluster.node("n1"), is_scoped);
        let (_, whole) = agent.follow(&Leader::default().publish(&cluster.state)).await;
        cluster.scale(services[0], 2);
        cluster.accept(CommandKind::DeleteService { id: services[2], expected: None });
        cluster.settle();
        agent.reconnect();
        let (is_full, bytes) = agent.follow(&Leader::default().publish(&cluster.state)).await;
        assert!(!is_full && bytes * 5 < whole, "{bytes} of {whole} bytes");
        agent.check(&cluster.state, false);
    }
}

#[tokio::test]
async fn an_agent_forgets_its_checksums_under_a_leader_that_sends_none() {
    let cluster = Cluster::routed(1);
    let mut agent = Agent::new(cluster.node("n1"), true);
    agent.follow(&Leader::default().publish(&cluster.state)).await;
    assert!(!agent.decoder.shard_sums.is_empty());
    let header = Some((&SentEndpoints::new(2).header(1, false, &BTreeMap::new())).into());
    agent.decoder.unpack(&v1::RoutingUpdate { header, ..Default::default() }).unwrap();
    assert!(agent.decoder.shard_sums.is_empty());
}

#[tokio::test]
async fn one_job_packs_all_topics_of_an_update() {
    let mut cluster = Cluster::routed(1);
    (0..8).for_each(|number| _ = cluster.create(service(number, 1, None)));
    cluster.settle();
    let mut agent = Agent::new(cluster.node("n1"), true);
    let step = Leader::default().publish(&cluster.state).step_from(&mut agent.position);
    let topics = step.changes.clone();
    parts(v1::EndpointsUpdate::default(), step).await;
    assert_eq!((topics.len(), topics.iter().filter(|one| one.cache.job.initialized()).count()), (5, 1));
}

#[test]
fn a_new_leader_paces_its_versions_before_the_nodes_have_reconnected() {
    let (cluster, books) = (Cluster::routed(25), DispatchBooks::<WireRouting>::default());
    let clock = &|| LeaderTime { now: cluster.now, elapsed: Duration::ZERO };
    let (pass, mut dispatcher) =
        (DispatchPass { state: &cluster.state, books: &books, clock }, Dispatcher::default());
    dispatcher.pass(Trigger::NewTerm(None), &pass);
    books.network.lock().record_source(cluster.node("n1"), [198, 18, 0, 9].into());
    assert_eq!(dispatcher.pass(Trigger::Routing, &pass), []);
    assert_eq!(dispatcher.next_pass().unwrap().0, Duration::from_millis(10));
}
