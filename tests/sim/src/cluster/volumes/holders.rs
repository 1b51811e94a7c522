//! Simulates the repository in the cluster as files on the machines, and checks that saved backups have two copies.
//!
//! Invariant: `volume_tasks::holders` in the planner decides where files go. The checks look at the disks.

use skein_common::{NodeId, Timestamp};
use skein_master_planner::volume_tasks::{
    StepResult,
    holders::{self, FileStep, StoredCopy},
};
use skein_master_state::storage::volume_tasks::VolumeTask;

use crate::{cluster::SimCluster, promise::Promise};

const PROMISE: Promise = Promise::BackupsSurviveANode;

/// A backup that an agent has reported as saved.
#[derive(Debug)]
pub struct SavedBackup {
    requested_at: Timestamp,
    files: Vec<String>,
}

impl SimCluster {
    fn connected(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id && node.is_connected())
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        self.raft.state.settings().config.volume_backups.is_in_cluster()
    }

    fn has_backup(&self, node: usize, backup: &SavedBackup) -> bool {
        backup.files.iter().all(|path| self.nodes[node].engine.backups.contains_key(path))
    }

    /// `None` = it was interrupted.
    pub(super) fn replicate(&mut self) -> Option<StepResult> {
        let connected = self.nodes.iter().filter(|node| node.is_connected());
        let copies = connected
            .map(|node| (node.id, StoredCopy { files: node.engine.backups.clone(), limit: u64::MAX }));
        let plan = match holders::plan(&self.raft.state, copies.collect()) {
            Ok(plan) => plan,
            Err(reason) => return Some(StepResult::Failed { reason, unchanged: true }),
        };
        for step in plan.steps {
            if !self.calm && self.dice.percent(5) {
                return None;
            }
            match step {
                FileStep::Copy { path, from, to, .. } => {
                    let (from, to) = (self.connected(from)?, self.connected(to)?);
                    let size = self.nodes[from].engine.backups[&path];
                    self.nodes[to].engine.backups.insert(path, size);
                }
                FileStep::Remove { path, node } => {
                    let node = self.connected(node)?;
                    self.nodes[node].engine.backups.remove(&path);
                }
            }
        }
        for node in &mut self.nodes {
            node.holds_backups = plan.holders.nodes.union(&plan.holders.former).any(|id| *id == node.id);
        }
        Some(StepResult::Replicated(plan.holders))
    }

    /// `None` = the backup fails.
    pub(super) fn save_on_holders(&mut self, task: &VolumeTask) -> Option<()> {
        if !self.is_in_cluster() {
            return Some(());
        }
        let targets = holders::write_targets(&self.raft.state).ok()?;
        let targets: Vec<_> = targets.into_iter().map(|id| self.connected(id)).collect::<Option<_>>()?;
        let copies: Vec<_> = targets.iter().map(|node| self.nodes[*node].engine.backups.clone()).collect();
        let present = holders::view_for_writing(&copies).ok()?;
        // The backups of a replica share data.
        let mut files = vec!["keys/1".to_owned(), "config".to_owned(), format!("data/{}", task.target)];
        files.extend(["data", "index", "snapshots"].map(|part| format!("{part}/{}", task.id)));
        for node in targets {
            let new = files.iter().filter(|path| !present.contains_key(*path));
            self.nodes[node].engine.backups.extend(new.map(|path| (path.clone(), 1)));
        }
        let backup = SavedBackup { requested_at: task.created_at, files };
        let copies = (0..self.nodes.len()).filter(|node| self.has_backup(*node, &backup)).count();
        if copies < self.raft.state.nodes().count().min(2) {
            self.violate(PROMISE, format!("a backup of {} was saved on {copies} machines", task.target));
        }
        self.saved_backups.push(backup);
        Some(())
    }

    pub(super) fn can_read_backup(&self, id: &str) -> bool {
        let mut sources = self.raft.state.backup_holders().filter_map(|node| self.connected(node.id));
        !self.is_in_cluster()
            || sources.any(|node| self.nodes[node].engine.backups.contains_key(&format!("snapshots/{id}")))
    }

    /// Each node from which a restore would read has every saved backup, so the other one may be lost.
    pub(super) fn check_holders(&mut self) {
        let state = &self.raft.state;
        // A restored state names the holders of its time, until the next replication.
        if state.recovery().is_some() {
            self.saved_backups.clear();
        }
        if self.saved_backups.is_empty() {
            return;
        }
        let lacking = self.saved_backups.iter().find_map(|backup| {
            let mut holders =
                state.holders_of_backup(backup.requested_at).filter_map(|node| self.connected(node.id));
            holders.find(|node| !self.has_backup(*node, backup))
        });
        self.coverage.check(PROMISE);
        if let Some(node) = lacking {
            self.violate(PROMISE, format!("{} is a holder, but lacks a saved backup", self.nodes[node].name));
        }
    }
}
