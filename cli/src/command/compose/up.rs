//! `skein compose up`: deploys a project, and optionally stays attached to it.
//!
//! Invariant: leaving this command changes nothing in the cluster, unless the user asked it to stop the services.

use std::{
    collections::BTreeSet,
    mem::discriminant,
    time::{Duration, SystemTime},
};

use skein_common::service::{JobPolicy, RestartCondition, ServiceMode};
use skein_compose::{RESTARTED, Stack, stack::image_pins::ResolveWhen};
use skein_output::{
    instance::{has_terminated, is_wanted},
    service::{is_run, name},
};
use skein_proto::v1::{Deployment, Instance, Service};
use tokio::time::sleep;

use super::{
    lifecycle::{self, has_exited, now},
    project::Project,
    transfer::{self, BuildWhen},
};
use crate::{
    app::App,
    command::{
        apply::{self, DeploymentOptions},
        exec, logs,
        service::parse_scale,
        stack,
    },
    failure::Failure,
    images::spec_of,
    progress::{self, WaitArgs, WaitGoal},
    stop_timeout::StopTimeout,
};

const POLL: Duration = Duration::from_millis(300);
/// Time for the last lines of a container to arrive.
const LAST_LINES: Duration = Duration::from_secs(1);

/// Build, send and start the project's services
///
/// Without --detach, the command shows the logs until all containers have exited. Ctrl-C leaves them running.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Examples:
  skein compose up -d
  skein compose up -d --build web
  skein compose up --exit-code-from tests")]
#[expect(clippy::struct_excessive_bools, reason = "the flags of docker compose up")]
pub struct UpArgs {
    /// Services, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Exit when the services are ready
    #[arg(long, short)]
    detach: bool,
    /// Like --detach, but new services must also stay ready for their update_config.monitor
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait for the services, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    wait_timeout: u64,
    /// Build all images, not only the missing ones
    #[arg(long)]
    build: bool,
    /// Do not build missing images
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// With always, update services whose tag now refers to another image
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing", "never"])]
    pull: Option<String>,
    /// Replace the containers even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Leave the services alone that are running
    #[arg(long, conflicts_with_all = ["force_recreate", "renew_anon_volumes"])]
    no_recreate: bool,
    /// Replace the containers, and give them empty anonymous volumes
    #[arg(long, short = 'V')]
    renew_anon_volumes: bool,
    /// Let services start without data that they have now, or that an unreachable node might have
    #[arg(long)]
    accept_storage_change: bool,
    /// Remove services that are no longer in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Do not start the dependencies
    #[arg(long)]
    no_deps: bool,
    /// Override the number of replicas
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,
    /// Stop all services when a container exits
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    abort_on_container_exit: bool,
    /// Like --abort-on-container-exit, and exit with the code of this service
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    exit_code_from: Option<String>,
    /// Accept the certificate authority's terms of service, which tls: auto requires once
    #[arg(long)]
    acme_agree: bool,
    #[arg(long, hide = true, aliases = ["no-color", "quiet-build"])]
    quiet_pull: bool,
}

impl UpArgs {
    const fn aborts(&self) -> bool {
        self.abort_on_container_exit || self.exit_code_from.is_some()
    }

    fn options(&self) -> DeploymentOptions {
        DeploymentOptions {
            prune: self.remove_orphans,
            accept_storage_change: self.accept_storage_change,
            acme_agree: self.acme_agree,
            wait_monitor: (!self.wait).then_some(Duration::ZERO),
            wait: WaitArgs {
                detach: false,
                wait_timeout: Duration::from_secs(self.wait_timeout.min(u32::MAX.into())),
            },
            ..DeploymentOptions::default()
        }
    }
}

pub async fn run(app: &App, project: &Project, args: &UpArgs) -> Result<(), Failure> {
    let mut stack = project.read(app, &args.names, !args.no_deps)?;
    let named = args.scale.iter().map(|(key, count)| (key, Some(*count)));
    for (key, count) in named.chain(args.exit_code_from.iter().map(|key| (key, None))) {
        match (stack.services.iter_mut().find(|one| one.key == *key).map(|one| &mut one.spec.mode), count) {
            (Some(ServiceMode::Replicated { replicas }), Some(count)) => *replicas = count,
            (Some(_), Some(_)) => return Err(Failure::Usage(format!("--scale: {key} is global or a job"))),
            (Some(_), None) => {}
            (None, _) => {
                return Err(Failure::Usage(format!("{key} is not among the services that are started")));
            }
        }
    }
    if args.no_recreate {
        let deployed = project.deployed(app, &[]).await?;
        let others = stack.services.iter().filter(|one| !is_running(&deployed, &one.spec.name));
        let others: Vec<_> = others.map(|service| service.key.clone()).collect();
        if others.is_empty() {
            return Ok(());
        }
        stack.select(&others, false);
    }
    let is_attached = !args.detach && !args.wait;
    let earlier =
        if is_attached { exited(app, &project.deployed(app, &[]).await?).await? } else { Vec::new() };
    let Some(started) = Box::pin(deploy(app, &mut stack, args, true)).await? else { return Ok(()) };
    if !is_attached {
        return apply::wait(app, &stack, &started, &args.options()).await;
    }
    let options = logs::LogOptions {
        follow: true,
        since: started.created_at.and_then(|at| SystemTime::try_from(at).ok()),
        ..logs::LogOptions::default()
    };
    let earlier = earlier.into_iter().map(|instance| instance.id).collect();
    let attended = async {
        let result = Box::pin(attend(app, project, &stack, &started, args, &earlier)).await;
        sleep(LAST_LINES).await;
        result
    };
    tokio::select! {
        result = attended => result,
        Err(failure) = super::show_logs(app, project, &args.names, &options) => Err(failure),
    }
}

