//! The problems of nodes that send heartbeats, derived from the checks in those heartbeats.
//!
//! Invariant: conditions exist only in the leader's memory and never affect scheduling, so a wrong verdict moves no
//! instance. See `reachability` in `skein-master-planner` for the probe schedule.

mod network;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use parking_lot::Mutex;
use skein_common::{NodeId, ServiceId, Timestamp, cluster::NetworkMode, routed::TUNNEL_PORT};
use skein_master_planner::reachability::Reachability;
use skein_master_state::ClusterState;
use skein_proto::{convert::timestamp_from_wire, v1};
use tokio::time::{Instant, sleep};

/// Well above the time that a heartbeat spends in transit.
const MAX_SKEW: Duration = Duration::from_secs(10);
const DUPLICATE_SHOWN_FOR: Duration = Duration::from_mins(10);
const POLL_EVERY: Duration = Duration::from_millis(50);
const MAX_ERROR_CHARS: usize = 200;
const OPEN_PORTS: &str = "allow TCP and UDP ports 20000 to 32000, and 32768 and above, between the nodes";

#[derive(Debug, Default)]
pub struct NodeConditions {
    reachability: Mutex<Reachability>,
    reports: Mutex<BTreeMap<NodeId, LatestChecks>>,
}

#[derive(Debug)]
struct LatestChecks {
    received: Instant,
    incarnation: u64,
    skew: Duration,
    name_server_error: String,
    /// The node's address in the tunnel.
    tunnel: Option<Ipv4Addr>,
    shared_network_uses: Vec<(ServiceId, ServiceId)>,
    duplicate_seen: Option<Instant>,
}

impl NodeConditions {
    /// Records the checks of one heartbeat, and returns the node's next probes.
    pub fn record(
        &self,
        (node, incarnation): (NodeId, u64),
        checks: &v1::NodeChecks,
        state: &ClusterState,
        now: Timestamp,
    ) -> Vec<v1::PeerProbe> {
        let sent = checks.sent_at.and_then(|at| timestamp_from_wire("sent_at", at).ok()).unwrap_or(now);
        let tunnel = state.node(node).and_then(|node| node.network.address());
        let mut reports = self.reports.lock();
        let latest = LatestChecks {
            received: Instant::now(),
            incarnation,
            skew: now.since(sent).max(sent.since(now)),
            name_server_error: sanitized(&checks.name_server_error),
            tunnel,
            shared_network_uses: network::service_pairs(&checks.shared_network_uses),
            duplicate_seen: reports.get(&node).and_then(|known| known.duplicate_seen),
        };
        let has_new_path = reports.insert(node, latest).is_some_and(|before| before.tunnel != tunnel);
        drop(reports);
        let takes_part = checks.probe_port != 0 && network::probe_address(state, node).is_some();
        if has_new_path || !takes_part {
            self.reachability.lock().forget(node);
        }
        if !takes_part {
            return Vec::new();
        }
        let result = |probe: &v1::PeerProbe| {
            let peer = probe.node_id.parse().ok()?;
            (network::probe_address(state, peer)? == probe.address)
                .then(|| ((peer, probe.port), sanitized(&probe.error)))
        };
        let targets = self
            .reachability
            .lock()
            .record((node, checks.probe_port), checks.probes.iter().filter_map(result));
        let probes = targets.into_iter().filter_map(|(peer, port)| {
            let address = network::probe_address(state, peer)?;
            Some(v1::PeerProbe { node_id: peer.to_string(), address, port, error: String::new() })
        });
        probes.collect()
    }

    pub fn forget(&self, node: NodeId) {
        self.reachability.lock().forget(node);
        self.reports.lock().remove(&node);
    }

