//! `skein metrics`: shows the metrics of the last hour, as the leader recorded them.

use std::time::Duration;

use skein_output::{
    Format,
    chart::{self, Bar},
    json, pretty, text, yaml,
};
use skein_proto::v1::{MetricCurve, QueryMetricsResponse};

use crate::{app::App, failure::Failure};

/// Query the metrics of the last hour
///
/// The leader records all metrics every 15 seconds. It keeps them in memory for an hour, those of single instances for 15
/// minutes. A new leader has only the last 15 minutes of nodes and containers. To keep metrics longer, let Prometheus scrape
/// /metrics of masters and agents.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Query(QueryArgs),
    Ls(LsArgs),
}

/// Evaluate an expression now and over the last minutes
///
/// Expressions are a subset of PromQL, the same as in alert rules: selectors such as skein_node_load1{node="n1"}, arithmetic,
/// comparisons, sum/avg/min/max/count by (label), rate, increase, *_over_time and more (see docs/alert-reference.md). A single
/// result is also drawn as a chart.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein metrics query skein_service_request_rate
  skein metrics query 'skein_node_usage_ratio{resource=\"memory\"} > 0.8'       only nodes above 80 %
  skein metrics query 'sum by (node) (skein_instance_cpu_used_cores)' --since 5m
  skein metrics query 'increase(skein_service_restarts_total{service=\"shop_web\"}[15m])' --since 1h
  skein metrics query 'skein_service_ready / skein_service_desired' -o json
  skein metrics ls                                                             list the metrics")]
pub struct QueryArgs {
    /// The expression; put it in single quotes, because shells interpret braces and parentheses
    #[arg(value_name = "EXPRESSION")]
    pub expression: String,
    /// Length of the period before now, at most 1h
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = humantime::parse_duration)]
    pub since: Duration,
    /// Time between two values, at least 15s [default: a sixtieth of the period]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub step: Option<Duration>,
}

/// List the metrics and their meaning
#[derive(Debug, clap::Args)]
#[command(
    visible_alias = "list",
    after_help = "Examples:\n  skein metrics ls\n  skein metrics ls memory -o wide       also shows their labels"
)]
pub struct LsArgs {
    /// Only metrics with this word in their name or meaning
    #[arg(value_name = "WORD", default_value = "", hide_default_value = true)]
    pub word: String,
}

/// # Errors
/// Whatever the command ends with.
pub async fn run(app: &App, command: Command) -> Result<(), Failure> {
    match command {
        Command::Query(args) => query(app, &args).await,
        Command::Ls(args) => {
            let mut found = app.api.metric_names().await?;
            let word = args.word.to_lowercase();
            found.retain(|one| one.name.contains(&word) || one.help.to_lowercase().contains(&word));
            app.print_list(&found)
        }
    }
}

async fn query(app: &App, args: &QueryArgs) -> Result<(), Failure> {
    let answer = app.api.query_metrics(&args.expression, args.since, args.step).await?;
    let value = || json::of_message("QueryMetricsResponse", &answer);
    match app.format {
        Format::Json => return Ok(app.terminal.print(&pretty(&value()))?),
        Format::Yaml => return Ok(app.terminal.print(&yaml::render(&value()))?),
        Format::Table | Format::Wide | Format::Name => {}
    }
    if answer.curves.is_empty() {
        app.terminal.note(if answer.start.is_none() {
            "nothing has been recorded yet: the leader records metrics every 15 seconds"
        } else if names_a_metric(app, &args.expression).await? {
            "no result: the metric exists, but nothing matched the expression in this period"
        } else {
            "no metric matches\nnext: skein metrics ls"
        });
        return Ok(());
    }
    app.print_list(&answer.curves)?;
    if answer.left_out > 0 {
        app.terminal
            .say(&format!("{} more results are not shown: use a narrower expression", answer.left_out));
    }
    match (answer.curves.as_slice(), app.format) {
        ([only], Format::Table | Format::Wide) => Ok(app.terminal.print(&drawn(only, &answer))?),
        _ => Ok(()),
    }
}

async fn names_a_metric(app: &App, expression: &str) -> Result<bool, Failure> {
    let known = app.api.metric_names().await?;
    let mut words = expression.split(|c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c));
    Ok(words.any(|word| known.iter().any(|metric| metric.name == word)))
}

fn drawn(curve: &MetricCurve, answer: &QueryMetricsResponse) -> String {
    let bars: Vec<Bar> = curve.values.iter().map(|value| Bar { value: Some(*value), line: None }).collect();
    let step = Duration::from_secs(answer.step.map_or(0, |step| u64::try_from(step.seconds).unwrap_or(0)));
    if bars.len() < 2 {
        return String::new();
    }
    let shown = bars.len().min(chart::WIDTH);
    chart::of_last(&bars, 0.0, &format!("the last {shown} values, {} apart", text::duration(step)))
}
