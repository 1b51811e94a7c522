//! Replays recorded demand through the masters' autoscaler, and reports the resulting cost and unserved demand.
//!
//! Invariant: every decision is made by the real autoscaler (`skein_master_autoscaler`).

pub mod chart;
pub mod reference;
pub mod replay;
pub mod series;

use serde_json::json;
use skein_common::service::AutoscaleMode;

use self::replay::AutoscaleReport;

/// Returns the results of the policy, and of the scalers that it is compared with.
pub fn document(report: &AutoscaleReport, others: &[(&str, AutoscaleReport)]) -> serde_json::Value {
    let mut document = results_json(report);
    if !others.is_empty() {
        let others = others.iter().map(|(name, report)| ((*name).to_owned(), results_json(report)));
        document["references"] = others.collect::<serde_json::Map<_, _>>().into();
    }
    document
}

/// Scripts rely on these names, so they must not change.
fn results_json(report: &AutoscaleReport) -> serde_json::Value {
    let round = |value: f64| (value * 10_000.0).round() / 10_000.0;
    json!({
        "unserved_percent": round(report.unserved_percent),
        "minutes_short_percent": round(report.minutes_short_percent),
        "provisioned_over_demand": round(report.provisioned_over_demand),
        "actions": report.actions,
    })
}

/// Formats the results of the chosen mode next to the others.
pub fn table(mode: AutoscaleMode, report: &AutoscaleReport, others: &[(&str, AutoscaleReport)]) -> String {
    let row = |name: &str, report: &AutoscaleReport| {
        format!(
            "{name:<12}{:>10.3} %{:>15.2} %{:>22.3}{:>10}\n",
            report.unserved_percent,
            report.minutes_short_percent,
            report.provisioned_over_demand,
            report.actions
        )
    };
    let mut text = "MODE          UNSERVED    MINUTES SHORT    PROVISIONED/DEMAND   ACTIONS\n".to_owned();
    text += &row(mode.name(), report);
    for (name, other) in others {
        text += &row(name, other);
    }
    for (model, minutes) in &report.trusted {
        text += &format!("forecast by {model}: {minutes} of {} decisions\n", report.steps);
    }
    if let Some(last) = &report.last {
        text += &format!("last decision: {last}\n");
    }
    text
}

#[cfg(test)]
mod tests;
