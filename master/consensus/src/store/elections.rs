//! Detects that the leader has exited, runs the election timer, and screens vote requests.
//!
//! openraft's timer and its followers' lease are fixed at startup, so Skein replaces both. The decisions are in
//! `raft/election_rules.rs`.
//!
//! Invariant: every campaign starts with a pre-vote, so a wrong suspicion does not change the term.

use std::{sync::atomic::Ordering, time::Duration};

use openraft::{
    Instant as _,
    errors::Fatal,
    raft::{TransferLeaderRequest, VoteResponse},
};
use tokio::time::{Instant, timeout};

use super::{Store, StoreInner};
use crate::raft::{
    LogId, TypeConfig,
    codec::{StoredVote, VoteMessage},
    election_rules::{CandidatePriority, ElectionView, LeaderStatus},
};

/// Counted from the exit, so a cluster without a quorum delays no later caller.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);

type RaftResult<T> = Result<T, Fatal<TypeConfig>>;

struct ElectionState {
    vote: StoredVote,
    last: Option<LogId>,
    is_leader: bool,
    is_sole_voter: bool,
    view: ElectionView,
}

impl Store {
    /// If the leader has just exited, waits briefly until its successor is known.
    pub async fn wait_for_successor(&self) {
        let Some((term, since)) = self.0.contact.exit() else { return };
        let mut leadership = self.leadership();
        let elected = leadership.wait_for(|seen| seen.term > term && seen.leader_id.is_some());
        let _ = timeout(SUCCESSOR_TIMEOUT.saturating_sub(since), elected).await;
    }

    /// Runs until the store is stopped. `leadership.rs` reports it if Raft fails.
    pub(super) async fn run_elections(self) {
        tokio::select! {
            () = self.0.stop.cancelled() => {}
            _ = self.0.detect_leader_exit() => {}
            _ = self.0.campaign_when_due() => {}
        }
    }
}

impl StoreInner {
    /// Probes the leader when one of its streams breaks. It may have none open, so a missed heartbeat also counts.
    async fn detect_leader_exit(&self) -> RaftResult<()> {
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        loop {
            let broke = timeout(heartbeat, self.contact.next_broken_stream()).await.is_ok();
            if !broke && self.contact.heard_within(heartbeat * 2) {
                continue;
            }
            let ElectionState { vote, view, .. } = self.election_state().await?;
            if view.leader == LeaderStatus::Followed
                && let Some(leader) = self.peer(vote.member)
                && leader.is_port_closed().await
            {
                tracing::info!(leader = leader.node.name, "the leader no longer accepts connections");
                self.contact.record_exit(vote.term);
            }
        }
    }

    async fn campaign_when_due(&self) -> RaftResult<()> {
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        let mut campaigned: Option<Instant> = None;
        let mut jitter: f64 = rand::random();
        loop {
            let state = self.election_state().await?;
            let may_campaign = self.may_campaign.load(Ordering::SeqCst);
            // openraft elects a sole voter without any timeout.
            self.raft.runtime_config().elect(may_campaign && state.is_sole_voter);
            let wait = if may_campaign && !state.is_sole_voter && !state.is_leader {
                state.view.campaign_in(campaigned.map_or(Duration::MAX, |at| at.elapsed()), jitter)
            } else {
                heartbeat
            };
            if wait.is_zero() {
                self.release_lease(state.vote).await?;
                // openraft ignores this on a learner.
                self.raft.trigger().elect(true).await?;
                campaigned = Some(Instant::now());
                jitter = rand::random();
            } else {
                let _ = timeout(wait.min(heartbeat), self.contact.next_exit()).await;
            }
        }
    }

    /// Returns the rejection of a vote request, or `None` if openraft is to decide it by term and log.
    pub(super) async fn screen_candidate(
        &self,
        request: &VoteMessage,
        is_pre_vote: bool,
    ) -> RaftResult<Option<VoteResponse<TypeConfig>>> {
        let ElectionState { vote, last, view, .. } = self.election_state().await?;
        let candidate = CandidatePriority::new(request.last, request.vote.member);
        let withholds = view.protects_leader() || (is_pre_vote && view.outranks(candidate));
        if withholds && !request.leadership_transfer {
            return Ok(Some(VoteResponse { vote: vote.into(), vote_granted: false, last_log_id: last }));
        }
        self.release_lease(vote).await?;
        Ok(None)
    }

    /// Disables openraft's lease for the leader of `vote`, unless the vote has changed. The only way to do this is to
    /// announce a leadership transfer. One from the leader to itself has no other effect on a follower.
    async fn release_lease(&self, vote: StoredVote) -> RaftResult<()> {
        if vote.committed && vote.member != self.identity.id() {
            let transfer = TransferLeaderRequest::new(vote.into(), vote.member, None);
            // Only the target of a transfer can reject it.
            let _ = self.raft.handle_transfer_leader(transfer).await?;
        }
        Ok(())
    }

    /// Reads Raft's own state, because its metrics show a vote only once it is on disk.
    async fn election_state(&self) -> RaftResult<ElectionState> {
        let read = self.raft.with_raft_state(|state| {
            let voters: Vec<u64> = state.membership_state.effective().voter_ids().collect();
            let silence = state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed());
            let last = state.log_ids.last().copied();
            (StoredVote::from(*state.vote_ref()), silence, last, voters, state.server_state.is_leader())
        });
        let (vote, silence, last, voters, is_leader) = read.await?;
        let (id, exit) = (self.identity.id(), self.contact.exit());
        // A vote that was only read from disk says nothing about the present.
        let follows = vote.committed && vote.member != id && self.contact.heard_within(Duration::MAX);
        let leader = match exit {
            _ if !follows => LeaderStatus::None,
            Some((term, since)) if term == vote.term => LeaderStatus::Exited(since),
            Some(_) | None => LeaderStatus::Followed,
        };
        let successors = || voters.iter().filter(|voter| **voter != vote.member);
        let round_trip = self.peers.cluster_round_trip();
        let view = ElectionView {
            timing: self.timing.adapted_to(round_trip),
            round_trip,
            leader,
            silence,
            since_exit: exit.map(|(_, since)| since),
            priority: CandidatePriority::new(last.map(Into::into), id),
            successors: successors().map(|_| 1_u32).sum(),
            rank: successors().map(|voter| u32::from(*voter < id)).sum(),
        };
        Ok(ElectionState { vote, last, is_leader, is_sole_voter: voters == [id], view })
    }
}
