//! `skein compose up`, `create` and `scale`: deploy a project, and optionally stay attached to it.
//!
//! Invariant: leaving `up` changes nothing in the cluster, unless a flag or the conventions say that it stops the services.

mod attached;
mod connectivity;
mod no_recreate;
mod signals;
pub mod watch;

use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use skein_common::service::RestartCondition;
use skein_compose::Stack;
use skein_proto::v1::{Deployment, Service};

use self::{attached::AttachedUp, no_recreate::KeptServices};
use super::{
    containers,
    deploy::{self, DeployArgs, find},
    lifecycle::pause,
    logs, orphans, outcome,
};
use crate::{
    app::App,
    command::{
        monitoring::explain::availability,
        stacks::apply::{DeploymentOptions, RehearsalArgs},
        workloads::service::parse_scale,
    },
    failure::Result,
    progress::{self, WaitArgs},
    project::Project,
    stop_timeout::StopTimeout,
};

/// Edits are not applied during a wait, and may be what a service needs to become ready.
const WATCH_WAIT_SECONDS: u32 = 30;

/// Build, send and start the project's services
///
/// Without --detach, the command shows the logs of the listed services until they have exited, and fails if one of
/// them has failed. Ctrl-C leaves them running.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Examples:
  skein compose up -d
  skein compose up -d --build web
  skein compose up -d --build --rehearse
  skein compose up --exit-code-from tests")]
#[command(mut_arg("rehearse", |arg| arg.conflicts_with_all(["move_home", "no_recreate", "no_start", "watch"])))]
#[expect(clippy::struct_excessive_bools, reason = "the flags of docker compose up")]
pub struct UpArgs {
    #[command(flatten)]
    deploy: DeployArgs,
    /// Exit when the services are ready
    #[arg(long, short)]
    detach: bool,
    /// Like --detach, but the services must also stay ready for their update_config.monitor
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait for the services, in seconds; 0 means no limit [default: 300; 30 with --watch]
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u64>,
    /// Leave new and changed services stopped
    #[arg(long, conflicts_with_all = ["wait", "attached"])]
    no_start: bool,
    /// If a service fails, the masters return the project to the last deployment that succeeded
    #[arg(long, conflicts_with = "no_recreate")]
    rollback_on_failure: bool,
    #[command(flatten)]
    rehearsal: RehearsalArgs,
    #[command(flatten)]
    timeout: StopTimeout,
    #[command(flatten)]
    attached: AttachedArgs,
    /// Keep running, and apply the rules of develop.watch when files change
    #[arg(long, short, conflicts_with_all = ["detach", "wait", "no_start", "no_build"])]
    #[arg(conflicts_with_all = ["abort_on_container_exit", "abort_on_container_failure", "exit_code_from"])]
    watch: bool,
    /// Omit the instance name from each line of the logs
    #[arg(long)]
    no_log_prefix: bool,
    /// Show timestamps in the logs
    #[arg(long)]
    timestamps: bool,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    menu: Option<bool>,
}

#[derive(Debug, Default, clap::Args)]
#[group(id = "attached", conflicts_with_all = ["detach", "wait"])]
struct AttachedArgs {
    /// Stop all services when a container exits
    #[arg(long)]
    abort_on_container_exit: bool,
    /// Stop all services when a container exits with a code other than 0
    #[arg(long, conflicts_with = "abort_on_container_exit")]
    abort_on_container_failure: bool,
    /// Like --abort-on-container-exit, and exit with the code of this service
    #[arg(long, value_name = "SERVICE")]
    exit_code_from: Option<String>,
    /// Show only the logs of this service; can be repeated
    #[arg(long, value_name = "SERVICE")]
    attach: Vec<String>,
    /// Also show the logs of the dependencies
    #[arg(long, conflicts_with = "attach")]
    attach_dependencies: bool,
    /// Do not show the logs of this service; can be repeated
    #[arg(long, value_name = "SERVICE")]
    no_attach: Vec<String>,
}

/// Deploy services with other replica counts, until the next up
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose scale worker=3")]
pub struct ScaleArgs {
    /// Services and their numbers of replicas
    #[arg(value_name = "SERVICE=N", value_parser = parse_scale, required = true)]
    counts: Vec<(String, u32)>,
    /// Do not start the dependencies
    #[arg(long)]
    no_deps: bool,
}

