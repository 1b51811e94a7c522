//! The failure detector loop: determines which unresponsive nodes are late or down, and proposes the result.
//!
//! Invariant: the time since a heartbeat is measured with a monotonic clock that starts with the leader's term, so
//! heartbeats that a previous leader received do not count.
//!
//! See `skein_master_planner::liveness` for the rules for late, down and held nodes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    error::Error,
    mem,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skein_common::NodeId;
use skein_master_consensus::store::Store;
use skein_master_planner::liveness::{
    FailureDetector, LivenessConfig, WITNESSES, rejection::AgentRejection, watched_by,
};
use skein_master_state::{ClusterState, Command, CommandKind, command::Actor};
use skein_proto::v1;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Interval between checks, and thus the maximum extra delay before an unresponsive node is marked as down.
const JUDGE_EVERY: Duration = Duration::from_millis(250);
/// The port that witnesses probe. It is above Linux's ephemeral ports and the balancer's spare ports, so it is
/// normally closed, and within the range that firewalls must allow for host ports.
const CLOSED_PORT: u32 = 65_500;

/// The time of each node's last message, collected until the next check. There is one entry per node.
#[derive(Debug)]
pub struct NodeContacts {
    started: Instant,
    nodes: Mutex<HashMap<NodeId, Duration>>,
    /// The machines that each node last reported as silent, and when.
    silent_machines: Mutex<HashMap<NodeId, (Vec<NodeId>, Duration)>>,
    /// Nodes whose agents report an unresponsive container engine.
    silent_engines: Mutex<BTreeSet<NodeId>>,
    /// Unresponsive nodes whose instances are not replaced because too many nodes failed together, as of the last
    /// check.
    held: Mutex<BTreeSet<NodeId>>,
    rejections: Mutex<BTreeMap<NodeId, AgentRejection>>,
}

impl NodeContacts {
    /// Nodes that are ahead of the masters stay rejected until a recovery adopts their instances.
    #[must_use]
    pub fn new(state: &ClusterState) -> Self {
        let ahead = state.settings().nodes_ahead.iter().filter(|(node, _)| state.node(**node).is_some());
        let rejections = ahead.map(|(node, &common)| (*node, AgentRejection::OutdatedMasters { common }));
        Self {
            started: Instant::now(),
            nodes: Mutex::default(),
            silent_machines: Mutex::default(),
            silent_engines: Mutex::default(),
            held: Mutex::default(),
            rejections: Mutex::new(rejections.collect()),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records a message from the node.
    pub fn mark(&self, node: NodeId) {
        let now = self.now();
        self.nodes.lock().insert(node, now);
        self.silent_engines.lock().remove(&node);
        self.rejections.lock().remove(&node);
    }

    /// Records why the node's agent has no session, until its next message. An unauthenticated hint replaces nothing.
    pub fn reject(&self, node: NodeId, rejection: AgentRejection) {
        let mut rejections = self.rejections.lock();
        match (rejections.get(&node), rejection) {
            (Some(AgentRejection::OutdatedMasters { .. }), _)
            | (Some(_), AgentRejection::UnknownKey | AgentRejection::RenewedKey) => {}
            _ => _ = rejections.insert(node, rejection),
        }
    }

    pub fn reject_key_from(&self, source: IpAddr, state: &ClusterState) {
        for node in state.nodes() {
            let key = state.access().node_keys.get(&node.id);
            let key_left = key.map_or(Duration::MAX, |key| key.expires_at.since(state.time()));
            if let Some(rejection) = AgentRejection::of_unknown_key(node, key_left, source) {
                self.reject(node.id, rejection);
            }
        }
    }

    #[must_use]
    pub fn rejection(&self, node: NodeId) -> Option<AgentRejection> {
        self.rejections.lock().get(&node).copied()
    }

    /// Records a message from a node that cannot run anything because its container engine is unresponsive.
    pub fn mark_engine_silent(&self, node: NodeId) {
        self.silent_engines.lock().insert(node);
    }

    /// Records the machines that a node reports as silent, and returns those that it is to watch.
    pub fn record_witness(
        &self,
        node: NodeId,
        checks: &v1::NodeChecks,
        state: &ClusterState,
    ) -> Vec<v1::PeerProbe> {
        let silent = checks.silent_node_ids.iter().take(WITNESSES).filter_map(|id| id.parse().ok()).collect();
        self.silent_machines.lock().insert(node, (silent, self.now()));
        let targets = watched_by(state, node).into_iter().map(|peer| v1::PeerProbe {
            node_id: peer.id.to_string(),
            address: peer.description.address.clone(),
            port: CLOSED_PORT,
            ..Default::default()
        });
        targets.collect()
    }

    /// Unresponsive nodes whose instances are not replaced because too many nodes failed together.
    #[must_use]
    pub fn held(&self) -> BTreeSet<NodeId> {
        self.held.lock().clone()
    }

    fn hold(&self, nodes: &[NodeId]) {
        *self.held.lock() = nodes.iter().copied().collect();
    }

    fn take(&self) -> HashMap<NodeId, Duration> {
        mem::take(&mut *self.nodes.lock())
    }
}

/// Runs until `stop`.
pub async fn run(store: Store, heard: Arc<NodeContacts>, config: LivenessConfig, stop: CancellationToken) {
    tokio::select! {
        () = detect_failures(store, &heard, config) => {}
        () = stop.cancelled() => {}
    }
}

async fn detect_failures(store: Store, heard: &NodeContacts, config: LivenessConfig) {
    let state = store.snapshot();
    let mut liveness = FailureDetector::new(config, heard.now(), state.nodes().map(AsRef::as_ref));
    drop(state);
    let mut ticks = interval(JUDGE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut held = 0;
    loop {
        ticks.tick().await;
        for (node, at) in heard.take() {
            liveness.record_heartbeat(node, at);
        }
        let reports = mem::take(&mut *heard.silent_machines.lock());
        for (witness, (silent, at)) in reports {
            liveness.record_silent_machines(witness, silent, at);
        }
        let silent_engines = heard.silent_engines.lock().clone();
        liveness.set_unresponsive_engines(silent_engines);
        liveness.set_rejections(heard.rejections.lock().clone());
        let judgement = liveness.judge(&store.snapshot(), heard.now());
        if mem::replace(&mut held, judgement.held.len()) != held {
            heard.hold(&judgement.held);
            tracing::warn!(
                nodes = held,
                "too many nodes are unresponsive at the same time; their instances will not be replaced"
            );
        }
        if judgement.verdicts.is_empty() {
            continue;
        }
        let kind = CommandKind::JudgeNodes { verdicts: judgement.verdicts };
        let actor = Actor::Controller("liveness".to_owned());
        let command = Command::by(actor, kind);
        if let Err(error) = store.propose(command).await {
            tracing::warn!(error = &error as &dyn Error, "node states not committed; retrying");
        }
    }
}
