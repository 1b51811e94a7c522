//! Determines how many copies the data on a node has, and why backups do not protect it.
//!
//! Invariant: a backup counts only if the data descends from it, and only where it would survive the data's node.

use std::collections::BTreeMap;

use skein_common::{NodeId, Timestamp, instance::Slot};
use skein_master_state::{
    ClusterState,
    state::{DataKind, DataNeed, NodeData, Service},
    storage::volume_tasks::{TaskStep, VolumeWork},
};

/// The backups of one volume or host path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DataProtection {
    pub last_backup: Option<Timestamp>,
    /// `None` = it is protected.
    pub gap: Option<BackupGap>,
    /// The replicas whose backups on the cluster's schedule contain it.
    pub scheduled_replicas: Vec<String>,
}

/// Of the gaps of several users of the same data, the first in this order is reported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupGap {
    NoOtherNode,
    Failed {
        replica: String,
        reason: String,
    },
    Pending {
        replica: String,
    },
    OptedOut,
    Omitted,
    Disabled,
    /// The replica leaves the backup to another user of the data.
    Shared {
        replica: String,
    },
}

impl BackupGap {
    /// The cause, and the remedy unless the user has chosen this.
    #[must_use]
    pub fn explain(&self) -> (String, String) {
        let back_up = |replica| format!("skein volume backup {replica}");
        let (cause, remedy) = match self {
            Self::Failed { replica, reason } => {
                // The masters and the agents name the flag whenever a plain retry would fail in the same way.
                let remedy = if reason.contains("--fresh-start") {
                    format!(
                        "skein volume restore {replica}, or keep the current data: {} --fresh-start",
                        back_up(replica)
                    )
                } else {
                    back_up(replica)
                };
                return (format!("the last backup failed: {reason}"), remedy);
            }
            Self::Pending { replica } | Self::Shared { replica } => {
                return ("there is no recent backup".to_owned(), back_up(replica));
            }
            Self::NoOtherNode => (
                "no other node that is up has the backups",
                "add a node, or run skein backup enable --location s3://BUCKET/PREFIX",
            ),
            Self::OptedOut => ("its service excludes it", ""),

            Self::Omitted => (
                "backups do not cover this mount",
                "keep the data in a named volume, or list its path in x-skein.data.disposable",
            ),
            Self::Disabled => ("backups are not enabled", "skein backup enable"),
        };
        (cause.to_owned(), remedy.to_owned())
    }
}

/// The number of places other than this node that have a backup from that time.
#[must_use]
pub fn backup_copies(state: &ClusterState, node: NodeId, at: Timestamp) -> u32 {
    let config = &state.settings().config.volume_backups;
    let tasks = || state.volume_tasks().all();
    // An upload misses a backup that is still running.
    let saving = tasks().filter(|one| one.created_at == at && matches!(one.work, VolumeWork::Backup { .. }));
    let saved_at = saving.map(|one| one.deadline).fold(at, Ord::max);
    let mut uploads = tasks().filter(|one| one.work == VolumeWork::Upload && one.step == TaskStep::Succeeded);
    let is_outside =
        config.outside().is_some() && (!config.uploads() || uploads.any(|one| saved_at <= one.created_at));
    let holders = state.holders_of_backup(at).filter(|_| config.saves_in_cluster());
    holders.map(|holder| u32::from(holder.id != node)).sum::<u32>() + u32::from(is_outside)
}

/// The protection of each source in the node's `data` that a deployed service needs.
#[must_use]
pub fn protection_on<'a>(
    state: &ClusterState,
    node: NodeId,
    data: &'a [NodeData],
    now: Timestamp,
) -> BTreeMap<&'a str, DataProtection> {
    let mut found = BTreeMap::new();
    for one in data.iter().filter(|one| one.need <= DataNeed::Stopped) {
        let Some((service, slot)) = replica_named(state, node, &one.owner) else { continue };
        let own = of_replica(state, (service, slot), node, one, now);
        let merge = |all: &mut DataProtection| {
            all.last_backup = all.last_backup.max(own.last_backup);
            all.gap = all.gap.take().min(own.gap.clone());
            all.scheduled_replicas.extend_from_slice(&own.scheduled_replicas);
        };
        found.entry(one.source.as_str()).and_modify(merge).or_insert(own);
    }
    found
}