fn is_running(deployed: &[Service], wanted: &str) -> bool {
    deployed
        .iter()
        .any(|one| name(one) == wanted && one.status.as_ref().is_some_and(|status| status.running > 0))
}

/// Starts what `skein compose run` needs. A service that is not running is deployed without replicas.
pub async fn prepare_run(
    app: &App,
    project: &Project,
    key: &str,
    with_dependencies: bool,
    build: bool,
    accept_storage_change: bool,
) -> Result<(), Failure> {
    let mut stack = project.read(app, &[key.to_owned()], with_dependencies)?;
    let deployed = project.deployed(app, &[]).await?;
    let is_running = |name: &str| is_running(&deployed, name);
    let deployed = |wanted: &str| deployed.iter().find(|known| name(known) == wanted);
    let is_needed = |one: &&skein_compose::StackService| match deployed(&one.spec.name) {
        Some(known) if known.job.is_some() => false,
        _ => !is_running(&one.spec.name) || build,
    };
    let needed: Vec<_> = stack.services.iter().filter(is_needed).map(|service| service.key.clone()).collect();
    // Standard output belongs to the command.
    app.report_to_stderr();
    let own = deployed(&project.service_name(key)).filter(|_| !needed.iter().any(|one| one == key));
    if let Some((service, mut spec)) = own.zip(own.and_then(spec_of)) {
        transfer::files(app, &mut stack).await?;
        if lifecycle::use_current_files(&mut spec, &stack) {
            let updated = Box::pin(app.api.update(&service.id, (&spec).into(), &service.etag)).await?;
            app.report(&format!("{} restarting with the changed files\n", spec.name))?;
            progress::wait(app, vec![WaitGoal::running(&updated)], &WaitArgs::default()).await?;
        }
    }
    if needed.is_empty() {
        return Ok(());
    }
    stack.select(&needed, false);
    let own = stack.services.iter_mut().find(|one| one.key == key && !is_running(&one.spec.name));
    if let Some(own) = own.filter(|own| own.spec.schedule.is_none()) {
        (own.spec.mode, own.spec.autoscale) = (ServiceMode::Replicated { replicas: 0 }, None);
        own.spec.job = JobPolicy::default();
    }
    let args = UpArgs { build, accept_storage_change, wait_timeout: 300, ..UpArgs::default() };
    let Some(started) = Box::pin(deploy(app, &mut stack, &args, false)).await? else { return Ok(()) };
    apply::wait(app, &stack, &started, &args.options()).await
}

async fn deploy(
    app: &App,
    stack: &mut Stack,
    args: &UpArgs,
    lists_orphans: bool,
) -> Result<Option<Deployment>, Failure> {
    let mut known = apply::adapt(app, stack).await?;
    // A restored state has the images and exits of its backup, not those of the running release.
    let is_recovery = app.api.status().await?.recovery_open;
    let build = match args {
        UpArgs { build: true, .. } => BuildWhen::Always,
        UpArgs { no_build: true, .. } => BuildWhen::Never,
        _ if is_recovery => BuildWhen::Always,
        _ => BuildWhen::Missing,
    };
    let resolve = match args.pull.as_deref() {
        Some("always") => ResolveWhen::Always,
        Some("never") => ResolveWhen::Never,
        _ => ResolveWhen::Changed,
    };
    // First, so that an unchanged service compares as equal when its image is resolved.
    transfer::files(app, stack).await?;
    Box::pin(transfer::images(app, stack, &known, build, resolve)).await?;
    let obsolete = renew(stack, &known, args, is_recovery);
    stack::remove_services(app, &obsolete, &args.options().wait).await?;
    known.retain(|service| !obsolete.contains(service));
    let mut listed = stack.kept_names();
    listed.extend(stack.services.iter().map(|service| service.spec.name.clone()));
    let orphans = known
        .iter()
        .filter(|one| !is_run(one))
        .map(name)
        .filter(|name| !listed.iter().any(|one| one == name));
    let orphans: Vec<_> = orphans.collect();
    if lists_orphans && !args.remove_orphans && !orphans.is_empty() {
        app.terminal.note(&format!(
            "{} is no longer in the files: add --remove-orphans to remove it",
            orphans.join(", ")
        ));
    }
    Box::pin(apply::start(app, stack, &known, &args.options())).await
}

