//! Decides which nodes hold the repository in the cluster, which files they exchange, and what tasks see of them.
//!
//! Invariant: files are named after their content, so the union of two copies is a valid repository. Replication
//! therefore only adds files, except on a former holder. A copy contains one restic repository for each cluster key.
//!
//! See `replication` for when this happens, and `docs/design/cluster-repository.md` for the rationale.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use skein_common::{
    NodeId,
    cluster::VolumeBackupConfig,
    node::{Liveness, Node},
    placement::constraint::POOL_LABEL,
};
use skein_master_state::{ClusterState, storage::backup_holders::BackupHolders};

const COPIES: usize = 2;
const CONFIG: &str = "config";
const KEYS: &str = "keys/";
const SNAPSHOTS: &str = "snapshots/";
/// The parts of a restic repository, each after those that it refers to. A copy with `config` has been complete.
const COPY_ORDER: [&str; 5] = [KEYS, "data/", "index/", SNAPSHOTS, CONFIG];

/// Sizes by path.
pub type Files = BTreeMap<String, u64>;

/// What one node stores.
#[derive(Debug, Clone, Default)]
pub struct StoredCopy {
    pub files: Files,
    /// The size that it may reach.
    pub limit: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileStep {
    Copy { path: String, size: u64, from: NodeId, to: NodeId },
    Remove { path: String, node: NodeId },
}

/// Steps that can be interrupted anywhere, and the record to commit after the last one.
#[derive(Debug)]
pub struct Replication {
    pub steps: Vec<FileStep>,
    pub holders: BackupHolders,
}

pub(super) fn required_copies(state: &ClusterState) -> usize {
    state.nodes().take(COPIES).count()
}

pub(super) fn is_staying(node: &Node) -> bool {
    node.is_durable() || (node.liveness != Liveness::Down && node.is_drained_for_reboot())
}

/// The nodes that must all acknowledge each write.
///
/// # Errors
/// A backup would have too few copies.
pub fn write_targets(state: &ClusterState) -> Result<Vec<NodeId>, String> {
    if let Some(down) = state.backup_holders().find(|node| node.liveness == Liveness::Down) {
        let name = &down.description.name;
        return Err(format!(
            "{name} holds the backups and is down, and no node has replaced it (see skein volume tasks): start it, \
             add a node, or run skein node rm {name}"
        ));
    }
    let nodes: Vec<_> = state.backup_holders().map(|node| node.id).collect();
    if nodes.len() < required_copies(state) { Err(too_few_nodes(state)) } else { Ok(nodes) }
}

fn too_few_nodes(state: &ClusterState) -> String {
    format!(
        "the backups must be stored on {} of the nodes, but fewer are connected and have \
         space: check skein node ls and skein volume tasks, free disk space, or raise volume_backups.disk_percent",
        required_copies(state)
    )
}

/// The files that any of the copies has. The smaller of two versions is truncated.
pub fn union<'a>(copies: impl IntoIterator<Item = &'a Files>) -> Files {
    let mut all = Files::new();
    for (path, size) in copies.into_iter().flatten() {
        let known = all.entry(path.clone()).or_default();
        *known = (*known).max(*size);
    }
    all
}

/// What a task that writes sees. It must keep the data of any holder's snapshots, and may rely only on data that all
/// holders have.
///
/// # Errors
/// A holder has lost its copy, so the task would create another repository.
pub fn view_for_writing(copies: &[Files]) -> Result<Files, String> {
    let mut all = union(copies);
    let repositories = count_repositories(&all);
    all.retain(|path, size| {
        within_repository(path).starts_with(SNAPSHOTS) || copies.iter().all(|one| one.get(path) == Some(size))
    });
    if count_repositories(&all) < repositories {
        return Err(
            "a node has lost its copy of the backups: retry once skein volume tasks shows that they have \
                    been replicated"
                .to_owned(),
        );
    }
    Ok(all)
}

