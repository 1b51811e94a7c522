//! Raft's timeouts, how they adapt to the network, and openraft's configuration.

use std::{sync::Arc, time::Duration};

/// A leader's latest acknowledgment is up to two round trips old. The rest allows for a retransmission.
const ROUND_TRIPS_PER_TIMEOUT: u32 = 5;
/// The upper limit of an adaptive election timeout.
const ADAPTIVE_LIMIT_MS: u64 = 1200;

/// Raft's heartbeat interval, election timeouts, snapshot policy and log retention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftTiming {
    pub heartbeat_ms: u64,
    /// A follower waits at least 1.5 times this long without a heartbeat before it starts an election.
    pub election_min_ms: u64,
    /// Every follower starts an election after this long without a heartbeat.
    pub election_max_ms: u64,
    /// Whether slow round trips lengthen the election timeouts.
    pub is_adaptive: bool,
    /// Entries applied between two snapshots.
    pub snapshot_every: u64,
    /// Entries retained behind a snapshot, so that a member that was briefly offline can catch up from the log.
    pub keep_entries: u64,
    /// Bytes of entries between two snapshots, unless the snapshot itself is larger.
    pub snapshot_bytes: u64,
    /// Bytes of the most recent entries that are kept behind a snapshot, regardless of their number.
    pub keep_bytes: u64,
}

impl Default for RaftTiming {
    /// A silent leader is replaced in about a second. A small, busy machine does not trigger an election.
    fn default() -> Self {
        Self {
            heartbeat_ms: 150,
            election_min_ms: 600,
            election_max_ms: 1200,
            is_adaptive: true,
            snapshot_every: 50_000,
            keep_entries: 10_000,
            snapshot_bytes: 64 << 20,
            keep_bytes: 32 << 20,
        }
    }
}

impl RaftTiming {
    /// The timing for a cluster with this round-trip time. It is never shorter than `self`, because a fast network says
    /// nothing about how long a busy machine may stall.
    #[must_use]
    pub fn adapted_to(&self, round_trip: Duration) -> Self {
        let mut timing = self.clone();
        if self.is_adaptive {
            let needed = round_trip.saturating_mul(ROUND_TRIPS_PER_TIMEOUT).as_millis();
            let timeout = u64::try_from(needed).unwrap_or(u64::MAX).min(ADAPTIVE_LIMIT_MS);
            timing.election_min_ms = self.election_min_ms.max(timeout);
            timing.election_max_ms = self.election_max_ms.max(timeout * 2);
        }
        timing
    }

    /// After the lease has expired, a master waits between this long and another lease before it campaigns.
    #[must_use]
    pub fn shortest_campaign_delay_ms(&self) -> u64 {
        self.election_min_ms.min(self.lease_ms()) * 2 / 3
    }

    /// How long a leader may continue without a response from a quorum, and how long a follower withholds its vote from
    /// other members after a message from the leader.
    #[must_use]
    pub const fn lease_ms(&self) -> u64 {
        self.election_max_ms / 2
    }

    /// openraft's configuration. It cannot change later, so it has the longest timeouts that this timing can adapt to.
    /// `store/elections.rs` and `store/leadership.rs` apply the current ones.
    pub fn config(&self, cluster_name: String) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
        let longest = self.adapted_to(Duration::MAX);
        let config = openraft::Config {
            cluster_name,
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: longest.shortest_campaign_delay_ms(),
            election_timeout_max: longest.lease_ms(),
            enable_elect: false,
            max_payload_entries: 2048,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // Purge many entries at once, so that they share one purge record and one pass over the segments.
            purge_batch_size: (self.keep_entries / 4).clamp(1, 2048),
            // A member further behind than this gets a snapshot. Only then are the entries in between certain to be
            // purged, so this must exceed a whole snapshot interval.
            replication_lag_threshold: self.snapshot_every.saturating_add(self.keep_entries),
            // openraft's deadline for a *whole* snapshot; liveness is checked per chunk (network.rs).
            install_snapshot_timeout: 600_000,
            backoff: Some("100ms 200ms 400ms ...1s".to_owned()),
            // With pre-vote, a member that is partitioned, or can receive but not send, polls the others before it
            // increments its term. It cannot depose a leader that they can still reach (fault 7, 9).
            enable_pre_vote: Some(true),
            // A leader that can send but not receive would keep its followers forever. After losing its quorum, it
            // stops sending for this long so that they elect another leader (fault 7).
            quorum_loss_probe_interval: Some(longest.election_max_ms + self.heartbeat_ms),
            // A member that restarts without entries that it had acknowledged exits as soon as it detects this
            // (`RaftServer`). Without this setting, openraft's leader would panic in the meantime.
            allow_log_reversion: Some(true),
            // The state machine is volatile. A restarted leader that resumed without an election would serve
            // "linearizable" reads from a stale state.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_timeout_follows_the_round_trip_within_limits() {
        for (round_trip, timeout) in [(0, 600), (120, 600), (200, 1000), (240, 1200), (u64::MAX, 1200)] {
            let timing = RaftTiming::default().adapted_to(Duration::from_millis(round_trip));
            assert_eq!((timing.election_min_ms, timing.lease_ms()), (timeout, timeout));
        }
    }

    #[test]
    fn explicit_election_timeout_does_not_adapt() {
        let timing = RaftTiming { is_adaptive: false, ..RaftTiming::default() };
        assert_eq!(timing.adapted_to(Duration::from_secs(1)), timing);
        let config = timing.config("test".to_owned()).unwrap();
        assert_eq!((config.heartbeat_interval, config.election_timeout_max), (150, 600));
    }

    #[test]
    fn openraft_is_configured_for_the_slowest_network() {
        let config = RaftTiming::default().config("test".to_owned()).unwrap();
        assert_eq!((config.heartbeat_interval, config.election_timeout_max), (150, ADAPTIVE_LIMIT_MS));
    }
}
