//! `skein job`: manages services that run to completion, once or on a schedule.

use std::cmp::Reverse;

use clap_complete::ArgValueCompleter;
use skein_common::Timestamp;
use skein_output::{
    TableRow, columns, name_and_json,
    service::{is_run, name},
    text,
};
use skein_proto::v1::{JobPhase, JobRun, ScheduleControl, Service};

use crate::{
    app::App,
    command::each,
    completion,
    failure::Result,
    progress::{self, WaitArgs, WaitGoal},
    watch::live::{self, RefreshTrigger},
};

/// List and run jobs, and suspend or resume their schedules
///
/// A job is a service whose deploy.mode is replicated-job or global-job. A job with x-skein.schedule has no instances
/// of its own. Instead, a run is created at each scheduled time: a service named JOB-TIME that works with all service
/// commands.
#[derive(Debug, clap::Subcommand)]
pub enum JobCommand {
    /// List jobs with their schedule, next run and last result
    #[command(visible_alias = "list", after_help = "Examples:\n  skein job ls\n  skein job ls -o wide")]
    Ls {
        /// Watch for changes and update the list
        #[arg(long, short)]
        watch: bool,
    },
    /// Run a job now and wait for it to complete
    ///
    /// For a scheduled job, this starts an additional run, even if another run is in progress. Any other job is rerun,
    /// which is possible only after it has finished.
    #[command(after_help = "Examples:\n  skein job run shop_backup\n  skein job run shop_backup --detach")]
    Run {
        /// Name or ID of a job
        #[arg(value_name = "JOB", add = ArgValueCompleter::new(completion::jobs))]
        job: String,
        /// Let the service start without data that it has or might have
        #[arg(long)]
        accept_storage_change: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// List the runs of a job, latest first
    ///
    /// The last three completed runs and the last failed run are kept, unless the schedule sets different limits.
    #[command(
        visible_alias = "runs",
        after_help = "\
Examples:
  skein job history shop_backup
  skein logs shop_backup-20261123t2115      show the logs of one run"
    )]
    History {
        /// Name or ID of a job
        #[arg(value_name = "JOB", add = ArgValueCompleter::new(completion::jobs))]
        job: String,
        /// Watch for changes and update the list
        #[arg(long, short)]
        watch: bool,
    },
    /// Suspend job schedules
    ///
    /// Runs in progress continue. Runs that fall due while the schedule is suspended are skipped.
    #[command(after_help = "Example:\n  skein job suspend shop_backup")]
    Suspend {
        /// Names or IDs of jobs
        #[arg(required = true, value_name = "JOB", add = ArgValueCompleter::new(completion::jobs))]
        jobs: Vec<String>,
    },
    /// Resume job schedules from the next scheduled time
    #[command(after_help = "Example:\n  skein job resume shop_backup")]
    Resume {
        /// Names or IDs of jobs
        #[arg(required = true, value_name = "JOB", add = ArgValueCompleter::new(completion::jobs))]
        jobs: Vec<String>,
    },
}

pub async fn run(app: &App, command: JobCommand) -> Result<()> {
    match command {
        JobCommand::Ls { watch } => live::list(app, watch, RefreshTrigger::Services, || list(app)).await,
        JobCommand::Run { job, accept_storage_change, wait } => {
            let run = app.api.run_job(&job, accept_storage_change).await?;
            app.print_done(&run, &format!("{} started", name(&run)))?;
            progress::wait(app, vec![WaitGoal::running(&run)], &wait).await
        }
        JobCommand::History { job, watch } => {
            live::list(app, watch, RefreshTrigger::Services, || history(app, &job)).await
        }
        JobCommand::Suspend { jobs } => control(app, &jobs, ScheduleControl::Suspend, "suspended").await,
        JobCommand::Resume { jobs } => control(app, &jobs, ScheduleControl::Resume, "resumed").await,
    }
}

