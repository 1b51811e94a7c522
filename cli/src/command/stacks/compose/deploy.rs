//! The deployment that `skein compose up`, `create`, `scale` and `run` share.
//!
//! Invariant: a dry run builds, sends and removes nothing.

mod mode_changes;

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use skein_common::service::{
    AutoscaleMode, DependencyCondition, ProjectMembership, ServiceMode, ServiceSpec,
};
use skein_compose::{
    RESTARTED, Stack, StackService,
    stack::image_pins::{ResolveWhen, pinned_name},
};
use skein_output::service::{name, state};
use skein_proto::v1::{
    DeployStackRequest, Deployment, JobPhase, JobRun, RenewalOptions, RestartDependency, RunState, Service,
};

use super::{activity::is_active, pull};
use crate::{
    app::App,
    command::{
        stacks::apply::{self, DeploymentOptions, PreparationOptions, Prepared, transaction},
        workloads::service::parse_scale,
    },
    failure::{Failure, Result},
    images::{self, spec_of},
    progress::WaitArgs,
    project::Project,
    restart::{dependents, now},
    transfer::{self, BuildWhen, HomeOptions},
};

pub const PULL_POLICIES: [&str; 5] = ["always", "missing", "if_not_present", "never", "policy"];

#[derive(Debug, Default, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "the flags of docker compose up")]
pub struct DeployArgs {
    /// Services, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Build all images, not only the missing ones
    #[arg(long)]
    pub build: bool,
    /// Do not build missing images
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// With always, update services whose tag now refers to another image
    #[arg(long, value_name = "WHEN", value_parser = PULL_POLICIES)]
    pub pull: Option<String>,
    /// Replace the containers even if nothing has changed
    #[arg(long)]
    pub force_recreate: bool,
    /// Start the services that exist without updating them
    #[arg(long, conflicts_with_all = ["force_recreate", "renew_anon_volumes"])]
    pub no_recreate: bool,
    /// Replace the containers, and give them empty anonymous volumes
    #[arg(long, short = 'V')]
    pub renew_anon_volumes: bool,
    /// Let services start without data that they have now, or that an unreachable node might have
    #[arg(long)]
    pub accept_storage_change: bool,
    /// Make this directory on a node the project's home, and move the data of its copied paths into it
    #[arg(long, conflicts_with_all = ["names", "no_recreate"])]
    pub move_home: bool,
    /// Remove services that are no longer in the files
    #[arg(long)]
    pub remove_orphans: bool,
    /// Do not start the dependencies
    #[arg(long)]
    pub no_deps: bool,
    /// Override the number of replicas
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    pub scale: Vec<(String, u32)>,
    /// Also replace the containers of the dependencies
    #[arg(long, conflicts_with = "no_recreate")]
    pub always_recreate_deps: bool,
    /// Accept the certificate authority's terms of service, which tls: auto requires once
    #[arg(long)]
    pub acme_agree: bool,
    #[arg(long, hide = true, aliases = ["no-color", "quiet-build", "yes"], short = 'y')]
    pub quiet_pull: bool,
    #[arg(skip)]
    pub is_for_run: bool,
}

impl DeployArgs {
    pub fn options(&self) -> DeploymentOptions {
        DeploymentOptions {
            prune: self.remove_orphans,
            accept_storage_change: self.accept_storage_change,
            acme_agree: self.acme_agree,
            // A service that was started during the move has written to its volume.
            if_unchanged: self.move_home,
            wait_monitor: Some(Duration::ZERO),
            wait: WaitArgs { until_ready: true, ..WaitArgs::default() },
            ..DeploymentOptions::default()
        }
    }

    pub fn is_named(&self, key: &String) -> bool {
        self.names.is_empty() || self.names.contains(key)
    }

    /// Whether the service gets new containers even if nothing has changed.
    fn is_forced(&self, key: &String) -> bool {
        if self.is_named(key) { self.force_recreate } else { self.always_recreate_deps }
    }

