//! `skein apply`: creates and updates the services of a Compose file.
//!
//! Invariant: the masters commit the whole stack or nothing, and decide the outcome. The
//! output reports any change made with other commands that the file reverts.

mod effects;
pub mod files;
mod https;
mod options;
mod preparation;
mod rehearsal;
mod reverted;
mod sealed;
mod size_limit;
pub mod transaction;

use std::{collections::HashMap, mem::discriminant, path::PathBuf};

use clap_complete::ArgValueCompleter;
use skein_common::service::ServiceSpec;
use skein_compose::{Stack, StackService};
use skein_output::service::name;
use skein_proto::v1::{self, Deployment, Service};

use self::reverted::report_reverted_changes;
pub use self::{
    options::{DeploymentOptions, RehearsalArgs},
    preparation::{PreparationOptions, Prepared, prepare, used_ports},
    rehearsal::rehearse,
};
use crate::{
    app::App,
    command::monitoring::explain::availability,
    completion, compose_files,
    failure::{Failure, Result},
    images,
    progress::deployment,
    transfer,
};

/// Deploy a stack as stack deploy does, with an optional name
///
/// skein reads the file the same way as `docker stack deploy`. Services are named STACK_SERVICE. The stack name is
/// taken from --name, then from `name:` in the file, then from the name of the file's directory. Unchanged services
/// keep running. The stack changes as a whole, and skein stack rollback undoes the change.
///
/// If the stack is a Compose project, skein reads the file and sends the mounted paths as skein compose does.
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

/// # Errors
/// When the file is invalid, the cluster rejects it, or the services do not become ready in time.
pub async fn deploy(
    app: &App,
    files: &[PathBuf],
    stack: Option<&str>,
    options: &DeploymentOptions,
) -> Result<()> {
    let mut stack =
        Box::pin(compose_files::read_in_deployed_dialect(app, files, stack, &options.profiles)).await?;
    let preparation = PreparationOptions {
        home: transfer::HomeOptions { accepts_change: options.accept_storage_change, ..Default::default() },
        deploys: true,
        prune: options.prune,
        dry_run: options.dry_run,
    };
    let images =
        async |stack: &mut Stack, known: &[Service]| prepare_images(app, stack, known, options).await;
    let known = Box::pin(prepare(app, &mut stack, preparation, images)).await?.known;
    // For the commit. The reader sets this only for a project.
    stack.home.directory = compose_files::project_directory(app, files);
    Box::pin(rehearse(app, &stack, options, None)).await?;
    let Some(started) = Box::pin(start(app, &stack, &known, options, None)).await? else { return Ok(()) };
    wait(app, &stack, &started, options).await?;
    if !options.wait.detach {
        Box::pin(availability::summarize(app, &stack, &started)).await;
    }
    Ok(())
}

/// Returns the deployment, unless there is nothing left to wait for.
pub(super) async fn start(
    app: &App,
    stack: &Stack,
    known: &[Service],
    options: &DeploymentOptions,
    renewal: Option<v1::RenewalOptions>,
) -> Result<Option<Deployment>> {
    if !options.dry_run {
        https::agree_to_terms(app, stack, options.acme_agree).await?;
    }
    let renews = renewal.is_some();
    let mut request = options.request(renewal);
    request.commit = skein_project_files::commit_of(&stack.home.directory).unwrap_or_default();
    if options.if_unchanged {
        request.plan_etag = Box::pin(transaction::etag_of(app, stack, known, request.clone())).await?;
    }
    let response = Box::pin(transaction::submit(app, stack, request)).await?;
    let mut started = response.deployment.unwrap_or_default();
    let (recreated, known): (Vec<_>, Vec<_>) = known.iter().cloned().partition(|old| {
        renews && response.services.iter().any(|new| name(new) == name(old) && is_recreation(old, new))
    });
    for old in recreated {
        let service = name(&old).to_owned();
        if options.dry_run {
            app.report(&format!("{service} would be recreated\n"))?;
            started.services.retain(|deployed| deployed.name != service);
        } else {
            app.print_done(
                &Service { deleting: true, stopped: false, ..old },
                &format!("{service} being removed"),
            )?;
        }
    }
    print_changes(app, &started, &response.services, &known, options.dry_run)?;
    availability::announce_outage(app, stack, &started);
    if options.dry_run {
        return Ok(None);
    }
    Box::pin(report_new_data(app, stack, &known)).await;
    Ok(Some(started))
}

