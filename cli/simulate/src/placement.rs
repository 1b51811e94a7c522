//! Places the instances of a trace on its nodes, and reports how densely they are packed.

mod replay;
mod table;
mod trace;

use serde_json::json;

pub use self::{
    replay::{FgdProtocol, MAX_INSTANCES, PlacementReplay, PlacementReport},
    table::table,
    trace::Trace,
};

/// Scripts rely on these names, so they must not change.
pub fn results_json(report: &PlacementReport) -> serde_json::Value {
    let round = |value: f64| (value * 100.0).round() / 100.0;
    json!({
        "gpu_allocated_percent_at_100": report.gpu_percent_at_100.map(round),
        "gpu_allocated_percent_at_130": report.gpu_percent_at_130.map(round),
        "cpu_allocated_percent": round(report.usage.cpu_millis.percent()),
        "rejected": report.rejected,
        "placements_per_second": report.placements_per_second.round(),
        "p50_us": round(report.p50_us),
        "p99_us": round(report.p99_us),
    })
}

#[cfg(test)]
mod tests;
