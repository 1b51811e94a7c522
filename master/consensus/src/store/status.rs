//! The status of the control plane as seen by this master.
//!
//! Invariant: the status comes from local knowledge, so it is available immediately, with or without a leader.

use std::{collections::BTreeSet, time::Duration};

use openraft::async_runtime::watch::WatchReceiver as _;

use super::Store;
pub use crate::raft::network::health::MemberHealth;

/// A member's role in consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Voter,
    /// Receives the log but does not vote.
    Learner,
}

/// One master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub api_address: String,
    pub cluster_address: String,
    pub role: Role,
    /// The highest index known to be in its log. For other members, only the leader knows this.
    pub matched: Option<u64>,
    /// Its state differed from the majority's at the last comparison. Only the leader knows this.
    pub state_differs: bool,
    /// The round-trip time of a heartbeat. Only the leader knows this.
    pub round_trip: Option<Duration>,
    /// `None` = unknown.
    pub health: Option<MemberHealth>,
}

impl Member {
    /// The host of its API address.
    #[must_use]
    pub fn host(&self) -> &str {
        let (host, _port) = self.api_address.rsplit_once(':').unwrap_or_default();
        host.trim_matches(['[', ']'])
    }
}

/// The control plane as one master sees it. Unknown indexes are zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    pub id: u64,
    pub name: String,
    pub leader_id: Option<u64>,
    /// The name of the leader.
    pub leader: Option<String>,
    pub term: u64,
    pub election_timeout: Duration,
    /// Ordered by name.
    pub members: Vec<Member>,
    pub last_log: u64,
    pub committed: u64,
    pub applied: u64,
    /// Last entry in the snapshot.
    pub snapshot: u64,
    /// The last entry that was purged from the log.
    pub purged: u64,
    /// This master was started without initial masters, and no cluster has added it yet.
    pub waits_to_be_added: bool,
    /// This master has lost its data while a cluster still counts it as a voter. It does not participate until it is
    /// admitted.
    pub has_lost_data: bool,
}

impl Store {
    /// The control plane as this master sees it.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        let leadership = self.0.leadership.borrow().clone();
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let matched = |id: u64| {
            let others = metrics.replication.as_ref().and_then(|others| others.get(&id));
            others.and_then(|matched| matched.map(|matched| matched.index))
        };
        let differing = if leadership.is_self { self.0.differing_states().clone() } else { BTreeSet::new() };
        let mut members: Vec<Member> = metrics
            .membership_config
            .nodes()
            .map(|(id, node)| Member {
                id: *id,
                name: node.name.clone(),
                api_address: node.api_address.clone(),
                cluster_address: node.cluster_address.clone(),
                role: if voters.contains(id) { Role::Voter } else { Role::Learner },
                // The leader's own log may be ahead of its disk.
                matched: matched(*id).or_else(|| metrics.last_log_index.filter(|_| *id == metrics.id)),
                state_differs: differing.contains(&node.name),
                round_trip: self.0.peers.round_trip(*id).filter(|_| leadership.is_self),
                health: self.0.peers.health(*id, leadership.leader_id),
            })
            .collect();
        let waits_to_be_added = members.is_empty() && self.0.identity.formation().is_none();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let index = |id: Option<crate::raft::LogId>| id.map_or(0, |id| id.index);
        ClusterStatus {
            id: metrics.id,
            name: self.0.identity.name().to_owned(),
            leader_id: leadership.leader_id,
            leader: leadership.leader.map(|leader| leader.name),
            // The term in the metrics may be newer than the leader reported here, and a term has only one leader.
            term: leadership.term,
            election_timeout: Duration::from_millis(self.0.current_timing().election_min_ms),
            members,
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: index(metrics.local_committed),
            applied: self.0.published.applied.borrow().0,
            snapshot: index(metrics.snapshot),
            purged: index(metrics.purged),
            waits_to_be_added,
            has_lost_data: self.0.admission.has_lost_data(),
        }
    }
}
