//! Shows the scheduler's comparison of nodes, and the moves of a rebalancing.

use skein_proto::v1::{NodeScore, RebalanceMove};

use super::TableRow;

impl TableRow for NodeScore {
    columns!(|score, _| {
        [
            column("NODE", score.node_name.clone()),
            // The priority is omitted, because it is the same on every node.
            column("SCORE", format!("{:.4}", score.constraints + score.resources)),
            column("PREFERENCES", format!("{:.1}", score.constraints)),
            column("RESOURCES", format!("{:.4}", score.resources)),
            column("FAILURES", score.recent_failures.to_string()),
            // The masters infer this from other instances of the service, because agents do not report images.
            column("IMAGE", if score.image_missing { "unknown" } else { "present" }.to_owned()),
            column("USAGE", format!("{} %", score.busy_percent)),
            column("INSTANCES", score.instances.to_string()),
            column("DISADVANTAGE", score.behind.clone()),
        ]
    });

    name_and_json!(|row| row.node_name.clone(), "NodeScore");
}

impl TableRow for RebalanceMove {
    columns!(|row, _| {
        let order = if row.start_first { "start first" } else { "stop first" };
        [
            column("INSTANCE", row.instance_name.clone()),
            column("FROM", row.from_node_name.clone()),
            column("TO", row.to_node_name.clone()),
            column("GAIN", format!("{} %", row.gain_percent)),
            column("ORDER", order.to_owned()),
            column("WHY", row.reason.clone()),
        ]
    });

    name_and_json!(|row| row.instance_name.clone(), "RebalanceMove");
}