impl AttachedArgs {
    const fn aborts(&self) -> bool {
        self.abort_on_container_exit || self.abort_on_container_failure || self.exit_code_from.is_some()
    }
}

impl UpArgs {
    pub fn for_create(deploy: DeployArgs) -> Self {
        Self { deploy, no_start: true, ..Self::default() }
    }

    pub fn for_scale(ScaleArgs { counts: scale, no_deps }: ScaleArgs) -> Self {
        let names = scale.iter().map(|(key, _)| key.clone()).collect();
        Self {
            deploy: DeployArgs { names, no_deps, scale, ..DeployArgs::default() },
            detach: true,
            ..Self::default()
        }
    }

    pub fn with_variables(mut self, app: &App, project: &Project) -> Self {
        self.deploy.remove_orphans |= orphans::are_removed_by_default(app, project);
        self
    }

    /// Watches without showing logs.
    fn for_watch(names: Vec<String>) -> Self {
        Self {
            deploy: DeployArgs { names, ..DeployArgs::default() },
            detach: true,
            watch: true,
            ..Self::default()
        }
    }

    fn for_rebuild(&self, key: &str) -> Self {
        let (names, scale) =
            (vec![key.to_owned()], self.deploy.scale.iter().filter(|one| one.0 == key).cloned().collect());
        let deploy = DeployArgs {
            names,
            scale,
            build: true,
            no_deps: true,
            force_recreate: true,
            ..DeployArgs::default()
        };
        let Self { timeout, rollback_on_failure, .. } = *self;
        let wait_timeout = self.wait_timeout.or(Some(WATCH_WAIT_SECONDS.into()));
        Self { deploy, detach: true, wait_timeout, rollback_on_failure, timeout, ..Self::default() }
    }

    fn options(&self, app: &App) -> DeploymentOptions {
        let limit =
            |seconds: u64| u32::try_from(seconds).ok().filter(|seconds| *seconds > 0).unwrap_or(u32::MAX);
        let default_limit = match app.conventions.waits_without_limit {
            _ if self.watch => WATCH_WAIT_SECONDS,
            true => u32::MAX,
            false => 300,
        };
        DeploymentOptions {
            rollback_on_failure: self.rollback_on_failure,
            rehearsal: self.rehearsal,
            stop_timeout: self.timeout.duration(),
            requires_certificates: self.wait,
            wait_monitor: (!self.wait && !self.rollback_on_failure).then_some(Duration::ZERO),
            wait: WaitArgs {
                detach: false,
                wait_timeout: Duration::from_secs(self.wait_timeout.map_or(default_limit, limit).into()),
                until_ready: (self.detach || (app.conventions.succeeds_at_start && !self.no_start))
                    && !self.wait
                    && !self.rollback_on_failure,
            },
            ..self.deploy.options()
        }
    }

    fn shows_logs_of(&self, stack: &Stack, key: &String) -> bool {
        let AttachedArgs { attach, attach_dependencies, no_attach, .. } = &self.attached;
        let is_listed = if attach.is_empty() {
            stack.attaches(key) && (*attach_dependencies || self.deploy.is_named(key))
        } else {
            attach.contains(key)
        };
        is_listed && !no_attach.contains(key)
    }
}

