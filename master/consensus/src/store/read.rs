//! Linearizable reads: determines the log index that this master must have applied before it serves one.
//!
//! Invariant: after `linearize`, the local state contains everything that any master acknowledged before the call. The
//! leader confirms its leadership with a quorum each time (ReadIndex, not a lease). Clocks therefore do not matter, and
//! a partitioned leader cannot serve these reads.
//!
//! Use `Store::snapshot` for reads that may be stale.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{
    ReadPolicy,
    async_runtime::watch::WatchReceiver as _,
    errors::{LinearizableReadError, RaftError},
};
use skein_common::Revision;
use skein_proto::v1;
use tokio::time::Instant;
use tonic::Request;

use super::{
    Store, StoreInner,
    propose::{LEADER_TIMEOUT, TRY_AGAIN},
};
use crate::raft::network::peers::{Peer, TrafficClass};

#[cfg(test)]
mod tests;

/// A linearizable read fails if the follower does not catch up within this time.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why this master's state cannot be confirmed as current.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader with a quorum could be reached")]
    NoLeader {
        /// The name of the last known leader.
        leader: Option<String>,
    },
    #[error("this master has applied the log up to {applied}, but the leader is at {index}")]
    Lagging { applied: Revision, index: u64 },
    #[error("the state of an earlier release is not migrated until a majority of the masters is upgraded")]
    Migrating,
}

impl Store {
    /// Waits until the local state is at least as new as everything that was acknowledged before the call.
    pub fn linearize(&self) -> BoxFuture<'_, Result<Revision, ReadError>> {
        Box::pin(async move {
            let revision = self.catch_up().await?;
            if !self.0.published.state.load().needs_migration() {
                return Ok(revision);
            }
            if self.reaches_floor().await { Ok(*self.changed().borrow()) } else { Err(ReadError::Migrating) }
        })
    }

    /// Like [`Self::linearize`], but at any feature level.
    pub(super) fn catch_up(&self) -> BoxFuture<'_, Result<Revision, ReadError>> {
        Box::pin(async move {
            let inner = &*self.0;
            let began = Instant::now();
            let deadline = began + LEADER_TIMEOUT;
            let mut delay = TRY_AGAIN;
            let index = loop {
                let asked = tokio::time::timeout_at(deadline, inner.read_index()).await;
                if let Ok(Some(index)) = asked {
                    break index;
                }
                if Instant::now() >= deadline {
                    let leader = inner.leadership.borrow().leader.as_ref().map(|leader| leader.name.clone());
                    return Err(ReadError::NoLeader { leader });
                }
                inner.wait_before_retry(&mut delay, deadline).await;
            };
            inner.quorum_reads.record(began.elapsed());
            match tokio::time::timeout(APPLY_TIMEOUT, inner.applied(Revision(index))).await {
                Ok(Some(revision)) => Ok(revision),
                Ok(None) | Err(_) => {
                    Err(ReadError::Lagging { applied: *inner.published.applied.borrow(), index })
                }
            }
        })
    }
}

impl StoreInner {
    async fn read_index(&self) -> Option<u64> {
        let leader = self.leadership.borrow().leader_id;
        match leader {
            Some(leader) if leader != self.identity.id() => {
                let mut client = self.peer(leader)?.client(TrafficClass::Control);
                let mut request = Request::new(v1::ReadIndexRequest {});
                request.set_timeout(self.lease());
                client.read_index(request).await.ok()?.into_inner().index
            }
            Some(_) | None => self.read_index_here().await,
        }
    }

    /// Confirms with a quorum that this master is the leader; `None` if it is not, or cannot confirm it.
    pub(crate) fn read_index_here(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async move {
            match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
                Ok(linearizer) => Some(linearizer.read_log_id().index()),
                Err(RaftError::APIError(
                    LinearizableReadError::ForwardToLeader(_) | LinearizableReadError::QuorumNotEnough(_),
                )) => None,
                Err(RaftError::Fatal(fatal)) => {
                    self.check(&fatal);
                    None
                }
            }
        })
    }

    /// Waits until this master has applied an entry; `None` if it is stopping.
    pub(super) async fn applied(&self, revision: Revision) -> Option<Revision> {
        let mut applied = self.published.applied.clone();
        applied.wait_for(|applied| *applied >= revision).await.ok().map(|applied| *applied)
    }

    /// Looks up a member by Raft ID.
    pub(super) fn peer(&self, id: u64) -> Option<Peer> {
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        self.peers.get(id, members.get_node(&id)?).ok()
    }
}
