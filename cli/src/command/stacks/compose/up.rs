//! `skein compose up`, `create` and `scale`: deploy a project, and optionally stay attached to it.
//!
//! Invariant: leaving `up` changes nothing in the cluster, unless the user asked it to stop the services.

mod connectivity;
mod no_recreate;
pub mod watch;

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use skein_common::service::RestartCondition;
use skein_compose::Stack;
use skein_output::{
    instance::{has_terminated, is_wanted},
    service::{name, state},
};
use skein_proto::v1::{Deployment, Instance, RunState, Service};
use tokio::time::sleep;

use self::no_recreate::KeptServices;
use super::{
    activity::is_active,
    deploy::{self, DeployArgs, find},
    lifecycle::{self, pause},
    logs, ps,
};
use crate::{
    app::App,
    command::{
        containers::{exec, logs::LogOptions},
        monitoring::explain::availability,
        stacks::apply::{self, DeploymentOptions},
        workloads::service::parse_scale,
    },
    failure::Failure,
    progress::{self, WaitArgs, WaitGoal},
    project::Project,
    restart::has_exited,
    stop_timeout::StopTimeout,
};

/// Edits are not applied during a wait, and may be what a service needs to become ready.
const WATCH_WAIT_SECONDS: u32 = 30;
const POLL: Duration = Duration::from_millis(300);
/// Time for the last lines of a container to arrive.
const LAST_LINES: Duration = Duration::from_secs(1);