pub async fn run(app: &App, project: &Project, args: &UpArgs, dry_run: bool) -> Result<()> {
    let mut stack = args.deploy.read(app, project)?;
    let keys: Vec<_> = stack.services.iter().map(|service| service.key.clone()).collect();
    if let Some(key) =
        args.attached.exit_code_from.iter().chain(&args.attached.attach).find(|key| !keys.contains(key))
    {
        return Err(deploy::not_selected(key));
    }
    let watcher = args.watch.then(|| watch::prepare(app, &mut stack)).transpose()?;
    let deployed = project.deployed(app, &[]).await?;
    let mut kept = if args.deploy.no_recreate {
        KeptServices::take(&mut stack, &deployed, &args.deploy, !args.no_start)?
    } else {
        KeptServices::default()
    };
    // A restored state has the images and completions of its backup.
    if kept.to_start.is_some() && app.api.status().await?.recovery_open {
        return Err(failed!(
            "during a recovery, --no-recreate would start the backup's versions again\nnext: omit --no-recreate"
        ));
    }
    args.deploy.check_scale(&stack, &deployed)?;
    let is_attached = !(args.detach || args.wait || args.no_start);
    let attached = match is_attached {
        true => Some(AttachedUp::new(app, project, args, &keys, &deployed).await?),
        false => None,
    };
    let started = Box::pin(start(app, project, &mut stack, &mut kept, args, dry_run)).await?;
    let mut changed = Box::pin(kept.apply(app, project, args.attached.aborts(), dry_run)).await?;
    if dry_run {
        return Ok(());
    }
    changed.extend(Box::pin(args.deploy.enforce_scale(app, &stack)).await?);
    let options = args.options(app);
    let ready = Box::pin(async {
        if let Some(started) = &started {
            let result = outcome::wait(app, &stack, started, &options).await;
            result.inspect_err(|failure| availability::explain_outage(app, &stack, started, failure))?;
            if args.detach || args.wait {
                Box::pin(availability::summarize(app, &stack, started)).await;
            }
        }
        let others = [&changed[..], &kept.active].concat();
        progress::wait(app, outcome::goals(app, &others, &options.wait), &options.wait).await?;
        if args.no_start && app.conventions.creates_containers {
            let deployed = project.existing(app, &keys).await?;
            try_join_all(deployed.iter().map(|one| containers::create_missing(app, project, one))).await?;
        }
        outcome::wait_for_removals(app, &stack, &options.wait).await?;
        outcome::check_stranded(app, &stack, started.as_ref().filter(|_| args.detach)).await
    });
    let attended = Box::pin(async {
        match (watcher, &attached) {
            (Some(watcher), _) => {
                // The next edit may fix a service that has failed.
                watch::warn(app, ready.await);
                watcher.run(app, project, args).await
            }
            (None, Some(attached)) => attached.attend(ready).await,
            (None, None) => ready.await,
        }
    });
    let Some(attached) = &attached else { return attended.await };
    let times = started.iter().map(|one| one.created_at).chain(changed.iter().map(|one| one.updated_at));
    let since = times.filter_map(|time| SystemTime::try_from(time?).ok()).min();
    Box::pin(attached.show_logs(&stack, since, attended)).await
}

async fn start(
    app: &App,
    project: &Project,
    stack: &mut Stack,
    kept: &mut KeptServices,
    args: &UpArgs,
    dry_run: bool,
) -> Result<Option<Deployment>> {
    let known = Box::pin(deploy::prepare(app, stack, &args.deploy, dry_run)).await?;
    let (removes, rehearses) = (args.deploy.remove_orphans, args.rehearsal.rehearse);
    orphans::settle(app, project, stack, &known, removes, dry_run || rehearses).await?;
    Box::pin(connectivity::warn(app, stack, &known)).await;
    let starts = !args.no_start;
    if args.attached.aborts() {
        kept.to_start.iter_mut().chain([&mut *stack]).for_each(|part| disable_restarts(part, &known));
    }
    let stopped = if starts {
        let mut paused = pause::find(app, &known).await?;
        paused.retain(|one| {
            stack.services.iter().any(|own| own.spec.name == one.service_name)
                || find(&kept.active, &one.service_name).is_some()
        });
        if !paused.is_empty() {
            let replaced = Box::pin(deploy::to_stop(app, stack, &known, &args.deploy)).await?;
            let restarted = deploy::restarted_with(stack, &known, &replaced);
            paused.retain(|one| {
                !replaced.contains(&one.service_name) && !restarted.contains(&one.service_name)
            });
            pause::reject_start(project, &paused)?;
        }
        kept.waiting.clone()
    } else {
        Box::pin(deploy::to_stop(app, stack, &known, &args.deploy)).await?
    };
    let options = DeploymentOptions { dry_run, stopped, ..args.options(app) };
    let started = Box::pin(deploy::submit(app, stack, known.clone(), &args.deploy, &options, starts)).await?;
    if removes && rehearses {
        orphans::settle(app, project, stack, &known, removes, dry_run).await?;
    }
    Ok(started)
}

/// Lets the containers that are about to start exit permanently, as they would without a `restart` key in Docker.
fn disable_restarts(stack: &mut Stack, known: &[Service]) {
    for spec in stack.services.iter_mut().map(|service| &mut service.spec) {
        let is_running = find(known, &spec.name)
            .and_then(|one| one.status.as_ref())
            .is_some_and(|status| status.running > 0);
        if !is_running && !spec.mode.is_job() && spec.restart.condition == RestartCondition::OnFailure {
            spec.restart.condition = RestartCondition::None;
        }
    }
}
