//! Compares the states of all masters, and replaces a state that has diverged.
//!
//! Invariant: states are compared only at the same log entry, and only between masters of the same version. A master
//! whose state is replaced keeps its log and its vote, because what it stored and acknowledged is correct.
//!
//! See `master/src/controllers/state_comparison.rs` for how often states are compared and which ones are replaced.

use std::{collections::BTreeSet, io, time::Duration};

use futures_util::{future::BoxFuture, future::join_all};
use openraft::{async_runtime::watch::WatchReceiver as _, errors::Unreachable};
use parking_lot::MutexGuard;
use skein_common::Revision;
use skein_master_state::{ClusterState, Command, CommandKind, command::Actor};
use skein_proto::v1;
use tokio::time::timeout;
use tonic::Request;

use super::{ProposeError, Store, StoreInner};
use crate::raft::{
    LogId, MemberNode, SnapshotMeta, TypeConfig,
    digest::digest,
    member_id,
    network::{self, peers::TrafficClass},
};

/// How long a member may take to apply the entry at which states are compared.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);
/// Timeout for a digest request. A large state takes several seconds on a busy machine.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Timeout for writing a snapshot.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(60);
/// Retry interval. openraft ignores a snapshot request while it is writing a snapshot.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The result of a comparison. Members are identified by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StateComparison {
    /// The states right after this entry were compared.
    pub revision: Revision,
    /// Members whose state differs from the state of `right`, or else from the leader's.
    pub differing: BTreeSet<String>,
    /// A member with the correct state, preferably the leader. `None` = unknown until more voters respond.
    pub right: Option<String>,
    /// Members that did not respond, or that run another version.
    pub unknown: BTreeSet<String>,
}

/// The digest of one member.
#[derive(Debug, Clone)]
struct MemberDigest {
    name: String,
    votes: bool,
    digest: Option<u32>,
}

/// Determines which states have diverged. The state held by a majority of the voters is correct. If all voters have
/// responded and there is no majority, the leader's state wins, because the cluster already follows its decisions.
fn compare_digests(leader: &str, revision: Revision, answers: &[MemberDigest]) -> StateComparison {
    let names = |wanted: &dyn Fn(&MemberDigest) -> bool| {
        answers.iter().filter(|answer| wanted(answer)).map(|answer| answer.name.clone()).collect()
    };
    let unknown = names(&|answer| answer.digest.is_none());
    let own = answers.iter().find(|answer| answer.name == leader).and_then(|answer| answer.digest);
    let Some(own) = own else { return StateComparison { revision, unknown, ..StateComparison::default() } };
    let voters: Vec<_> = answers.iter().filter(|answer| answer.votes).collect();
    let has_majority = |digest: &u32| {
        let equal = voters.iter().filter(|voter| voter.digest.as_ref() == Some(digest)).count();
        equal > voters.len() / 2
    };
    let of_majority = voters.iter().filter_map(|voter| voter.digest).find(has_majority);
    let all_answered = voters.iter().all(|voter| voter.digest.is_some());
    let right = of_majority.or_else(|| all_answered.then_some(own));
    let differing = names(&|answer| answer.digest.is_some_and(|digest| digest != right.unwrap_or(own)));
    let holder = match right {
        Some(right) if right == own => Some(leader.to_owned()),
        Some(right) => {
            voters.iter().find(|voter| voter.digest == Some(right)).map(|voter| voter.name.clone())
        }
        None => None,
    };
    StateComparison { revision, differing, right: holder, unknown }
}

