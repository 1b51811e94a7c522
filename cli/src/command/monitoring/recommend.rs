//! `skein recommend`: compares the declared sizes of services with their usage.

use std::time::Duration;

use clap_complete::ArgValueCompleter;
use skein_common::Timestamp;
use skein_output::{Column, TableRow, column, name_and_json, text, wide};
use skein_proto::v1::{Resources, SizeRecommendation};

use crate::{app::App, completion, failure::Result};

/// Show the declared, used and recommended CPU and memory of each service
///
/// Sizes are per replica, as CORES / MEMORY. USED is the busiest replica's 95th percentile of CPU usage, and its memory
/// peak of the last seven days. APPLIED is the reservation that x-skein.sizing sets.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein recommend\n  skein recommend shop --compose")]
pub struct RecommendArgs {
    /// Show only the services of this stack
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    stack: Option<String>,
    /// Print a Compose override file with the recommended reservations
    #[arg(long, requires = "stack")]
    compose: bool,
}

struct SizeRow(SizeRecommendation);

pub async fn run(app: &App, args: RecommendArgs) -> Result<()> {
    let stack = args.stack.unwrap_or_default();
    let found = app.api.recommendations(&stack).await?;
    if found.services.is_empty() && !stack.is_empty() {
        return Err(usage!("stack {stack} does not exist, or has only jobs; see skein stack ls"));
    }
    let rows: Vec<_> = found.services.into_iter().map(SizeRow).collect();
    if args.compose {
        app.terminal.print(found.compose_overrides.get(&stack).map_or("services: {}\n", String::as_str))?;
        app.terminal.note(
            "deploying these reservations replaces the instances; x-skein.sizing applies them in place",
        );
    } else {
        app.print_list(&rows)?;
    }
    for SizeRow(service) in &rows {
        let unmeasured = service.used.is_none().then_some("no running instance has been measured yet");
        for note in service.notes.iter().map(String::as_str).chain(unmeasured) {
            app.terminal.note(&format!("{}: {note}", service.service_name));
        }
    }
    if rows.iter().filter_map(SizeRow::history).any(|history| history < Duration::from_hours(24)) {
        app.terminal.note("sizes with less than a day of history may miss the daily peak");
    }
    Ok(())
}

impl SizeRow {
    fn history(&self) -> Option<Duration> {
        self.0.measured_for?.try_into().ok()
    }
}

impl TableRow for SizeRow {
    const COLUMNS: &'static [Column] = &[
        column("SERVICE"),
        column("DECLARED"),
        column("USED"),
        column("RECOMMENDED"),
        column("APPLIED"),
        wide("LIMIT"),
        column("HISTORY"),
        column("OOM KILLS"),
    ];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let row = &self.0;
        let history = self
            .history()
            .filter(|history| !history.is_zero())
            .map_or_else(|| "<5m".to_owned(), text::duration);
        let sizes = [row.declared, row.used, row.recommended, row.applied, row.limit].map(size);
        [self.name()].into_iter().chain(sizes).chain([history, row.oom_kills.to_string()]).collect()
    }

    name_and_json!(|row| row.0.service_name.clone(), "SizeRecommendation", &row.0);
}

fn size(size: Option<Resources>) -> String {
    size.filter(|size| *size != Resources::default()).map_or_else(
        || "-".to_owned(),
        |size| format!("{} / {}", text::cores(size.cpu_millis), text::bytes(size.memory_bytes)),
    )
}