async fn list(app: &App) -> Result<Vec<JobRow>> {
    let all = app.api.services(&[]).await?;
    let (runs, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_run);
    let jobs = others.into_iter().filter(|service| service.job.is_some() || service.schedule.is_some());
    let with_run = |service: Service| {
        let own = runs.iter().filter(|run| run.owner_id == service.id);
        let latest = own.max_by_key(|run| order_of_runs(run)).unwrap_or(&service);
        JobRow { latest: latest.job.clone(), service }
    };
    let mut jobs: Vec<JobRow> = jobs.map(with_run).collect();
    jobs.sort_by_key(TableRow::name);
    Ok(jobs)
}

async fn history(app: &App, job: &str) -> Result<Vec<JobRunRow>> {
    let job = app.api.service(job).await?;
    let mut runs = app.api.runs(&job.id).await?;
    // A job without a schedule has a single run, which is the job itself.
    if job.job.is_some() {
        runs.push(job);
    }
    runs.sort_by_key(|run| Reverse(order_of_runs(run)));
    Ok(runs.into_iter().map(JobRunRow).collect())
}

async fn control(app: &App, jobs: &[String], control: ScheduleControl, what: &str) -> Result<()> {
    each(app, jobs, |job| async move {
        let service = app.api.control_schedule(&job, control).await?;
        app.print_done(&service, &format!("{} {what}", name(&service)))
    })
    .await?;
    Ok(())
}

/// Sorts runs by due time, then by creation.
pub fn order_of_runs(run: &Service) -> (Option<Timestamp>, u64) {
    (text::instant(run.scheduled_for.as_ref()), run.created_revision)
}

fn phase(run: &JobRun) -> String {
    text::enum_word(run.phase().as_str_name(), "JOB_PHASE_")
}

fn time(at: Option<&prost_types::Timestamp>) -> String {
    text::instant(at).map(text::rfc3339_seconds).unwrap_or_default()
}

/// A job and its current or latest run.
struct JobRow {
    service: Service,
    latest: Option<JobRun>,
}

impl TableRow for JobRow {
    columns!(|row, _| {
        let schedule = row.service.spec.as_ref().and_then(|spec| spec.schedule.clone());
        let state = row.service.schedule.unwrap_or_default();
        let runs = row.latest.as_ref().is_some_and(|run| run.phase() == JobPhase::Running);
        let active = if schedule.is_some() { state.active } else { u32::from(runs) };
        let suspended = schedule.as_ref().is_some_and(|schedule| schedule.suspend);
        let next = if suspended { "suspended".to_owned() } else { time(state.next.as_ref()) };
        [
            column("NAME", name(&row.service).to_owned()),
            column("SCHEDULE", schedule.as_ref().map(|schedule| schedule.cron.clone()).unwrap_or_default()),
            wide("TIME ZONE", schedule.map(|schedule| schedule.time_zone).unwrap_or_default()),
            column("NEXT", next),
            column("LAST", time(state.last.as_ref())),
            column("RUNNING", active.to_string()),
            column("LATEST", row.latest.as_ref().map(phase).unwrap_or_default()),
            column("MESSAGE", row.latest.as_ref().map(|run| run.reason.clone()).unwrap_or_default()),
        ]
    });

    name_and_json!(|row| name(&row.service).to_owned(), "Service", &row.service);
}

/// A run of a job.
struct JobRunRow(Service);

impl TableRow for JobRunRow {
    columns!(|row, now| {
        let status = row.0.status.clone().unwrap_or_default();
        let run = row.0.job.clone().unwrap_or_default();
        let started = text::instant(run.started_at.as_ref());
        let ended = text::instant(run.finished_at.as_ref()).unwrap_or(now);
        let message = if run.reason.is_empty() { status.message } else { run.reason.clone() };
        [
            column("RUN", name(&row.0).to_owned()),
            wide("ID", row.0.id.clone()),
            column("DUE", time(row.0.scheduled_for.as_ref())),
            column("PHASE", if row.0.deleting { "being-removed".to_owned() } else { phase(&run) }),
            column("DONE", format!("{}/{}", status.completed, status.desired)),
            column("STARTED", started.map(text::rfc3339_seconds).unwrap_or_default()),
            column("TOOK", started.map(|started| text::duration(ended.since(started))).unwrap_or_default()),
            column("MESSAGE", message),
        ]
    });

    name_and_json!(|row| name(&row.0).to_owned(), "Service", &row.0);
}
