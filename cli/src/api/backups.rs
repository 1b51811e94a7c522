//! API calls for backups of the cluster state.

use skein_master_backup::FileKey;
use skein_proto::v1::{self, GetBackupKeyRequest};
use tonic::Streaming;

use super::{ApiClient, backups, missing};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    /// Streams the contents of a new backup file.
    fn save_backup() -> Streaming<v1::SaveBackupResponse> =
        Read backups.save_backup(SaveBackupRequest { consistency });
    /// Returns the backups in a master's backup directory, latest first.
    fn backups() -> v1::ListBackupsResponse = Read backups.list_backups(ListBackupsRequest { consistency });
    /// Returns the recovery in progress, if any, and what finishing it would do.
    fn recovery() -> v1::GetRecoveryResponse = Read backups.get_recovery(GetRecoveryRequest);
    /// Makes the tokens of a restored state valid again, and returns their number. Idempotent.
    fn confirm_tokens() -> u32 = Write backups.confirm_tokens(ConfirmTokensRequest).confirmed;
}

forwarders! {
    /// Finishes the recovery and returns the actions taken. Idempotent.
    fn finish_recovery(FinishRecoveryRequest) -> Vec<v1::RecoveryFinding> =
        Write backups.finish_recovery.findings;
}

impl ApiClient {
    /// Returns the key of the backup file with this salt.
    pub async fn backup_key(&self, cluster_key: &str, salt: &str) -> Result<FileKey> {
        let request = GetBackupKeyRequest { salt: salt.to_owned(), cluster_key: cluster_key.to_owned() };
        let key = call!(self, RetrySafety::Read, backups.get_backup_key(request))?.key;
        FileKey::from_bytes(&key).ok_or_else(|| missing("key"))
    }
}
