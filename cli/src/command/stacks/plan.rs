//! `skein plan`: shows what applying Compose files would change.
//!
//! Invariant: the command only reads and validates. Exit codes: 0 no changes, 1 changes, 2 failed.

mod changes;

use std::path::PathBuf;

use clap_complete::ArgValueCompleter;
use serde_json::{Value, json};
use skein_compose::Stack;
use skein_output::{
    self as output, OutputFormat,
    service::{is_run, name},
};
use skein_proto::v1::{DeployStackRequest, PlannedChange, PlannedInstance, Service};

use self::changes::{PlanAction, ServicePlan, StackPlan, attach, note_omitted};
use super::apply::{self, PreparationOptions, transaction};
use crate::{
    app::App,
    completion, compose_files,
    difference::Difference,
    failure::{Failure, Result},
    images::{self, ResolveArgs},
    transfer,
};

/// Preview the changes that applying Compose files would make
///
/// The cluster validates each service and compares it field by field with the current one. The scheduler then reports
/// where new instances would run, which instances would be preempted, and which would remain pending and why. Nothing
/// is changed.
///
/// Variables are read from the shell environment, then from a `.env` file in the same directory as the first Compose
/// file. (`docker stack deploy` does not read `.env`.)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein plan -f compose.yaml
  skein plan -f compose.yaml -f production.yaml --name shop --prune
  skein plan -f compose.yaml -o json

Exit codes: 0 no changes, 1 changes pending, 2 error")]
pub struct PlanArgs {
    /// Compose file, or - for standard input; later files override earlier ones
    #[arg(long, short, visible_short_alias = 'c', value_name = "FILE", required = true)]
    pub file: Vec<PathBuf>,
    /// Stack name
    #[arg(long, value_name = "STACK", add = ArgValueCompleter::new(completion::stacks))]
    pub name: Option<String>,
    #[command(flatten)]
    pub profiles: compose_files::ProfileArgs,
    /// Include the removal of services of the stack that are no longer in the files
    #[arg(long)]
    pub prune: bool,
    /// Also list unchanged services
    #[arg(long, short)]
    pub all: bool,
    #[command(flatten)]
    pub resolve: ResolveArgs,
}

/// # Errors
/// `Changes` when something would change, `NoPlan` when the plan could not be computed.
pub async fn run(app: &App, args: PlanArgs) -> Result<()> {
    let plan = Box::pin(plan(app, &args)).await.map_err(|failure| Failure::NoPlan(Box::new(failure)))?;
    show(app, &args, &plan)?;
    if plan.steps.iter().all(|step| step.action == PlanAction::Keep) { Ok(()) } else { Err(Failure::Changes) }
}

async fn plan(app: &App, args: &PlanArgs) -> Result<StackPlan> {
    let reading =
        compose_files::read_in_deployed_dialect(app, &args.file, args.name.as_deref(), &args.profiles);
    let mut stack = Box::pin(reading).await?;
    let home = transfer::HomeOptions { accepts_change: true, ..Default::default() };
    let options = PreparationOptions { home, dry_run: true, ..Default::default() };
    let images = async |stack: &mut Stack, known: &[Service]| {
        images::pin_stack(app, stack, known, args.resolve, false).await
    };
    let known = Box::pin(apply::prepare(app, &mut stack, options, images)).await?.known;
    let request = DeployStackRequest {
        prune: args.prune,
        predict_instances: true,
        validate_only: true,
        ..Default::default()
    };
    let response = Box::pin(transaction::submit(app, &stack, request)).await?;
    let compare = |planned: &Service| {
        let name = name(planned).to_owned();
        match known.iter().find(|known| known.id == planned.id && !known.deleting) {
            None => ServicePlan::new(name, PlanAction::Create),
            Some(_) if planned.deleting => ServicePlan::new(name, PlanAction::Remove),
            Some(known) => ServicePlan::of_update(known, planned),
        }
    };
    let mut steps: Vec<_> = response.services.iter().map(compare).collect();
    let kept = stack.kept_names();
    let is_omitted = |one: &&Service| {
        !one.deleting
            && !is_run(one)
            && !kept.iter().any(|kept| kept == name(one))
            && steps.iter().all(|step| step.name != name(one))
    };
    note_omitted(app, known.iter().filter(is_omitted));
    attach(&mut steps, response.instances);
    Ok(StackPlan { steps, etag: response.plan_etag })
}

