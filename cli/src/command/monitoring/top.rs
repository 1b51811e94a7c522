//! `skein top`: shows the current and recent resource usage of nodes, services and instances.

mod instance;
mod node;
mod service;

use std::{collections::HashMap, time::Duration};

use clap_complete::ArgValueCompleter;
use serde_json::json;
use skein_output::{OutputFormat, TableRow, chart, text};
use skein_proto::{convert::duration_to_wire, v1::QueryMetricsRequest};

use crate::{
    app::App,
    completion,
    failure::Result,
    watch::live::{self, RefreshTrigger},
};

/// Width of a chart in characters, one per minute, so that a row fits into 80 columns.
const CURVE_WIDTH: usize = 8;
/// The period that this width covers, with four samples per minute.
const CURVE_RANGE: Duration = Duration::from_secs(8 * 60 - 15);

/// Show the resource usage of nodes, services and instances, highest first
///
/// Values lag by a few seconds. The sparklines cover the last eight minutes, one character per minute.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  skein top                             show nodes, services and instances
  skein top services --watch            also show requests, latency and errors
  skein top nodes -o wide               also show disks, processes and pressure
  skein top instances --service shop_web"
)]
pub struct TopArgs {
    #[command(subcommand)]
    pub what: Option<TopCommand>,
}

#[derive(Debug, clap::Subcommand)]
pub enum TopCommand {
    /// Show the resource usage of nodes
    ///
    /// PRESSURE is the share of time that processes spent waiting for CPU/memory/disk.
    #[command(after_help = "Examples:\n  skein top nodes --watch\n  skein top nodes -o wide")]
    Nodes {
        #[command(flatten)]
        repeat: RefreshArgs,
    },
    /// Show the resource usage and request metrics of services
    ///
    /// REQ/S includes rejected and queued requests. P95 is the 95th percentile latency. ERRORS is the share of requests
    /// that failed, excluding client errors. For protocols other than HTTP, connections count as requests.
    #[command(after_help = "Examples:\n  skein top services --watch\n  skein top services -o wide")]
    Services {
        #[command(flatten)]
        repeat: RefreshArgs,
    },
    /// Show the resource usage of containers
    ///
    /// THROTTLED is the share of time that a runnable container was held back by its CPU limit.
    #[command(after_help = "Example:\n  skein top instances --service shop_web --watch")]
    Instances {
        /// Show only instances of this service (name or ID)
        #[arg(
            long,
            value_name = "SERVICE",
            default_value = "",
            hide_default_value = true,
            add = ArgValueCompleter::new(completion::services)
        )]
        service: String,
        #[command(flatten)]
        repeat: RefreshArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct RefreshArgs {
    /// Refresh the list periodically
    #[arg(long, short)]
    pub watch: bool,
    /// Refresh interval for --watch
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = humantime::parse_duration)]
    pub interval: Duration,
}

pub async fn run(app: &App, args: TopArgs) -> Result<()> {
    match args.what {
        Some(TopCommand::Nodes { repeat }) => list(app, &repeat, || node::fetch(app)).await,
        Some(TopCommand::Services { repeat }) => list(app, &repeat, || service::fetch(app)).await,
        Some(TopCommand::Instances { service, repeat }) => {
            list(app, &repeat, || instance::fetch(app, &service)).await
        }
        None => all(app).await,
    }
}

async fn list<T, F, Fut>(app: &App, repeat: &RefreshArgs, fetch: F) -> Result<()>
where
    T: TableRow,
    F: Fn() -> Fut,
    Fut: Future<Output = Result<Vec<T>>>,
{
    live::list(app, repeat.watch, RefreshTrigger::Every(repeat.interval), fetch).await
}

async fn all(app: &App) -> Result<()> {
    let (nodes, services) = (node::fetch(app).await?, service::fetch(app).await?);
    let instances = instance::fetch(app, "").await?;
    if app.format == OutputFormat::Json {
        let value = json!({
            "nodes": nodes.iter().map(TableRow::json).collect::<Vec<_>>(),
            "services": services.iter().map(TableRow::json).collect::<Vec<_>>(),
            "instances": instances.iter().map(TableRow::json).collect::<Vec<_>>(),
        });
        return Ok(app.terminal.print(&skein_output::pretty(&value))?);
    }
    let gap = if app.is_table() { "\n" } else { "" };
    app.print_list(&nodes)?;
    app.terminal.print(gap)?;
    app.print_list(&services)?;
    app.terminal.print(gap)?;
    app.print_list(&instances)
}

/// Returns charts of the last few minutes, keyed by a label value. Only tables contain charts. If the query fails, the
/// table is shown without them.
async fn curves(app: &App, expression: &str, label: &str) -> HashMap<String, Vec<f64>> {
    if !app.is_table() {
        return HashMap::new();
    }
    let (expression, range) = (expression.to_owned(), Some(duration_to_wire(CURVE_RANGE)));
    let request = QueryMetricsRequest { expression, range, ..Default::default() };
    let answer = app.api.query_metrics(request).await.unwrap_or_default();
    let named = answer.curves.into_iter().filter_map(|mut curve| {
        let name = curve.labels.remove(label)?;
        Some((name, curve.values))
    });
    named.collect()
}

fn curve(curves: &HashMap<String, Vec<f64>>, name: &str, top: Option<f64>) -> String {
    curves.get(name).map(|values| chart::draw_sparkline(values, CURVE_WIDTH, top)).unwrap_or_default()
}

fn rate(bytes: u64) -> String {
    format!("{}/s", text::bytes(bytes))
}

/// Formats the pressure on CPU, memory and disks. Empty if no process had to wait.
fn pressure(pressure: Option<skein_proto::v1::Pressure>) -> String {
    let all = pressure.unwrap_or_default();
    let all = [all.cpu_permille, all.memory_permille, all.io_permille];
    if all.iter().flatten().all(|part| *part == 0) {
        return String::new();
    }
    all.map(|part| part.map_or_else(|| "-".to_owned(), permille)).join("/")
}

/// Empty if the kernel of the node does not report the value.
fn known<T>(figure: Option<T>, show: impl Fn(T) -> String) -> String {
    figure.map(show).unwrap_or_default()
}

/// `0%`, `0.4%`, `12%`.
fn permille(permille: u32) -> String {
    if permille == 0 || permille >= 100 {
        return format!("{}%", permille / 10);
    }
    format!("{}.{}%", permille / 10, permille % 10)
}
