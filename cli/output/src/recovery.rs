//! Table rows for the differences between a restored state and the running containers.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::v1::RecoveryFinding;

use super::{Column, TableRow, column, json, text, wide};

impl TableRow for RecoveryFinding {
    const COLUMNS: &'static [Column] =
        &[column("INSTANCE"), column("NODE"), column("FINISH WILL"), wide("ID"), column("REASON")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let action = text::enum_word(self.action().as_str_name(), "RECOVERY_ACTION_").replace('-', " ");
        let name = if self.instance_id.is_empty() && !self.node_name.is_empty() {
            "(all)"
        } else {
            &self.instance_name
        };
        vec![name.to_owned(), self.node_name.clone(), action, self.instance_id.clone(), self.reason.clone()]
    }

    fn name(&self) -> String {
        let is_node = self.instance_id.is_empty() && !self.node_name.is_empty();
        if is_node { self.node_name.clone() } else { self.instance_name.clone() }
    }

    fn json(&self) -> Value {
        json::of_message("RecoveryFinding", self)
    }
}
