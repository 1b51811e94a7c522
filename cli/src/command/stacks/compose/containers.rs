//! The commands that reach into containers: `skein compose exec`, `attach`, `cp` and `top`.

use std::{
    io::{self, IsTerminal as _},
    slice,
    time::{Duration, Instant},
};

use skein_output::{instance, service::name};
use skein_proto::v1::{self, Instance, exec_start::ConnectTo};
use tokio::{io::empty, time::sleep};

use super::{deploy, format, job_files, orphans, ps};
use crate::{
    app::App,
    command::containers::{
        attach,
        container_stream::ContainerStream,
        cp::{self, CopyLocation},
        exec,
    },
    failure::{Failure, Result},
    project::Project,
};

const POLL: Duration = Duration::from_millis(200);
const CREATED_WITHIN: Duration = Duration::from_mins(10);

#[derive(Debug, clap::Args)]
pub struct ReplicaArgs {
    /// Service
    pub service: String,
    /// Number of the replica [default: the first that is running]
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub struct TerminalArgs {
    /// Do not allocate a pseudo-terminal
    #[arg(long, short = 'T', alias = "no-TTY", num_args = 0..=1, require_equals = true, value_name = "BOOL")]
    #[arg(default_missing_value = "true", hide_possible_values = true)]
    no_tty: Option<bool>,
}

/// Run a command in a running container
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein compose exec web sh\n  skein compose exec -T db psql < dump.sql")]
pub struct ExecArgs {
    #[command(flatten)]
    pub replica: ReplicaArgs,
    /// Command and arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
    /// Run the command in the background, and discard its output
    #[arg(long, short)]
    detach: bool,
    #[command(flatten)]
    process: exec::ProcessArgs,
    #[command(flatten)]
    terminal: TerminalArgs,
}

/// Attach to the main process of a container
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose attach console")]
pub struct AttachArgs {
    #[command(flatten)]
    pub replica: ReplicaArgs,
    /// Do not attach standard input
    #[arg(long)]
    no_stdin: bool,
}

/// Copy files or directories between containers and this machine
///
/// Of a scheduled job, it reaches the files in the volumes and mounted paths, also between runs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose cp db:/tmp/dump.sql .")]
pub struct CpArgs {
    /// SERVICE:PATH, a local path, or - for a tar archive
    source: String,
    /// Destination, in the same format as SOURCE
    destination: String,
    /// Number of the replica [default: from the first, or to all]
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    #[command(flatten)]
    options: cp::CopyOptions,
}

/// List the processes in the project's containers
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose top web")]
pub struct TopArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

impl ReplicaArgs {
    fn target(&self, project: &Project) -> String {
        project.service_name(&self.service) + &self.index.map(|index| format!(".{index}")).unwrap_or_default()
    }
}

impl CpArgs {
    /// The service that the copy reads or writes; `None` = the arguments are invalid.
    pub fn service(&self, app: &App) -> Option<&str> {
        match (CopyLocation::parse(&self.source), CopyLocation::parse(&self.destination)) {
            (CopyLocation::Container { .. }, CopyLocation::Container { .. }) => None,
            (CopyLocation::Local(source), _) if !app.folder.join(source).exists() => None,
            (CopyLocation::Container { target, path }, _) | (_, CopyLocation::Container { target, path }) => {
                (!path.is_empty()).then_some(target)
            }
            _ => None,
        }
    }
}

impl TerminalArgs {
    pub fn connect(&self, process: &mut exec::ProcessArgs) {
        process.interactive = true;
        let is_wanted = process.tty || (io::stdin().is_terminal() && io::stdout().is_terminal());
        process.tty = self.no_tty.map_or(is_wanted, |no_tty| !no_tty);
    }
}

/// The running replicas of a service; at least one.
pub async fn running(
    app: &App,
    project: &Project,
    key: &String,
    index: Option<u32>,
) -> Result<Vec<Instance>> {
    let mut found = all_of(app, project, slice::from_ref(key)).await?;
    found.retain(|one| ps::is_up(one) && index.is_none_or(|index| one.slot == index));
    if found.is_empty() {
        return Err(not_running(key, index));
    }
    Ok(found)
}

pub fn not_running(key: &str, index: Option<u32>) -> Failure {
    let replica = index.map(|index| format!("replica {index} of ")).unwrap_or_default();
    failed!("{replica}{key} is not running\nnext: skein compose ps -a {key}")
}

pub async fn all_of(app: &App, project: &Project, keys: &[String]) -> Result<Vec<Instance>> {
    let mut found = Vec::new();
    for service in project.existing(app, keys).await? {
        found.extend(ps::containers(app, &service).await?);
    }
    Ok(found)
}

pub async fn exec(app: &App, project: &Project, args: ExecArgs) -> Result<()> {
    let ExecArgs { replica, command, detach, mut process, terminal } = args;
    let mut target = replica.target(project);
    if app.conventions.keeps_runs && replica.index.is_none() {
        let all = app.api.stack_services(&project.stack).await?;
        let is_running = |one: &v1::Service| one.status.as_ref().is_some_and(|status| status.running > 0);
        let idle = deploy::find(&all, &target).filter(|one| !is_running(one));
        let mut commands = all.iter().filter(|one| orphans::is_command(one, &all) && is_running(one));
        target = commands
            .find(|run| idle.is_some_and(|one| one.id == run.owner_id))
            .map_or(target, |run| run.id.clone());
    }
    if !detach {
        terminal.connect(&mut process);
        return exec::run(app, exec::ExecArgs { target, command, process }).await;
    }
    process.tty = false;
    let v1::ProcessOverrides { command, user, working_dir, environment } =
        process.overrides(app, &command)?;
    let connect_to = Some(ConnectTo::Detached(v1::DetachedCommand { command }));
    let start = v1::ExecStart { target, user, working_dir, environment, connect_to, ..Default::default() };
    exec::connect(app, start).await.map(drop)
}

pub async fn attach(app: &App, project: &Project, args: &AttachArgs) -> Result<()> {
    attach::run(app, attach::AttachArgs { target: args.replica.target(project), no_stdin: args.no_stdin })
        .await
}

pub fn has_container(one: &Instance) -> bool {
    match ps::state(one) {
        "running" | "paused" | "restarting" => true,
        "exited" => one.observed.as_ref().is_some_and(|own| !own.container_id.is_empty() || own.attempt > 1),
        _ => false,
    }
}

/// The containers of the first `most` replicas; at least one. A copy must not silently miss a replica.
fn replicas_for_copy<'a>(
    key: &str,
    all: &'a [Instance],
    index: Option<u32>,
    most: usize,
) -> Result<Vec<&'a Instance>> {
    let selected: Vec<_> = all.iter().filter(|one| index.is_none_or(|index| one.slot == index)).collect();
    let mut found = Vec::new();
    for replica in selected.chunk_by(|one, other| one.name == other.name).take(most) {
        let before = found.len();
        found.extend(replica.iter().copied().filter(|one| has_container(one)));
        if found.len() == before {
            let choice =
                if selected.len() > replica.len() { "select a replica with --index, or " } else { "" };
            return Err(failed!(
                "{} has no reachable container\nnext: {choice}see skein compose ps -a {key}",
                replica[0].name
            ));
        }
    }
    if found.is_empty() { Err(not_running(key, index)) } else { Ok(found) }
}

