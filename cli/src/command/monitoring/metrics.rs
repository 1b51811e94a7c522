//! `skein metrics`: shows current and stored metrics.

use std::time::{Duration, SystemTime};

use skein_output::{
    chart::{self, Bar},
    text,
};
use skein_proto::{
    convert::duration_to_wire,
    v1::{MetricCurve, QueryMetricsRequest, QueryMetricsResponse},
};

use crate::{app::App, failure::Result, time_argument};

const DEFAULT_RANGE: Duration = Duration::from_mins(15);

/// Query metrics from the last 30 days
///
/// The leader samples all metrics every 15 seconds. Every master stores these samples for a day, and five-minute means
/// and peaks for 30 days (monitoring.keep). Per-instance metrics are kept for 15 minutes.
#[derive(Debug, clap::Subcommand)]
pub enum MetricsCommand {
    Query(QueryArgs),
    /// List metrics and their descriptions
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  skein metrics ls\n  skein metrics ls memory -o wide       also show their labels"
    )]
    Ls {
        /// Show only metrics whose name or description contains this word
        #[arg(value_name = "WORD", default_value = "", hide_default_value = true)]
        word: String,
    },
}

/// Evaluate an expression over a time range
///
/// Expressions use the same subset of PromQL as alert rules: selectors such as skein_node_load1{node="n1"}, arithmetic,
/// comparisons, sum/avg/min/max/count by (label), rate, increase, *_over_time and more (see docs/reference/alerts.md).
/// If the result is a single series, it is also shown as a chart.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein metrics query skein_service_request_rate
  skein metrics query 'skein_node_usage_ratio{resource=\"memory\"} > 0.8'       show only nodes above 80%
  skein metrics query 'sum by (node) (skein_instance_cpu_used_cores)' --since 5m
  skein metrics query 'increase(skein_service_restarts_total{service=\"shop_web\"}[15m])' --since 1h
  skein metrics query skein_service_error_ratio --since 7d --until 6d --peak
  skein metrics query 'skein_service_ready / skein_service_desired' -o json
  skein metrics ls                                                             list available metrics")]
pub struct QueryArgs {
    /// Expression to evaluate; use single quotes so that the shell does not interpret braces and parentheses
    #[arg(value_name = "EXPRESSION")]
    pub expression: String,
    /// Start of the range, as a relative time (7d) or a timestamp (2026-01-31T12:00:00Z) [default: 15m before its end]
    #[arg(long, value_name = "TIME", value_parser = QueryTime::parse)]
    pub since: Option<QueryTime>,
    /// End of the range, in the same format [default: now]
    #[arg(long, value_name = "TIME", value_parser = QueryTime::parse)]
    pub until: Option<QueryTime>,
    /// Interval between data points, at least 15s [default: 1/60 of the time range]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub step: Option<Duration>,
    /// Show the maximum within each step, so that short spikes remain visible in a long range
    #[arg(long)]
    pub peak: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum QueryTime {
    Ago(Duration),
    At(SystemTime),
}

impl QueryTime {
    fn parse(text: &str) -> Result<Self, String> {
        humantime::parse_duration(text).map(Self::Ago).or_else(|_| time_argument::local(text).map(Self::At))
    }

    fn resolve(self, now: SystemTime) -> SystemTime {
        match self {
            Self::Ago(duration) => now.checked_sub(duration).unwrap_or(SystemTime::UNIX_EPOCH),
            Self::At(time) => time,
        }
    }
}

pub async fn run(app: &App, command: MetricsCommand) -> Result<()> {
    match command {
        MetricsCommand::Query(args) => query(app, &args).await,
        MetricsCommand::Ls { word } => {
            let mut found = app.api.metric_names().await?;
            let word = word.to_lowercase();
            found.retain(|one| one.name.contains(&word) || one.help.to_lowercase().contains(&word));
            app.print_list(&found)
        }
    }
}

fn request(args: &QueryArgs) -> Result<QueryMetricsRequest> {
    // One reading of the clock, so that a relative range has its exact length.
    let now = SystemTime::now();
    let end = args.until.map(|until| until.resolve(now));
    let range =
        args.since.map_or(Ok(DEFAULT_RANGE), |since| end.unwrap_or(now).duration_since(since.resolve(now)));
    let range =
        range.map_err(|_| usage!("--since must be earlier than --until, as in --since 2d --until 1d"))?;
    Ok(QueryMetricsRequest {
        expression: args.expression.clone(),
        range: Some(duration_to_wire(range)),
        step: args.step.map(duration_to_wire),
        end: end.map(Into::into),
        peak: args.peak,
    })
}

async fn query(app: &App, args: &QueryArgs) -> Result<()> {
    let answer = app.api.query_metrics(request(args)?).await?;
    for warning in &answer.warnings {
        app.warn(&text::printable(warning));
    }
    if app.is_json_or_yaml() {
        return app.print_message("QueryMetricsResponse", &answer);
    }
    if answer.curves.is_empty() {
        app.terminal.note(if answer.start.is_none() {
            "nothing has been recorded yet: the leader records metrics every 15 seconds"
        } else if names_a_metric(app, &args.expression).await? {
            "no result: the metric exists, but nothing matched the expression in this period"
        } else {
            "no matching metrics\nnext: skein metrics ls"
        });
        return Ok(());
    }
    app.print_list(&answer.curves)?;
    if answer.left_out > 0 {
        app.terminal.print_stderr(&format!(
            "{} more results are not shown: use a narrower expression",
            answer.left_out
        ));
    }
    match answer.curves.as_slice() {
        [only] if app.is_table() => Ok(app.terminal.print(&drawn(only, &answer))?),
        _ => Ok(()),
    }
}

async fn names_a_metric(app: &App, expression: &str) -> Result<bool> {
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
    let range = step.saturating_mul(u32::try_from(bars.len() - 1).unwrap_or(u32::MAX));
    let end = text::rfc3339_seconds(text::instant(answer.start.as_ref()).unwrap_or_default() + range);
    chart::bar_chart(
        &bars,
        0.0,
        &format!("the last {shown} values, {} apart, until {end}", text::duration(step)),
    )
}