/// Why the state of a master was not replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceStateError {
    #[error("the diverged master is no longer a member")]
    NoMember,
    #[error("this master did not write a snapshot in time")]
    NoSnapshot,
    #[error("the diverged master did not apply the log up to the snapshot in time")]
    Behind,
    #[error("failed to apply the log to the received state")]
    Log(#[from] io::Error),
    #[error("the diverged master rejected the snapshot")]
    NotTaken(#[from] Unreachable<TypeConfig>),
    #[error("consensus has stopped")]
    Ended,
}

impl Store {
    /// Compares the states of all members right after a new log entry. `replaced` lists the masters whose state was
    /// replaced since the last comparison. Call this only on the leader.
    pub async fn compare_states(&self, replaced: Vec<String>) -> Result<StateComparison, ProposeError> {
        let kind = CommandKind::CompareStates { replaced };
        let command = Command::by(Actor::Controller("comparison".to_owned()), kind);
        let revision = self.propose(command).await?.revision;
        let members = self.0.members();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let asked = members.nodes().map(async |(id, node)| MemberDigest {
            name: node.name.clone(),
            votes: voters.contains(id),
            digest: self.0.digest_of(*id, node, revision).await,
        });
        let comparison = compare_digests(self.0.identity.name(), revision, &join_all(asked).await);
        self.0.differing_states().clone_from(&comparison.differing);
        Ok(comparison)
    }

    /// Replaces a member's state with this master's. `since` is the revision of the comparison that found the
    /// divergence.
    pub async fn replace_state_of(&self, member: &str, since: Revision) -> Result<(), ReplaceStateError> {
        let members = self.0.members();
        let id = member_id(member);
        let node = members.get_node(&id).ok_or(ReplaceStateError::NoMember)?;
        let peer = self.0.peers.get(id, node).map_err(|_| ReplaceStateError::NoMember)?;
        // An older snapshot may contain a state that this master no longer has.
        self.0.write_snapshot(since).await?;
        let snapshot = self.0.raft.get_snapshot().await.map_err(|_| ReplaceStateError::Ended)?;
        let snapshot = snapshot.ok_or(ReplaceStateError::NoSnapshot)?;
        let vote = self.0.raft.metrics().borrow_watched().vote;
        network::send_snapshot(&peer, vote, &snapshot, true).await?;
        Ok(())
    }
}

impl StoreInner {
    /// The names of the masters whose states differed at the last comparison.
    pub(super) fn differing_states(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.differing.lock()
    }

    async fn digest_of(&self, member: u64, node: &MemberNode, revision: Revision) -> Option<u32> {
        if member == self.identity.id() {
            return self.state_digest(revision).await;
        }
        let mut request = Request::new(v1::GetStateDigestRequest { index: revision.0 });
        request.set_timeout(ANSWER_WITHIN);
        let peer = self.peers.get(member, node).ok()?;
        let answer = peer.client(TrafficClass::Control).get_state_digest(request).await.ok()?.into_inner();
        answer.digest.filter(|_| answer.version == self.version.version)
    }

    /// The digest of this master's state right after the last entry at which states are compared. `None` if that is not
    /// the entry at `revision`.
    pub(crate) fn state_digest(&self, revision: Revision) -> BoxFuture<'_, Option<u32>> {
        Box::pin(async move {
            if !self.has_applied(revision).await {
                return None;
            }
            let state = self.published.compared.take(revision)?;
            tokio::task::spawn_blocking(move || digest(&state).ok()).await.ok()?
        })
    }

    async fn has_applied(&self, revision: Revision) -> bool {
        let mut applied = self.published.applied.clone();
        let reached = applied.wait_for(|applied| *applied >= revision);
        timeout(APPLIED_WITHIN, reached).await.is_ok_and(|reached| reached.is_ok())
    }

    /// Replaces this master's state with the state from the leader's snapshot. Returns once it is on disk.
    pub(crate) async fn take_state(
        &self,
        meta: &SnapshotMeta,
        state: ClusterState,
    ) -> Result<(), ReplaceStateError> {
        let covered: LogId = meta.last_log_id.ok_or(ReplaceStateError::NoSnapshot)?;
        if !self.has_applied(Revision(covered.index)).await {
            return Err(ReplaceStateError::Behind);
        }
        let log = self.log.clone();
        let replaced =
            self.raft.with_state_machine(move |machine| Box::pin(machine.replace(covered, state, log)));
        replaced.await.map_err(|_| ReplaceStateError::Ended)??;
        tracing::warn!(
            "this master's state diverged from the other masters and was replaced with their state"
        );
        // The snapshot on disk still contains the old state.
        let applied = *self.published.applied.borrow();
        self.write_snapshot(applied).await
    }

    /// Writes a snapshot that covers the entry at `revision`.
    async fn write_snapshot(&self, revision: Revision) -> Result<(), ReplaceStateError> {
        let covers = |metrics: &openraft::RaftMetrics<TypeConfig>| {
            metrics.snapshot.is_some_and(|last| last.index >= revision.0)
        };
        let written = async {
            loop {
                self.raft.trigger().snapshot().await.map_err(|_| ReplaceStateError::Ended)?;
                if self.raft.wait(Some(ASK_AGAIN)).metrics(covers, "a new snapshot").await.is_ok() {
                    return Ok(());
                }
            }
        };
        timeout(SNAPSHOT_WITHIN, written).await.unwrap_or(Err(ReplaceStateError::NoSnapshot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// m1 is the leader, and m4 is a learner.
    fn compared(digests: [Option<u32>; 4]) -> (Vec<String>, Option<String>) {
        let names = ["m1", "m2", "m3", "m4"];
        let answers: Vec<_> = names
            .into_iter()
            .zip(digests)
            .map(|(name, digest)| MemberDigest { name: name.to_owned(), votes: name != "m4", digest })
            .collect();
        let comparison = compare_digests("m1", Revision(7), &answers);
        let silent = digests.iter().filter(|digest| digest.is_none()).count();
        assert_eq!((comparison.revision, comparison.unknown.len()), (Revision(7), silent));
        (comparison.differing.into_iter().collect(), comparison.right)
    }

    #[test]
    fn majority_digest_wins() {
        const ONE: Option<u32> = Some(1);
        const TWO: Option<u32> = Some(2);
        const THREE: Option<u32> = Some(3);
        for (digests, differing, right) in [
            ([ONE, ONE, ONE, ONE], vec![], Some("m1")),
            ([ONE, TWO, ONE, TWO], vec!["m2", "m4"], Some("m1")),
            // The leader is the one that differs.
            ([ONE, TWO, TWO, ONE], vec!["m1", "m4"], Some("m2")),
            ([ONE, TWO, THREE, ONE], vec!["m2", "m3"], Some("m1")),
            // m3's digest will break the tie.
            ([ONE, TWO, None, ONE], vec!["m2"], None),
            ([ONE, ONE, None, TWO], vec!["m4"], Some("m1")),
            ([ONE, None, None, ONE], vec![], None),
            ([None, TWO, TWO, ONE], vec![], None),
        ] {
            let expected = (differing.into_iter().map(str::to_owned).collect(), right.map(str::to_owned));
            assert_eq!(compared(digests), expected, "{digests:?}");
        }
    }

    #[test]
    fn leader_digest_wins_with_two_voters() {
        let answer =
            |name: &str, digest| MemberDigest { name: name.to_owned(), votes: true, digest: Some(digest) };
        let comparison = compare_digests("m1", Revision(1), &[answer("m1", 1), answer("m2", 2)]);
        assert_eq!(
            (comparison.differing, comparison.right),
            (["m2".to_owned()].into(), Some("m1".to_owned()))
        );
    }
}