/// A new ID would not show this, because an expired job also gets one.
fn is_recreation(old: &Service, new: &Service) -> bool {
    let mode = |service: &Service| service.spec.as_ref()?.mode.as_ref().map(discriminant);
    mode(old) != mode(new)
}

/// Reports a stack's first data, and new services whose earlier data has backups.
async fn report_new_data(app: &App, stack: &Stack, known: &[Service]) {
    let is_implicit = |spec: &ServiceSpec| spec.accepts_backups() && spec.data_mounts().next().is_some();
    let new = || {
        stack
            .services
            .iter()
            .map(|one| &one.spec)
            .filter(|spec| known.iter().all(|one| name(one) != spec.name))
    };
    let had_data = known.iter().filter_map(crate::images::spec_of).any(|spec| is_implicit(&spec));
    if new().any(is_implicit)
        && !(had_data || new().any(ServiceSpec::is_highly_available))
        && app.api.nodes().await.is_ok_and(|nodes| nodes.len() > 1)
    {
        app.terminal.note(&format!(
            "to let drains move the data of {}, add x-skein: {{ availability: high }} at the top level",
            stack.name
        ));
    }
    let settings = if new().any(is_implicit) { app.api.cluster_config().await.ok() } else { None };
    let is_enabled = settings.and_then(|settings| settings.config?.volume_backups).is_some_and(|backups| {
        skein_common::cluster::VolumeBackupConfig::from(backups).active_schedule().is_some()
    });
    let backed_up: Vec<_> = new()
        .filter(|spec| spec.backup.is_some() || (is_enabled && is_implicit(spec)))
        .map(|spec| spec.name.as_str())
        .collect();
    crate::command::resources::volume::warn_of_unrestored(app, &backed_up).await;
}

pub(super) async fn wait(
    app: &App,
    stack: &Stack,
    started: &Deployment,
    options: &DeploymentOptions,
) -> Result<()> {
    deployment::wait(app, started, &options.wait).await?;
    check_result(app, stack, options).await
}

/// Checks the files and the certificates of services that are ready.
pub(super) async fn check_result(app: &App, stack: &Stack, options: &DeploymentOptions) -> Result<()> {
    if !options.wait.detach {
        Box::pin(transfer::check_source_files(app, stack)).await?;
    }
    https::report(app, stack, options).await
}

fn print_changes(
    app: &App,
    started: &Deployment,
    services: &[Service],
    known: &[Service],
    is_dry_run: bool,
) -> Result<()> {
    deployment::print_file_changes(app, started, is_dry_run)?;
    let services: HashMap<_, _> = services.iter().map(|service| (name(service), service)).collect();
    for deployed in &started.services {
        let service = services.get(deployed.name.as_str()).copied();
        report_reverted_changes(app, known, service);
        match (deployment::service_change(deployed, is_dry_run), service) {
            (Some(change), Some(service)) if !is_dry_run => app.print_done(service, &change)?,
            (Some(change), _) => app.report(&format!("{change}\n"))?,
            (None, _) => {}
        }
        if let Some((before, after)) = known.iter().find(|one| name(one) == deployed.name).zip(service) {
            effects::report(app, before, after);
        }
    }
    Ok(())
}

async fn prepare_images(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    options: &DeploymentOptions,
) -> Result<()> {
    if options.build && stack.services.iter().all(|service| service.build.is_none()) {
        app.terminal.note("--build has no effect: no service has a build section");
    }
    let is_due = |one: &StackService| {
        options.build || one.build.as_ref().is_some_and(|build| build.on_every_deployment)
    };
    images::build(app, stack, is_due, options.dry_run).await?;
    images::pin_stack(app, stack, known, options.resolve, options.build).await?;
    let unbuilt = stack.unbuilt_services();
    if options.build || unbuilt.is_empty() { Ok(()) } else { Err(Failure::File(unbuilt)) }
}