/// Chooses the holders among the nodes that have reported their `copies`.
///
/// # Errors
/// The backups are out of reach, or too few nodes can take them.
pub fn plan(state: &ClusterState, mut copies: BTreeMap<NodeId, StoredCopy>) -> Result<Replication, String> {
    let mut record = state.settings().backup_holders.clone();
    let complete = copies.iter().filter(|(_, copy)| count_repositories(&copy.files) > 0);
    let original = complete.max_by_key(|(id, copy)| (record.nodes.contains(*id), size(&copy.files)));
    if original.is_none_or(|(id, _)| !record.nodes.contains(id)) {
        if let Some(absent) = state.backup_holders().find(|node| !copies.contains_key(&node.id)) {
            return Err(only_copy_is_unavailable(absent));
        }
        // Whatever other nodes have is all that is left, and may lack the latest backups.
        record.former.clear();
        record.since = state.volume_tasks().active().map(|task| task.created_at).fold(state.time(), Ord::min);
    }
    let original = original.map(|(_, copy)| copy.files.clone()).unwrap_or_default();
    let foreign: Vec<_> = copies.extract_if(.., |_, copy| is_foreign(&copy.files, &original)).collect();
    let sources = || copies.iter().filter(|(id, _)| !record.former.contains(*id));
    let all = union(sources().map(|(_, copy)| &copy.files));
    let nodes = choose(state, &copies, size(&all));
    if nodes.len() < required_copies(state) {
        return Err(match foreign.first() {
            Some((id, _)) => format!(
                "{} has files of another repository: move them out of backups/ in its agent's data directory",
                state.node_name(*id)
            ),
            None => too_few_nodes(state),
        });
    }
    let remove = |node: NodeId, kept: &Files| -> Vec<_> {
        let paths = in_order(&copies[&node].files).rev().filter(|(path, _)| !kept.contains_key(*path));
        paths.map(|(path, _)| FileStep::Remove { path: path.clone(), node }).collect()
    };
    let mut steps = Vec::new();
    for &to in &nodes {
        steps.extend(remove(to, &all));
        for (path, &size) in in_order(&all).filter(|(path, size)| copies[&to].files.get(*path) != Some(*size))
        {
            let from = sources().find(|(_, copy)| copy.files.get(path) == Some(&size));
            steps.extend(from.map(|(&from, _)| FileStep::Copy { path: path.clone(), size, from, to }));
        }
    }
    let (emptied, mut former): (BTreeSet<_>, BTreeSet<_>) =
        record.former.difference(&nodes).copied().partition(|id| copies.contains_key(id));
    steps.extend(emptied.into_iter().flat_map(|id| remove(id, &Files::new())));
    former
        .extend(sources().filter(|(_, copy)| !copy.files.is_empty()).map(|(id, _)| id).chain(&record.nodes));
    former.retain(|id| !nodes.contains(id) && state.node(*id).is_some());
    Ok(Replication { steps, holders: BackupHolders { nodes, former, since: record.since } })
}

/// One failed request is no reason to remove a node, which also abandons its volumes.
fn only_copy_is_unavailable(holder: &Node) -> String {
    let name = &holder.description.name;
    let remedy = if holder.liveness == Liveness::Down {
        format!("is down: start it, or abandon them with skein node rm {name} --force")
    } else {
        "has not listed its files: run skein doctor on that node if this persists".to_owned()
    };
    format!("{name} may have the only copy of the backups, and {remedy}")
}

/// A holder stays unless it is drained or full, and another node is not.
fn choose(state: &ClusterState, copies: &BTreeMap<NodeId, StoredCopy>, size: u64) -> BTreeSet<NodeId> {
    let ranked = copies.iter().filter_map(|(id, copy)| {
        let (node, holds) = (state.node(*id)?, state.settings().backup_holders.nodes.contains(id));
        let is_full = VolumeBackupConfig::share_of_backups(copy.limit) <= size;
        let in_pool = node.label(POOL_LABEL).is_some();
        let rank = (!is_staying(node), is_full, !holds, in_pool, copy.files.is_empty(), Reverse(copy.limit));
        (holds || size < copy.limit).then_some((rank, *id))
    });
    ranked.collect::<BTreeSet<_>>().into_iter().take(COPIES).map(|(_, id)| id).collect()
}

/// Whether the copy has data that is encrypted with another master key.
fn is_foreign(copy: &Files, original: &Files) -> bool {
    let is_shared = |path: &&String| within_repository(path) != CONFIG && original.contains_key(*path);
    let shared = directories(copy.keys().filter(is_shared));
    let with_data = directories(copy.keys().filter(|path| !within_repository(path).starts_with(KEYS)));
    let known = directories(original.keys());
    // A copy of the same history may have a repository that the original has yet to receive.
    with_data.difference(&shared).any(|directory| shared.is_empty() || known.contains(directory))
}

fn directories<'a>(paths: impl Iterator<Item = &'a String>) -> BTreeSet<&'a str> {
    paths.map(|path| VolumeBackupConfig::split_path(path).0).collect()
}

fn within_repository(path: &str) -> &str {
    VolumeBackupConfig::split_path(path).1
}

fn count_repositories(files: &Files) -> usize {
    files.keys().filter(|path| within_repository(path) == CONFIG).count()
}

fn size(files: &Files) -> u64 {
    files.values().fold(0, |sum, size| sum.saturating_add(*size))
}

/// The files in the order in which they are copied. They are deleted in reverse.
#[must_use]
pub fn in_order(files: &Files) -> impl DoubleEndedIterator<Item = (&String, &u64)> {
    COPY_ORDER
        .into_iter()
        .flat_map(|part| files.iter().filter(move |(path, _)| within_repository(path).starts_with(part)))
}
