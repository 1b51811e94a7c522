//! Receives a snapshot.
//!
//! Invariant: openraft sees a snapshot only after all of its blocks have been read and decoded. A corrupt snapshot
//! therefore causes a retry instead of stopping this master, which keeps its current data in the meantime.
//!
//! See `snapshot.rs` for the file format.

use std::{
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use skein_master_state::ClusterState;
use skein_proto::v1::{self, install_snapshot_request::Part};
use tokio::io::AsyncWriteExt as _;
use tonic::{Status, Streaming};

use super::{RaftServer, decode, no_data_error, protect_committed};
use crate::raft::{
    SnapshotMeta, TypeConfig, Vote,
    codec::{FrameKind, SnapshotBegin},
    snapshot::{self, SnapshotFile},
    term_of,
};

/// A transfer is considered abandoned if the leader sends nothing for this long.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// Deletes the received file on drop, unless it has been adopted (and renamed).
struct TempSnapshotFile(PathBuf);

impl Drop for TempSnapshotFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl RaftServer {
    /// Receives and installs a snapshot. Returns this master's vote.
    pub(super) fn receive(
        &self,
        mut parts: Streaming<v1::InstallSnapshotRequest>,
    ) -> BoxFuture<'_, Result<Vote, Status>> {
        Box::pin(async move {
            let Ok(_permit) = self.receiving.try_acquire() else {
                return Err(Status::resource_exhausted("too many snapshot transfers are in progress"));
            };
            let Some(Part::Begin(begin)) = next_part(&mut parts).await? else {
                return Err(Status::invalid_argument("a snapshot must start with a begin message"));
            };
            let begin: SnapshotBegin = decode(FrameKind::SnapshotBegin, &begin)?;
            if !self.store.0.admission.is_open_in(begin.vote.term) {
                return Err(no_data_error());
            }
            let vote = Vote::from(begin.vote);
            let meta = SnapshotMeta::try_from(begin.coverage)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            self.check(&vote, &meta)?;
            let number = self.received.fetch_add(1, Ordering::Relaxed);
            let aside = TempSnapshotFile(self.store.0.snapshots.receiving(number));
            write_parts(&aside.0, begin.length, &mut parts).await?;
            let path = aside.0.clone();
            let read = tokio::task::spawn_blocking(move || snapshot::read(&path)).await;
            let (read_meta, state) = read
                .map_err(|error| Status::internal(error.to_string()))?
                .map_err(|error| Status::data_loss(error.to_string()))?;
            if read_meta != meta {
                return Err(Status::data_loss("the snapshot does not cover the announced log position"));
            }
            tracing::info!(
                bytes = begin.length,
                index = meta.last_log_id.map(|last| last.index),
                "snapshot received"
            );
            if begin.replaces_state {
                return self.replace_state(vote, &meta, state).await;
            }
            let file = SnapshotFile { path: aside.0.clone(), state: Some(Box::new(state)) };
            let installed =
                self.store.0.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: file }).await;
            installed.map(|response| response.vote).map_err(|fatal| self.fatal(&fatal))
        })
    }

    /// Replaces this master's state with the leader's. The log is unchanged.
    async fn replace_state(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
        state: ClusterState,
    ) -> Result<Vote, Status> {
        if self.store.0.raft.metrics().borrow_watched().vote != vote {
            return Err(Status::failed_precondition(
                "the sender of the snapshot is not this master's leader",
            ));
        }
        let replaced = self.store.0.take_state(meta, state).await;
        replaced.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(vote)
    }

    /// Validates openraft's preconditions, because it panics if they are violated.
    fn check(&self, vote: &Vote, meta: &SnapshotMeta) -> Result<(), Status> {
        let Some(last) = meta.last_log_id else {
            return Err(Status::invalid_argument("the snapshot covers no log entries"));
        };
        if !vote.is_committed() || term_of(&last) > vote.leader_id().term {
            return Err(Status::invalid_argument("the snapshot is newer than the leader that sent it"));
        }
        protect_committed(&self.store, (*vote).into(), std::iter::once(last.into()))?;
        let committed = self.store.0.raft.metrics().borrow_watched().local_committed;
        if committed.is_some_and(|committed| last > committed && last.index <= committed.index) {
            return Err(Status::failed_precondition(
                "the snapshot conflicts with this master's committed entries",
            ));
        }
        Ok(())
    }
}

async fn next_part(parts: &mut Streaming<v1::InstallSnapshotRequest>) -> Result<Option<Part>, Status> {
    let message = tokio::time::timeout(CHUNK_TIMEOUT, parts.message())
        .await
        .map_err(|_| Status::deadline_exceeded("the snapshot transfer stalled"))??;
    match message {
        None => Ok(None),
        Some(message) => {
            message.part.map(Some).ok_or_else(|| Status::invalid_argument("received an empty snapshot chunk"))
        }
    }
}

async fn write_parts(
    path: &Path,
    length: u64,
    parts: &mut Streaming<v1::InstallSnapshotRequest>,
) -> Result<(), Status> {
    let failed = |error: std::io::Error| Status::internal(format!("failed to store the snapshot: {error}"));
    let mut file = tokio::fs::File::create(path).await.map_err(failed)?;
    let mut left = length;
    while let Some(part) = next_part(parts).await? {
        let Part::Chunk(chunk) = part else {
            return Err(Status::invalid_argument("a snapshot must have only one begin message"));
        };
        left = left
            .checked_sub(chunk.len() as u64)
            .ok_or_else(|| Status::invalid_argument("the snapshot is longer than announced"))?;
        file.write_all(&chunk).await.map_err(failed)?;
    }
    if left > 0 {
        return Err(Status::data_loss("the snapshot is truncated"));
    }
    file.sync_all().await.map_err(failed)
}