/// Creates the containers that a stopped service lacks. Reports what delays or prevents that.
pub async fn create_missing(app: &App, project: &Project, service: &v1::Service) -> Result<()> {
    if !service.stopped {
        return Ok(());
    }
    app.api.create_containers(&project.stack, name(service)).await?;
    let (mut shown, began) = (String::new(), Instant::now());
    loop {
        let mut missing = ps::containers(app, service).await?;
        missing.retain(|one| !one.id.is_empty() && !has_container(one));
        if let Some(text) = missing.iter().map(instance::message).find(|text| !text.is_empty())
            && text != shown
        {
            app.terminal.note(&format!("{}: {text}", name(service)));
            shown = text;
        }
        if began.elapsed() > CREATED_WITHIN
            || missing.iter().all(|one| ps::state(one) != "created" || instance::is_wanted(one))
        {
            return Ok(());
        }
        sleep(POLL).await;
    }
}

pub async fn cp(app: &App, project: &Project, args: &CpArgs) -> Result<()> {
    if let Some(key) = args.service(app)
        && let Some(job) =
            project.existing(app, &[key.to_owned()]).await?.pop().filter(|one| one.schedule.is_some())
    {
        if matches!(CopyLocation::parse(&args.destination), CopyLocation::Container { .. }) {
            job_files::check_has_run(app, project, &job).await?;
        }
        let copy = async |instance: &str| {
            let [source, destination] =
                [&args.source, &args.destination].map(|text| match CopyLocation::parse(text) {
                    CopyLocation::Container { path, .. } => format!("{instance}:{path}"),
                    CopyLocation::Local(_) | CopyLocation::Standard => text.clone(),
                });
            cp::run(app, cp::CpArgs { source, destination, options: args.options }).await
        };
        return Box::pin(job_files::with_container(app, &job, copy)).await;
    }
    let locations = async |text: &str, most: usize| match CopyLocation::parse(text) {
        CopyLocation::Container { target, path } => {
            for service in &project.existing(app, &[target.to_owned()]).await? {
                Box::pin(create_missing(app, project, service)).await?;
            }
            let all = all_of(app, project, &[target.to_owned()]).await?;
            let found = replicas_for_copy(target, &all, args.index, most)?;
            Ok::<_, Failure>(found.iter().map(|one| format!("{}:{path}", one.id)).collect())
        }
        CopyLocation::Local(_) | CopyLocation::Standard => Ok(vec![text.to_owned()]),
    };
    let (source, destinations) =
        (locations(&args.source, 1).await?.remove(0), locations(&args.destination, usize::MAX).await?);
    if source == "-" && destinations.len() > 1 {
        return Err(usage!("standard input can be copied to only one replica: add --index"));
    }
    for destination in destinations {
        cp::run(app, cp::CpArgs { source: source.clone(), destination, options: args.options }).await?;
    }
    Ok(())
}

pub async fn top(app: &App, project: &Project, args: &TopArgs) -> Result<()> {
    let mut lines = Vec::new();
    for one in all_of(app, project, &args.names).await?.into_iter().filter(ps::is_up) {
        let stream = ContainerStream::open(app, &one.id, ConnectTo::Processes(v1::ProcessList {})).await;
        let mut table = Vec::new();
        stream?.copy_both_ways(empty(), &mut table).await?;
        let table = String::from_utf8_lossy(&table);
        if lines.is_empty() {
            lines.extend(table.lines().next().map(|titles| format!("SERVICE\t#\t{titles}")));
        }
        let key = project.key(&one.service_name);
        lines.extend(table.lines().skip(1).map(|row| format!("{key}\t{}\t{row}", one.slot)));
    }
    Ok(app.terminal.print(&format::align(&lines.join("\n")))?)
}
