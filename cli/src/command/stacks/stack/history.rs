//! `skein stack history|diff|export|rollback`: works with the deployments of a stack.

use std::collections::BTreeMap;

use clap_complete::ArgValueCompleter;
use serde_json::{Value, json};
use skein_common::REDACTED;
use skein_output::{self as output, OutputFormat, text::printable};
use skein_proto::v1::{Deployment, RollBackStackRequest, ServiceSpec};

use crate::{
    app::App,
    completion,
    difference::{self, Difference},
    failure::{Failure, Result},
    progress::{WaitArgs, deployment},
};

/// List the deployments of a stack, latest first
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein stack history shop
  skein stack history shop -o yaml     include the logs of failed instances")]
pub struct HistoryArgs {
    /// Stack name
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    pub name: String,
}

/// Compare two deployments of a stack, or one with the current services
///
/// Without numbers, this shows the drift: what commands such as skein service update have changed since the latest
/// deployment. Restarts and autoscaling do not count. To compare files with the cluster, use skein plan.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein stack diff shop          show changes since the latest deployment
  skein stack diff shop 3        show changes since deployment 3
  skein stack diff shop 3 4      show what deployment 4 changed")]
pub struct DiffArgs {
    /// Stack name
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    pub name: String,
    /// Number of the earlier deployment [default: the latest]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub from: Option<u64>,
    /// Number of the later deployment [default: the current services]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub to: Option<u64>,
}

/// Print the Compose file of a deployment
///
/// Variables and images are resolved. Configs and secrets are external, so the file does not contain their content.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein stack export shop > deployed.yaml
  skein stack export shop 3")]
pub struct ExportArgs {
    /// Stack name
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    pub name: String,
    /// Number of the deployment [default: the latest]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub deployment: Option<u64>,
}

/// Roll back all services of a stack to an earlier deployment
///
/// Pruned services are restored, and services that were added are removed. Volumes keep their data. Jobs and pre_start
/// steps do not run again, so a migration is not undone. Routes and ports keep the stricter access rules of both
/// deployments.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein stack rollback shop
  skein stack rollback shop --dry-run     show what would change, and what cannot be undone
  skein stack rollback shop --to 3")]
pub struct RollbackArgs {
    /// Stack name
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    pub name: String,
    /// Show what would change without applying it
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub options: RollbackOptions,
}

