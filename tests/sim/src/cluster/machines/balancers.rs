//! Simulates the balancer of every node: its endpoints, the requests in flight, and the rule that an instance stops
//! only after balancers have released it.
//!
//! Invariant: the endpoint table is the real code (`skein_agent_core`). See `dispatch` for the leader's part.
//! Endpoint selection is tested in `agent/core` (`balance`).

use std::collections::{BTreeMap, BTreeSet};

use skein_agent_core::{EndpointTable, UpdateOutcome};
use skein_common::{
    InstanceId, ServiceId,
    endpoint::{Endpoint, EndpointsUpdate},
    instance::{
        DesiredState, Instance, InstancePhase,
        assignment::{AssignmentContent, AssignmentUpdate},
    },
    routed::{MemberState, NetworkEntry, NetworkMember, NetworkUpdate, NetworkView, Shard, ShardSums},
};
use skein_master_leader::routing_log::RoutingPosition;
use skein_master_state::{ClusterState, drain, networks::NetworkBook};

use crate::cluster::{
    SimCluster, SimEvent,
    network::{Direction, SimMessage, StreamId},
};

/// Equals `drain::SILENT_LIMIT`. Defined again, because a check must not depend on the code that it checks.
const SILENT_LIMIT: u64 = 5_000;
/// Maximum duration of a request.
const LONGEST_REQUEST: u64 = 8_000;
/// `n2` receives all routing data, so that its whole view can be checked.
const UNSCOPED_NODE: usize = 1;

/// The balancer of one node.
#[derive(Debug, Default)]
pub struct SimBalancer {
    table: EndpointTable,
    /// From the routing log.
    view: NetworkView,
    digest: Vec<u8>,
    shard_sums: ShardSums,
    /// Removed endpoints that still have requests in flight, and when those finish.
    busy: BTreeMap<InstanceId, u64>,
}

impl SimBalancer {
    /// The endpoints of the service's route, or of all its ports if it has no route.
    pub fn targets(&self, service: ServiceId) -> impl Iterator<Item = &Endpoint> {
        self.table.services().filter(move |known| known.service == service).flat_map(|known| {
            let ports = known
                .ports
                .iter()
                .filter(|port| known.routes.iter().all(|route| route.port == port.container_port));
            ports.flat_map(|port| &port.endpoints)
        })
    }

    fn sends_to(&self, instance: InstanceId) -> bool {
        self.endpoints().contains(&instance)
    }

    fn endpoints(&self) -> BTreeSet<InstanceId> {
        let ports = self.table.services().flat_map(|service| &service.ports);
        ports.flat_map(|port| &port.endpoints).map(|endpoint| endpoint.instance).collect()
    }
}

impl SimCluster {
    /// What an agent's Hello states; it cannot change before the Welcome.
    pub(in crate::cluster) fn routing_digest(&self, node: usize) -> Option<RoutingPosition> {
        let agent = self.nodes[node].agent.as_ref()?;
        let (digest, sums) = (agent.balancer.digest.clone(), agent.balancer.shard_sums.clone());
        Some(RoutingPosition::new(self.nodes[node].id, digest, sums, node != UNSCOPED_NODE))
    }

    pub(in crate::cluster) fn check_release(&mut self, master: usize, id: InstanceId) -> Option<()> {
        self.masters[master].leads.as_mut()?.released.insert(id);
        let state = &self.masters[master].leads.as_ref()?.state;
        let early = self.released_too_early(master, state, state.instance(id)?)?;
        self.fail(early);
        Some(())
    }

    /// Handles the Welcome of a leader: the agent reports the endpoints that it uses before anything else.
    pub(in crate::cluster) fn begin_balancing(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.balancer.table.begin_session();
        if self.nodes[node].description.balances {
            self.report_applied_endpoints(node, life);
        }
    }

    pub(in crate::cluster) fn on_endpoints_received(
        &mut self,
        node: usize,
        life: u64,
        stream: StreamId,
        mut update: EndpointsUpdate,
        (network, digest, sums): (NetworkUpdate, Vec<u8>, ShardSums),
    ) {
        let now = self.now;
        let Some(agent) = self.agent(node, life) else { return };
        let before = agent.balancer.endpoints();
        let shards = network.removed_shards();
        let held = agent.balancer.table.services().map(|held| held.service);
        update.removals.extend(held.filter(|id| shards.contains(&Shard::of_service(*id))));
        let has_all_sums = update.from.unwrap_or(0) == 0;
        match agent.balancer.table.apply(update) {
            UpdateOutcome::Accepted => {}
            UpdateOutcome::Known => return,
            UpdateOutcome::Gap { .. } | UpdateOutcome::LowerTerm { .. } => {
                return self.send(stream, Direction::ToMaster, SimMessage::Resync);
            }
        }
        agent.balancer.shard_sums.retain(|_, _| !has_all_sums);
        agent.balancer.shard_sums.extend(sums);
        agent.balancer.view.apply(network);
        agent.balancer.digest = digest;
        let after = agent.balancer.endpoints();
        for left in before.difference(&after) {
            if self.dice.percent(50) {
                let until = now + self.dice.range(10..LONGEST_REQUEST);
                let left = *left;
                if let Some(agent) = self.agent(node, life) {
                    agent.balancer.busy.insert(left, until);
                }
                self.at(until, SimEvent::RequestsEnd { node, life });
            }
        }
        self.report_applied_endpoints(node, life);
    }