/// Build, send and start the project's services
///
/// Without --detach, the command shows the logs of the listed services until they have exited, and fails if one of
/// them has failed. Ctrl-C leaves them running.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Examples:
  skein compose up -d
  skein compose up -d --build web
  skein compose up --exit-code-from tests")]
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

    fn options(&self) -> DeploymentOptions {
        let limit =
            |seconds: u64| u32::try_from(seconds).ok().filter(|seconds| *seconds > 0).unwrap_or(u32::MAX);
        DeploymentOptions {
            rollback_on_failure: self.rollback_on_failure,
            stop_timeout: self.timeout.duration(),
            requires_certificates: self.wait,
            wait_monitor: (!self.wait && !self.rollback_on_failure).then_some(Duration::ZERO),
            wait: WaitArgs {
                detach: false,
                wait_timeout: Duration::from_secs(
                    self.wait_timeout.map_or(if self.watch { WATCH_WAIT_SECONDS } else { 300 }, limit).into(),
                ),
                until_ready: self.detach && !self.wait && !self.rollback_on_failure,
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

pub async fn run(app: &App, project: &Project, args: &UpArgs, dry_run: bool) -> Result<(), Failure> {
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
        return Err(Failure::Failed(
            "during a recovery, --no-recreate would start the backup's versions again\nnext: omit --no-recreate".to_owned(),
        ));
    }
    args.deploy.check_scale(&stack, &deployed)?;
    let is_attached = !(args.detach || args.wait || args.no_start);
    let earlier =
        if is_attached { exited(app, &deployed, args.attached.aborts()).await? } else { Vec::new() };
    let started = Box::pin(start(app, project, &mut stack, &mut kept, args, dry_run)).await?;
    let changed = Box::pin(kept.apply(app, project, args.attached.aborts(), dry_run)).await?;
    if dry_run {
        return Ok(());
    }
    let ready = Box::pin(async {
        if let Some(started) = &started {
            apply::wait(app, &stack, started, &args.options()).await?;
            if args.detach || args.wait {
                Box::pin(availability::summarize(app, &stack)).await;
            }
        }
        progress::wait(
            app,
            changed.iter().chain(&kept.active).map(WaitGoal::running).collect(),
            &args.options().wait,
        )
        .await
    });
    let earlier = earlier.into_iter().map(|instance| instance.id).collect();
    let attended = Box::pin(async {
        if let Some(watcher) = watcher {
            // The next edit may fix a service that has failed.
            watch::warn(app, ready.await);
            return watcher.run(app, project, args).await;
        }
        if !is_attached {
            return ready.await;
        }
        let result = Box::pin(attend(app, project, &keys, ready, args, &earlier)).await;
        sleep(LAST_LINES).await;
        result
    });
    if !is_attached {
        return attended.await;
    }
    let times = started.iter().map(|one| one.created_at).chain(changed.iter().map(|one| one.updated_at));
    let since = times.filter_map(|time| SystemTime::try_from(time?).ok()).min();
    with_logs(app, project, &stack, &keys, args, since, attended).await
}

async fn with_logs(
    app: &App,
    project: &Project,
    stack: &Stack,
    keys: &[String],
    args: &UpArgs,
    since: Option<SystemTime>,
    attended: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let options = LogOptions {
        follow: true,
        since: Some(since.unwrap_or_else(SystemTime::now)),
        no_prefix: args.no_log_prefix,
        timestamps: args.timestamps,
        ..LogOptions::default()
    };
    let shown: Vec<_> = keys.iter().filter(|key| args.shows_logs_of(stack, key)).cloned().collect();
    let is_everything = args.deploy.names.is_empty() && shown == keys;
    let logs = async {
        match logs::show(app, project, if is_everything { &[] } else { &shown }, &options).await {
            // The caller still waits for the exit code.
            Err(failure) if failure.is_closed_output() && args.attached.aborts() => Ok(()),
            result => result,
        }
    };
    tokio::select! {
        result = attended => result,
        Err(failure) = Box::pin(logs), if !shown.is_empty() => Err(failure),
    }
}

async fn start(
    app: &App,
    project: &Project,
    stack: &mut Stack,
    kept: &mut KeptServices,
    args: &UpArgs,
    dry_run: bool,
) -> Result<Option<Deployment>, Failure> {
    let known = Box::pin(deploy::prepare(app, stack, &args.deploy, dry_run)).await?;
    if !args.deploy.remove_orphans {
        deploy::report_orphans(app, stack, &known);
    }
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
    let options = DeploymentOptions { dry_run, stopped, ..args.options() };
    Box::pin(deploy::submit(app, stack, known, &args.deploy, &options, starts)).await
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

/// The containers that have exited without being stopped, and are not restarted unless `with_restarting`.
async fn exited(app: &App, services: &[Service], with_restarting: bool) -> Result<Vec<Instance>, Failure> {
    let mut found = Vec::new();
    for service in services {
        found.extend(app.api.instances(&service.id, "").await?);
    }
    let has_ended =
        |one: &Instance| has_terminated(one) || (with_restarting && ps::state(one) == "restarting");
    found.retain(|instance| has_ended(instance) && is_wanted(instance) && !instance.lost);
    Ok(found)
}

/// Returns when the containers of the listed services have exited. `earlier` are the IDs of those that had exited before the deployment.
async fn attend(
    app: &App,
    project: &Project,
    keys: &[String],
    ready: impl Future<Output = Result<(), Failure>>,
    args: &UpArgs,
    earlier: &BTreeSet<String>,
) -> Result<(), Failure> {
    let decisive = args.attached.exit_code_from.as_ref().map(|key| project.service_name(key));
    let is_over = |services: &[Service]| {
        let mut awaited = keys.iter().filter(|key| args.deploy.is_named(key));
        awaited.all(|key| {
            find(services, &project.service_name(key)).is_none_or(|one| has_exited(one) || !is_active(one))
        })
    };
    let new_exits = async |services: &[Service]| {
        let mut found = exited(app, services, args.attached.aborts()).await?;
        let is_job = |instance: &Instance| {
            services.iter().any(|one| name(one) == instance.service_name && one.job.is_some())
        };
        // The successful end of a job only lets other services start.
        let is_expected = |one: &Instance| {
            (is_job(one) || args.attached.abort_on_container_failure)
                && code(one) == Some(0)
                && Some(&one.service_name) != decisive.as_ref()
        };
        found.retain(|one| !earlier.contains(&one.id) && code(one).is_some() && !is_expected(one));
        Ok::<_, Failure>(found)
    };
    let ended = async {
        loop {
            let services = project.deployed(app, keys).await?;
            let exits = new_exits(&services).await?;
            // A dependency that fails is reported by the deployment.
            let has_own = exits.iter().any(|one| {
                args.deploy.names.is_empty()
                    || args.deploy.names.iter().any(|key| project.service_name(key) == one.service_name)
            });
            if (args.attached.aborts() && !exits.is_empty()) || (has_own && is_over(&services)) {
                return Ok::<_, Failure>(exits);
            }
            sleep(POLL).await;
        }
    };
    let failed = async {
        ready.await?;
        app.on_interrupt(
            "detached; the services keep running\nnext: skein compose logs -f, or skein compose down"
                .to_owned(),
        );
        while !is_over(&project.deployed(app, keys).await?) {
            sleep(POLL).await;
        }
        Ok::<_, Failure>(())
    };
    let exits = tokio::select! {
        exits = ended => exits?,
        result = failed => {
            let exits = new_exits(&project.deployed(app, keys).await?).await?;
            if exits.is_empty() || !args.attached.aborts() {
                result?;
            }
            exits
        }
    };
    conclude(app, project, keys, args, &exits).await
}

fn code(instance: &Instance) -> Option<i64> {
    instance.observed.as_ref()?.exit_code
}

async fn conclude(
    app: &App,
    project: &Project,
    keys: &[String],
    args: &UpArgs,
    exits: &[Instance],
) -> Result<(), Failure> {
    for one in exits {
        app.terminal.note(&format!("{} exited with code {}", one.name, code(one).unwrap_or_default()));
    }
    if !args.attached.aborts() || exits.is_empty() {
        // A failure may come before or after the deployment's outcome, so that outcome alone is not enough.
        let mut services = project.deployed(app, &args.deploy.names).await?;
        services.retain(|one| keys.iter().any(|key| project.service_name(key) == name(one)));
        let has_failed =
            |one: &&Service| !one.stopped && has_exited(one) && state(one) != RunState::Completed;
        return services.iter().find(has_failed).map_or(Ok(()), |one| {
            let key = project.key(name(one));
            Err(Failure::Failed(format!("{key} has failed\nnext: skein compose ps -a {key}")))
        });
    }
    sleep(LAST_LINES).await;
    lifecycle::stop(app, project, keys, args.timeout).await?;
    let decisive = args.attached.exit_code_from.as_ref().map(|key| project.service_name(key));
    // A service that was still running has been stopped by a signal.
    let counted = exits.iter().find(|one| decisive.as_ref().is_none_or(|name| one.service_name == *name));
    exec::exit_with(counted.and_then(code).map_or(143, |code| code.try_into().unwrap_or(1)))
}