fn show(app: &App, args: &PlanArgs, plan: &StackPlan) -> Result<()> {
    if app.format == OutputFormat::Name {
        let changed = plan.steps.iter().filter(|step| step.action != PlanAction::Keep);
        return Ok(app.terminal.print(&String::from_iter(changed.map(|step| format!("{}\n", step.name))))?);
    }
    app.print_document(&plan.steps.iter().map(|step| to_json(step, &plan.etag)).collect(), || {
        lines(plan, args)
    })
}

fn to_json(step: &ServicePlan, etag: &str) -> Value {
    let changes: Vec<Value> = step.changes.iter().map(Difference::json).collect();
    let instances = step.instances.iter().map(|one| output::json::of_message("PlannedInstance", one));
    let instances: Vec<Value> = instances.collect();
    json!({
        "service": step.name,
        "action": step.action.word(),
        "changes": changes,
        "instances": instances,
        "planEtag": etag,
    })
}

fn instance(one: &PlannedInstance) -> String {
    let (from, to) = (&one.from_node_name, &one.to_node_name);
    let place = match (from.as_str(), to.as_str()) {
        ("", "") => String::new(),
        ("", to) => format!(" on {to}"),
        (from, to) if to.is_empty() || from == to => format!(" on {from}"),
        (from, to) => format!(" from {from} to {to}"),
    };
    let (mark, what) = match one.change() {
        PlannedChange::Created => ('+', "would be created"),
        PlannedChange::Replaced => ('~', "would be replaced"),
        PlannedChange::Preempted => ('!', "would be preempted"),
        PlannedChange::Removed => ('-', "would be removed"),
        PlannedChange::Pending | PlannedChange::Unspecified => ('?', "would stay pending"),
    };
    let reason = if one.reason.is_empty() { String::new() } else { format!(": {}", one.reason) };
    format!("    {mark} {} {what}{place}{reason}", one.name)
}

fn lines(plan: &StackPlan, args: &PlanArgs) -> String {
    let steps = &plan.steps;
    let mut text = String::new();
    for step in
        steps.iter().filter(|step| args.all || step.action != PlanAction::Keep || !step.instances.is_empty())
    {
        text.push_str(&format!("{} {} would be {}\n", step.action.mark(), step.name, step.action.words()));
        for one in &step.instances {
            text.push_str(&format!("{}\n", skein_output::text::printable(&instance(one))));
        }
        for change in &step.changes {
            text.push_str(&format!("    {}\n", skein_output::text::printable(&change.line())));
        }
    }
    let count = |actions: &[PlanAction]| steps.iter().filter(|step| actions.contains(&step.action)).count();
    text.push_str(&format!(
        "{} to create, {} to update, {} to remove, {} unchanged\n",
        count(&[PlanAction::Create]),
        count(&[PlanAction::Replace, PlanAction::Change]),
        count(&[PlanAction::Remove]),
        count(&[PlanAction::Keep]),
    ));
    if steps.iter().any(|step| step.action != PlanAction::Keep) {
        text.push_str(&format!(
            "To apply this plan only if these services have not changed in the meantime, run:\n  {}\n",
            command(args, &plan.etag)
        ));
    }
    text
}

/// Returns the complete command that applies the files, provided that the services have not changed since the plan.
fn command(args: &PlanArgs, etag: &str) -> String {
    let mut words = vec!["skein".to_owned(), "apply".to_owned()];
    for file in &args.file {
        words.extend(["-f".to_owned(), file.display().to_string()]);
    }
    if let Some(name) = &args.name {
        words.extend(["--name".to_owned(), name.clone()]);
    }
    for profile in &args.profiles.profile {
        words.extend(["--profile".to_owned(), profile.clone()]);
    }
    words.extend(args.prune.then(|| "--prune".to_owned()));
    words.extend(["--plan-etag".to_owned(), etag.to_owned()]);
    shlex::try_join(words.iter().map(String::as_str)).unwrap_or_else(|_| words.join(" "))
}
