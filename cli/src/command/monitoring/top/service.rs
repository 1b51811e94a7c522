//! `skein top` for services.

use std::time::Duration;

use skein_output::{TableRow, columns, name_and_json, text};
use skein_proto::v1::ServiceUsage;

use crate::{app::App, failure::Result};

/// Resource usage and requests of a service.
pub struct ServiceRow {
    usage: ServiceUsage,
    cpu: String,
    requests: String,
}

pub async fn fetch(app: &App) -> Result<Vec<ServiceRow>> {
    let found = app.api.service_usage().await?;
    let cpu = super::curves(app, "skein_service_cpu_used_cores", "service").await;
    let requests = super::curves(app, "skein_service_request_rate", "service").await;
    let row = |usage: ServiceUsage| ServiceRow {
        cpu: super::curve(&cpu, &usage.service_name, None),
        requests: super::curve(&requests, &usage.service_name, None),
        usage,
    };
    let mut rows: Vec<ServiceRow> = found.into_iter().map(row).collect();
    // The rows are already sorted by name, and the sort is stable.
    rows.sort_by_key(|row| std::cmp::Reverse(row.usage.cpu_millis));
    Ok(rows)
}

impl TableRow for ServiceRow {
    columns!(|row, _| {
        let usage = &row.usage;
        let status = usage.status.clone().unwrap_or_default();
        let traffic = usage.traffic.as_ref();
        let asked = |cell: &dyn Fn(&skein_proto::v1::ServiceTraffic) -> String| {
            traffic.map_or_else(|| "-".to_owned(), cell)
        };
        [
            column("SERVICE", usage.service_name.clone()),
            // Only jobs complete instances.
            column(
                "READY",
                match status.completed {
                    0 => format!("{}/{}", status.ready, status.desired),
                    completed => format!("{completed}/{} done", status.desired),
                },
            ),
            column("CPU", text::cores(usage.cpu_millis)),
            column("LAST 8M", row.cpu.clone()),
            column("MEMORY", text::bytes(usage.memory_bytes)),
            column("REQ/S", asked(&|traffic| text::number(traffic.request_rate))),
            column("LAST 8M", row.requests.clone()),
            column("P95", asked(&|traffic| latency(traffic.p95.as_ref()))),
            column("ERRORS", asked(&|traffic| format!("{}%", text::number(traffic.error_ratio * 100.0)))),
            wide("P50", asked(&|traffic| latency(traffic.p50.as_ref()))),
            wide("IN-FLIGHT", asked(&|traffic| traffic.in_flight.to_string())),
            wide("WAITING", asked(&|traffic| traffic.waiting.to_string())),
            wide("ID", usage.service_id.clone()),
        ]
    });

    name_and_json!(|row| row.usage.service_name.clone(), "ServiceUsage", &row.usage);
}

/// `1.5ms`, `250ms`, `1.2s`.
fn latency(wire: Option<&prost_types::Duration>) -> String {
    let Some(latency) = wire.and_then(|wire| Duration::try_from(*wire).ok()) else { return "-".to_owned() };
    let seconds = latency.as_secs_f64();
    if seconds < 1.0 {
        format!("{}ms", text::number(seconds * 1e3))
    } else {
        format!("{}s", text::number(seconds))
    }
}