    /// Reads the selected services, with the replica counts of `--scale`.
    pub fn read(&self, app: &App, project: &Project) -> Result<Stack> {
        let mut stack = project.read(app, &self.names, !self.no_deps)?;
        if !self.names.is_empty() {
            stack.withhold_unused_secrets();
        }
        for (key, count) in &self.scale {
            match stack.services.iter_mut().find(|one| one.key == *key).map(|one| &mut one.spec.mode) {
                Some(ServiceMode::Replicated { replicas }) => *replicas = *count,
                Some(_) => {
                    return Err(usage!("cannot scale {key}, which is global or a job"));
                }
                None => return Err(not_selected(key)),
            }
        }
        Ok(stack)
    }

    /// After a policy is removed, a deployment keeps the autoscaler's last count if the declared one has not changed.
    /// Returns the services that had to be scaled.
    pub async fn enforce_scale(&self, app: &App, stack: &Stack) -> Result<Vec<Service>> {
        let mut scaled = Vec::new();
        for own in stack.services.iter().filter(|one| self.scale.iter().any(|(key, _)| *key == one.key)) {
            let Some(count) = own.spec.replicas().filter(|_| !own.spec.has_active_policy()) else { continue };
            let service = app.api.service(&own.spec.name).await?;
            if !service.stopped && spec_of(&service).is_some_and(|spec| spec.replicas() != Some(count)) {
                scaled.push(app.api.scale(&own.spec.name, count, false).await?);
            }
        }
        Ok(scaled)
    }

    /// A deployment keeps the number of replicas that the autoscaler has chosen, so it would ignore `--scale`.
    /// As with Docker Compose, `container_name` keeps a second replica away from the data of the first.
    pub fn check_scale(&self, stack: &Stack, deployed: &[Service]) -> Result<()> {
        let is_autoscaled = |spec: &ServiceSpec| {
            spec.autoscale.as_ref().is_some_and(|policy| policy.mode != AutoscaleMode::Off)
        };
        for (key, count) in &self.scale {
            let Some(own) = stack.services.iter().find(|one| one.key == *key) else { continue };
            let before = find(deployed, &own.spec.name).and_then(spec_of);
            let is_single = before.as_ref().and_then(ServiceSpec::replicas) <= Some(1);
            let writes_data = own.spec.exclusive_mounts().next().is_some();
            if *count > 1 && is_single && writes_data && own.spec.known_labels().container_name().is_some() {
                return Err(usage!(
                    "cannot scale {key}, because it has a container_name and writes data\nnext: remove that key if several replicas can run together"
                ));
            }
            if is_autoscaled(&own.spec) && before.is_some_and(|spec| is_autoscaled(&spec)) {
                return Err(usage!(
                    "the autoscaler sets the replicas of {key}\nnext: change x-skein.autoscale, or run skein service scale {}={count}",
                    own.spec.name
                ));
            }
        }
        Ok(())
    }
}

pub fn not_selected(key: &str) -> Failure {
    usage!("{key} is not among the services that are started")
}

pub fn find<'a>(deployed: &'a [Service], wanted: &str) -> Option<&'a Service> {
    deployed.iter().find(|service| name(service) == wanted)
}

/// Gives the stack its files and images, and returns the services that it has in the cluster.
pub async fn prepare(app: &App, stack: &mut Stack, args: &DeployArgs, dry_run: bool) -> Result<Vec<Service>> {
    let follows = args.names.is_empty() && !args.no_recreate && !args.is_for_run;
    let home = HomeOptions {
        moves: args.move_home,
        fetches: !dry_run,
        follows,
        accepts_change: args.accept_storage_change,
    };
    let options = PreparationOptions { home, deploys: true, prune: args.remove_orphans, dry_run };
    let images =
        async |stack: &mut Stack, known: &[Service]| pin_images(app, stack, known, args, dry_run).await;
    let Prepared { known, home } = Box::pin(apply::prepare(app, stack, options, images)).await?;
    if !dry_run {
        Box::pin(transfer::create_external_networks(app, stack)).await;
    }
    let returning = Box::pin(home.returning(app, stack)).await?;
    for service in stack.services.iter_mut().filter(|one| returning.contains(&one.spec.name)) {
        service.spec.container.labels.insert(RESTARTED.to_owned(), now());
    }
    if args.move_home && !dry_run { Box::pin(home.import(app, stack)).await } else { Ok(known) }
}

