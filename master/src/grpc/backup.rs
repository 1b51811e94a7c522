//! BackupService: streams the state as a backup file, lists scheduled backups, and returns the keys of individual
//! files.

mod recovery;

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use skein_common::{Violations, access::Digest};
use skein_master_backup::FileKey;
use skein_os::settings::with_causes;
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{self, backup_service_client::BackupServiceClient, backup_service_server::BackupService},
};
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::{
    Api, Call, RpcResult,
    request::{forward_to_leader::on_leader, read},
};
use crate::{
    backup::{BackupTarget, RestoreTest, StoredBackup},
    status::CallError,
};

/// Maximum number of backups that are streamed concurrently. Each occupies a thread.
const AT_ONCE: usize = 4;
/// Backup chunks buffered for the caller.
const QUEUE: usize = 4;
/// Timeout for a listing. Clients time out after 5 s, and must still learn why an unreachable bucket has no new backup.
const LIST_WITHIN: Duration = Duration::from_secs(4);

/// Limits how many backups are streamed concurrently.
#[derive(Debug, Clone)]
pub struct BackupStreamLimiter(Arc<Semaphore>);

impl Default for BackupStreamLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

type BackupChunk = Result<v1::SaveBackupResponse, Status>;

#[tonic::async_trait]
impl BackupService for Api {
    type SaveBackupStream = ReceiverStream<BackupChunk>;

    async fn save_backup(&self, request: Call<v1::SaveBackupRequest>) -> RpcResult<Self::SaveBackupStream> {
        let permit = self.backup_senders.0.clone().try_acquire_owned();
        let permit = permit.map_err(|_| CallError::TooMany { what: "backups", limit: AT_ONCE })?;
        let state = read::state(&self.store, request.into_inner().consistency).await?;
        let (parts, received) = mpsc::channel(QUEUE);
        let backups = self.backups.clone();
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            // This fails only if the caller has disconnected.
            let _ = backups.write(&state, false, BackupChunkWriter(parts));
        });
        Ok(Response::new(ReceiverStream::new(received)))
    }

    async fn get_backup_key(
        &self,
        request: Call<v1::GetBackupKeyRequest>,
    ) -> RpcResult<v1::GetBackupKeyResponse> {
        let v1::GetBackupKeyRequest { salt, cluster_key: id } = request.into_inner();
        if salt.parse::<Digest>().is_err() {
            return Err(CallError::from(Violations::of(
                "salt",
                "must be 64 hexadecimal digits, as in the file's header",
            ))
            .into());
        }
        let cluster_key = self.security.cluster_key().ok_or(CallError::NoClusterKey)?;
        let key = Bytes::copy_from_slice(FileKey::of_file(&cluster_key, &id, &salt).bytes());
        Ok(Response::new(v1::GetBackupKeyResponse { key }))
    }

    async fn list_backups(
        &self,
        request: Call<v1::ListBackupsRequest>,
    ) -> RpcResult<v1::ListBackupsResponse> {
        if request.get_ref().consistency() != v1::Consistency::Stale {
            on_leader!(self, BackupServiceClient::list_backups(&request));
        }
        let target = self.backups.plan().map(|plan| &plan.target);
        let listed = match target {
            Some(target) => list(target).await,
            None => Ok(Vec::new()),
        };
        let unreadable = listed.as_ref().err().cloned();
        let cluster = self.store.snapshot().cluster_id();
        let own = listed.unwrap_or_default().into_iter().filter(|one| one.header.cluster == cluster);
        Ok(Response::new(v1::ListBackupsResponse {
            backups: own.map(backup).collect(),
            master: self.store.status().name,
            folder: target.map(ToString::to_string).unwrap_or_default(),
            problem: self.backups.problem().or(unreadable).unwrap_or_default(),
            local: self.backups.plan().is_some_and(|plan| plan.is_local),
            restore_test: self.backups.restore_test().map(restore_test),
        }))
    }

    async fn get_recovery(
        &self,
        request: Call<v1::GetRecoveryRequest>,
    ) -> RpcResult<v1::GetRecoveryResponse> {
        self.show_recovery(&request).await
    }

    async fn finish_recovery(
        &self,
        request: Call<v1::FinishRecoveryRequest>,
    ) -> RpcResult<v1::FinishRecoveryResponse> {
        self.end_recovery(&request).await
    }

    async fn confirm_tokens(
        &self,
        _: Call<v1::ConfirmTokensRequest>,
    ) -> RpcResult<v1::ConfirmTokensResponse> {
        Ok(Response::new(v1::ConfirmTokensResponse { confirmed: self.end_token_suspension().await? }))
    }
}

/// Returns the backups, or why they cannot be read.
async fn list(target: &BackupTarget) -> Result<Vec<StoredBackup>, String> {
    match timeout(LIST_WITHIN, target.list_once()).await {
        Ok(listed) => listed.map_err(|error| with_causes(&error)),
        Err(_) => Err(format!("reading {target} timed out after {} s", LIST_WITHIN.as_secs())),
    }
}

fn backup(StoredBackup { file, bytes, header }: StoredBackup) -> v1::Backup {
    v1::Backup {
        file,
        created_at: Some(timestamp_to_wire(header.created_at)),
        size_bytes: bytes,
        revision: header.revision.0,
        master: header.master,
        cluster_id: header.cluster.map(|id| id.to_string()).unwrap_or_default(),
        scheduled: header.scheduled,
    }
}

fn restore_test(RestoreTest { ended_at, problem }: RestoreTest) -> v1::RestoreTest {
    v1::RestoreTest { ended_at: Some(timestamp_to_wire(ended_at)), problem: problem.unwrap_or_default() }
}

/// A writer that streams its bytes to the caller.
struct BackupChunkWriter(mpsc::Sender<BackupChunk>);

impl io::Write for BackupChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let content = Bytes::copy_from_slice(bytes);
        let sent = self.0.blocking_send(Ok(v1::SaveBackupResponse { content }));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
