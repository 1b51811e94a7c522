//! `skein logs`: shows the output of containers on any node.
//!
//! Invariant: every line is shown once, or the command reports what is missing and fails.

mod escapes;
mod overlap;
mod printer;
mod problems;
mod reader;

use std::{num::ParseIntError, time::SystemTime};

use clap_complete::ArgValueCompleter;
use skein_master_state::state::means_container_id;
use skein_output::service::name;
use skein_proto::v1::{Instance, Service, stream_logs_request::Source};
use tokio::sync::oneshot;

pub use self::printer::replica_name;
use self::reader::LogStreamReader;
use crate::{
    app::App,
    command::workloads::job::order_of_runs,
    completion,
    failure::{Failure, Result},
    time_argument,
};

/// Show the container logs of a service or an instance
///
/// Lines from multiple instances are merged in time order. Each line is prefixed with the instance name and the attempt
/// number, which increases with each restart of the instance: `shop_web.3 #2 |`. Lines from standard error use !
/// instead of |.
///
/// Nodes keep the logs of removed containers for 7 days (logs.keep), even after their service is removed.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein logs shop_web                    show logs of current containers
  skein logs -f shop_web                 follow log output
  skein logs shop_web.3 --tail 20        show the last 20 lines of one instance
  skein logs shop_web --since 10m
  skein logs -p shop_web                 show logs of restarted, replaced and removed containers
  skein logs shop_web --all -n 100       show the last 100 lines of all containers, past and present
  skein logs shop_web --since 2d --until 1d --grep 'timeout|panic'
  skein logs shop_backup                 show the latest run of a scheduled job
  skein logs shop_backup-20261123t2115   show another run (see skein job history shop_backup)")]
pub struct LogsArgs {
    /// Name or ID of a service or an instance (shop_web.3)
    #[arg(value_name = "SERVICE|INSTANCE", add = ArgValueCompleter::new(completion::services_and_instances))]
    pub target: String,
    #[command(flatten)]
    pub options: LogOptions,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct LogOptions {
    /// Follow log output
    #[arg(long, short)]
    pub follow: bool,
    /// Show logs of exited containers: those before a restart, and those of replaced and removed instances
    #[arg(long, short, conflicts_with = "follow")]
    pub previous: bool,
    /// Show logs of all containers, including removed ones and every run of a job
    #[arg(long, short, conflicts_with_all = ["follow", "previous"])]
    pub all: bool,
    /// Show only lines that match a regular expression; (?i) ignores case. Implies --all, except with -f or -p
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Number of lines to show from the end of each instance's log, or with --all, of the whole result
    #[arg(long, short = 'n', value_name = "LINES", value_parser = parse_tail)]
    pub tail: Option<u32>,
    /// Show only logs since a relative time (10m) or a timestamp (2026-01-31T12:00), which is local unless it has an offset
    #[arg(long, value_name = "TIME", value_parser = time_argument::local)]
    pub since: Option<SystemTime>,
    /// Show only logs before a relative time or a timestamp. Implies --all, except with -p
    #[arg(long, value_name = "TIME", value_parser = time_argument::local, conflicts_with = "follow")]
    pub until: Option<SystemTime>,
    /// Omit the instance name and attempt number from each line
    #[arg(long, alias = "no-log-prefix")]
    pub no_prefix: bool,
    /// Show no colors on a terminal
    #[arg(long)]
    pub no_color: bool,
    /// Show timestamps
    #[arg(long, short)]
    pub timestamps: bool,
    /// A project keeps its containers, so a restart hides no output.
    #[arg(skip)]
    pub is_project: bool,
    /// Lines start as with Docker Compose, with the replica's name in this stack.
    #[arg(skip)]
    pub short_names_in: Option<String>,
    /// The containers' standard error goes to ours.
    #[arg(skip)]
    pub keeps_streams_apart: bool,
}

impl LogOptions {
    const fn filters(&self) -> bool {
        self.grep.is_some() || self.until.is_some()
    }

    /// Whether all containers and archives are searched.
    const fn searches(&self) -> bool {
        self.all || self.filters() && !self.follow && !self.previous
    }

