//! Shows the scheduler's comparison of nodes, and the moves of a rebalancing.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::v1::{NodeScore, RebalanceMove};

use super::{Column, TableRow, column, json};

impl TableRow for NodeScore {
    const COLUMNS: &'static [Column] = &[
        column("NODE"),
        column("SCORE"),
        column("PREFERENCES"),
        column("RESOURCES"),
        column("FAILURES"),
        column("IMAGE"),
        column("USAGE"),
        column("INSTANCES"),
        column("DISADVANTAGE"),
    ];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        vec![
            self.node_name.clone(),
            // The priority is omitted, because it is the same on every node.
            format!("{:.4}", self.constraints + self.resources),
            format!("{:.1}", self.constraints),
            format!("{:.4}", self.resources),
            self.recent_failures.to_string(),
            // The masters infer this from other instances of the service, because agents do not report images.
            if self.image_missing { "unknown" } else { "present" }.to_owned(),
            format!("{} %", self.busy_percent),
            self.instances.to_string(),
            self.behind.clone(),
        ]
    }

    fn name(&self) -> String {
        self.node_name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("NodeScore", self)
    }
}

impl TableRow for RebalanceMove {
    const COLUMNS: &'static [Column] =
        &[column("INSTANCE"), column("FROM"), column("TO"), column("GAIN"), column("ORDER"), column("WHY")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let order = if self.start_first { "start first" } else { "stop first" };
        vec![
            self.instance_name.clone(),
            self.from_node_name.clone(),
            self.to_node_name.clone(),
            format!("{} %", self.gain_percent),
            order.to_owned(),
            self.reason.clone(),
        ]
    }

    fn name(&self) -> String {
        self.instance_name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("RebalanceMove", self)
    }
}