    /// Whether another agent with this node's identity is still sending heartbeats. Waits for its next one, because the
    /// session of a machine that has lost power also stays open for a while.
    pub async fn detect_duplicate(&self, node: NodeId, incarnation: u64, heartbeat: Duration) -> bool {
        let started = Instant::now();
        loop {
            match self.reports.lock().get_mut(&node).filter(|other| other.incarnation != incarnation) {
                Some(other) if other.received > started => {
                    other.duplicate_seen = Some(started);
                    return true;
                }
                Some(other) if other.received.elapsed() < heartbeat * 2 => {}
                _ => return false,
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// The nodes with a condition that breaks traffic.
    #[must_use]
    pub fn degraded(&self, state: &ClusterState) -> BTreeSet<NodeId> {
        let breaking = self.list(state).conditions.into_iter().filter(|condition| condition.breaks_traffic);
        breaking.filter_map(|condition| condition.node_id.parse().ok()).collect()
    }

    #[must_use]
    pub fn list(&self, state: &ClusterState) -> v1::ListNodeConditionsResponse {
        let mut conditions = network::problems(state);
        let open_ports = open_ports(state);
        let mut add = |node: &NodeId, kind: &str, breaks_traffic, message, remedy: &str| {
            let (node_id, r#type, remedy) = (node.to_string(), kind.to_owned(), remedy.to_owned());
            conditions.push(v1::NodeCondition { node_id, r#type, breaks_traffic, message, remedy });
        };
        let reachability = self.reachability.lock();
        let (faults, (probing, pending)) = (reachability.faults(), reachability.progress());
        for (node, peers) in &faults.unreachable {
            let Some(address) = state.node(*node).map(|node| &node.description.address) else { continue };
            if address == "localhost" || address.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
                let message =
                    format!("advertises the loopback address {address}, which other nodes cannot reach");
                let remedy = "change the node's advertise-address; see docs/operate/nodes.md";
                add(node, "Unreachable", true, message, remedy);
            } else {
                let remedy = format!("check that {address} is the node's address, and {open_ports}");
                add(
                    node,
                    "Unreachable",
                    true,
                    format!("unreachable from {}", describe(state, peers)),
                    &remedy,
                );
            }
        }
        for (node, peers) in &faults.isolated {
            let remedy = format!("check the node's routes, and {open_ports}");
            add(node, "Isolated", true, format!("cannot reach {}", describe(state, peers)), &remedy);
        }
        drop(reachability);
        for (node, latest) in &*self.reports.lock() {
            if !latest.name_server_error.is_empty() {
                let message =
                    format!("containers cannot resolve service names: {}", latest.name_server_error);
                let remedy = "free port 53 on Docker's bridge, or set the agent's dns-address";
                add(node, "NameServerDown", true, message, remedy);
            }
            for message in
                latest.shared_network_uses.iter().filter_map(|pair| network::shared_use(state, *pair))
            {
                add(node, "SharedNetworkInUse", false, message, "deploy both with a common network");
            }
            if latest.skew > MAX_SKEW {
                let message = format!("its clock differs from the cluster's by {} s", latest.skew.as_secs());
                let remedy = "run timedatectl set-ntp true on the node and the masters";
                add(node, "ClockSkew", false, message, remedy);
            }
            if latest.duplicate_seen.is_some_and(|seen| seen.elapsed() < DUPLICATE_SHOWN_FOR) {
                let message = "a second machine with a copy of its data directory was rejected".to_owned();
                let remedy = "on the copy, run skein leave --force, then skein join";
                add(node, "Duplicate", false, message, remedy);
            }
        }
        conditions.sort_by(|a, b| a.node_id.cmp(&b.node_id));
        let [probing_nodes, pending_nodes] =
            [probing, pending].map(|count| count.try_into().unwrap_or(u32::MAX));
        v1::ListNodeConditionsResponse { conditions, probing_nodes, pending_nodes }
    }
}

fn open_ports(state: &ClusterState) -> String {
    match state.network_mode() {
        NetworkMode::HostPorts => OPEN_PORTS.to_owned(),
        _ => format!("allow UDP port {TUNNEL_PORT} between the nodes"),
    }
}

/// Returns `n1, n2, n3 and others (timed out)`.
fn describe(state: &ClusterState, peers: &[(NodeId, &str)]) -> String {
    let nodes = peers.iter().filter_map(|(peer, _)| state.node(*peer)).take(3);
    let mut names: Vec<_> = nodes.map(|node| node.description.name.as_str()).collect();
    names.sort_unstable();
    let others = if peers.len() > names.len() { " and others" } else { "" };
    format!("{}{others} ({})", names.join(", "), peers.first().map_or("", |(_, error)| error))
}

fn sanitized(error: &str) -> String {
    error.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::Cluster;
    use skein_proto::convert::timestamp_to_wire;

    use super::*;

    #[test]
    fn only_conditions_that_break_traffic_degrade_a_node() {
        let (cluster, conditions) = (Cluster::new(2), NodeConditions::default());
        let skewed = v1::NodeChecks {
            sent_at: Some(timestamp_to_wire(cluster.now + MAX_SKEW * 2)),
            ..Default::default()
        };
        let no_names = v1::NodeChecks { name_server_error: "in use".to_owned(), ..Default::default() };
        conditions.record((cluster.node("n1"), 1), &skewed, &cluster.state, cluster.now);
        conditions.record((cluster.node("n2"), 1), &no_names, &cluster.state, cluster.now);
        assert_eq!(conditions.degraded(&cluster.state), [cluster.node("n2")].into());
        conditions.forget(cluster.node("n2"));
        let left = conditions.list(&cluster.state).conditions;
        assert!(matches!(&left[..], [only] if only.r#type == "ClockSkew"), "{left:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_agent_is_a_duplicate_only_while_the_original_sends_heartbeats() {
        let (cluster, conditions) = (Cluster::new(1), NodeConditions::default());
        let (node, interval) = (cluster.node("n1"), Duration::from_secs(2));
        let heartbeat = async || {
            sleep(interval).await;
            conditions.record((node, 1), &v1::NodeChecks::default(), &cluster.state, cluster.now);
        };
        heartbeat().await;
        assert!(
            !tokio::join!(conditions.detect_duplicate(node, 1, interval), heartbeat()).0,
            "a reconnection"
        );
        assert!(tokio::join!(conditions.detect_duplicate(node, 2, interval), heartbeat()).0);
        assert_eq!(conditions.list(&cluster.state).conditions[0].r#type, "Duplicate");
        assert!(!conditions.detect_duplicate(node, 2, interval).await, "a restart after a power loss");
    }
}
