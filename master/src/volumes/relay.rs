//! Relays a task's file requests to the nodes that hold the repository in the cluster, and copies files between them.
//!
//! Invariant: a write succeeds only on all holders, and a read needs only one.
//!
//! See `volume_tasks/holders` in `master/planner` for the decisions.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::{StreamExt as _, future::join_all, stream};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use skein_common::{NodeId, cluster::ClusterConfig, node::Liveness};
use skein_master_leader::{
    backup_turns::{Access, BackupTurns},
    epoch::LeaderEpoch,
};
use skein_master_planner::volume_tasks::holders::{self, FileStep, Files, StoredCopy};
use skein_master_state::{
    CommandKind,
    storage::{backup_holders::BackupHolders, volume_tasks::VolumeEffect},
};
use skein_proto::v1::{
    self, BackupFileAction as Action, BackupFileRequest as Request, BackupFileResponse as Response,
    serve_image_tasks_response::Task as NodeTask, volume_task::Task,
};

use super::{LeaderVolumes, VolumeError};
use crate::{images::LeaderImages, status::ImageError};

const CHUNK_BYTES: u64 = 1 << 20;
const CONCURRENT_LISTINGS: usize = 16;

/// The connections to the holders in one epoch.
#[derive(Debug)]
pub struct HolderLinks {
    /// Its pooled streams also carry the files of backups.
    pub(super) images: Arc<LeaderImages>,
    turns: Mutex<BackupTurns>,
}

impl HolderLinks {
    #[must_use]
    pub fn new(images: Arc<LeaderImages>, epoch: LeaderEpoch) -> Self {
        Self { images, turns: Mutex::new(BackupTurns::new(epoch)) }
    }
}

/// One task's access to the repository.
#[derive(Debug)]
pub struct Relay {
    images: Arc<LeaderImages>,
    access: Access,
    template: v1::BackupFileTask,
    nodes: Mutex<Vec<NodeId>>,
    has_failed: AtomicBool,
}

impl LeaderVolumes {
    pub(super) async fn relay_for(&self, task: &Task) -> Result<Relay, VolumeError> {
        let access = match task {
            Task::Prune(_) => Access::Exclusive,
            Task::Open(_) | Task::BackUp(_) | Task::SaveCopy(_) | Task::DeleteCopy(_) => Access::Write,
            _ => return Ok(self.relay(Access::Read, self.read_sources().await?)),
        };
        let nodes = holders::write_targets(&self.store.snapshot()).map_err(VolumeError::Rejected)?;
        for node in &nodes {
            self.reach(&[*node]).await.map_err(|error| unavailable(&error))?;
        }
        Ok(self.relay(access, nodes))
    }

    async fn read_sources(&self) -> Result<Vec<NodeId>, VolumeError> {
        let mut nodes: Vec<_> = self.store.snapshot().backup_holders().map(|node| node.id).collect();
        if nodes.is_empty() {
            // After a rebuild, any node may have the files.
            return Ok(self.planner().possible_holders().map(|node| node.id).collect());
        }
        let reached = self.reach(&nodes).await.map_err(|error| unavailable(&error))?;
        nodes.retain(|node| *node == reached || self.streams.sessions.of(*node).is_some());
        // Verifications sample both copies over time, and a retry can avoid a corrupt one.
        nodes.shuffle(&mut rand::rng());
        Ok(nodes)
    }

    fn relay(&self, access: Access, nodes: Vec<NodeId>) -> Relay {
        let state = self.store.snapshot();
        let (term, turn) = self.holders.turns.lock().take(access);
        let template = v1::BackupFileTask {
            request: None,
            cluster_id: state.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
            disk_percent: state.settings().config.volume_backups.disk_percent(),
            term,
            turn,
            exclusive: access == Access::Exclusive,
        };
        Relay {
            images: self.holders.images.clone(),
            access,
            template,
            nodes: Mutex::new(nodes),
            has_failed: false.into(),
        }
    }

