//! Table rows for volumes and their backups.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::{
    convert::duration_from_wire,
    v1::{Volume, VolumeBackup},
};

use super::{Column, TableRow, column, json, text, wide};

/// Length of the backup ID prefix that tables show. Commands accept this prefix.
const SHORT_ID: usize = 8;

impl TableRow for Volume {
    const COLUMNS: &'static [Column] = &[
        column("NAME"),
        column("NODE"),
        column("SIZE"),
        column("REPLICA"),
        wide("AGE"),
        column("LAST BACKUP"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let last = match text::age(self.last_backup_at.as_ref(), now) {
            none if none.is_empty() && !self.replicas.is_empty() => "none".to_owned(),
            none if none.is_empty() => none,
            age => format!("{age} ago"),
        };
        vec![
            self.name.clone(),
            self.node.clone(),
            self.size_bytes.map(text::bytes).unwrap_or_default(),
            if self.moved_aside { "replaced by a restore".to_owned() } else { self.replicas.join(",") },
            text::age(self.created_at.as_ref(), now),
            last,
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
        ]
    }

    fn name(&self) -> String {
        self.id.clone()
    }

    fn json(&self) -> Value {
        json::of_message("VolumeBackup", self)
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
