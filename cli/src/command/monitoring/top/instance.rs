//! `skein top` for containers.

use std::collections::HashMap;

use serde_json::Value;
use skein_output::{TableRow, columns, json, text};
use skein_proto::v1::{Instance, InstanceUsage};

use crate::{app::App, failure::Result};

/// A sample, with the names of its instance and node.
pub struct InstanceRow {
    usage: InstanceUsage,
    instance: Option<Instance>,
    curve: String,
}

pub async fn fetch(app: &App, service: &str) -> Result<Vec<InstanceRow>> {
    let usage = app.api.instance_usage(service).await?;
    let known = app.api.instances(service, "").await?;
    let only = known.first().filter(|_| !service.is_empty()).map(|one| &one.service_name);
    let only = only.map(|name| format!("{{service={name:?}}}")).unwrap_or_default();
    let expression = format!("skein_instance_cpu_used_cores{only}");
    let curves = super::curves(app, &expression, "instance_id").await;
    let mut known: HashMap<String, Instance> =
        known.into_iter().map(|instance| (instance.id.clone(), instance)).collect();
    let mut found: Vec<InstanceRow> = usage
        .into_iter()
        .map(|usage| InstanceRow {
            instance: known.remove(&usage.instance_id),
            curve: super::curve(&curves, &usage.instance_id, None),
            usage,
        })
        .collect();
    found.sort_by(|a, b| b.usage.cpu_millis.cmp(&a.usage.cpu_millis).then_with(|| a.name().cmp(&b.name())));
    Ok(found)
}

impl TableRow for InstanceRow {
    columns!(|row, now| {
        let usage = &row.usage;
        [
            column("INSTANCE", row.name()),
            column(
                "NODE",
                row.instance.as_ref().map(|instance| instance.node_name.clone()).unwrap_or_default(),
            ),
            column("CPU", text::cores(usage.cpu_millis)),
            column("LAST 8M", row.curve.clone()),
            column("THROTTLED", super::known(usage.throttled_permille, super::permille)),
            column("MEMORY", text::bytes(usage.memory_bytes)),
            column("RECEIVE", super::rate(usage.network_receive_rate)),
            column("TRANSMIT", super::rate(usage.network_transmit_rate)),
            wide("READ", super::known(usage.disk_read_rate, super::rate)),
            wide("WRITE", super::known(usage.disk_write_rate, super::rate)),
            wide("PIDS", super::known(usage.pids, |pids| pids.to_string())),
            wide("OOM", super::known(usage.oom_kills, |kills| kills.to_string())),
            wide("PRESSURE", super::pressure(usage.pressure)),
            wide("ID", usage.instance_id.clone()),
            wide("MEASURED", format!("{} ago", text::age(usage.at.as_ref(), now))),
        ]
    });

    fn name(&self) -> String {
        self.instance
            .as_ref()
            .map_or_else(|| self.usage.instance_id.clone(), |instance| instance.name.clone())
    }

    fn json(&self) -> Value {
        json::of_message("InstanceUsage", &self.usage)
    }
}