#[derive(Debug, clap::Args)]
pub struct RollbackOptions {
    /// Deployment to return to [default: the last one that succeeded, before the current one]
    #[arg(long, value_name = "DEPLOYMENT", value_parser = clap::value_parser!(u64).range(1..))]
    pub to: Option<u64>,
    /// Let services start without data that they have now, or that an unreachable node might have
    #[arg(long)]
    pub accept_storage_change: bool,
    /// Description for the stack's history
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub message: String,
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Tells a stack without a history from one that does not exist.
async fn explain_missing(app: &App, stack: &str, failure: Failure) -> Failure {
    if !matches!(app.api.deployments(stack).await, Ok(history) if history.deployments.is_empty()) {
        return match failure {
            Failure::Refused(refusal) if refusal.code == tonic::Code::NotFound => {
                failed!("{}\nnext: skein stack history {stack}", refusal.message)
            }
            Failure::Refused(refusal) if !refusal.fields.is_empty() => {
                let causes: Vec<_> = refusal.fields.into_iter().map(|(_, cause)| cause).collect();
                let causes = causes.join("; ");
                failed!("cannot roll back stack {stack}: {causes}\nnext: create what is missing, and retry")
            }
            other => other,
        };
    }
    super::services(app, stack).await.err().unwrap_or_else(|| Failure::Failed(no_history(stack)))
}

fn no_history(stack: &str) -> String {
    format!("stack {stack} has no history yet: it starts with its next deployment")
}

async fn definition(app: &App, stack: &str, number: Option<u64>) -> Result<(Deployment, Vec<ServiceSpec>)> {
    match app.api.deployed_definition(stack, number.unwrap_or_default()).await {
        Err(failure) if failure.is_not_found() => Err(explain_missing(app, stack, failure).await),
        result => result,
    }
}

fn note_drift(app: &App, latest: &Deployment, added: &[ServiceSpec]) {
    let drifted =
        latest.services.iter().filter(|service| service.has_drifted).map(|service| service.name.as_str());
    let names: Vec<_> = drifted.chain(added.iter().map(|spec| spec.name.as_str())).collect();
    if !names.is_empty() {
        let (stack, number) = (&latest.stack, latest.number);
        app.terminal.note(&format!(
            "changed since deployment {number}: {}; see skein stack diff {stack}",
            names.join(", ")
        ));
    }
}

/// # Errors
/// When the stack does not exist.
pub async fn history(app: &App, args: &HistoryArgs) -> Result<()> {
    let deployments = app.api.deployments(&args.name).await?.deployments;
    if deployments.is_empty() {
        super::services(app, &args.name).await?;
        app.terminal.note(&no_history(&args.name));
        return app.print_list(&deployments);
    }
    app.print_list(&deployments)?;
    let (latest, added) = definition(app, &args.name, None).await?;
    note_drift(app, &latest, &added);
    Ok(())
}

/// # Errors
/// When a deployment is not in the history.
pub async fn diff(app: &App, args: &DiffArgs) -> Result<()> {
    let (from, added) = definition(app, &args.name, args.from).await?;
    let recorded =
        |deployment: &Deployment| by_name(deployment.services.iter().filter_map(|one| one.spec.as_ref()));
    let before = recorded(&from);
    let after = if args.to.is_some() {
        recorded(&definition(app, &args.name, args.to).await?.0)
    } else {
        let current = from
            .services
            .iter()
            .filter_map(|one| if one.has_drifted { one.current_spec.as_ref() } else { one.spec.as_ref() });
        by_name(current.chain(&added))
    };
    let mut names: Vec<_> =
        before.keys().chain(after.keys().filter(|name| !before.contains_key(*name))).collect();
    names.retain(|name| before.get(*name) != after.get(*name));
    let compare = |name: &String| match (before.get(name), after.get(name)) {
        (Some(old), Some(new)) => ('~', "change", difference::between(old, new)),
        (Some(_), None) => ('-', "remove", Vec::new()),
        (None, _) => ('+', "create", Vec::new()),
    };
    let value = |name: &&String| {
        let (_, action, changes) = compare(name);
        json!({ "service": name, "action": action, "changes": changes.iter().map(Difference::json).collect::<Vec<_>>() })
    };
    let lines = |name: &&String| {
        let (mark, _, changes) = compare(name);
        let changes: String =
            changes.iter().map(|change| format!("    {}\n", printable(&change.line()))).collect();
        format!("{mark} {name}\n{changes}")
    };
    if names.is_empty() {
        app.terminal.note("no differences");
    }
    Ok(app.terminal.print(&match app.format {
        OutputFormat::Json => output::pretty(&names.iter().map(value).collect()),
        OutputFormat::Yaml => output::yaml::render(&names.iter().map(value).collect()),
        OutputFormat::Name => names.iter().map(|name| format!("{name}\n")).collect(),
        OutputFormat::Table | OutputFormat::Wide => names.iter().map(lines).collect(),
    })?)
}

fn by_name<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeMap<String, Value> {
    specs.map(|spec| (spec.name.clone(), output::json::with_field_names("ServiceSpec", spec))).collect()
}

/// # Errors
/// When the deployment is not in the history, or came without a file.
pub async fn export(app: &App, args: &ExportArgs) -> Result<()> {
    let (deployment, added) = definition(app, &args.name, args.deployment).await?;
    if deployment.compose_file.is_empty() {
        let (stack, number) = (&args.name, deployment.number);
        return Err(failed!(
            "deployment {number} of stack {stack} has no Compose file, because it consists only of specs\n\
             next: skein stack services {stack} -o yaml"
        ));
    }
    if deployment.compose_file == REDACTED {
        return Err(failed!(
            "only users who may change stack {0} can read its Compose file\nnext: skein stack services {0} -o yaml",
            args.name
        ));
    }
    if args.deployment.is_none() {
        note_drift(app, &deployment, &added);
    }
    Ok(app.terminal.print(&match serde_json::from_str(&deployment.compose_file) {
        Ok(document) if app.format == OutputFormat::Json => output::pretty(&document),
        Ok(document) => output::yaml::render(&document),
        // Another client has stored YAML.
        Err(_) => deployment.compose_file,
    })?)
}

/// # Errors
/// When there is no deployment to return to, or the rollback does not succeed in time.
pub async fn rollback(app: &App, stack: String, options: RollbackOptions, dry_run: bool) -> Result<()> {
    let RollbackOptions { to, message, wait, accept_storage_change } = options;
    let (to, request_id) = (to.unwrap_or_default(), String::new());
    let request = RollBackStackRequest {
        stack: stack.clone(),
        to,
        message,
        request_id,
        validate_only: dry_run,
        accept_storage_change,
    };
    let started = match app.api.roll_back_stack(request).await {
        Err(failure @ Failure::Refused(_)) => return Err(explain_missing(app, &stack, failure).await),
        result => result?,
    };
    let verb = if dry_run { "would roll back" } else { "rolling back" };
    let changes = started.services.iter().filter_map(|service| deployment::service_change(service, dry_run));
    let lines: Vec<_> = [format!("stack {stack} {verb} to deployment {}", started.restores)]
        .into_iter()
        .chain(changes)
        .collect();
    app.print_done(&started, &lines.join("\n"))?;
    deployment::print_file_changes(app, &started, dry_run)?;
    deployment::print_warnings(app, &started);
    if dry_run { Ok(()) } else { deployment::wait(app, &started, &wait).await }
}
