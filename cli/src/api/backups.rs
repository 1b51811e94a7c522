//! API calls for backups of the cluster state.

use skein_master_backup::FileKey;
use skein_proto::v1::{
    ConfirmTokensRequest, FinishRecoveryRequest, GetBackupKeyRequest, GetRecoveryRequest,
    GetRecoveryResponse, ListBackupsRequest, ListBackupsResponse, RecoveryFinding, SaveBackupRequest,
    SaveBackupResponse,
};
use tonic::Streaming;

use super::{ApiClient, backups, missing};
use crate::{failure::Result, masters::RetrySafety};

impl ApiClient {
    /// Streams the contents of a new backup file.
    pub async fn save_backup(&self) -> Result<Streaming<SaveBackupResponse>> {
        let request = SaveBackupRequest { consistency: self.consistency };
        call!(self, RetrySafety::Read, backups.save_backup(request))
    }

    /// Returns the key of the backup file with this salt.
    pub async fn backup_key(&self, cluster_key: &str, salt: &str) -> Result<FileKey> {
        let request = GetBackupKeyRequest { salt: salt.to_owned(), cluster_key: cluster_key.to_owned() };
        let key = call!(self, RetrySafety::Read, backups.get_backup_key(request))?.key;
        FileKey::from_bytes(&key).ok_or_else(|| missing("key"))
    }

    /// Returns the backups in a master's backup directory, latest first.
    pub async fn backups(&self) -> Result<ListBackupsResponse> {
        let request = ListBackupsRequest { consistency: self.consistency };
        call!(self, RetrySafety::Read, backups.list_backups(request))
    }

    /// Returns the recovery in progress, if any, and what finishing it would do.
    pub async fn recovery(&self) -> Result<GetRecoveryResponse> {
        call!(self, RetrySafety::Read, backups.get_recovery(GetRecoveryRequest {}))
    }

    /// Finishes the recovery and returns the actions taken. Idempotent.
    pub async fn finish_recovery(&self, request: FinishRecoveryRequest) -> Result<Vec<RecoveryFinding>> {
        Ok(call!(self, RetrySafety::Write, backups.finish_recovery(request))?.findings)
    }

    /// Makes the tokens of a restored state valid again, and returns their number. Idempotent.
    pub async fn confirm_tokens(&self) -> Result<u32> {
        Ok(call!(self, RetrySafety::Write, backups.confirm_tokens(ConfirmTokensRequest {}))?.confirmed)
    }
}