    /// Chooses the holders, and gives each of them all files.
    pub(super) async fn replicate(
        &self,
        on_progress: impl Fn(v1::VolumeProgress) + Send,
    ) -> Result<BackupHolders, String> {
        let state = self.store.snapshot();
        let expected: Vec<_> = state
            .backup_holders()
            .filter(|node| node.liveness != Liveness::Down)
            .map(|node| node.id)
            .collect();
        for node in expected {
            // A holder is not replaced only because it is still looking for a new leader.
            let _ = self.reach(&[node]).await;
        }
        let relay =
            self.relay(Access::Exclusive, self.planner().possible_holders().map(|node| node.id).collect());
        let listings = relay.listings(&request(Action::List, String::new())).await;
        let cause = state.backup_holders().find_map(|node| listings.get(&node.id)?.as_ref().err()).cloned();
        let copies = listings.into_iter().filter_map(|(node, copy)| Some((node, copy.ok()?))).collect();
        let plan = holders::plan(&self.store.snapshot(), copies).map_err(|problem| match cause {
            Some(cause) => format!("{problem} ({cause})"),
            None => problem,
        })?;
        let size = |step: &FileStep| if let FileStep::Copy { size, .. } = step { *size } else { 0 };
        let mut progress =
            v1::VolumeProgress { total_bytes: plan.steps.iter().map(size).sum(), ..Default::default() };
        for step in plan.steps {
            progress.done_bytes += size(&step);
            match step {
                FileStep::Copy { path, size, from, to } => relay.copy(path, size, from, to).await?,
                FileStep::Remove { path, node } => {
                    relay.ask(node, &request(Action::Remove, path)).await?;
                }
            }
            on_progress(progress);
        }
        Ok(plan.holders)
    }

    /// Deletes the repository from all connected nodes, once the backups have another location.
    pub async fn delete_repository(self: &Arc<Self>) -> Result<(), VolumeError> {
        let settings = self.store.snapshot().settings().clone();
        if settings.config.volume_backups.uploads() {
            let mut config = ClusterConfig::clone(&settings.config);
            config.volume_backups.keep_in_cluster = Some(false);
            let expected = Some(settings.modified_revision);
            self.propose(CommandKind::ConfigureCluster { expected, config: config.into() }).await?;
        }
        // If the location changes back, the next task takes the turn, which stops the deletion.
        let mut relay = None;
        self.decide(|planner| {
            let (state, nodes) = (&planner.state, planner.possible_holders().map(|node| node.id));
            if state.settings().config.volume_backups.saves_in_cluster() {
                return Err("backups are still stored in the cluster: first change volume_backups.location"
                    .to_owned());
            }
            if let Some(node) = state.backup_holders().find(|node| !planner.agents.contains(&node.id)) {
                return Err(format!(
                    "{} holds backups and is not connected: start or remove it",
                    node.description.name
                ));
            }
            relay = Some(self.relay(Access::Exclusive, nodes.collect()));
            let reset = vec![VolumeEffect::Replicated(BackupHolders::default())];
            Ok(state.backup_holders().next().map(|_| planner.record(reset)))
        })
        .await?;
        let relay = relay.ok_or(VolumeError::Stopping)?;
        for (node, copy) in relay.listings(&request(Action::List, String::new())).await {
            let files = copy.map_err(VolumeError::Rejected)?.files;
            let paths: Vec<_> = holders::in_order(&files).rev().map(|(path, _)| path.clone()).collect();
            for path in paths {
                relay.ask(node, &request(Action::Remove, path)).await.map_err(VolumeError::Rejected)?;
            }
        }
        Ok(())
    }
}

fn unavailable(cause: &VolumeError) -> VolumeError {
    VolumeError::Rejected(format!("a node that holds the backups is unavailable: {cause}"))
}

fn request(action: Action, path: String) -> Request {
    Request { action: action.into(), path, ..Request::default() }
}

