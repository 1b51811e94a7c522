//! Table rows for volumes and their backups.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::{
    convert::duration_from_wire,
    v1::{StackBackup, Volume, VolumeBackup, VolumeTaskStatus},
};

use super::{Column, TableRow, column, json, text, wide};

/// Length of the backup ID prefix that tables show. Commands accept this prefix.
const SHORT_ID: usize = 8;

fn users(volume: &Volume) -> String {
    let users = match volume {
        Volume { moved_aside: true, .. } => "replaced by a restore or move".to_owned(),
        Volume { best_copy_of: replica, .. } if !replica.is_empty() => {
            format!("best surviving copy of {replica}")
        }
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
        wide("LOCATIONS"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let took = self.took.and_then(|took| duration_from_wire("took", took).ok());
        vec![
            short_id(self).to_owned(),
            replica(self),
            text::instant(self.created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
            text::age(self.created_at.as_ref(), now),
            if self.node_volumes.is_empty() { text::bytes(self.size_bytes) } else { String::new() },
            match (self.node_volumes.join(","), self.obstacle.as_str()) {
                (none, _) if none.is_empty() => self.node.clone(),
                (volumes, "") => format!("{}, in {volumes}", self.node),
                (volumes, obstacle) => format!("{}, in {volumes} ({obstacle})", self.node),
            },
            text::bytes(self.added_bytes),
            took.map(text::duration).unwrap_or_default(),
            self.volumes.join(","),
            self.cluster_id.clone(),
            self.locations.join(","),
        ]
    }

    fn name(&self) -> String {
        self.id.clone()
    }

    fn json(&self) -> Value {
        json::of_message("VolumeBackup", self)
    }
}

impl TableRow for StackBackup {
    columns!(|row, now| {
        let point = row.point.clone().unwrap_or_default();
        [
            column("CREATED", row.name()),
            column("AGE", text::age(row.created_at.as_ref(), now)),
            column(
                "DEPLOYMENT",
                if point.deployment == 0 { String::new() } else { point.deployment.to_string() },
            ),
            column("COMMIT", crate::deployment::short_commit(&point.commit)),
            column("SIZE", text::bytes(row.backups.iter().map(|one| one.size_bytes).sum())),
            column("SIMULTANEOUS", if point.simultaneous { "yes" } else { "no" }.to_owned()),
            column("REPLICAS", Vec::from_iter(row.backups.iter().map(replica)).join(",")),
        ]
    });

    /// The time is rounded up, so that `--at` with it selects these backups.
    fn name(&self) -> String {
        let at = text::instant(self.created_at.as_ref()).map(|at| at + std::time::Duration::from_millis(999));
        at.map(text::rfc3339_seconds).unwrap_or_default()
    }

    fn json(&self) -> Value {
        json::of_message("StackBackup", self)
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
