//! `skein top` for nodes.

use skein_output::{TableRow, columns, name_and_json, text};
use skein_proto::v1::NodeUsage;

use crate::{app::App, failure::Result};

/// A sample, with the node's recent CPU usage.
pub struct NodeRow {
    usage: NodeUsage,
    curve: String,
}

pub async fn fetch(app: &App) -> Result<Vec<NodeRow>> {
    let found = app.api.node_usage().await?;
    let curves = super::curves(app, r#"skein_node_usage_ratio{resource="cpu"}"#, "node").await;
    let row = |usage: NodeUsage| NodeRow { curve: super::curve(&curves, &usage.node_name, Some(1.0)), usage };
    let mut rows: Vec<NodeRow> = found.into_iter().map(row).collect();
    let cpu = |row: &NodeRow| row.usage.usage.as_ref().map_or(0, |usage| usage.cpu_millis);
    rows.sort_by(|a, b| cpu(b).cmp(&cpu(a)).then_with(|| a.usage.node_name.cmp(&b.usage.node_name)));
    Ok(rows)
}

impl TableRow for NodeRow {
    columns!(|row, now| {
        let usage = row.usage.usage.unwrap_or_default();
        [
            column("NODE", row.usage.node_name.clone()),
            column(
                "CPU",
                format!("{}/{}", text::cores(usage.cpu_millis), text::cores(usage.cpu_total_millis)),
            ),
            column("CPU%", text::percent(usage.cpu_millis, usage.cpu_total_millis)),
            column("LAST 8M", row.curve.clone()),
            column(
                "MEMORY",
                format!("{}/{}", text::bytes(usage.memory_bytes), text::bytes(usage.memory_total_bytes)),
            ),
            column("MEM%", text::percent(usage.memory_bytes, usage.memory_total_bytes)),
            column("DISK%", text::percent(usage.disk_bytes, usage.disk_total_bytes)),
            column("RECEIVE", super::rate(usage.network_receive_rate)),
            column("TRANSMIT", super::rate(usage.network_transmit_rate)),
            wide("LOAD", format!("{:.2}", usage.load_one)),
            wide("READ", super::known(usage.disk_read_rate, super::rate)),
            wide("WRITE", super::known(usage.disk_write_rate, super::rate)),
            wide("PIDS", super::known(usage.pids, |pids| pids.to_string())),
            wide("OOM", super::known(usage.oom_kills, |kills| kills.to_string())),
            wide("PRESSURE", super::pressure(usage.pressure)),
            wide("ID", row.usage.node_id.clone()),
            wide("MEASURED", format!("{} ago", text::age(usage.at.as_ref(), now))),
        ]
    });

    name_and_json!(|row| row.usage.node_name.clone(), "NodeUsage", &row.usage);
}