    /// Reports the applied endpoints to the leader, if there is a session.
    pub(in crate::cluster) fn report_applied_endpoints(&mut self, node: usize, life: u64) {
        let now = self.now;
        let Some(agent) = self.agent(node, life) else { return };
        agent.balancer.busy.retain(|_, until| *until > now);
        let generation = agent.balancer.table.generation();
        let busy = agent.balancer.busy.keys().copied().collect();
        let stream = agent.stream.as_ref().filter(|open| open.welcomed).map(|open| open.id);
        if let Some(stream) = stream {
            self.send(stream, Direction::ToMaster, SimMessage::EndpointsApplied { generation, busy });
        }
    }

    /// Checks that an agent is told to stop an instance only after every balancer has released it or the timeout has
    /// expired.
    pub(in crate::cluster) fn check_stops(&mut self, master: usize, update: &AssignmentUpdate) {
        let (AssignmentContent::Full(told) | AssignmentContent::Delta { upserts: told, .. }) =
            &update.content;
        let Some(leader) = self.masters[master].leads.as_deref() else { return };
        let stops = told.iter().filter(|one| one.desired > DesiredState::Run).map(|one| one.instance);
        let mut leaving = stops.filter_map(|id| leader.state.instance(id)).filter(|i| may_serve(i));
        if let Some(early) = leaving.find(|one| one.is_warm() || !leader.released.contains(&one.id)) {
            let name = leader.state.instance_name(early);
            self.fail(format!("{name} is told to stop, although balancers or a rollback may still need it"));
        }
    }

    /// Compares the leader's view with what the balancers really do when an instance is released. An instance stays
    /// released even if a balancer that was unreachable for too long reports later that it still uses it.
    fn released_too_early(&self, master: usize, state: &ClusterState, instance: &Instance) -> Option<String> {
        let leader = self.masters[master].leads.as_deref()?;
        let id = instance.id;
        let current = drain::limit(state, instance);
        let (wished, earlier) = self.stop_wished.get(&id).copied().unwrap_or((0, current));
        let waited = self.now - wished.max(leader.since);
        // The leader reads the timeout once, and a move may have begun or ended since.
        let limit = current.min(earlier).as_millis();
        for (index, node) in self.nodes.iter().enumerate() {
            let known = state.node(node.id).filter(|known| {
                known.liveness != skein_common::node::Liveness::Down && known.description.balances
            });
            let (Some(_), Some(agent)) = (known, &node.agent) else { continue };
            let name = || state.instance_name(instance);
            if agent.balancer.sends_to(id) && waited < SILENT_LIMIT {
                return Some(format!(
                    "{} is released after {waited} ms, and {} sends it requests",
                    name(),
                    node.name
                ));
            }
            let under_way = agent.balancer.busy.get(&id).is_some_and(|until| *until > self.now);
            let is_known = leader.sessions.get(&index).is_some_and(|session| {
                session.busy.contains(&id)
                    && agent.stream.as_ref().is_some_and(|open| open.id == session.stream)
            });
            let bound = if is_known { limit } else { limit.min(SILENT_LIMIT.into()) };
            if under_way && !agent.balancer.sends_to(id) && u128::from(waited) < bound {
                return Some(format!(
                    "{} is released after {waited} ms, and {} waits for its answers",
                    name(),
                    node.name
                ));
            }
        }
        None
    }

    /// Returns a difference between the endpoints of this node's balancer and the expected ones after all faults are
    /// healed.
    pub(in crate::cluster) fn unconverged_balancer(&self, node: usize) -> Option<String> {
        let (is_scoped, node, state) = (node != UNSCOPED_NODE, &self.nodes[node], &self.raft.state);
        let agent = node.agent.as_ref().filter(|_| node.description.balances)?;
        // Instances that fail forever keep changing the endpoints of their service.
        let failing: BTreeSet<_> =
            state.instances().filter(|i| self.fails_until_replaced(i)).map(|i| i.service).collect();
        if failing.is_empty() && !agent.balancer.digest.is_empty() {
            let mut view = agent.balancer.view.clone();
            let mut missed = view.apply(NetworkBook::default().follow(state).update_since(None)?);
            let is_needed = |member: &NetworkMember| {
                let mut local = view.members.values().filter(|local| local.node == node.id);
                !is_scoped
                    || member.state == MemberState::Lost
                    || local.any(|local| view.connects(local.address, member.address))
            };
            missed.retain(|change| match (&change.before, &change.after) {
                (None, Some(NetworkEntry::Member(member))) => is_needed(member),
                _ => true,
            });
            if !missed.is_empty() {
                return Some(format!("the network view of {} lacks {missed:?}", node.name));
            }
        }
        let rests = |id: ServiceId| !failing.contains(&id);
        let services = state.services().filter(|service| rests(service.id));
        let wanted: Vec<_> = services.filter_map(|service| state.endpoints_of(service.id)).collect();
        let held = agent.balancer.table.services().filter(|held| rests(held.service));
        let held: Vec<_> = held.map(|held| (**held).clone()).collect();
        (wanted != held).then(|| format!("{} balances by {held:?} instead of {wanted:?}", node.name))
    }
}

/// Returns whether balancers may know the instance.
fn may_serve(instance: &Instance) -> bool {
    instance.observed.progress.phase == InstancePhase::Ready && instance.has_ports() && !instance.lost
}
