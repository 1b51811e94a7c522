//! `skein autoscale`: shows the decisions of the autoscaler.

use std::time::Duration;

use clap_complete::ArgValueCompleter;
use skein_output::{
    TableRow,
    chart::{self, Bar},
    columns, json, name_and_json, text,
};
use skein_proto::v1::{AutoscaleDecision, AutoscaleMode, AutoscaleStatus};

use crate::{
    app::App,
    completion,
    failure::Result,
    watch::live::{self, RefreshTrigger},
};

const MINUTE: Duration = Duration::from_mins(1);

/// Show autoscaler decisions
///
/// A service has an autoscale policy if its Compose file sets x-skein.autoscale. The masters recalculate its desired
/// number of instances every five seconds.
#[derive(Debug, clap::Subcommand)]
pub enum AutoscaleCommand {
    Status(StatusArgs),
    /// List the scaling decisions for a service, latest first, and chart its load over the last day
    #[command(
        after_help = "Examples:\n  skein autoscale history shop_web\n  skein autoscale history shop_web -o json"
    )]
    History {
        /// Name or ID of a service with an autoscale policy
        #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
        service: String,
    },
    /// Explain a service's current number of instances and what would change it
    #[command(
        after_help = "Examples:\n  skein autoscale explain shop_web\n  skein autoscale explain shop_web --last-change"
    )]
    Explain {
        /// Name or ID of a service with an autoscale policy
        #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
        service: String,
        /// Explain the last decision that scaled the service instead of the current decision
        #[arg(long)]
        last_change: bool,
    },
}

/// Show services with an autoscale policy; for a single service, also chart the last few minutes
///
/// The chart has one column per minute. Bars show the number of instances that the load required, and the line shows
/// the number that the autoscaler chose.
#[derive(Debug, clap::Args)]
#[command(
    visible_alias = "ls",
    after_help = "Examples:\n  skein autoscale status\n  skein autoscale status shop_web --watch"
)]
pub struct StatusArgs {
    /// Show only this service (name or ID)
    #[arg(
        value_name = "SERVICE",
        default_value = "",
        hide_default_value = true,
        add = ArgValueCompleter::new(completion::services)
    )]
    service: String,
    #[command(flatten)]
    repeat: super::top::RefreshArgs,
}

pub async fn run(app: &App, command: AutoscaleCommand) -> Result<()> {
    match command {
        AutoscaleCommand::Status(args) => status(app, &args).await,
        AutoscaleCommand::History { service } => history(app, &service).await,
        AutoscaleCommand::Explain { service, last_change } => {
            let answer = app.api.explain_autoscale(&service, last_change).await?;
            let value = json::of_message("ExplainAutoscaleResponse", &answer);
            app.print_document(&value, || answer.sentences.join("\n") + "\n")
        }
    }
}

async fn status(app: &App, args: &StatusArgs) -> Result<()> {
    let fetch = || async {
        let services = app.api.autoscale_status(&args.service).await?;
        Ok(services.into_iter().map(AutoscaledService).collect::<Vec<_>>())
    };
    if args.repeat.watch || args.service.is_empty() || !app.is_table() {
        return live::list(app, args.repeat.watch, RefreshTrigger::Every(args.repeat.interval), fetch).await;
    }
    let services = fetch().await?;
    app.print_list(&services)?;
    let Some(AutoscaledService(service)) = services.first() else { return Ok(()) };
    let bars: Vec<Bar> = service
        .recent
        .iter()
        .map(|point| Bar { value: point.need, line: Some(f64::from(point.replicas)) })
        .collect();
    Ok(app.terminal.print(&chart::bar_chart(&bars, 1.0, &caption(&bars, MINUTE)))?)
}

/// `bar` is the duration that one bar covers.
fn caption(bars: &[Bar], bar: Duration) -> String {
    let shown = u32::try_from(bars.len().min(chart::WIDTH)).unwrap_or(u32::MAX);
    format!("instances over the last {}", text::exact_duration(bar.saturating_mul(shown)))
}

async fn history(app: &App, service: &str) -> Result<()> {
    let answer = app.api.autoscale_decisions(service).await?;
    if !app.is_table() {
        return app.print_message("ListDecisionsResponse", &answer);
    }
    app.print_list(&answer.decisions.into_iter().map(DecisionRow).collect::<Vec<_>>())?;
    // There are twelve samples per hour, and one column of the chart covers four of them.
    let day = answer.demand.len().saturating_sub(288);
    let bars: Vec<Bar> = answer.demand[day..]
        .chunks(4)
        .map(|part| {
            let most = part.iter().map(|sample| sample.instances).fold(0.0, f64::max);
            Bar { value: Some(most), line: None }
        })
        .collect();
    Ok(app.terminal.print(&chart::bar_chart(&bars, 1.0, &caption(&bars, 20 * MINUTE)))?)
}

struct AutoscaledService(AutoscaleStatus);

impl TableRow for AutoscaledService {
    columns!(|autoscaled, now| {
        let service = &autoscaled.0;
        let mode = AutoscaleMode::try_from(service.mode).unwrap_or_default();
        let seconds = service.start_up.map(|took| format!("{}s", took.seconds));
        let decision = service.decision.clone().unwrap_or_default();
        [
            column("SERVICE", service.service_name.clone()),
            column("REPLICAS", service.replicas.to_string()),
            column("READY", service.ready.to_string()),
            column("MIN", service.min.to_string()),
            column("MAX", service.max.to_string()),
            column("MODE", text::enum_word(mode.as_str_name(), "AUTOSCALE_MODE_")),
            wide("START-UP", seconds.unwrap_or_else(|| "-".to_owned())),
            column("DECIDED", text::age(decision.at.as_ref(), now)),
            column("REASON", autoscaled.why(&decision)),
        ]
    });

    name_and_json!(|row| row.0.service_name.clone(), "AutoscaleStatus", &row.0);
}

impl AutoscaledService {
    fn why(&self, decision: &AutoscaleDecision) -> String {
        if self.0.stopped {
            return "manually scaled to 0; run skein service scale to start the service again".to_owned();
        }
        let mut why = decision.explanation.clone();
        if let Some(floor) = &self.0.manual_floor {
            why = format!("{why} (a user has set a minimum of {})", floor.replicas);
        }
        why
    }
}

struct DecisionRow(AutoscaleDecision);

impl TableRow for DecisionRow {
    columns!(|row, _| {
        let decision = &row.0;
        [
            column(
                "TIME",
                text::instant(decision.at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
            ),
            column("FROM", decision.from.to_string()),
            column("TO", decision.replicas.to_string()),
            wide("READY", decision.ready.to_string()),
            column("REASON", decision.reason.clone()),
            column("DETAILS", decision.explanation.clone()),
        ]
    });

    name_and_json!(
        |row| text::instant(row.0.at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
        "AutoscaleDecision",
        &row.0
    );
}