pub(crate) fn replica_named<'a>(
    state: &'a ClusterState,
    node: NodeId,
    name: &str,
) -> Option<(&'a Service, Slot)> {
    // The names of services and of nodes can both contain dots.
    name.rmatch_indices('.').find_map(|(at, _)| {
        let service = state.service_by_name(&name[..at])?;
        let slot = if service.spec.mode.is_per_node() {
            Slot::Node(node)
        } else {
            Slot::Number(name[at + 1..].parse().ok()?)
        };
        Some((service.as_ref(), slot))
    })
}

fn of_replica(
    state: &ClusterState,
    (service, slot): (&Service, Slot),
    node: NodeId,
    data: &NodeData,
    now: Timestamp,
) -> DataProtection {
    let (volumes, spec, replica) = (state.volumes(), &service.spec, data.owner.clone());
    let (policy, known) = (state.backup_policy(service), volumes.backups_of(service.id, slot));
    let name = volumes.name_in_backup(service, slot, node, &data.source);
    let (is_saved, name) = (name.is_some() || spec.is_dumped(), name.unwrap_or_default());
    let is_scheduled = is_saved && volumes.saved_replicas(service).contains(&(slot, node));
    let config = &state.settings().config.volume_backups;
    let has_own_schedule = spec.backup.as_ref().is_some_and(|own| !own.cron.is_empty());
    let is_listed = is_scheduled && !has_own_schedule && config.active_schedule().is_some();
    let scheduled_replicas = Vec::from_iter(is_listed.then(|| replica.clone()));
    let last_backup = match known.latest() {
        Some(last) if last.location != config.location => None,
        Some(last) if !last.volumes.is_empty() && !last.volumes.contains(&name) => {
            last.complete_at.filter(|_| last.omits_host_paths && data.kind == DataKind::BindMount)
        }
        // The time is that of data which a restore has taken from elsewhere.
        None if known.unsaved_since.is_some() => None,
        _ => known.last,
    };
    let last_backup =
        last_backup.filter(|_| is_saved && volumes.content_node(service.id, slot) == Some(node));
    // A backup that omits the host paths counts as failed, but protects the volumes.
    let is_spared = known.latest().is_some_and(|last| last.omits_host_paths && last.volumes.contains(&name));
    let is_omitted = volumes
        .data_records(service, slot)
        .iter()
        .any(|one| one.source == data.source && spec.omits_from_backups(&one.target));
    // The schedule includes a restored replica only once it has started on its new node.
    let is_just_restored =
        last_backup.is_some() && volumes.data_records(service, slot).iter().all(|one| one.node != node);
    let overdue_at = last_backup.and_then(|at| volumes.backup_overdue_at(service, slot, at));
    let gap = match (policy, known.failure.filter(|_| !is_spared)) {
        _ if is_omitted && !is_saved => Some(BackupGap::OptedOut),
        (None, _) if !spec.accepts_backups() => Some(BackupGap::OptedOut),
        (None, _) if config.active_schedule().is_none() => Some(BackupGap::Disabled),
        (None, _) => Some(BackupGap::Omitted),
        _ if !is_saved && data.kind == DataKind::Volume => Some(BackupGap::OptedOut),
        _ if !is_saved => Some(BackupGap::Omitted),
        (Some(policy), _) if policy.cron.is_empty() => Some(BackupGap::Disabled),
        (Some(policy), _) if !policy.is_scheduled() => Some(BackupGap::OptedOut),
        _ if !spec.is_dumped() && !is_scheduled && !is_just_restored => Some(BackupGap::Shared { replica }),
        (_, Some(failure)) => Some(BackupGap::Failed { replica, reason: failure.reason }),
        _ if overdue_at.is_none_or(|at| at < now) => Some(BackupGap::Pending { replica }),
        _ => last_backup.filter(|at| backup_copies(state, node, *at) == 0).map(|_| BackupGap::NoOtherNode),
    };
    DataProtection { last_backup, gap, scheduled_replicas }
}
