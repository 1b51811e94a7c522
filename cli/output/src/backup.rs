//! Table rows for backups.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::v1::Backup;

use super::{Column, TableRow, column, json, text, wide};

impl TableRow for Backup {
    const COLUMNS: &'static [Column] = &[
        column("FILE"),
        column("AGE"),
        column("SIZE"),
        column("REVISION"),
        wide("MASTER"),
        wide("CLUSTER"),
        wide("SCHEDULED"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        vec![
            self.file.clone(),
            text::age(self.created_at.as_ref(), now),
            text::bytes(self.size_bytes),
            self.revision.to_string(),
            self.master.clone(),
            self.cluster_id.clone(),
            if self.scheduled { "yes" } else { "no" }.to_owned(),
        ]
    }

    fn name(&self) -> String {
        self.file.clone()
    }

    fn json(&self) -> Value {
        json::of_message("Backup", self)
    }
}
