//! `skein apply`: creates and updates the services of a Compose file.
//!
//! Invariant: nothing is changed until the whole file has been read without an error and the cluster has validated
//! every service. The output reports any change made with other commands that the file reverts.

pub mod files;
mod https;
mod order;

use std::{collections::HashMap, path::PathBuf, time::Duration};

use clap_complete::ArgValueCompleter;
use skein_proto::v1::{ApplyResult, Service, ServiceSpec, service_spec::Mode};

use files::MissingFiles;
use skein_compose::{Diagnostic, STACK_LABEL, Severity, Stack, StackService};
use skein_output::{
    service::{is_run, name},
    text::printable,
};

use super::service::update::keep_restarts;
use crate::{
    app::App,
    completion, compose_files,
    failure::Failure,
    images::{self, ResolveArgs},
    progress::{self, WaitArgs, WaitGoal},
};

const MOUNTS: &str = "spec.container.mounts";
const DEPENDENCIES: &str = "spec.depends_on";

/// Create or update services from a Compose file
///
/// skein reads the file the same way as `docker stack deploy`. Services are named STACK_SERVICE. The stack name is
/// taken from --name, then from `name:` in the file, then from the name of the file's directory. Unchanged services
/// keep running.
///
/// The file overrides changes made with skein service scale, skein service update or skein job suspend; the output
/// lists the replica counts and schedules that are affected.
///
/// Variables are read from the shell environment, then from a `.env` file in the same directory as the first Compose
/// file. (`docker stack deploy` does not read `.env`.)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein apply -f compose.yaml                    deploy and wait until all services are running
  skein apply -f compose.yaml --dry-run          show which services would change
  skein apply -f compose.yaml --prune            also remove services that are no longer in the file
  skein apply -f compose.yaml --plan-etag ETAG   apply only if nothing has changed since skein plan
  cat compose.yaml | skein apply -f - --name shop")]
pub struct ApplyStackArgs {
    /// Compose file, or - for standard input; later files override earlier ones
    #[arg(long, short, value_name = "FILE", required = true)]
    pub file: Vec<PathBuf>,
    /// Stack name
    #[arg(long, value_name = "STACK", add = ArgValueCompleter::new(completion::stacks))]
    pub name: Option<String>,
    #[command(flatten)]
    pub options: DeploymentOptions,
}

