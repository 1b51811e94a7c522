//! Checks that stale network views never connect two instances that share no network, and never resolve a stack's
//! own hostname to another stack.
//!
//! The state machine, the planner, the leader's book and log, the wire format and the nodes' views are real. Each node
//! receives its messages in order but after any delay, while services change networks and addresses are used again. One
//! node receives everything, like an agent of 0.4.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use skein_agent_core::names::{DnsAnswer, DnsRecord, RoutedZone, ServiceZone, ZoneQueryType};
use skein_common::{
    InstanceId, NodeId, ServiceId,
    instance::{InstancePhase, ReportedStatus},
    node::Liveness,
    routed::NetworkView,
    service::{STACK_LABEL, ServiceSpec, UpdateOrder},
};
use skein_master_leader::routing_log::{RoutingLog, RoutingPosition};
use skein_master_planner::testing::{Cluster, Planning as _, in_networks, replicated};
use skein_master_state::{
    CommandKind,
    command::AgentInstanceReport,
    endpoints::SentEndpoints,
    invariant,
    networks::{NetworkBook, NetworkSnapshot},
};
use skein_proto::v1;
use skein_sim::{PlainRouting, SimRng};

const SEEDS: u64 = 20;
const STEPS: usize = 400;

/// A container's address, and the networks with which it was started.
type Container = (Ipv4Addr, BTreeSet<String>);
/// `None` = the instance must stop.
type Assignments = BTreeMap<InstanceId, Option<Container>>;

#[derive(Default)]
struct DelayedNode {
    /// `None` = the node has no session.
    position: Option<RoutingPosition>,
    digest: Vec<u8>,
    in_flight: VecDeque<(v1::NetworkUpdate, Vec<u8>, Assignments)>,
    view: NetworkView,
    containers: BTreeMap<InstanceId, Container>,
}

struct IsolationRun {
    cluster: Cluster,
    leader: (NetworkBook, Option<NetworkSnapshot>, RoutingLog<PlainRouting>),
    nodes: BTreeMap<NodeId, DelayedNode>,
    services: Vec<ServiceId>,
    rng: SimRng,
}

/// Two stacks of two services. In each stack, one has the hostname `postgres`.
fn spec(number: usize, replicas: u32) -> ServiceSpec {
    let stack = ["prod", "staging"][number % 2];
    let mut spec = replicated(&format!("{stack}_s{number}"), replicas);
    spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    spec.container.hostname = ["postgres", ""][number / 2].to_owned();
    spec
}

impl IsolationRun {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::routed(3);
        let nodes = cluster.state.nodes().map(|node| (node.id, DelayedNode::default())).collect();
        let services = (0..4).map(|number| cluster.create(spec(number, 2))).collect();
        Self { cluster, leader: Default::default(), nodes, services, rng: SimRng::new(seed) }
    }

    fn step(&mut self) {
        let weights = Vec::from_iter([20, 10, 1].into_iter().zip(self.nodes.keys().copied()));
        let node = self.rng.weighted(&weights).unwrap();
        match self.rng.range(0..100) {
            0..10 => self.change_service(),
            10..12 => self.cluster.judge(node, Liveness::Down),
            12..24 => self.cluster.judge(node, Liveness::Ready),
            24 => {
                // A new leader.
                self.leader = Default::default();
                self.nodes
                    .values_mut()
                    .for_each(|node| (node.position, node.in_flight) = (None, VecDeque::new()));
            }
            _ => (0..self.rng.range(1..16)).for_each(|_| self.deliver(node)),
        }
        self.plan_and_send();
    }

    fn change_service(&mut self) {
        let number = self.rng.index(self.services.len());
        let networks = Vec::from_iter(["a", "b", "c"].into_iter().filter(|_| self.rng.percent(35)));
        let replicas = self.rng.pick(&[1, 2, 3]).unwrap();
        let mut spec = in_networks(spec(number, replicas), &networks);
        spec.update.parallelism = 0;
        spec.update.order =
            if self.rng.percent(25) { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
        self.cluster.update(self.services[number], spec);
    }

    fn plan_and_send(&mut self) {
        self.cluster.pass(Duration::from_secs(1));
        self.cluster.step();
        let state = &self.cluster.state;
        let (book, sent, log) = &mut self.leader;
        let current = book.follow(state);
        let changes = current.update_since(sent.replace(current.clone()).as_ref());
        let version = log.append(changes.unwrap_or_default(), None, 0);
        for (index, (id, node)) in self.nodes.iter_mut().enumerate() {
            let hello = || RoutingPosition::new(*id, node.digest.clone(), [].into(), index != 1);
            let step = version.step_from(node.position.get_or_insert_with(hello));
            let (update, _) = PlainRouting::unpack(SentEndpoints::new(1).header(0, false, &[].into()), &step);
            let assignments = state.instances_on(*id).map(|instance| {
                let networks = state.spec_of(instance).unwrap().networks().into_keys().collect();
                (instance.id, instance.is_live().then(|| (instance.address.unwrap(), networks)))
            });
            node.in_flight.push_back(((&update).into(), step.digest, assignments.collect()));
        }
    }

    fn deliver(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some((update, digest, assignments)) = node.in_flight.pop_front() else { return };
        node.view.apply(update.try_into().unwrap());
        node.digest = digest;
        let mut reports = Vec::new();
        for (instance, wanted) in assignments {
            match wanted {
                Some(container) if !node.containers.contains_key(&instance) => {
                    assert!(node.view.admits(instance, container.0));
                    node.containers.insert(instance, container);
                    self.cluster.report(instance, InstancePhase::Ready);
                }
                // Stopping takes time.
                None if self.rng.percent(50) => {
                    node.containers.remove(&instance);
                    reports.push(AgentInstanceReport { node: id, instance, news: ReportedStatus::Gone });
                }
                _ => {}
            }
        }
        self.cluster.accept(CommandKind::Observe { reports });
    }

    /// For each pair of containers: whether they share a network, and how many of their two nodes pass a packet.
    fn verdicts(&self) -> Vec<(bool, usize)> {
        let all = || {
            self.nodes.values().flat_map(|node| node.containers.values().map(move |one| (&node.view, one)))
        };
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        let verdicts = pairs.map(|((sender, from), (receiver, to))| {
            (
                !from.1.is_disjoint(&to.1),
                [sender, receiver].iter().filter(|view| view.connects(from.0, to.0)).count(),
            )
        });
        verdicts.collect()
    }
}

