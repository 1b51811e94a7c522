//! Keeps the state and the nodes in agreement on where data is: surveys nodes, and deletes expired volumes.
//!
//! See `storage_admission` in `master/planner`, and `volumes` in `master/state`, for the decisions.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use skein_common::NodeId;
use skein_master_planner::volume_tasks::{coverage::unclaimed_host_paths, restore_points::best_copy_of};
use skein_master_state::{
    ClusterState,
    state::volumes::HostPath,
    storage::volume_tasks::{RestoreWork, VolumeEffect, VolumeWork},
};
use skein_proto::v1::{self, volume_task::Task};
use tokio::time::{sleep, timeout};

use super::{Copies, LeaderVolumes, VolumeError};

/// Shorter than the CLI's timeout for one attempt of a write.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// Each node responds on a connection of its own.
const CONCURRENT_SURVEYS: usize = 256;
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);

/// The paths of projects that take the place of volumes on the node.
pub(super) fn home_volumes(state: &ClusterState, node: NodeId) -> Vec<v1::HomeVolume> {
    let (volumes, mut seen) = (state.volumes(), BTreeSet::new());
    let all = volumes
        .home_mounts()
        .filter(|&(_, mount, _)| mount.home_volume().is_some() && seen.insert(&mount.source));
    all.filter(|(.., home)| volumes.node_of(&home.project) == Some(node))
        .map(|(_, mount, home)| v1::HomeVolume {
            name: mount.source.clone(),
            path: home.path.clone(),
            project_directory: home.project.directory.clone(),
            stale: volumes.moved_to(mount).is_some(),
            is_host_path: false,
        })
        .collect()
}

/// The host paths that a task reads or writes. They come from its own service, so no other one reaches them by name.
pub(super) fn host_paths(state: &ClusterState, work: &VolumeWork) -> Vec<v1::HomeVolume> {
    let Some(service) = work.replica().and_then(|(id, _)| state.service(id)) else { return Vec::new() };
    let mut paths = state.volumes().host_paths(service);
    paths.retain(|path| match work {
        VolumeWork::Restore(restore) => restore.volumes.contains(&path.name),
        _ => state.volumes().saved_host_paths(service).contains(path),
    });
    paths.into_iter().map(describe_host_path).collect()
}

pub(super) fn describe_host_path(HostPath { name, path }: HostPath) -> v1::HomeVolume {
    v1::HomeVolume {
        name,
        path: path.display().to_string(),
        project_directory: "/".to_owned(),
        stale: false,
        is_host_path: true,
    }
}

impl LeaderVolumes {
    /// Omits the nodes that do not respond in time.
    pub async fn survey(&self, request: v1::SurveyStorageRequest) -> v1::SurveyStorageResponse {
        let task = &Task::Survey(v1::SurveyNodeStorage {
            queries: request.queries,
            checks_replication: request.checks_replication,
            start_needs: request.start_needs,
        });
        let query = |node_id: String| async move {
            let node = node_id.parse().ok()?;
            self.reach(&[node]).await.ok()?;
            let v1::VolumeTaskResult { storage: found, replication, unmet_start_needs, .. } =
                self.query(node, task.clone()).await.ok()?;
            Some(v1::NodeStorage { node_id, found, replication, unmet_start_needs, ..Default::default() })
        };
        let queries = stream::iter(request.node_ids).map(|id| timeout(SURVEY_TIMEOUT, query(id)));
        let responses: Vec<_> = queries.buffer_unordered(CONCURRENT_SURVEYS).collect().await;
        v1::SurveyStorageResponse { nodes: responses.into_iter().flatten().flatten().collect() }
    }

    /// Rejects a node that lacks space, or has files in a host path that the restore would claim.
    pub async fn check_vacant(&self, restore: &RestoreWork, node: NodeId) -> Result<(), VolumeError> {
        if let Some(backup) = &restore.backup {
            self.check_room(node, backup, &restore.volumes, &restore.path, 0).await?;
        }
        let state = self.store.snapshot();
        let paths = unclaimed_host_paths(&state, restore, node);
        if paths.is_empty() {
            return Ok(());
        }
        let queries =
            paths.into_iter().map(|source| v1::StorageQuery { source, ..Default::default() }).collect();
        let node_ids = vec![node.to_string()];
        let survey = self.survey(v1::SurveyStorageRequest { queries, node_ids, ..Default::default() }).await;
        let node = state.node_name(node);
        let report = survey.nodes.first().ok_or_else(|| VolumeError::NotSurveyed { node: node.clone() })?;
        report.found.iter().find(|one| one.has_data).map_or(Ok(()), |taken| {
            Err(VolumeError::Rejected(format!(
                "{node} already has files in {}: move them away, or choose another node with --to NODE; if all nodes \
                 share that path, list it in x-skein.data.shared",
                taken.source
            )))
        })
    }

    /// Never returns.
    pub(super) async fn delete_expired(self: &Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            for (node, volume) in self.store.snapshot().volumes().expired_volumes(self.store.now()) {
                if let Err(error) = self.delete_if_expired(node, volume.clone()).await {
                    let error = &error as &dyn Error;
                    tracing::info!(volume, error, "failed to delete an expired volume");
                }
            }
        }
    }

    async fn delete_if_expired(self: &Arc<Self>, node: NodeId, volume: String) -> Result<(), VolumeError> {
        let absence = self.check_absent(node, &volume).await;
        // A deployment may have mounted it in the meantime.
        let state = self.store.snapshot();
        if !state.volumes().expired_volumes(self.store.now()).contains(&(node, volume.clone()))
            || best_copy_of(&state, node, &volume).is_some()
        {
            return Ok(());
        }
        if let Err(VolumeError::Exists { .. }) = absence {
            tracing::info!(volume, "deleting an expired anonymous volume");
            return self.remove(node, volume, Copies::OnNode).await;
        }
        absence?;
        self.decide(|planner| Ok(Some(planner.record(vec![VolumeEffect::VolumeDeleted { node, volume }]))))
            .await
            .map(drop)
    }
}
