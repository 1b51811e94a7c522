//! `skein compose`: runs a project on the cluster with the commands and meaning of `docker compose`.
//!
//! Invariant: a project is a stack, so every other command works on it too.

mod earlier_name;
mod lifecycle;
mod project;
mod up;

use std::io::{self, IsTerminal as _};

use futures_util::future::try_join_all;
use skein_output::{self as output, OutputFormat, instance};
use skein_proto::v1::stream_logs_request::Source;

use self::earlier_name::CommandEffect;
use self::project::{Project, ProjectArgs};
use super::{
    exec, logs,
    run::{self as one_off},
    stack,
};
use crate::{app::App, failure::Failure, images, transfer};

/// Run a project of docker compose on the cluster
///
/// Files, variables and commands mean what they mean to `docker compose`. The files and directories that services
/// mount are sent to the cluster. The project becomes a stack of the same name.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein compose up -d                     build, send and start everything
  skein compose -f prod.yaml -p shop ps
  skein compose exec web sh
  skein compose down")]
pub struct ComposeArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(subcommand)]
    pub command: ComposeCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum ComposeCommand {
    Up(up::UpArgs),
    Down(lifecycle::DownArgs),
    Ps(PsArgs),
    Logs(LogsArgs),
    Exec(ExecArgs),
    Run(RunArgs),
    Restart(lifecycle::RestartArgs),
    Stop(lifecycle::StopArgs),
    Start(lifecycle::StartArgs),
    Kill(lifecycle::KillArgs),
    Rm(lifecycle::RmArgs),
    Build(BuildArgs),
    Config(ConfigArgs),
    /// List projects
    #[command(after_help = "Example:\n  skein compose ls")]
    Ls,
}

/// List the project's containers
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose ps -a")]
pub struct PsArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Include containers that have exited
    #[arg(long, short)]
    all: bool,
    /// Print only the names of their services
    #[arg(long)]
    services: bool,
}

/// Show the output of the project's containers
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose logs -f --tail 20 web")]
pub struct LogsArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    #[command(flatten)]
    options: logs::LogOptions,
    #[arg(long, hide = true)]
    no_color: bool,
}

/// Run a command in a running container
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein compose exec web sh\n  skein compose exec -T db psql < dump.sql")]
pub struct ExecArgs {
    /// Service
    service: String,
    /// Command and arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
    /// Number of the replica [default: the first that is running]
    #[arg(long, value_name = "N")]
    index: Option<u32>,
    #[command(flatten)]
    process: exec::ProcessArgs,
    #[command(flatten)]
    terminal: TerminalArgs,
}

/// Start a service's dependencies, and run a command in a new container of the service
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose run --rm web ./manage.py migrate")]
#[group(skip)]
pub struct RunArgs {
    #[command(flatten)]
    run: one_off::RunArgs,
    /// Do not start the dependencies
    #[arg(long)]
    no_deps: bool,
    /// Let services start without data that they have now, or that an unreachable node might have
    #[arg(long)]
    accept_storage_change: bool,
    /// Build the images first
    #[arg(long)]
    build: bool,
    #[command(flatten)]
    terminal: TerminalArgs,
}

#[derive(Debug, clap::Args)]
struct TerminalArgs {
    /// Do not allocate a pseudo-terminal
    #[arg(long, short = 'T', alias = "no-TTY")]
    no_tty: bool,
}

/// Build images, and send them to the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose build --no-cache web")]
pub struct BuildArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Set a build-time variable
    #[arg(long, value_name = "NAME=VALUE")]
    build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pull: bool,
}

/// Print the merged Compose file; with --quiet, only check it
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose config --services")]
pub struct ConfigArgs {
    /// Print only the names of the services
    #[arg(long, conflicts_with = "images")]
    services: bool,
    /// Print only the names of the images
    #[arg(long)]
    images: bool,
    /// Format of the file
    #[arg(long, value_parser = ["yaml", "json"], default_value = "yaml")]
    format: String,
}

