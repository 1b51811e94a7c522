//! `skein service rollback|promote|pause|resume|history`: controls rollouts.

use clap_complete::ArgValueCompleter;
use serde_json::Value;
use skein_output::{TableRow, columns, json, name_and_json, service::name, text};
use skein_proto::v1::{RolloutControl, Service, ServiceGeneration, ServiceSpec};

use crate::{
    app::App,
    completion, difference,
    failure::Result,
    progress::{self, WaitArgs, WaitGoal},
};

/// Roll back a service to an earlier generation
///
/// The replica count does not change. Instances that are still running the earlier generation are not restarted.
/// Routes and ports keep the stricter access rules of both generations.
#[derive(Debug, clap::Args)]
#[command(
    visible_alias = "undo",
    after_help = "\
Examples:
  skein service rollback shop_web                roll back to the last generation that worked
  skein service history shop_web                 list the generations
  skein service rollback shop_web --to 3"
)]
pub struct RollbackArgs {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub service: String,
    /// Generation to roll back to [default: the last one that was rolled out completely]
    #[arg(long, value_name = "GENERATION")]
    pub to: Option<u64>,
    /// Let the service start without data that it has or might have
    #[arg(long)]
    pub accept_storage_change: bool,

    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Promote a canary deployment and continue the rollout
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein service promote shop_web")]
pub struct PromoteArgs {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub service: String,
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Pause a rollout; no more instances are replaced until it is resumed
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein service pause shop_web")]
pub struct PauseArgs {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub service: String,
}

/// Resume a paused rollout and reset its failure count
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein service resume shop_web")]
pub struct ResumeArgs {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub service: String,
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// List the generations of a service and what changed in each
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  skein service history shop_web\n  skein service history shop_web -o yaml"
)]
pub struct HistoryArgs {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub service: String,
}

/// # Errors
/// When there is no generation to roll back to, or the rollback does not complete in time.
pub async fn rollback(app: &App, args: &RollbackArgs) -> Result<()> {
    let service = app
        .api
        .control_rollout(
            &args.service,
            RolloutControl::Undo,
            args.to.unwrap_or_default(),
            args.accept_storage_change,
        )
        .await?;
    let restored = service.current_generations.iter().copied().filter(|old| *old < service.generation).max();
    let target =
        args.to.or(restored).map(|generation| format!(" to generation {generation}")).unwrap_or_default();
    app.print_done(&service, &format!("{} rolling back{target}", name(&service)))?;
    follow(app, &service, &args.wait).await
}

/// # Errors
/// When no rollout is waiting for promotion.
pub async fn promote(app: &App, args: &PromoteArgs) -> Result<()> {
    let service = app.api.control_rollout(&args.service, RolloutControl::Promote, 0, false).await?;
    app.print_done(&service, &format!("{} promoted", name(&service)))?;
    follow(app, &service, &args.wait).await
}

/// # Errors
/// When no rollout is in progress.
pub async fn pause(app: &App, args: &PauseArgs) -> Result<()> {
    let service = app.api.control_rollout(&args.service, RolloutControl::Pause, 0, false).await?;
    app.print_done(&service, &format!("{} paused", name(&service)))
}

/// # Errors
/// When no rollout is paused.
pub async fn resume(app: &App, args: &ResumeArgs) -> Result<()> {
    let service = app.api.control_rollout(&args.service, RolloutControl::Resume, 0, false).await?;
    app.print_done(&service, &format!("{} resumed", name(&service)))?;
    follow(app, &service, &args.wait).await
}

async fn follow(app: &App, service: &Service, wait: &WaitArgs) -> Result<()> {
    progress::wait(app, vec![WaitGoal::running(service)], wait).await
}

/// # Errors
/// When the service does not exist.
pub async fn history(app: &App, args: &HistoryArgs) -> Result<()> {
    let generations = app.api.generations(&args.service).await?;
    let specs: Vec<Value> = generations.iter().map(|kept| spec(kept.spec.as_ref())).collect();
    let entry = |(position, kept): (usize, ServiceGeneration)| GenerationRow {
        is_present: position == 0,
        changes: match (specs.get(position + 1), specs.get(position)) {
            (Some(before), Some(now)) => {
                difference::between(before, now).iter().map(difference::Difference::line).collect()
            }
            _ => Vec::new(),
        },
        kept,
    };
    let entries: Vec<GenerationRow> = generations.into_iter().enumerate().map(entry).collect();
    app.print_list(&entries)
}

fn spec(spec: Option<&ServiceSpec>) -> Value {
    spec.map(|spec| json::with_field_names("ServiceSpec", spec)).unwrap_or_default()
}

/// A retained generation and its changes.
struct GenerationRow {
    kept: ServiceGeneration,
    is_present: bool,
    /// Compared with the previous generation.
    changes: Vec<String>,
}

impl TableRow for GenerationRow {
    columns!(|row, now| {
        let container = row.kept.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let mark = if row.is_present { "*" } else { "" };
        let outcome = match (row.kept.incomplete, row.kept.created_at) {
            (true, _) => "incomplete",
            (false, Some(_)) => "complete",
            (false, None) => "",
        };
        [
            column("GENERATION", format!("{}{mark}", row.kept.generation)),
            column("INSTANCES", row.kept.instances.to_string()),
            column("IMAGE", container.map(|container| container.image.clone()).unwrap_or_default()),
            column("AGE", text::age(row.kept.created_at.as_ref(), now)),
            column("BY", row.kept.actor.clone()),
            column("OUTCOME", outcome.to_owned()),
            wide("PRESENT", row.is_present.to_string()),
            column("CHANGED", row.changes.join(", ")),
        ]
    });

    name_and_json!(|row| row.kept.generation.to_string(), "ServiceGeneration", &row.kept);
}
