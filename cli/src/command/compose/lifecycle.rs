//! `skein compose down`, `stop`, `start` and `restart`.
//!
//! Invariant: only `down --volumes` deletes data, and never that of a project's directory.

use std::time::{Duration, SystemTime};

use skein_common::service::{ServiceMode, ServiceSpec};
use skein_compose::{RESTARTED, Stack};
use skein_output::service::name;
use skein_proto::v1::{ReadinessState, Service};
use tokio::time::sleep;

use super::{project::Project, transfer};
use crate::{
    app::App,
    command::{apply, stack},
    failure::Failure,
    images::spec_of,
    progress::{self, WaitArgs, WaitGoal},
};

/// Nodes remove a service's containers shortly after the service.
const REMOVAL_TRIES: u32 = 40;
const REMOVAL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct ServicesArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Accepted for compatibility: stop_grace_period applies
    #[arg(short = 't', hide = true)]
    grace_seconds: Option<u32>,
}

/// Remove the project's services
///
/// What containers wrote to the project's directories stays in the cluster, even with --volumes; see skein volume ls.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose down --volumes")]
pub struct DownArgs {
    #[command(flatten)]
    services: ServicesArgs,
    /// Also delete the named volumes that the files declare
    #[arg(long, short, conflicts_with = "names")]
    pub volumes: bool,
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

/// A new value for the label that makes a service replace its containers.
pub fn now() -> String {
    humantime::format_rfc3339_nanos(SystemTime::now()).to_string()
}

/// Whether all containers of the service have exited, and none is going to start.
pub fn has_exited(service: &Service) -> bool {
    service.status.as_ref().is_some_and(|status| {
        let has_failed = status.readiness.as_ref().is_some_and(|one| one.state() == ReadinessState::Failed);
        status.running == 0 && status.desired > 0 && (has_failed || status.completed >= status.desired)
    })
}

pub async fn down(app: &App, project: &Project, args: &DownArgs) -> Result<(), Failure> {
    let declared = if args.volumes { project.read(app, &[], true)?.volumes } else { Vec::new() };
    let services = project.deployed(app, &args.services.names).await?;
    if services.is_empty() {
        app.terminal.note(&format!("project {} has no services in the cluster", project.stack));
    }
    stack::remove_services(app, &services, &WaitArgs::default()).await?;
    if args.services.names.is_empty() {
        apply::files::prune(app, &project.stack, &[], &[]).await?;
    }
    if declared.is_empty() {
        return Ok(());
    }
    let listed = app.api.volumes().await?;
    for volume in listed.volumes.iter().filter(|volume| declared.contains(&volume.name)) {
        for tries in 1.. {
            match app.api.remove_volume(&volume.node, &volume.name).await {
                Err(Failure::Refused(why))
                    if why.code == tonic::Code::FailedPrecondition && tries < REMOVAL_TRIES =>
                {
                    sleep(REMOVAL_PAUSE).await;
                }
                result => {
                    result?;
                    break;
                }
            }
        }
        app.report(&format!("{} removed from {}\n", volume.name, volume.node))?;
    }
    if listed.unreached.is_empty() {
        return Ok(());
    }
    let nodes = listed.unreached.iter().map(|one| one.node.as_str()).collect::<Vec<_>>().join(", ");
    Err(Failure::Failed(format!(
        "volumes may remain on nodes that do not respond: {nodes}\nnext: skein volume ls"
    )))
}

pub async fn stop(app: &App, project: &Project, keys: &[String]) -> Result<(), Failure> {
    let mut goals = Vec::new();
    for service in project.deployed(app, keys).await? {
        if spec_of(&service).is_some_and(|spec| matches!(spec.mode, ServiceMode::Replicated { .. })) {
            let stopped = app.api.scale(&service.id, 0).await?;
            app.print_done(&stopped, &format!("{} stopping", name(&service)))?;
            goals.push(WaitGoal::running(&stopped));
        } else if !has_exited(&service) {
            let key = project.key(name(&service));
            app.terminal.print_stderr(&format!(
                "warning: {key} is global or a job, and keeps running: use skein compose down {key}"
            ));
        }
    }
    progress::wait(app, goals, &WaitArgs::default()).await
}

/// Starts the services that do not run. With `restarts`, also replaces the containers of the others.
pub async fn start(app: &App, project: &Project, args: &ServicesArgs, restarts: bool) -> Result<(), Failure> {
    let mut stack = project.read(app, &args.names, !restarts)?;
    project.deployed(app, &args.names).await?;
    transfer::files(app, &mut stack).await?;
    let (deployed, mut goals) = (project.deployed(app, &[]).await?, Vec::new());
    for written in &stack.services {
        let Some(service) = deployed.iter().find(|service| name(service) == written.spec.name) else {
            continue;
        };
        let Some(mut spec) = spec_of(service).filter(|spec| spec.schedule.is_none()) else { continue };
        match (&mut spec.mode, &written.spec.mode) {
            (ServiceMode::Replicated { replicas: stopped @ 0 }, ServiceMode::Replicated { replicas }) => {
                *stopped = *replicas;
            }
            _ if restarts || has_exited(service) => {
                drop(spec.container.labels.insert(RESTARTED.to_owned(), now()));
            }
            _ => continue,
        }
        use_current_files(&mut spec, &stack);
        // `up --exit-code-from` has turned restarts off.
        spec.restart.condition = written.spec.restart.condition;
        let updated = Box::pin(app.api.update(&service.id, (&spec).into(), &service.etag)).await?;
        app.print_done(&updated, &format!("{} {}starting", spec.name, if restarts { "re" } else { "" }))?;
        goals.push(WaitGoal::running(&updated));
    }
    if deployed.is_empty() {
        return Err(Failure::Failed(format!(
            "project {} is not deployed\nnext: skein compose up -d",
            project.stack
        )));
    }
    progress::wait(app, goals, &WaitArgs::default()).await
}

/// Gives a deployed spec the files that were just sent, as a bind mount would. Returns whether they differ.
pub fn use_current_files(spec: &mut ServiceSpec, stack: &Stack) -> bool {
    let before = spec.container.mounts.clone();
    for mount in spec.container.mounts.iter_mut().filter(|mount| mount.options.files.is_some()) {
        let path = stack.paths.iter().find(|path| path.name == mount.source);
        mount.options.files = path.and_then(|path| path.reference.clone()).or(mount.options.files.take());
    }
    spec.container.mounts != before
}