async fn pin_images(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    args: &DeployArgs,
    dry_run: bool,
) -> Result<()> {
    let is_recovery = app.api.status().await?.recovery_open;
    let build = match args {
        DeployArgs { build: true, .. } => BuildWhen::Always,
        DeployArgs { no_build: true, .. } => BuildWhen::Never,
        // A restored state has the images and exits of its backup, not those of the running release.
        _ if is_recovery => BuildWhen::Always,
        DeployArgs { is_for_run: true, .. } => BuildWhen::Missing,
        _ => BuildWhen::MissingOrUndone,
    };
    let resolve = match args.pull.as_deref() {
        Some("always") => ResolveWhen::Always,
        Some("never") => ResolveWhen::Never,
        _ => ResolveWhen::Changed,
    };
    if resolve == ResolveWhen::Always {
        pull::pull_over_pushed(app, stack, build == BuildWhen::Always, dry_run).await?;
    } else {
        pull::pin_pulled(app, stack, build == BuildWhen::Always).await?;
    }
    if !matches!(args.pull.as_deref(), Some("never" | "missing" | "if_not_present")) {
        pull::follow_tags(app, stack, known, resolve == ResolveWhen::Always).await?;
    }
    if dry_run {
        Box::pin(preview_images(app, stack, known, build, resolve)).await
    } else {
        Box::pin(transfer::images(app, stack, known, build, resolve)).await
    }
}

async fn preview_images(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    build: BuildWhen,
    resolve: ResolveWhen,
) -> Result<()> {
    if build != BuildWhen::Always {
        images::local::follow_tags(app, stack, true).await?;
    }
    let undone = match build {
        BuildWhen::MissingOrUndone => Box::pin(images::local::rolled_back(app, stack, known)).await,
        _ => Vec::new(),
    };
    images::report(app, images::pin(app, stack, known, resolve).await?.0);
    let deployed = images::deployed_specs(known);
    let always_pulled = Box::pin(images::local::always_pulled(app, stack, &deployed, resolve)).await?;
    let is_due = |one: &StackService| {
        let is_missing = pinned_name(&one.spec).is_none() && !always_pulled.contains(&one.spec.name);
        let is_forced = one.build.as_ref().is_some_and(|build| build.on_every_deployment);
        build == BuildWhen::Always
            || (build != BuildWhen::Never && (is_missing || is_forced || undone.contains(&one.key)))
    };
    images::build(app, stack, is_due, true).await
}

/// The services that `create` leaves stopped: all but the running ones that keep their containers.
pub async fn to_stop(app: &App, stack: &Stack, known: &[Service], args: &DeployArgs) -> Result<Vec<String>> {
    let mut trial = stack.clone();
    apply_flags(&mut trial, known, args);
    omit(&mut trial, &mode_changes::find_all(stack, known));
    let mut kept: Vec<_> = known.iter().filter(|one| is_active(one)).map(name).collect();
    kept.retain(|name| trial.services.iter().any(|one| one.spec.name == *name));
    let request = DeployStackRequest {
        validate_only: true,
        prune: args.remove_orphans,
        accept_storage_change: args.accept_storage_change,
        ..Default::default()
    };
    if !kept.is_empty() {
        let response = Box::pin(transaction::send(app, &trial, request)).await?;
        kept.retain(|name| {
            let [before, after] = [known, &response.services].map(|all| find(all, name).and_then(spec_of));
            before.zip(after).is_some_and(|(before, after)| before.can_reuse_instances(&after))
        });
    }
    let names = stack.services.iter().map(|one| one.spec.name.clone());
    Ok(names.filter(|name| !kept.contains(&name.as_str())).collect())
}

