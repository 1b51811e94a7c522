//! `skein run`: runs a one-off command in a new container with the settings of a service.
//!
//! Invariant: the container starts only after this process has attached to it, so output is complete and unchanged.
//! Unless detached or kept, the job is removed however the command ends. If this process is killed, the agent stops the
//! container and the masters remove the job later.

use std::{convert::Infallible, time::Duration};

use clap_complete::ArgValueCompleter;
use skein_output::{
    instance::{has_terminated, message, phase},
    service::name,
    text::printable,
};
use skein_proto::v1::{
    self, Instance, Phase, Service, exec_request::Message as Input, exec_start::ConnectTo,
};
use tokio::time::timeout;

use super::{
    container_stream::ContainerStream,
    exec::{self, ExecRequestSender, ProcessArgs},
};
use crate::{
    app::App,
    completion,
    failure::{Failure, Result},
    watch::{ResumableWatch, WatchUpdate},
};

/// Time for the node to report a process whose output has ended.
const REPORTED_WITHIN: Duration = Duration::from_secs(30);

/// Run a one-off command in a new container of a service
///
/// The container has the service's image, environment, secrets, configs, volumes and networks, but no published ports,
/// routes or health checks. It is removed when the command exits.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
skein exits with the command's exit code. If skein itself fails, it prints an error and exits with 1, 64 or 69.
If skein exits first or loses its connection, the command is terminated; use --detach for long commands.

Examples:
  skein run shop_web -- ./manage.py check
  skein run -it shop_web -- sh                  open a shell, even if the service cannot start
  skein run shop_web -- pg_dump -h db shop > dump.sql
  skein run -d shop_web -- ./manage.py reindex  run in the background")]
pub struct RunArgs {
    /// Name or ID of the service
    #[arg(add = ArgValueCompleter::new(completion::services))]
    pub service: String,
    /// Command and arguments; not interpreted by a shell [default: the service's command]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub command: Vec<String>,
    #[command(flatten)]
    pub options: RunOptions,
}

/// The options that `skein compose run` also has.
#[derive(Debug, clap::Args)]
pub struct RunOptions {
    #[command(flatten)]
    pub process: ProcessArgs,
    /// Replace the entrypoint of the service or image
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Run in the background; the job and its log are kept for an hour after it finishes
    #[arg(long, short, conflicts_with = "interactive")]
    pub detach: bool,
    /// Maximum time to wait for the container to be created
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
    /// Accepted for compatibility with docker compose run
    #[arg(long, hide = true)]
    pub rm: bool,
}

/// # Errors
/// When the command cannot be started, or exits with a code other than 0.
pub async fn run(app: &App, args: RunArgs) -> Result<()> {
    let request = v1::RunOneOffRequest { service: args.service, ..args.options.request(app, &args.command)? };
    let job = start(app, request).await?;
    if args.options.detach {
        return app.print_done(&job, &format!("{0} started\nnext: skein logs -f {0}", name(&job)));
    }
    follow(app, &job, &args.options, false).await
}

impl RunOptions {
    pub fn request(&self, app: &App, command: &[String]) -> Result<v1::RunOneOffRequest> {
        Ok(v1::RunOneOffRequest {
            process: Some(self.process.overrides(app, command)?),
            entrypoint: self.entrypoint.iter().cloned().collect(),
            tty: self.process.tty,
            stdin: self.process.interactive,
            attached: !self.detach,
            ..Default::default()
        })
    }
}

/// Returns the job that runs the command.
pub async fn start(app: &App, request: v1::RunOneOffRequest) -> Result<Service> {
    let response = Box::pin(app.api.run_one_off(request)).await?;
    for warning in &response.warnings {
        app.warn(&printable(warning));
    }
    response.run.ok_or_else(|| failed!("the master's response has no run"))
}

/// Returns the ID of the container once its process has started; `None` = the job is still waiting.
pub async fn wait_until_started(app: &App, job: &Service, args: &RunOptions) -> Result<Option<String>> {
    match timeout(args.wait_timeout, wait_for(app, job, |one| phase(one) > Phase::Starting)).await {
        Ok(Ok(instance)) if has_terminated(&instance) && exit_code(&instance).is_none() => {
            outcome(&instance).map(|()| None)
        }
        Ok(Ok(instance)) => Ok(instance.observed.map(|observed| observed.container_id)),
        // With --rm, a short command is already gone.
        Ok(Err(failure)) if failure.is_not_found() && args.rm => Ok(None),
        Ok(Err(failure)) => Err(failure),
        Err(_) => {
            app.warn(&format!("{} has not started yet", name(job)));
            Ok(None)
        }
    }
}

