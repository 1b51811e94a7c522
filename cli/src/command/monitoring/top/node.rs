//! `skein top` for nodes.

use serde_json::Value;
use skein_common::Timestamp;
use skein_output::{Column, TableRow, column, json, text, wide};
use skein_proto::v1::NodeUsage;

use crate::{app::App, failure::Failure};

/// A sample, with the node's recent CPU usage.
pub struct NodeRow {
    usage: NodeUsage,
    curve: String,
}

pub async fn fetch(app: &App) -> Result<Vec<NodeRow>, Failure> {
    let found = app.api.node_usage().await?;
    let curves = super::curves(app, r#"skein_node_usage_ratio{resource="cpu"}"#, "node").await;
    let row = |usage: NodeUsage| NodeRow { curve: super::curve(&curves, &usage.node_name, Some(1.0)), usage };
    let mut rows: Vec<NodeRow> = found.into_iter().map(row).collect();
    let cpu = |row: &NodeRow| row.usage.usage.as_ref().map_or(0, |usage| usage.cpu_millis);
    rows.sort_by(|a, b| cpu(b).cmp(&cpu(a)).then_with(|| a.usage.node_name.cmp(&b.usage.node_name)));
    Ok(rows)
}

impl TableRow for NodeRow {
    const COLUMNS: &'static [Column] = &[
        column("NODE"),
        column("CPU"),
        column("CPU%"),
        column("LAST 8M"),
        column("MEMORY"),
        column("MEM%"),
        column("DISK%"),
        column("RECEIVE"),
        column("TRANSMIT"),
        wide("LOAD"),
        wide("READ"),
        wide("WRITE"),
        wide("PIDS"),
        wide("OOM"),
        wide("PRESSURE"),
        wide("ID"),
        wide("MEASURED"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let usage = self.usage.usage.unwrap_or_default();
        vec![
            self.usage.node_name.clone(),
            format!("{}/{}", text::cores(usage.cpu_millis), text::cores(usage.cpu_total_millis)),
            text::percent(usage.cpu_millis, usage.cpu_total_millis),
            self.curve.clone(),
            format!("{}/{}", text::bytes(usage.memory_bytes), text::bytes(usage.memory_total_bytes)),
            text::percent(usage.memory_bytes, usage.memory_total_bytes),
            text::percent(usage.disk_bytes, usage.disk_total_bytes),
            super::rate(usage.network_receive_rate),
            super::rate(usage.network_transmit_rate),
            format!("{:.2}", usage.load_one),
            super::known(usage.disk_read_rate, super::rate),
            super::known(usage.disk_write_rate, super::rate),
            super::known(usage.pids, |pids| pids.to_string()),
            super::known(usage.oom_kills, |kills| kills.to_string()),
            super::pressure(usage.pressure),
            self.usage.node_id.clone(),
            format!("{} ago", text::age(usage.at.as_ref(), now)),
        ]
    }

    fn name(&self) -> String {
        self.usage.node_name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("NodeUsage", &self.usage)
    }
}