#[derive(Debug, clap::Args)]
pub struct DeploymentOptions {
    /// Build the images of services that have a build section, and send them to the cluster
    #[arg(long)]
    pub build: bool,
    #[command(flatten)]
    pub resolve: ResolveArgs,
    #[command(flatten)]
    pub profiles: compose_files::ProfileArgs,
    /// Remove services of the stack that are no longer in the file
    #[arg(long)]
    pub prune: bool,
    /// Show what would change without applying it
    #[arg(long)]
    pub dry_run: bool,
    /// Accept the certificate authority's terms of service, which tls: auto requires once
    #[arg(long)]
    pub acme_agree: bool,
    /// Fail if the services have changed since skein plan printed this etag
    #[arg(long, value_name = "ETAG", default_value = "", hide_default_value = true)]
    pub plan_etag: String,
    /// How long the instances of a new service must stay ready [default: its update_config.monitor]
    #[arg(long, env = "SKEIN_WAIT_MONITOR", hide_env_values = true, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub wait_monitor: Option<Duration>,
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// # Errors
/// When the file is invalid, the cluster rejects it, or the services do not become ready in time.
pub async fn run(app: &App, args: ApplyStackArgs) -> Result<(), Failure> {
    Box::pin(deploy(app, &args.file, args.name.as_deref(), &args.options)).await
}

/// # Errors
/// As [`run`].
pub async fn deploy(
    app: &App,
    files: &[PathBuf],
    stack: Option<&str>,
    options: &DeploymentOptions,
) -> Result<(), Failure> {
    let mut stack = compose_files::read(app, files, stack, &options.profiles)?;
    compose_files::settle_roles(app, &mut stack).await?;
    require_route_rules(app, &stack).await?;
    https::check_files(&stack)?;
    let known = keep_restarts(app, &mut stack).await?;
    let missing = files::missing(app, &stack).await?;
    Box::pin(prepare_images(app, &mut stack, &known, options)).await?;
    // Every service is validated first, so that an invalid one does not leave half a stack deployed.
    let (mut refused, mut warned) = (Vec::new(), Vec::new());
    for service in &stack.services {
        match app
            .api
            .apply(ServiceSpec::from(&files::without_missing_files(&service.spec, &missing)), true)
            .await
        {
            Ok(answer) => {
                warn(app, &stack, service, &answer.warnings);
                warned.extend_from_slice(&answer.warnings);
                if options.dry_run {
                    let verb = verb(answer.result());
                    app.terminal.print_line(&format!("{} would be {verb}", service.spec.name))?;
                    report_reverted_changes(app, &known, answer.service.as_ref());
                }
            }
            // The files contain no dependency cycle. The cluster reports one only because it still has the previous
            // versions of the other services.
            Err(failure) if is_dependency_error(&failure) => {}
            Err(failure) if https::concerns_replaced_files(&failure, &stack, service) => {}
            Err(failure) => refused.extend(violations(failure, &stack, service)?),
        }
    }
    if !refused.is_empty() {
        return Err(Failure::File(refused));
    }
    if options.dry_run {
        files::print_dry_run(app, &stack, &missing)?;
        return dry_prune(app, &stack, options).await;
    }
    let mut etags = planned(app, &stack, &missing, options).await?;
    https::agree_to_terms(app, &stack, options.acme_agree).await?;
    // A cluster without a cluster key rejects secrets, so they are sent before any other change.
    let changed = files::set_secrets(app, &stack).await?;
    files::renew_etags(app, &changed.rolled_out, &mut etags).await?;
    files::create_configs(app, &missing.configs).await?;
    let (mut goals, mut backed_up) = (Vec::new(), Vec::new());
    let specs: Vec<_> = stack.services.iter().map(|service| &service.spec).collect();
    for position in order::application_order(&specs, |new| known.iter().any(|service| name(service) == new)) {
        let service = &stack.services[position];
        let etag = etags.get(&service.spec.name).map_or("", String::as_str);
        let mut answer = app.api.apply_at(ServiceSpec::from(&service.spec), etag).await?;
        // Warnings about shared volumes depend on the services that were just created.
        answer.warnings.retain(|warning| warning.starts_with(MOUNTS) && !warned.contains(warning));
        warn(app, &stack, service, &answer.warnings);
        let applied = answer.service.clone().unwrap_or_default();
        report_reverted_changes(app, &known, Some(&applied));
        app.print_done(&applied, &format!("{} {}", service.spec.name, verb(answer.result())))?;
        goals.push(WaitGoal::running(&applied));
        if service.spec.backup.is_some() && answer.result() == ApplyResult::Created {
            backed_up.push(service.spec.name.as_str());
        }
    }
    super::volume::warn_of_unrestored(app, &backed_up).await;
    if options.prune {
        for service in surplus(app, &stack).await? {
            let deleted = app.api.delete_service(&service.id).await?;
            app.print_done(&deleted, &format!("{} being removed", name(&service)))?;
            goals.push(WaitGoal::Removed { id: service.id.clone(), name: name(&service).to_owned() });
        }
    }
    files::roll_out_secrets(app, &changed.deferred).await?;
    progress::wait_and_monitor(app, goals, &options.wait, options.wait_monitor).await?;
    https::report(app, &stack, &options.wait).await?;
    files::prune(app, &stack.name, &stack.configs, &stack.secrets).await
}

/// Masters of version 0.2 would drop the rules and serve the routes to everyone.
async fn require_route_rules(app: &App, stack: &Stack) -> Result<(), Failure> {
    const LEVEL: u32 = 3;
    let mut specs = stack.services.iter().map(|service| &service.spec);
    match specs.find(|spec| spec.routes.iter().any(|route| !route.rules.is_empty())) {
        Some(spec) if app.api.status().await?.level < LEVEL => Err(Failure::Failed(format!(
            "the route rules of {} require version 0.3 on all masters\nnext: skein cluster status",
            spec.name
        ))),
        _ => Ok(()),
    }
}

async fn prepare_images(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    options: &DeploymentOptions,
) -> Result<(), Failure> {
    images::build(app, stack, options.build, options.dry_run).await?;
    images::pin_stack(app, stack, known, options.resolve).await?;
    let unbuilt = stack.unbuilt_services();
    if options.build || unbuilt.is_empty() { Ok(()) } else { Err(Failure::File(unbuilt)) }
}

/// Reports changes to values that users often set by hand: the number of instances, and whether a schedule is
/// suspended.
fn report_reverted_changes(app: &App, known: &[Service], applied: Option<&Service>) {
    let Some(applied) = applied else { return };
    let before = known.iter().find(|service| name(service) == name(applied));
    for change in before.map(|before| reverted_changes(before, applied)).unwrap_or_default() {
        app.terminal.note(&format!("{}: {change}", name(applied)));
    }
}

fn reverted_changes(before: &Service, applied: &Service) -> Vec<String> {
    let replicas = |service: &Service| match service.spec.as_ref()?.mode.as_ref()? {
        Mode::Replicated(mode) => mode.replicas,
        _ => None,
    };
    let suspended = |service: &Service| Some(service.spec.as_ref()?.schedule.as_ref()?.suspend);
    let mut found = Vec::new();
    if let (Some(before), Some(now)) = (replicas(before), replicas(applied))
        && before != now
    {
        found.push(format!("the file changes the number of instances from {before} to {now}"));
    }
    match (suspended(before), suspended(applied)) {
        (Some(true), Some(false)) => {
            found.push("the file resumes the schedule, which was suspended".to_owned());
        }
        (Some(false), Some(true)) => found.push("the file suspends the schedule".to_owned()),
        _ => {}
    }
    found
}

/// Returns the etags of the planned services, or none without --plan-etag.
async fn planned(
    app: &App,
    stack: &Stack,
    missing: &MissingFiles,
    options: &DeploymentOptions,
) -> Result<HashMap<String, String>, Failure> {
    if options.plan_etag.is_empty() {
        return Ok(HashMap::new());
    }
    let specs = stack.services.iter().map(|service| files::without_missing_files(&service.spec, missing));
    let specs = specs.map(|spec| ServiceSpec::from(&spec)).collect();
    let surplus = if options.prune { surplus(app, stack).await? } else { Vec::new() };
    let remove = surplus.into_iter().map(|service| service.id).collect();
    Ok(app.api.plan(specs, remove, &options.plan_etag).await?.etags)
}

/// Shows the cluster's warnings about a valid spec that cannot currently run, with their locations in the file.
/// Warnings about missing dependencies are omitted, because the same files may create them.
pub fn warn(app: &App, stack: &Stack, service: &StackService, warnings: &[String]) {
    for warning in warnings.iter().filter(|warning| !warning.starts_with(DEPENDENCIES)) {
        let (field, message) = warning.split_once(": ").unwrap_or(("spec", warning));
        let found = stack.diagnostic_for_field(service, field, message.to_owned());
        let found = Diagnostic { severity: Severity::Warning, ..found };
        app.terminal.print_stderr(&printable(&found.to_string()));
    }
}

const fn verb(result: ApplyResult) -> &'static str {
    match result {
        ApplyResult::Created => "created",
        ApplyResult::Updated => "updated",
        ApplyResult::Unchanged => "unchanged",
        ApplyResult::Unspecified => "applied",
    }
}