/// Attaches to the job's command, and removes the job afterward, unless it `stays` and the command has exited.
pub async fn follow(app: &App, job: &Service, args: &RunOptions, stays: bool) -> Result<()> {
    let name = name(job);
    let mut keep = false;
    let result = tokio::select! {
        result = attend(app, job, args, &mut keep) => {
            keep |= stays && matches!(result, Ok(()) | Err(Failure::Command(_)));
            result
        }
        Ok(()) = tokio::signal::ctrl_c() => Err(Failure::Command(130)),
        code = exec::termination_signal() => Err(Failure::Command(code)),
    };
    if !keep
        && let Err(failure) = app.api.delete_service(&job.id).await
        && !failure.is_not_found()
    {
        app.warn(&format!("failed to remove {name}: {failure}"));
    }
    result
}

/// Sets `keep` if the job's log is the only record of what the command did.
async fn attend(app: &App, job: &Service, args: &RunOptions, keep: &mut bool) -> Result<()> {
    let name = name(job);
    let created = timeout(args.wait_timeout, wait_for(app, job, |one| phase(one) >= Phase::Starting)).await;
    let limit = humantime::format_duration(args.wait_timeout);
    let instance = created.map_err(|_| failed!("{name} did not start within {limit}"))??;
    match phase(&instance) {
        Phase::Starting => {}
        Phase::Rejected => return outcome(&instance),
        _ => {
            *keep = true;
            return Err(failed!(
                "{name} started on {} without waiting for skein\nnext: skein logs -f {name}",
                instance.node_name
            ));
        }
    }
    let to = ConnectTo::MainProcess(v1::MainProcess::default());
    let ContainerStream { requests, answers, .. } = ContainerStream::open(app, &instance.id, to).await?;
    let ProcessArgs { interactive, tty, .. } = args.process;
    let streamed = tokio::select! {
        streamed = exec::run_attached(requests.clone(), answers, interactive, tty) => streamed,
        never = set_size(app, job, &requests), if tty => match never {},
    };
    // The stream also ends when the process cannot be started, and only the instance has the reason.
    if !matches!(streamed, Ok(()) | Err(Failure::Command(126..=128))) {
        return streamed;
    }
    let ended = timeout(REPORTED_WITHIN, wait_for(app, job, has_terminated)).await;
    outcome(&ended.map_err(|_| failed!("{name} did not report an exit code"))??)
}

/// `None` = the process has not started.
fn exit_code(instance: &Instance) -> Option<i64> {
    instance.observed.as_ref()?.exit_code.filter(|_| phase(instance) != Phase::Rejected)
}

fn outcome(instance: &Instance) -> Result<()> {
    match exit_code(instance) {
        Some(code) => exec::exit_with(code.try_into().unwrap_or(1)),
        None => Err(failed!("{} failed: {}", instance.name, message(instance))),
    }
}

/// Waits until the job's instance meets a condition, and reports what delays its start.
pub async fn wait_for(app: &App, job: &Service, is_met: impl Fn(&Instance) -> bool) -> Result<Instance> {
    let subject = v1::WatchInstancesRequest { service: job.id.clone(), ..Default::default() };
    let (mut watch, mut shown, mut latest) =
        (ResumableWatch::new(&app.api.masters, subject), String::new(), 0);
    loop {
        let instances = match watch.next().await? {
            WatchUpdate::All(all) => all,
            WatchUpdate::Changed(instance) => vec![instance],
            // This fails if someone has removed the job.
            WatchUpdate::Gone(_) => app.api.instances(&job.id, "").await?,
        };
        let instance = instances.into_iter().max_by_key(|instance| instance.created_revision);
        if let Some(instance) = instance.filter(|instance| instance.created_revision >= latest) {
            latest = instance.created_revision;
            if is_met(&instance) {
                return Ok(instance);
            }
            let delay = match (phase(&instance), message(&instance)) {
                (Phase::Pulling, text) if text.is_empty() => "pulling the image".to_owned(),
                (_, text) => text,
            };
            if phase(&instance) < Phase::Starting && !delay.is_empty() && delay != shown {
                app.terminal.note(&format!("{}: {delay}", name(job)));
                shown = delay;
            }
        }
    }
}

/// Sends the size of the terminal once the process runs, because Docker rejects it before then.
async fn set_size(app: &App, job: &Service, requests: &ExecRequestSender) -> Infallible {
    if wait_for(app, job, |one| phase(one) > Phase::Starting).await.is_ok()
        && let Some(size) = crate::terminal::mode::size()
    {
        // If the connection is lost, the response stream reports it.
        let _gone = requests.send(exec::request(Input::Resize(size))).await;
    }
    std::future::pending().await
}