/// The running services that have `restart: true` for one of the `renewed` ones, which [`to_stop`] has returned.
pub fn restarted_with(stack: &Stack, known: &[Service], renewed: &[String]) -> Vec<String> {
    let running = || stack.services.iter().filter(|one| find(known, &one.spec.name).is_some_and(is_active));
    let replaced = running().filter(|one| renewed.contains(&one.spec.name));
    let keys = dependents(stack, &Vec::from_iter(replaced.map(|one| one.key.clone())));
    running().filter(|one| keys.contains(&one.key)).map(|one| one.spec.name.clone()).collect()
}

fn omit(stack: &mut Stack, services: &[Service]) {
    let others = stack.services.iter().filter(|one| find(services, &one.spec.name).is_none());
    let others: Vec<_> = others.map(|one| one.key.clone()).collect();
    stack.select(&others, false);
}

/// Returns the deployment, unless there is nothing left to wait for. One that `starts` nothing keeps the completions.
pub async fn submit(
    app: &App,
    stack: &mut Stack,
    mut known: Vec<Service>,
    args: &DeployArgs,
    options: &DeploymentOptions,
    starts: bool,
) -> Result<Option<Deployment>> {
    apply_flags(stack, &known, args);
    let wire = |(service, dependency)| RestartDependency { service, dependency };
    let renewal = RenewalOptions {
        change_modes: true,
        rerun_exited: starts,
        restart_dependents: starts && !args.is_for_run,
        restart_dependencies: stack.restart_dependencies().map(wire).collect(),
    };
    Box::pin(apply::rehearse(app, stack, options, Some(renewal.clone()))).await?;
    Box::pin(mode_changes::make_way(app, stack, &mut known, options, &renewal)).await?;
    if stack.services.is_empty() && !options.prune {
        return Ok(None);
    }
    Box::pin(apply::start(app, stack, &known, options, Some(renewal))).await
}

/// Whether a dependency may never meet its condition. The others are kept, because they also order stops and starts.
fn blocks(dependency: &Service, condition: DependencyCondition) -> bool {
    match dependency.job.as_ref().map(JobRun::phase) {
        Some(JobPhase::Completed) => false,
        Some(phase) => phase == JobPhase::Failed || dependency.stopped,
        None if condition == DependencyCondition::CompletedSuccessfully => dependency.schedule.is_none(),
        None => matches!(
            state(dependency),
            RunState::Pending | RunState::Starting | RunState::Failing | RunState::Exited | RunState::Unknown
        ),
    }
}

/// Writes the flags that replace containers or skip dependencies into the specs.
fn apply_flags(stack: &mut Stack, known: &[Service], args: &DeployArgs) {
    let started: BTreeSet<_> = stack.services.iter().map(|service| service.spec.name.clone()).collect();
    let now = now();
    let epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    for service in &mut stack.services {
        let (is_named, spec) = (args.is_named(&service.key), &mut service.spec);
        spec.depends_on.retain(|one| {
            started.contains(&one.service)
                || find(known, &one.service)
                    .is_some_and(|other| !(args.no_deps && blocks(other, one.condition)))
        });
        if find(known, &spec.name).is_none() {
            continue;
        }
        if args.is_forced(&service.key) {
            spec.container.labels.insert(RESTARTED.to_owned(), now.clone());
        }
        if args.renew_anon_volumes && is_named {
            let project = u64::try_from(epoch).ok().map(|volume_epoch| ProjectMembership { volume_epoch });
            spec.container.change_options(|options| options.project = project);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_deps_does_not_wait_for_a_failed_job() {
        for (phase, is_skipped) in
            [(JobPhase::Failed, true), (JobPhase::Running, false), (JobPhase::Completed, false)]
        {
            let job = Service {
                job: Some(JobRun { phase: phase.into(), ..Default::default() }),
                ..Default::default()
            };
            assert_eq!(blocks(&job, DependencyCondition::CompletedSuccessfully), is_skipped);
        }
    }
}