fn is_dependency_error(failure: &Failure) -> bool {
    let Failure::Refused(refusal) = failure else { return false };
    !refusal.fields.is_empty() && refusal.fields.iter().all(|(field, _)| field.starts_with(DEPENDENCIES))
}

/// Converts the cluster's field violations into diagnostics with file locations.
///
/// # Errors
/// Any other failure is returned unchanged.
pub fn violations(
    failure: Failure,
    stack: &Stack,
    service: &StackService,
) -> Result<Vec<Diagnostic>, Failure> {
    match failure {
        Failure::Refused(refusal) if !refusal.fields.is_empty() => {
            let fields = refusal.fields.into_iter();
            Ok(fields.map(|(field, message)| stack.diagnostic_for_field(service, &field, message)).collect())
        }
        other => Err(other),
    }
}

/// Returns the services of the stack that the file does not contain.
///
/// # Errors
/// When they cannot be listed.
pub async fn surplus(app: &App, stack: &Stack) -> Result<Vec<Service>, Failure> {
    let mut services = app.api.services(&[(STACK_LABEL, &stack.name)]).await?;
    services.retain(|service| {
        !service.deleting
            && !is_run(service)
            && !stack.inactive.iter().any(|key| format!("{}_{key}", stack.name) == name(service))
            && !stack.services.iter().any(|known| known.spec.name == name(service))
    });
    Ok(services)
}

async fn dry_prune(app: &App, stack: &Stack, options: &DeploymentOptions) -> Result<(), Failure> {
    if options.prune {
        for service in surplus(app, stack).await? {
            app.terminal.print_line(&format!("{} would be removed", name(&service)))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{ReplicatedMode, Schedule};

    use super::*;

    #[test]
    fn reverted_manual_changes_are_reported() {
        let service = |replicas, suspend| {
            let mode = Some(Mode::Replicated(ReplicatedMode { replicas: Some(replicas) }));
            let schedule = Some(Schedule { suspend, ..Default::default() });
            Service { spec: Some(ServiceSpec { mode, schedule, ..Default::default() }), ..Default::default() }
        };
        for (before, applied, changes) in [
            ((5, false), (3, false), vec!["the file changes the number of instances from 5 to 3"]),
            ((3, true), (3, false), vec!["the file resumes the schedule, which was suspended"]),
            ((3, false), (3, true), vec!["the file suspends the schedule"]),
            ((3, true), (3, true), vec![]),
        ] {
            let found = reverted_changes(&service(before.0, before.1), &service(applied.0, applied.1));
            assert_eq!(found, changes);
        }
        assert!(reverted_changes(&Service::default(), &service(3, false)).is_empty());
    }
}
