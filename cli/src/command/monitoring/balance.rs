//! `skein balance`: shows how requests are distributed across instances, and why an instance receives none.

use std::time::Duration;

use clap_complete::ArgValueCompleter;
use serde_json::Value;
use skein_output::{TableRow, columns, json, text};
use skein_proto::{
    convert::duration_to_wire,
    v1::{BalanceAlgorithm, EndpointBalance, LoadCounts, PortBalance, Protocol},
};

use crate::{
    app::App,
    completion,
    failure::Result,
    watch::live::{self, RefreshTrigger},
};

/// Show how the load balancers distribute requests across service instances
///
/// SHARE is the intended share of requests, and RECEIVED is the measured share. P50, P95 and P99 are latency
/// percentiles: the time to the start of the response or, in tcp mode, the time to connect. EXCLUDED shows why an
/// instance receives no requests from some or all nodes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein balance                         show all services with ports
  skein balance shop_web --watch
  skein balance shop_web --by-node      show each node's load balancer separately
  skein balance shop_web -o json        also show error types, bytes and retries")]
pub struct BalanceArgs {
    /// Show only this service (name or ID)
    #[arg(
        value_name = "SERVICE",
        default_value = "",
        hide_default_value = true,
        add = ArgValueCompleter::new(completion::services)
    )]
    service: String,
    /// Show each node's load balancer separately instead of the total
    #[arg(long)]
    by_node: bool,
    /// Measurement window, ending now; at most 60s
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    window: Duration,
    #[command(flatten)]
    repeat: super::top::RefreshArgs,
}

pub async fn run(app: &App, args: BalanceArgs) -> Result<()> {
    let fetch = || app.api.balance(&args.service, duration_to_wire(args.window), args.by_node);
    if app.is_json_or_yaml() && !args.repeat.watch {
        let ports = fetch().await?;
        let value = Value::Array(ports.iter().map(|port| json::of_message("PortBalance", port)).collect());
        return app.print_document(&value, String::new);
    }
    let rows = || async { Ok(fetch().await?.iter().flat_map(rows).collect::<Vec<_>>()) };
    live::list(app, args.repeat.watch, RefreshTrigger::Every(args.repeat.interval), rows).await
}

/// One instance behind one port, on one node or summed over all nodes.
struct EndpointRow {
    port: PortBalance,
    endpoint: EndpointBalance,
}

/// A port without instances also gets a row, because requests may be queued for it.
fn rows(port: &PortBalance) -> Vec<EndpointRow> {
    let head = PortBalance { endpoints: Vec::new(), ..port.clone() };
    let row = |endpoint: &EndpointBalance| EndpointRow { port: head.clone(), endpoint: endpoint.clone() };
    if port.endpoints.is_empty() {
        return vec![row(&EndpointBalance::default())];
    }
    port.endpoints.iter().map(row).collect()
}

impl TableRow for EndpointRow {
    columns!(|row, _| {
        let (port, endpoint) = (&row.port, &row.endpoint);
        let counts = endpoint.counts.clone().unwrap_or_default();
        let algorithm = BalanceAlgorithm::try_from(port.algorithm).unwrap_or_default();
        [
            column("INSTANCE", row.name()),
            column("PORT", row.port()),
            column(
                "BALANCER",
                if port.node_name.is_empty() { nodes(port.nodes) } else { port.node_name.clone() },
            ),
            column("NODE", endpoint.node_name.clone()),
            wide("ADDRESS", endpoint.address.clone()),
            wide("ALGORITHM", text::enum_word(algorithm.as_str_name(), "BALANCE_ALGORITHM_")),
            // The cluster scales weights, so only their ratio is meaningful. The SHARE column shows it.
            wide("WEIGHT", endpoint.weight.to_string()),
            column("SHARE", percent(endpoint.share)),
            column(
                "RECEIVED",
                if counts.tries == 0 { "-".to_owned() } else { percent(endpoint.measured_share) },
            ),
            column("RATE", format!("{:.1}/s", endpoint.rate)),
            column("IN-FLIGHT", endpoint.in_flight.to_string()),
            column("P50", latency(endpoint.p50.as_ref())),
            column("P95", latency(endpoint.p95.as_ref())),
            column("P99", latency(endpoint.p99.as_ref())),
            column("FAILED", failed(&counts).to_string()),
            wide("RETRIES", counts.retries.to_string()),
            column("EXCLUDED", row.exclusion_reasons()),
        ]
    });

    fn name(&self) -> String {
        match self.endpoint.instance_name.as_str() {
            "" => format!("{}: none", self.port.service_name),
            name => name.to_owned(),
        }
    }

    fn json(&self) -> Value {
        json::of_message("EndpointBalance", &self.endpoint)
    }
}

impl EndpointRow {
    fn port(&self) -> String {
        let PortBalance { container_port, published_port, .. } = self.port;
        let protocol = if self.port.protocol() == Protocol::Udp { "/udp" } else { "" };
        match published_port {
            0 => format!("{container_port}{protocol}"),
            published => format!("{published}->{container_port}{protocol}"),
        }
    }

    fn exclusion_reasons(&self) -> String {
        let mut said = self.endpoint.out.clone();
        if self.endpoint.instance_id.is_empty() {
            let front = self.port.front.unwrap_or_default();
            said.push("no instances".to_owned());
            said.extend((front.waiting > 0).then(|| format!("{} requests queued", front.waiting)));
            said.extend((front.refused > 0).then(|| format!("{} requests rejected", front.refused)));
        }
        if self.port.nodes == 0 {
            said.push("no load balancer has reported".to_owned());
        }
        said.join("; ")
    }
}

fn nodes(count: u32) -> String {
    if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") }
}

fn failed(counts: &LoadCounts) -> u64 {
    let unanswered = counts.unreachable.saturating_add(counts.late).saturating_add(counts.broken);
    unanswered.saturating_add(counts.server_errors)
}

fn percent(part: f64) -> String {
    format!("{:.1}%", part * 100.0)
}

/// `0.8ms`, `120ms`, `3.2s`
fn latency(wire: Option<&prost_types::Duration>) -> String {
    let Some(latency) = wire.and_then(|wire| Duration::try_from(*wire).ok()) else { return "-".to_owned() };
    let millis = latency.as_secs_f64() * 1_000.0;
    match millis {
        ..10.0 => format!("{millis:.1}ms"),
        10.0..1_000.0 => format!("{millis:.0}ms"),
        _ => format!("{:.1}s", millis / 1_000.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_latencies() {
        for (micros, shown) in [(800, "0.8ms"), (12_400, "12ms"), (3_210_000, "3.2s")] {
            let wire = skein_proto::convert::duration_to_wire(Duration::from_micros(micros));
            assert_eq!(latency(Some(&wire)), shown);
        }
        assert_eq!(latency(None), "-");
    }
}
