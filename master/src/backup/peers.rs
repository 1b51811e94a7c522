//! Detects a leader that has no `backup-dir` although other masters do, as after a master was replaced.

use std::time::Duration;

use futures_util::future::join_all;
use skein_master_consensus::store::Member;
use skein_proto::v1::{Consistency, ListBackupsRequest, backup_service_client::BackupServiceClient};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use super::BackupManager;
use crate::current_call::forwarded_request;

const CHECK_EVERY: Duration = Duration::from_mins(5);
const RESPONSE_WITHIN: Duration = Duration::from_secs(10);

impl BackupManager {
    /// Reports the backup as overdue while another master has a backup location. Runs until the future is dropped.
    pub async fn watch_peers(&self) {
        self.history().unconfigured_since = None;
        loop {
            let status = self.0.store.status();
            let others = status.members.iter().filter(|member| member.id != status.id);
            let responses = join_all(others.map(|member| self.takes_backups(member))).await;
            if responses.contains(&Some(true)) {
                tracing::error!("the leader lacks the backup-dir of the other masters");
                self.history().unconfigured_since.get_or_insert_with(|| self.0.store.now());
            } else if !responses.contains(&None) {
                self.history().unconfigured_since = None;
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// `None` if the master is unreachable.
    async fn takes_backups(&self, member: &Member) -> Option<bool> {
        let security = &self.0.security;
        // Only masters with a cluster key serve the API on their cluster port.
        let address = if security.has_key() { &member.cluster_address } else { &member.api_address };
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let mut client = BackupServiceClient::new(security.trust().connect_lazy(&endpoint));
        let request = forwarded_request(ListBackupsRequest { consistency: Consistency::Stale.into() });
        let response = timeout(RESPONSE_WITHIN, client.list_backups(request)).await.ok()?.ok()?;
        let response = response.into_inner();
        Some(!response.folder.is_empty() && !response.local)
    }
}