/// Marks the services whose containers are replaced. Returns the idle ones that must be removed to change their mode.
fn renew(stack: &mut Stack, known: &[Service], args: &UpArgs, is_recovery: bool) -> Vec<Service> {
    let started: BTreeSet<_> = stack.services.iter().map(|service| service.spec.name.clone()).collect();
    let (now, mut obsolete) = (now(), Vec::new());
    let epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    for service in &mut stack.services {
        let (is_named, spec) =
            (args.names.is_empty() || args.names.contains(&service.key), &mut service.spec);
        spec.depends_on.retain(|one| {
            started.contains(&one.service) || known.iter().any(|known| name(known) == one.service)
        });
        let is_started = !is_running(known, &spec.name) && !spec.mode.is_job();
        if args.aborts() && is_started && spec.restart.condition == RestartCondition::OnFailure {
            spec.restart.condition = RestartCondition::None;
        }
        let Some(deployed) = known.iter().find(|known| name(known) == spec.name) else { continue };
        if (args.force_recreate && is_named) || (has_exited(deployed) && !is_recovery) {
            spec.container.labels.insert(RESTARTED.to_owned(), now.clone());
        }
        if args.renew_anon_volumes && is_named {
            spec.container.change_options(|options| options.volume_epoch = u64::try_from(epoch).ok());
        }
        let is_idle = deployed.status.as_ref().is_some_and(|status| status.running == 0);
        if is_idle && spec_of(deployed).is_some_and(|old| discriminant(&old.mode) != discriminant(&spec.mode))
        {
            obsolete.push(deployed.clone());
        }
    }
    obsolete
}

/// The containers that have exited without being stopped, and are not restarted.
async fn exited(app: &App, services: &[Service]) -> Result<Vec<Instance>, Failure> {
    let mut found = Vec::new();
    for service in services {
        found.extend(app.api.instances(&service.id, "").await?);
    }
    found.retain(|instance| has_terminated(instance) && is_wanted(instance) && !instance.lost);
    Ok(found)
}

/// Returns when the containers have exited. `earlier` are the IDs of those that had exited before the deployment.
async fn attend(
    app: &App,
    project: &Project,
    stack: &Stack,
    started: &Deployment,
    args: &UpArgs,
    earlier: &BTreeSet<String>,
) -> Result<(), Failure> {
    let keys: Vec<_> = stack.services.iter().map(|service| service.key.clone()).collect();
    let decisive = args.exit_code_from.as_ref().map(|key| project.service_name(key));
    let code = |instance: &Instance| instance.observed.as_ref().and_then(|observed| observed.exit_code);
    let new_exits = async |services: &[Service]| {
        let mut found = exited(app, services).await?;
        let is_job = |instance: &Instance| {
            services.iter().any(|one| name(one) == instance.service_name && one.job.is_some())
        };
        // The successful end of a job only lets other services start.
        let is_expected = |one: &Instance| {
            is_job(one) && code(one) == Some(0) && Some(&one.service_name) != decisive.as_ref()
        };
        found.retain(|one| !earlier.contains(&one.id) && code(one).is_some() && !is_expected(one));
        Ok::<_, Failure>(found)
    };
    let ended = async {
        loop {
            let services = project.deployed(app, &keys).await?;
            let exits = new_exits(&services).await?;
            if !exits.is_empty() && (args.aborts() || services.iter().all(has_exited)) {
                return Ok::<_, Failure>(exits);
            }
            sleep(POLL).await;
        }
    };
    let failed = async {
        apply::wait(app, stack, started, &args.options()).await?;
        app.on_interrupt(
            "detached; the services keep running\nnext: skein compose logs -f, or skein compose down"
                .to_owned(),
        );
        while !project.deployed(app, &keys).await?.iter().all(has_exited) {
            sleep(POLL).await;
        }
        Ok(())
    };
    let exits = tokio::select! {
        exits = ended => exits?,
        result = failed => {
            let exits = new_exits(&project.deployed(app, &keys).await?).await?;
            if exits.is_empty() || !args.aborts() {
                return result;
            }
            exits
        }
    };
    for one in &exits {
        app.terminal.note(&format!("{} exited with code {}", one.name, code(one).unwrap_or_default()));
    }
    if !args.aborts() {
        return Ok(());
    }
    sleep(LAST_LINES).await;
    lifecycle::stop(app, project, &keys, StopTimeout::default()).await?;
    // A service that was still running has been stopped by a signal.
    let counted = exits.iter().find(|one| decisive.as_ref().is_none_or(|name| one.service_name == *name));
    exec::exit_with(counted.and_then(code).map_or(143, |code| code.try_into().unwrap_or(1)))
}