#[test]
fn no_packet_passes_both_nodes_unless_its_instances_share_a_network() {
    let mut stopped_by_one_node = 0;
    for seed in 0..SEEDS {
        let mut run = IsolationRun::new(seed);
        for step in 0..STEPS {
            run.step();
            let verdicts = run.verdicts();
            assert!(!verdicts.contains(&(false, 2)), "seed {seed}, step {step}");
            stopped_by_one_node += usize::from(verdicts.contains(&(false, 1)));
        }
        assert_eq!(invariant::check(&run.cluster.state), [], "seed {seed}");
        let mut expected = NetworkView::default();
        expected.apply(NetworkBook::default().follow(&run.cluster.state).update_since(None).unwrap());
        for node in Vec::from_iter(run.nodes.keys().copied()) {
            (0..STEPS).for_each(|_| run.deliver(node));
            let view = &run.nodes[&node].view;
            let local = Vec::from_iter(expected.members.values().filter(|member| member.node == node));
            let members = expected.members.clone().into_iter().filter(|(address, _)| {
                view.members.contains_key(address)
                    || local.iter().any(|own| expected.connects(own.address, *address))
            });
            let needed = NetworkView { members: members.collect(), ..expected.clone() };
            assert_eq!(*view, needed, "seed {seed}: the changes add up to the node's networks");
        }
        assert!(
            run.verdicts().iter().all(|(shares, passes)| *passes == 2 * usize::from(*shares)),
            "seed {seed}"
        );
    }
    assert!(stopped_by_one_node > 0, "some stale views must allow what they should not");
}

#[test]
fn a_declared_hostname_never_resolves_to_another_stack() {
    let mut resolved = 0;
    for seed in 0..SEEDS / 4 {
        let mut run = IsolationRun::new(seed);
        for step in 0..STEPS {
            run.step();
            for DelayedNode { view, .. } in run.nodes.values() {
                let zone = RoutedZone::new(&Arc::new(view.clone()));
                let stack = |address| &view.services[&view.members[&address].service].stack;
                for client in view.members.values() {
                    let answer = zone.answer(&ServiceZone::default(), client, "postgres", ZoneQueryType::A);
                    let DnsAnswer::Facts(records) = answer else { continue };
                    let is_own = |record: &_| matches!(record, DnsRecord::Address(at) if stack(*at) == stack(client.address));
                    assert!(records.iter().all(is_own), "seed {seed}, step {step}");
                    resolved += records.len();
                }
            }
        }
    }
    assert!(resolved > 0);
}