/// # Errors
/// When the command fails.
pub async fn run(app: &App, args: ComposeArgs) -> Result<(), Failure> {
    let ComposeArgs { project: selection, command } = args;
    let effect = match &command {
        ComposeCommand::Up(_) | ComposeCommand::Run(_) => CommandEffect::Deploys,
        ComposeCommand::Down(down) if down.volumes => CommandEffect::DeletesVolumes,
        _ => CommandEffect::Reversible,
    };
    let project = async || Box::pin(earlier_name::settle(app, Project::find(app, &selection)?, effect)).await;
    match command {
        ComposeCommand::Up(up) => Box::pin(up::run(app, &project().await?, &up)).await,
        ComposeCommand::Down(args) => Box::pin(lifecycle::down(app, &project().await?, &args)).await,
        ComposeCommand::Restart(args) => Box::pin(lifecycle::restart(app, &project().await?, &args)).await,
        ComposeCommand::Start(args) => Box::pin(lifecycle::start(app, &project().await?, &args)).await,
        ComposeCommand::Kill(args) => Box::pin(lifecycle::kill(app, &project().await?, &args)).await,
        ComposeCommand::Rm(args) => Box::pin(lifecycle::rm(app, &project().await?, &args)).await,
        ComposeCommand::Stop(args) => {
            Box::pin(lifecycle::stop(app, &project().await?, &args.names, args.timeout)).await
        }
        ComposeCommand::Ps(args) => ps(app, &project().await?, &args).await,
        ComposeCommand::Logs(args) => show_logs(app, &project().await?, &args.names, &args.options).await,
        ComposeCommand::Exec(ExecArgs { service, command, index, mut process, terminal }) => {
            let slot = index.map(|index| format!(".{index}")).unwrap_or_default();
            let target = project().await?.service_name(&service) + &slot;
            terminal.connect(&mut process);
            exec::run(app, exec::ExecArgs { target, command, process }).await
        }
        ComposeCommand::Run(RunArgs { mut run, no_deps, accept_storage_change, build, terminal }) => {
            let project = project().await?;
            tokio::select! {
                prepared = Box::pin(up::prepare_run(app, &project, &run.service, !no_deps, build, accept_storage_change)) => prepared?,
                Ok(()) = tokio::signal::ctrl_c() => return Err(Failure::Command(130)),
            }
            run.service = project.service_name(&run.service);
            if !run.detach {
                terminal.connect(&mut run.process);
            }
            Box::pin(one_off::run(app, run)).await
        }
        ComposeCommand::Build(args) => Box::pin(build(app, &project().await?, &args)).await,
        ComposeCommand::Config(args) => config(app, &Project::find(app, &selection)?, &args),
        ComposeCommand::Ls => {
            Box::pin(stack::run(app, stack::StackCommand::Ls(stack::LsArgs { watch: false }))).await
        }
    }
}

impl TerminalArgs {
    fn connect(&self, process: &mut exec::ProcessArgs) {
        process.interactive = true;
        process.tty =
            !self.no_tty && (process.tty || (io::stdin().is_terminal() && io::stdout().is_terminal()));
    }
}

async fn ps(app: &App, project: &Project, args: &PsArgs) -> Result<(), Failure> {
    let mut found = Vec::new();
    for service in project.deployed(app, &args.names).await? {
        found.extend(app.api.instances(&service.id, "").await?);
    }
    found.retain(|one| !instance::has_terminated(one) || (args.all && instance::is_wanted(one)));
    super::service::sort(&mut found);
    if !args.services {
        return app.print_list(&found);
    }
    found.dedup_by(|a, b| a.service_name == b.service_name);
    found.iter().try_for_each(|one| Ok(app.terminal.print_line(project.key(&one.service_name))?))
}

async fn show_logs(
    app: &App,
    project: &Project,
    names: &[String],
    options: &logs::LogOptions,
) -> Result<(), Failure> {
    let services = project.deployed(app, names).await?;
    if names.is_empty() && !services.is_empty() {
        return logs::show(app, options, Source::Stack(project.stack.clone()), options.previous).await;
    }
    let show = |service: skein_proto::v1::Service| {
        logs::show(app, options, Source::Service(service.id), options.previous)
    };
    try_join_all(services.into_iter().map(show)).await.map(drop)
}

async fn build(app: &App, project: &Project, args: &BuildArgs) -> Result<(), Failure> {
    let mut stack = project.read(app, &args.names, false)?;
    for build in stack.services.iter_mut().filter_map(|service| service.build.as_mut()) {
        build.options.extend(args.build_arg.iter().map(|pair| format!("--build-arg={pair}")));
        build.options.extend(args.no_cache.then(|| "--no-cache".to_owned()));
        build.options.extend(args.pull.then(|| "--pull".to_owned()));
    }
    images::build(app, &mut stack, |_| true, false).await
}

fn config(app: &App, project: &Project, args: &ConfigArgs) -> Result<(), Failure> {
    let stack = project.read(app, &[], true)?;
    let mut document = stack.document();
    document["name"] = stack.name.into();
    let text = match stack.services.iter() {
        _ if app.terminal.quiet => String::new(),
        services if args.services => services.flat_map(|service| [&service.key, "\n"]).collect(),
        services if args.images => {
            services.flat_map(|service| [&service.spec.container.image, "\n"]).collect()
        }
        _ if args.format == "json" || app.format == OutputFormat::Json => output::pretty(&document),
        _ => output::yaml::render(&document),
    };
    Ok(app.terminal.print(&text)?)
}