impl Relay {
    pub(super) async fn serve(&self, request: Request) -> Response {
        let done = match request.action() {
            Action::List => self.list(&request).await,
            Action::Read => self.read(&request).await,
            _ => {
                let done = join_all(self.nodes().into_iter().map(|node| self.ask(node, &request))).await;
                done.into_iter().try_fold(Response::default(), |_, one| one)
            }
        };
        self.has_failed.fetch_or(done.is_err(), Relaxed);
        Response { id: request.id, ..done.unwrap_or_else(|error| Response { error, ..Response::default() }) }
    }

    /// Whether the holders have rejected a request, or have not responded.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    pub(super) fn write_targets(&self) -> Vec<NodeId> {
        if self.access == Access::Read { Vec::new() } else { self.nodes() }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.nodes.lock().clone()
    }

    async fn ask(&self, node: NodeId, request: &Request) -> Result<Response, String> {
        let task = v1::BackupFileTask { request: Some(request.clone()), ..self.template.clone() };
        match self.images.agents.run(node, NodeTask::BackupFile(task)).await {
            Ok(result) => Ok(result.backup_file.unwrap_or_default()),
            Err(ImageError::Failed { node, reason }) => Err(format!("on {node}, {reason}")),
            Err(ImageError::Unreachable { node: name }) => {
                let mut nodes = self.nodes.lock();
                // Otherwise every read would wait for it.
                if self.access == Access::Read && nodes.len() > 1 {
                    nodes.retain(|other| *other != node);
                }
                Err(format!("{name} holds the backups and does not respond: check skein node ls, then retry"))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    async fn listings(&self, request: &Request) -> BTreeMap<NodeId, Result<StoredCopy, String>> {
        let copy =
            |one: Response| StoredCopy { files: one.files.into_iter().collect(), limit: one.limit_bytes };
        let all = stream::iter(self.nodes())
            .map(|node| async move { (node, self.ask(node, request).await.map(copy)) });
        all.buffer_unordered(CONCURRENT_LISTINGS).collect().await
    }

    async fn list(&self, request: &Request) -> Result<Response, String> {
        let mut listings = self.listings(request).await;
        if self.access == Access::Read && listings.values().any(Result::is_ok) {
            listings.retain(|_, one| one.is_ok());
        }
        let copies: Vec<_> = listings.into_values().collect::<Result<_, _>>()?;
        let limit_bytes = copies.iter().map(|copy| copy.limit).min().unwrap_or_default();
        let copies: Vec<Files> = copies.into_iter().map(|copy| copy.files).collect();
        let files = if self.access == Access::Read {
            holders::union(&copies)
        } else {
            holders::view_for_writing(&copies)?
        };
        Ok(Response { files: files.into_iter().collect(), limit_bytes, ..Response::default() })
    }

    /// Returns the longest response, because a holder may lack the file or have a truncated one.
    async fn read(&self, request: &Request) -> Result<Response, String> {
        let (mut found, mut otherwise) = (Vec::new(), Ok(Response { missing: true, ..Response::default() }));
        for node in self.nodes() {
            match self.ask(node, request).await {
                Ok(one) if one.missing => {}
                Ok(one) if one.data.len() as u64 == request.size => return Ok(one),
                Ok(one) => found.push(one),
                Err(error) => otherwise = Err(error),
            }
        }
        found.into_iter().max_by_key(|one| one.data.len()).map_or(otherwise, Ok)
    }

    async fn copy(&self, path: String, size: u64, from: NodeId, to: NodeId) -> Result<(), String> {
        for offset in (0..size.div_ceil(CHUNK_BYTES)).map(|chunk| chunk * CHUNK_BYTES) {
            let read = Request {
                offset,
                size: CHUNK_BYTES.min(size - offset),
                ..request(Action::Read, path.clone())
            };
            let data = self.ask(from, &read).await?.data;
            if data.len() as u64 != read.size {
                return Err(format!(
                    "{path} was deleted or truncated while it was copied: run skein volume verify"
                ));
            }
            self.ask(to, &Request { action: Action::Write.into(), size, data, ..read }).await?;
        }
        Ok(())
    }
}