    /// Whether the source may have been removed.
    pub const fn reads_archives(&self) -> bool {
        self.previous || self.searches()
    }
}

fn parse_tail(text: &str) -> Result<u32, ParseIntError> {
    if text == "all" { Ok(u32::MAX) } else { text.parse() }
}

pub async fn run(app: &App, args: LogsArgs) -> Result<()> {
    let LogsArgs { mut target, options } = args;
    let service = app.api.service(&target).await;
    // Unlike an ID, the name of a container also belonged to the replica's earlier instances.
    if options.reads_archives()
        && service.as_ref().is_err_and(Failure::is_not_found)
        && let Ok(instance) = app.api.instance(&target).await
        && instance.id != target
        && !instance.observed.is_some_and(|observed| means_container_id(&target, &observed.container_id))
    {
        target = instance.name;
    }
    let by_name = Source::Service(target.clone());
    // The name of a job covers all of its runs, and the name of a replica all of its instances.
    let covers_more = match &service {
        Ok(service) => options.searches() || options.follow && service.schedule.is_some(),
        Err(failure) => options.searches() && failure.is_not_found() && target.contains('.'),
    };
    if covers_more && service.is_ok() {
        return show(app, &options, by_name, false).await;
    }
    match resolve(app, &target, service, options.previous).await {
        Ok(_) if covers_more => show(app, &options, by_name, false).await,
        Ok((source, previous)) => show(app, &options, source, previous).await,
        Err(missing) if missing.is_not_found() && options.reads_archives() => {
            show_removed(app, options, by_name, missing).await
        }
        Err(failure) => Err(failure),
    }
}

/// Shows the archived logs of something that does not exist. Fails with `missing` if there are none.
pub async fn show_removed(app: &App, options: LogOptions, source: Source, missing: Failure) -> Result<()> {
    let options = LogOptions { all: true, previous: false, ..options };
    let reader = LogStreamReader::new(app, &options, source, false).failing_if_empty(missing);
    app.until_stdout_closes(Box::pin(reader.run())).await
}

pub async fn show(app: &App, options: &LogOptions, source: Source, previous: bool) -> Result<()> {
    app.until_stdout_closes(Box::pin(LogStreamReader::new(app, options, source, previous).run())).await
}

/// Shows the current containers of some services of a stack in one stream, so that their lines are in time order.
pub async fn show_services(
    app: &App,
    options: &LogOptions,
    stack: &str,
    services: Vec<String>,
) -> Result<()> {
    let reader =
        LogStreamReader::new(app, options, Source::Stack(stack.to_owned()), false).limited_to(services);
    app.until_stdout_closes(Box::pin(reader.run())).await
}

/// Follows these services of a stack, or all, until the logs of the instances that `last` receives have ended.
pub async fn follow_until(
    app: &App,
    options: &LogOptions,
    stack: &str,
    services: Vec<String>,
    last: oneshot::Receiver<Vec<Instance>>,
) -> Result<()> {
    let reader = LogStreamReader::new(app, options, Source::Stack(stack.to_owned()), false);
    app.until_stdout_closes(Box::pin(reader.limited_to(services).ending_with(last).run())).await
}

/// Returns the latest run of a scheduled job, because the job's output is the output of its runs.
async fn latest_run(app: &App, job: &Service) -> Result<Source> {
    let runs = app.api.runs(&job.id).await?;
    let Some(run) = runs.into_iter().max_by_key(order_of_runs) else {
        let name = name(job);
        return Err(failed!("{name} has not run yet\nnext: skein job run {name}"));
    };
    app.terminal.note(&format!("the latest run is {}", name(&run)));
    Ok(Source::Service(run.id))
}

/// Finds a service by id or name, or an instance by ID or by a name such as `web.3`. Also returns whether to read an
/// earlier container: with `previous`, that is the one before the last restart. If the instance was never restarted,
/// the instance that it replaced is returned instead.
pub async fn find(app: &App, target: &str, previous: bool) -> Result<(Source, bool)> {
    resolve(app, target, app.api.service(target).await, previous).await
}

async fn resolve(
    app: &App,
    target: &str,
    service: Result<Service>,
    previous: bool,
) -> Result<(Source, bool)> {
    let not_found = match service {
        Ok(service) if service.schedule.is_some() => {
            return Ok((latest_run(app, &service).await?, previous));
        }
        Ok(service) => return Ok((Source::Service(service.id), previous)),
        Err(failure) if failure.is_not_found() => failure,
        Err(failure) => return Err(failure),
    };
    let latest = match app.api.instance(target).await {
        Err(failure) if failure.is_not_found() => return Err(not_found),
        found => found?,
    };
    let was_restarted = latest.observed.as_ref().is_some_and(|observed| observed.attempt > 1);
    if previous && !was_restarted && latest.name == target {
        let instances = app.api.instances(&latest.service_id, "").await?.into_iter();
        let earlier = instances.filter(|one| one.name == target && one.id != latest.id);
        if let Some(replaced) = earlier.max_by_key(|one| one.created_revision) {
            return Ok((Source::Instance(replaced.id), false));
        }
    }
    Ok((Source::Instance(latest.id), previous))
}
