//! The failure detector loop: determines which unresponsive nodes are late or down, and proposes the result.
//!
//! Invariant: the time since a heartbeat is measured with a monotonic clock that starts with the leader's term, so
//! heartbeats that a previous leader received do not count.
//!
//! See `skein_master_planner::liveness` for the rules for late, down and held nodes.

use std::{
    collections::{BTreeSet, HashMap},
    error::Error,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skein_common::NodeId;
use skein_master_consensus::store::Store;
use skein_master_planner::liveness::{FailureDetector, LivenessConfig};
use skein_master_state::{Command, CommandKind, command::Actor};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Interval between checks, and thus the maximum extra delay before an unresponsive node is marked as down.
const JUDGE_EVERY: Duration = Duration::from_millis(500);

/// The time of each node's last message, collected until the next check. There is one entry per node.
#[derive(Debug)]
pub struct NodeContacts {
    started: Instant,
    nodes: Mutex<HashMap<NodeId, Duration>>,
    /// Nodes whose agents report an unresponsive container engine.
    silent_engines: Mutex<BTreeSet<NodeId>>,
    /// Unresponsive nodes whose instances are not replaced because too many nodes failed together, as of the last
    /// check.
    held: Mutex<BTreeSet<NodeId>>,
}

impl Default for NodeContacts {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            nodes: Mutex::default(),
            silent_engines: Mutex::default(),
            held: Mutex::default(),
        }
    }
}

impl NodeContacts {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records a message from the node.
    pub fn mark(&self, node: NodeId) {
        let now = self.now();
        self.nodes.lock().insert(node, now);
        self.silent_engines.lock().remove(&node);
    }

    /// Records a message from a node that cannot run anything because its container engine is unresponsive.
    pub fn mark_engine_silent(&self, node: NodeId) {
        self.silent_engines.lock().insert(node);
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
        let silent_engines = heard.silent_engines.lock().clone();
        liveness.set_unresponsive_engines(silent_engines);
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
