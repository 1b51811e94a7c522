//! Tracks which master is the leader, from this master's point of view.
//!
//! Invariant: a master reports itself as the leader only while a quorum has responded within the lease, and reports
//! another master only while it receives messages from it. Callers therefore do not wait for a partitioned leader.
//! Leadership is not a lock; only the log is authoritative.
//!
//! See `master/src/leadership.rs` for the tasks that a leader runs.

use std::{sync::Arc, time::Duration};

use openraft::{Instant as _, async_runtime::watch::WatchReceiver as _};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::leader_contact::LeaderContact;
use crate::raft::{MemberNode, Raft, RaftTiming, TypeConfig, fatal::FatalHandler, network::peers::Peers};

const REMEMBERED_LEADERS: usize = 32;

/// The leader, as this master sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    pub leader_id: Option<u64>,
    pub leader: Option<MemberNode>,
    /// The term increases monotonically, and has at most one leader.
    pub term: u64,
    /// This master is the leader, and a quorum has confirmed it.
    pub is_self: bool,
    /// The latest terms in which this master saw a leader, and when it first did. Oldest first.
    pub led_terms: Arc<[(u64, Instant)]>,
}

impl Leadership {
    /// How often this master has recently seen a leader replaced or reelected.
    #[must_use]
    pub fn elections_within(&self, period: Duration) -> usize {
        self.led_terms.iter().skip(1).filter(|(_, at)| at.elapsed() < period).count()
    }

    /// `led_terms` after an observation; `None` = there is no leader.
    fn with_led_term(&self, term: Option<u64>) -> Arc<[(u64, Instant)]> {
        let known = &self.led_terms;
        let Some(term) = term.filter(|term| known.last().is_none_or(|(last, _)| last < term)) else {
            return known.clone();
        };
        let kept = known.iter().skip(known.len().saturating_sub(REMEMBERED_LEADERS));
        kept.copied().chain([(term, Instant::now())]).collect()
    }
}

/// Resolves when no leader has been known for `time` without interruption.
pub async fn leaderless(mut leadership: watch::Receiver<Leadership>, time: Duration) {
    loop {
        if leadership.wait_for(|seen| seen.leader_id.is_none()).await.is_err() {
            // This master is shutting down, and its tasks are notified of that separately.
            return std::future::pending().await;
        }
        let found = async { leadership.wait_for(|seen| seen.leader_id.is_some()).await.is_ok() };
        match timeout(time, found).await {
            Ok(true) => {}
            Ok(false) => return std::future::pending().await,
            Err(_) => return,
        }
    }
}

/// Turns openraft's metrics into [`Leadership`].
pub struct Observer {
    pub raft: Raft,
    pub contact: LeaderContact,
    pub peers: Peers,
    pub timing: RaftTiming,
    pub fatal: FatalHandler,
    pub leadership: watch::Sender<Leadership>,
}

impl Observer {
    pub async fn run(self, stop: CancellationToken) {
        let mut server = self.raft.server_metrics();
        let mut all = self.raft.metrics();
        // Only `all` reliably reports the end of an election, but it also changes with every write.
        let mut is_leaderless = false;
        let mut tick = tokio::time::interval(Duration::from_millis(self.timing.heartbeat_ms));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                changed = server.changed() => if changed.is_err() { break },
                changed = all.changed(), if is_leaderless => if changed.is_err() { break },
                _ = tick.tick() => {}
            }
            match self.observe() {
                Ok(seen) => {
                    is_leaderless = seen.leader_id.is_none();
                    self.publish(seen);
                }
                Err(openraft::errors::Fatal::Stopped) => break,
                Err(fatal) => {
                    self.fatal.call(&format!("consensus has failed: {fatal}"));
                    break;
                }
            }
        }
        if !stop.is_cancelled() {
            self.fatal.call("consensus stopped unexpectedly");
        }
        self.leadership.send_modify(|seen| *seen = Leadership { term: seen.term, ..Leadership::default() });
    }

    fn observe(&self) -> Result<Leadership, openraft::errors::Fatal<TypeConfig>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.clone()?;
        let lease = Duration::from_millis(self.timing.adapted_to(self.peers.cluster_round_trip()).lease_ms());
        let is_self = metrics.current_leader == Some(metrics.id);
        let alive = if is_self {
            // A leader that has removed itself never hears of its successor, which may be the only voter.
            metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < lease)
                || metrics.membership_config.voter_ids().eq([metrics.id])
        } else {
            // Allow one heartbeat more than the time after which the leader would be deposed.
            self.contact.heard_within(lease + Duration::from_millis(self.timing.heartbeat_ms))
        };
        let leader_id = metrics.current_leader.filter(|_| alive);
        Ok(Leadership {
            leader_id,
            leader: leader_id.and_then(|id| metrics.membership_config.get_node(&id).cloned()),
            term: metrics.current_term,
            is_self: is_self && alive,
            led_terms: self.leadership.borrow().with_led_term(leader_id.map(|_| metrics.current_term)),
        })
    }

    fn publish(&self, seen: Leadership) {
        self.leadership.send_if_modified(|known| {
            if *known == seen {
                return false;
            }
            if known.leader_id != seen.leader_id || known.term != seen.term {
                tracing::info!(
                    leader = seen.leader.as_ref().map(|leader| leader.name.as_str()),
                    term = seen.term,
                    is_self = seen.is_self,
                    "leadership changed"
                );
            }
            *known = seen;
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn brief_election_does_not_count_as_leaderless() {
        let led_by = |leader_id| Leadership { leader_id, ..Leadership::default() };
        let (sender, leadership) = watch::channel(led_by(Some(1)));
        let (max_wait, second) = (Duration::from_secs(10), Duration::from_secs(1));
        let began = Instant::now();
        let lost = tokio::spawn(async move {
            leaderless(leadership, max_wait).await;
            began.elapsed()
        });
        for leader in [None, Some(2), None] {
            tokio::time::sleep(9 * second).await;
            sender.send_replace(led_by(leader));
        }
        assert_eq!(lost.await.unwrap(), 3 * 9 * second + max_wait);
    }
}
