//! `skein compose logs`.

use futures_util::future::{LocalBoxFuture, join_all, try_join_all};
use skein_output::service::name;
use skein_proto::v1::stream_logs_request::Source;

use super::deploy::find;
use crate::{
    app::App,
    command::containers::logs::{self, LogOptions},
    failure::Result,
    project::Project,
};

/// Show the output of the project's containers
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose logs -f --tail 20 web")]
pub struct LogsArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Number of the replica [default: all]
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    #[command(flatten)]
    options: LogOptions,
}

pub fn options_for(app: &App, project: &Project, options: LogOptions) -> LogOptions {
    let short_names_in = app.conventions.has_docker_output.then(|| project.stack.clone());
    LogOptions { is_project: true, short_names_in, ..options }
}

pub async fn run(app: &App, project: &Project, LogsArgs { names, index, options }: LogsArgs) -> Result<()> {
    let options = options_for(app, project, options);
    match (index, names.as_slice()) {
        (None, _) => show(app, project, &names, &options).await,
        (Some(index), [key]) => {
            let target = format!("{}.{index}", project.service_name(key));
            Box::pin(logs::run(app, logs::LogsArgs { target, options })).await
        }
        (Some(_), _) => Err(usage!("--index requires exactly one service")),
    }
}

async fn show(app: &App, project: &Project, keys: &[String], options: &LogOptions) -> Result<()> {
    let deployed = project.existing(app, if options.reads_archives() { &[] } else { keys }).await?;
    let show = async |name: &str, source, exists| match exists {
        true => logs::show(app, options, source, options.previous).await,
        false if options.reads_archives() => {
            let missing = failed!("{name} is not deployed, and has no archived logs\nnext: skein compose ls");
            logs::show_removed(app, options.clone(), source, missing).await
        }
        false => Ok(()),
    };
    // The kept containers of earlier runs would bury the output of the services.
    if keys.is_empty()
        && app.conventions.keeps_runs
        && !(options.follow || options.reads_archives() || deployed.is_empty())
    {
        let names = deployed.iter().map(|one| name(one).to_owned()).collect();
        return logs::show_services(app, options, &project.stack, names).await;
    }
    if keys.is_empty() {
        return show(&project.stack, Source::Stack(project.stack.clone()), !deployed.is_empty()).await;
    }
    let names: Vec<_> = keys.iter().map(|key| project.service_name(key)).collect();
    // The output of a schedule is that of its latest run.
    let is_latest_run =
        |name: &str| !options.follow && find(&deployed, name).is_some_and(|job| job.schedule.is_some());
    let may_merge = names.len() > 1 && !options.reads_archives();
    let (merged, separate): (Vec<_>, Vec<_>) = names
        .iter()
        .cloned()
        .partition(|name| may_merge && !is_latest_run(name) && find(&deployed, name).is_some());
    let mut shown: Vec<LocalBoxFuture<'_, _>> = Vec::new();
    if !merged.is_empty() {
        shown.push(Box::pin(logs::show_services(app, options, &project.stack, merged)));
    }
    for name in &separate {
        shown.push(match is_latest_run(name) {
            true => {
                Box::pin(logs::run(app, logs::LogsArgs { target: name.clone(), options: options.clone() }))
            }
            false => Box::pin(show(name, Source::Service(name.clone()), find(&deployed, name).is_some())),
        });
    }
    if options.follow {
        return try_join_all(shown).await.map(drop);
    }
    // One incomplete log must not cut the others short.
    join_all(shown).await.into_iter().collect()
}
