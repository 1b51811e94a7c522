//! Table rows for volumes and their backups.

use std::collections::BTreeMap;

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::{
    convert::duration_from_wire,
    v1::{ListVolumesResponse, Volume, VolumeBackup, VolumeTaskStatus},
};

use super::{
    Column, TableRow,
    check::{CheckResult, CheckStatus},
    column, json, text, wide,
};

/// Length of the backup ID prefix that tables show. Commands accept this prefix.
const SHORT_ID: usize = 8;

/// Describes each volume that is split, and how to repair it.
#[must_use]
pub fn split_warnings(volumes: &[Volume]) -> Vec<CheckResult> {
    let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for volume in volumes.iter().filter(|volume| volume.split) {
        copies.entry(&volume.name).or_default().push(format!(
            "{} on {}",
            volume.replicas.join(", "),
            volume.node
        ));
    }
    let warnings = copies.into_iter().map(|(name, copies)| {
        let problem = format!("{name} is split, so its services see different files: {}", copies.join("; "));
        CheckStatus::Warning.of("volumes", problem, "merge the copies; see docs/deploy/data.md")
    });
    warnings.collect()
}

/// Describes the replicated volumes that need a user's help.
#[must_use]
pub fn replication_warnings(volumes: &[Volume]) -> Vec<CheckResult> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for volume in volumes {
        if let Some(status) = volume.replication.as_ref().filter(|status| !status.problem.is_empty()) {
            groups.entry((&status.summary, &status.problem)).or_default().push(volume.name.as_str());
        }
    }
    let warning = |((summary, problem), names): ((&String, &String), Vec<&str>)| {
        CheckStatus::Warning.of(
            "volumes",
            format!("{}: {summary}", names.join(", ")),
            text::printable(problem),
        )
    };
    groups.into_iter().map(warning).collect()
}

/// Names the data that backups do not protect, grouped by cause. It omits what the user has excluded.
#[must_use]
pub fn backup_warnings(listed: &ListVolumesResponse, now: Timestamp) -> Vec<CheckResult> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for volume in listed.volumes.iter().chain(&listed.host_paths) {
        if let Some(gap) = volume.unprotected.as_ref().filter(|gap| !gap.remedy.is_empty()) {
            groups.entry((&gap.cause, &gap.remedy)).or_default().push(volume);
        }
    }
    let warnings = groups.into_iter().map(|((cause, remedy), volumes)| {
        CheckStatus::Warning.of(
            "backups",
            format!("unprotected: {}; {cause}", copies(&volumes, now)),
            remedy.as_str(),
        )
    });
    warnings.collect()
}

/// Names the data that backups protect, starting with the oldest backup.
#[must_use]
pub fn backup_summary(listed: &ListVolumesResponse, now: Timestamp) -> Option<CheckResult> {
    let all = listed.volumes.iter().chain(&listed.host_paths);
    let mut protected: Vec<_> = all
        .filter(|one| {
            one.copies > 1 && one.last_backup_at.is_some() && one.unprotected.is_none() && !one.unused
        })
        .collect();
    protected.sort_by_key(|one| text::instant(one.last_backup_at.as_ref()));
    (!protected.is_empty()).then(|| CheckStatus::Ok.of("backups", copies(&protected, now), ""))
}

/// `data on n1 (3 copies, 5m ago), logs on n2 (1 copy)`.
fn copies(volumes: &[&Volume], now: Timestamp) -> String {
    const MAX_LISTED: usize = 5;
    let describe = |one: &&Volume| match (one.copies, text::age(one.last_backup_at.as_ref(), now)) {
        (1, _) => format!("{} on {} (1 copy)", one.name, one.node),
        (count, _) if one.last_backup_at.is_none() => {
            format!("{} on {} ({count} copies)", one.name, one.node)
        }
        (count, age) => format!("{} on {} ({count} copies, {age} ago)", one.name, one.node),
    };
    let rest = (volumes.len() > MAX_LISTED).then(|| format!("{} more", volumes.len() - MAX_LISTED));
    text::printable(&Vec::from_iter(volumes.iter().take(MAX_LISTED).map(describe).chain(rest)).join(", "))
}

