//! Sends the cluster's state and the backups in the cluster to the outside location.
//!
//! Invariant: the state goes first and with every upload, so it knows the data of each backup there.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use skein_common::cluster::VolumeBackupConfig;
use skein_master_backup::changes::ChangeWatch;
use skein_master_planner::volume_tasks::upload::may_upload;
use skein_master_state::storage::volume_tasks::{VolumeTask, VolumeWork};
use skein_os::settings::with_causes;
use skein_proto::v1::{self, volume_task::Task};
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    AgentResult, LeaderVolumes, VolumeError, agent_task::OnProgress, repository::repository, step::prune,
};
use crate::backup::{BackupManager, BackupPlan, DEFAULT_SCHEDULE, bucket::BucketPrefix};

const CHANGE_POLL: Duration = Duration::from_secs(10);

impl LeaderVolumes {
    /// Waits until the outside location has the existing backups. Returns a warning if that fails.
    pub async fn upload(self: &Arc<Self>, on_progress: impl Fn(v1::VolumeProgress) + Send) -> Option<String> {
        let node = self.planner().uploader()?;
        let error = self.execute(VolumeWork::Upload, node, move |_, one| on_progress(one)).await.err()?;
        Some(format!(
            "the backups have not reached the outside location, and the masters keep trying: {error}"
        ))
    }

    /// Uploads after a user has changed something. The planner repeats an upload that fails.
    pub(super) async fn upload_changes(self: &Arc<Self>) {
        let (mut changes, started) = (ChangeWatch::default(), Instant::now());
        loop {
            sleep(CHANGE_POLL).await;
            let state = self.store.snapshot();
            if may_upload(&state) && changes.is_backup_due(&state, started.elapsed()) {
                changes.record_backup(&state, started.elapsed());
                drop(state);
                self.upload(|_| {}).await;
            }
        }
    }

    pub(super) async fn perform_outside(
        &self,
        task: &VolumeTask,
        on_progress: OnProgress<'_>,
    ) -> AgentResult {
        let state = self.store.snapshot();
        if !may_upload(&state) {
            return Err(VolumeError::Rejected("the cluster has stopped uploading its backups".to_owned()));
        }
        let outside = &state.settings().config.volume_backups;
        if let VolumeWork::PruneOutside { service } = task.work {
            let rules = state.service(service).and_then(|service| prune(&self.planner(), service));
            let request = Task::Prune(rules.unwrap_or_default());
            let call = self.prepare_call(&state, task.node, request, Vec::new(), on_progress);
            return call.run_in(outside).await;
        }
        let to = repository(&state, &self.security, outside)?;
        let content = self.save_state(&to).await.map_err(|cause| {
            VolumeError::Rejected(format!("cannot save the cluster's state in {}: {cause}", to.location))
        })?;
        let upload = v1::UploadVolumeBackups { to: Some(to), scope: None, state: content.into() };
        self.call(task.node, Task::Upload(upload), on_progress).await
    }

    /// Writes the state to a bucket. For a directory it returns the file, because only agents can write there.
    async fn save_state(&self, to: &v1::VolumeRepository) -> Result<Vec<u8>, String> {
        let (backups, state) =
            (BackupManager::new(self.store.clone(), self.security.clone(), None), self.store.snapshot());
        let Some(access) = to.s3.clone() else {
            let mut content = Vec::new();
            let written = spawn_blocking(move || backups.write(&state, true, &mut content).map(|()| content));
            return written.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string());
        };
        let url = format!("{}/{}", to.location.trim_end_matches('/'), VolumeBackupConfig::STATE_DIRECTORY);
        let plan = BackupPlan::new(BucketPrefix::with_access(&url, access)?, DEFAULT_SCHEDULE)?;
        backups.save(&plan).await.map(|()| Vec::new()).map_err(|error| with_causes(&error))
    }
}
