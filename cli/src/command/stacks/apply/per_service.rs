//! Deploys a stack with one call per service, for masters before 0.4 and for stacks above the limit of a deployment.
//!
//! Invariant: nothing is changed until the cluster has validated every service. A setting that some master would ignore
//! is rejected.

use std::collections::HashMap;

use skein_compose::{Diagnostic, STACK_LABEL, Severity, Stack, StackService};
use skein_output::{
    service::{is_run, name},
    text::printable,
};
use skein_proto::v1::{ApplyResult, Service, ServiceSpec};

use super::{
    files::{self, MissingFiles},
    https,
    options::DeploymentOptions,
    order,
    reverted::report_reverted_changes,
};
use crate::{
    app::App,
    failure::Failure,
    legacy::capabilities,
    progress::{self, WaitGoal},
};

const MOUNTS: &str = "spec.container.mounts";
const DEPENDENCIES: &str = "spec.depends_on";

/// `why`: the reason why the stack cannot be deployed as a whole.
pub(super) async fn deploy(
    app: &App,
    stack: &Stack,
    known: &[Service],
    options: &DeploymentOptions,
    why: &str,
) -> Result<(), Failure> {
    if options.rollback_on_failure {
        return Err(Failure::Failed(format!(
            "--rollback-on-failure is not available, because {why}\nnext: skein cluster status"
        )));
    }
    capabilities::require_level(app, stack).await?;
    let missing = files::missing(app, stack).await?;
    let warned = validate(app, stack, known, &missing, options).await?;
    if options.dry_run {
        files::print_dry_run(app, stack, &missing)?;
        return dry_prune(app, stack, options).await;
    }
    let mut etags = planned(app, stack, &missing, options).await?;
    app.terminal.note(&format!(
        "{why}: updating the services one by one, without history and without monitoring new ones"
    ));
    // A cluster without a cluster key rejects secrets, so they are sent before any other change.
    let changed = files::set_secrets(app, stack).await?;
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
        warn(app, stack, service, &answer.warnings);
        let applied = answer.service.clone().unwrap_or_default();
        report_reverted_changes(app, known, Some(&applied));
        app.print_done(&applied, &format!("{} {}", service.spec.name, verb(answer.result())))?;
        goals.push(WaitGoal::running(&applied));
        if service.spec.backup.is_some() && answer.result() == ApplyResult::Created {
            backed_up.push(service.spec.name.as_str());
        }
    }
    crate::command::resources::volume::warn_of_unrestored(app, &backed_up).await;
    if options.prune {
        for service in surplus(app, stack).await? {
            let deleted = app.api.delete_service(&service.id).await?;
            app.print_done(&deleted, &format!("{} being removed", name(&service)))?;
            goals.push(WaitGoal::Removed { id: service.id.clone(), name: name(&service).to_owned() });
        }
    }
    files::roll_out_secrets(app, &changed.deferred).await?;
    progress::wait(app, goals, &options.wait).await?;
    https::report(app, stack, options).await?;
    files::prune(app, &stack.name, &stack.configs, &stack.secrets).await
}

/// Returns the warnings that it has shown.
async fn validate(
    app: &App,
    stack: &Stack,
    known: &[Service],
    missing: &MissingFiles,
    options: &DeploymentOptions,
) -> Result<Vec<String>, Failure> {
    let (mut refused, mut warned) = (Vec::new(), Vec::new());
    for service in &stack.services {
        match app
            .api
            .apply(ServiceSpec::from(&files::without_missing_files(&service.spec, missing)), true)
            .await
        {
            Ok(answer) => {
                warn(app, stack, service, &answer.warnings);
                warned.extend_from_slice(&answer.warnings);
                if options.dry_run {
                    let verb = verb(answer.result());
                    app.terminal.print_line(&format!("{} would be {verb}", service.spec.name))?;
                    report_reverted_changes(app, known, answer.service.as_ref());
                }
            }
            // The files contain no dependency cycle. The cluster reports one only because it still has the previous
            // versions of the other services.
            Err(failure) if is_dependency_error(&failure) => {}
            Err(failure) if https::concerns_replaced_files(&failure, stack, service) => {}
            Err(failure) => refused.extend(violations(failure, stack, service)?),
        }
    }
    if refused.is_empty() { Ok(warned) } else { Err(Failure::File(refused)) }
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
            && !stack
                .inactive
                .iter()
                .any(|key| skein_compose::service_name(&stack.name, key) == name(service))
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