fn users(volume: &Volume) -> String {
    let users = match volume {
        Volume { moved_aside: true, .. } => "replaced by a restore or move".to_owned(),
        Volume { left_behind: true, .. } => "left behind".to_owned(),
        Volume { unused: true, .. } => "unused".to_owned(),
        _ => volume.replicas.join(",") + if volume.split { " (split)" } else { "" },
    };
    if volume.home_path.is_empty() { users } else { format!("{users} (in {})", volume.home_path) }
}

impl TableRow for Volume {
    const COLUMNS: &'static [Column] = &[
        column("NAME"),
        column("NODE"),
        column("SIZE"),
        column("REPLICA"),
        wide("AGE"),
        column("LAST BACKUP"),
        column("COPIES"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let last = match text::age(self.last_backup_at.as_ref(), now) {
            none if none.is_empty() && !self.replicas.is_empty() => "none".to_owned(),
            none if none.is_empty() => none,
            age => format!("{age} ago"),
        };
        vec![
            self.name.clone(),
            match &self.replication {
                Some(status) if status.converting => format!("{}, converting", self.node),
                Some(status) => format!("{}, {}", self.node, status.summary),
                None => self.node.clone(),
            },
            match self.replication.as_ref().and_then(|status| Some((status.used_percent?, status.size_bytes)))
            {
                Some((percent, size)) => format!("{percent}% of {}", text::bytes(size)),
                None => self.size_bytes.map(text::bytes).unwrap_or_default(),
            },
            users(self),
            text::age(self.created_at.as_ref(), now),
            last,
            if self.copies == 0 { String::new() } else { self.copies.to_string() },
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("Volume", self)
    }
}

impl TableRow for VolumeBackup {
    const COLUMNS: &'static [Column] = &[
        column("ID"),
        column("REPLICA"),
        column("CREATED"),
        column("AGE"),
        column("SIZE"),
        column("NODE"),
        wide("ADDED"),
        wide("TOOK"),
        wide("VOLUMES"),
        wide("CLUSTER"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let took = self.took.and_then(|took| duration_from_wire("took", took).ok());
        vec![
            short_id(self).to_owned(),
            replica(self),
            text::instant(self.created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
            text::age(self.created_at.as_ref(), now),
            text::bytes(self.size_bytes),
            self.node.clone(),
            text::bytes(self.added_bytes),
            took.map(text::duration).unwrap_or_default(),
            self.volumes.join(","),
            self.cluster_id.clone(),
        ]
    }

    fn name(&self) -> String {
        self.id.clone()
    }

    fn json(&self) -> Value {
        json::of_message("VolumeBackup", self)
    }
}

impl TableRow for VolumeTaskStatus {
    const COLUMNS: &'static [Column] = &[
        column("ID"),
        column("KIND"),
        column("TARGET"),
        column("NODE"),
        column("STATE"),
        column("AGE"),
        wide("DEADLINE"),
        column("MESSAGE"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let progress = self.progress.map(|one| match one.total_bytes {
            0 => text::bytes(one.done_bytes),
            total => format!("{} of {}", text::bytes(one.done_bytes), text::bytes(total)),
        });
        vec![
            self.id.clone(),
            self.kind.clone(),
            self.target.clone(),
            self.node.clone(),
            self.state.clone(),
            text::age(self.created_at.as_ref(), now),
            text::instant(self.deadline.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
            progress.unwrap_or_else(|| self.message.clone()),
        ]
    }

    fn name(&self) -> String {
        self.id.clone()
    }

    fn json(&self) -> Value {
        json::of_message("VolumeTaskStatus", self)
    }
}

pub fn short_id(backup: &VolumeBackup) -> &str {
    backup.id.get(..SHORT_ID).unwrap_or(&backup.id)
}

/// Returns the name of the replica that was backed up. Replicas of a global service are named after their nodes.
pub fn replica(backup: &VolumeBackup) -> String {
    match backup.slot {
        0 => format!("{}.{}", backup.service, backup.node),
        slot => format!("{}.{slot}", backup.service),
    }
}
