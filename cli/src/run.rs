//! Runs one command line: parses it, connects to the masters if the command needs them, and reports a failure.

use std::{collections::BTreeMap, env, ffi::OsString, rc::Rc};

use clap::{CommandFactory as _, Parser as _};

use crate::{
    api::ApiClient,
    app::App,
    args::{Cli, GlobalOptions, help},
    command::{
        self, Command,
        access::{context, login},
        administration::{
            cluster::{ClusterCommand, create},
            recovery::RecoverySubcommand,
        },
        completions, manual,
        monitoring::simulate,
        setup::{doctor, init, join, leave, up},
        stacks::compose::ComposeCommand,
    },
    connection::is_socket,
    conventions::ComposeConventions,
    docker_compat::{
        self,
        entry_point::{self, DockerComposeCall},
    },
    failure::{EXIT_FAILED, EXIT_NOT_CONVERGED, EXIT_UNREACHABLE, EXIT_USAGE, Failure, Result},
    formation,
    masters::{FailoverClient, NoticeCallback},
    stop_timeout,
    target::{self, contexts},
    terminal::Terminal,
};

/// The exit code that shells report for a command interrupted by Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;
const REQUIRES_LINUX: &str = "this command manages a master or node on this machine, which requires Linux\n\
                              next: run it on a Linux machine, and connect from here with skein login";

/// Runs the command line of this process and returns its exit code.
pub async fn run() -> u8 {
    let arguments: Vec<OsString> = env::args_os().collect();
    let environment = target::environment();
    let (arguments, conventions) = match DockerComposeCall::of(&arguments, &environment) {
        None => (arguments, ComposeConventions::default()),
        Some(DockerComposeCall::Command(arguments)) => (arguments, ComposeConventions::DOCKER_COMPOSE),
        Some(DockerComposeCall::Metadata(text)) => {
            let terminal = Terminal::new(false);
            return finish(terminal.print_line(&text).map_err(Failure::from), &terminal);
        }
    };
    match parse(&arguments) {
        Ok(cli) => Box::pin(dispatch(cli, environment, conventions)).await,
        Err(error) => match explain(&error, &arguments, &Terminal::new(false)) {
            EXIT_USAGE if conventions.has_docker_output => EXIT_FAILED,
            code => code,
        },
    }
}

async fn dispatch(
    mut cli: Cli,
    environment: BTreeMap<String, String>,
    conventions: ComposeConventions,
) -> u8 {
    (cli.global.master, cli.global.context) =
        target::named(cli.global.master, cli.global.context, &environment);
    let terminal = Rc::new(Terminal::new(cli.global.quiet));
    let Some(command) = cli.command else {
        let text = help::grouped().render_help().to_string();
        return finish(terminal.print(&text).map_err(Failure::from), &terminal);
    };
    let (global, contexts) = (&cli.global, contexts::path(&environment));
    let result = match command {
        Command::Init(_) | Command::Join(_) | Command::Leave(_) | Command::Up(_) | Command::Down(_)
            if !cfg!(target_os = "linux") =>
        {
            Err(Failure::Usage(REQUIRES_LINUX.to_owned()))
        }
        Command::Completions(args) => completions::run(&terminal, Cli::command(), &args),
        Command::Manual(args) => manual::run(Cli::command(), &args),
        Command::Simulate(command) => simulate::run(&terminal, global.output, &command),
        Command::Context(command) => context::run(&terminal, global.output, &contexts, command),
        Command::Logout(_) => login::log_out(&terminal, &contexts, global.context.as_deref()),
        Command::Up(args) => tokio::select! {
            ended = up::up(&terminal, &environment, &args) => ended,
            () = ctrl_c() => return EXIT_INTERRUPTED,
        },
        Command::Down(args) => up::down(&terminal, &environment, &args).await,
        Command::Init(args) => Box::pin(init::run(&terminal, global.timeout, &args)).await,
        Command::Join(args) => Box::pin(join::run(&terminal, global.timeout, &args)).await,
        command => match (connect(global, &command, environment, conventions, &terminal), command) {
            // These also work when the cluster is unreachable or not formed.
            (Ok(app), Command::Leave(args)) => Box::pin(leave::run(app, &args)).await,
            (Ok(app), Command::Doctor(_)) => Box::pin(doctor::run(&app)).await,
            (Ok(app), Command::Cluster(ClusterCommand::Create(args))) => {
                Box::pin(create::run(app, &args)).await
            }
            (Ok(app), command) => return with_cluster(&app, command).await,
            (Err(failure), _) => {
                let code = finish(Err(failure), &terminal);
                return if conventions.has_docker_output { EXIT_FAILED } else { code };
            }
        },
    };
    finish(result, &terminal)
}

async fn with_cluster(app: &App, command: Command) -> u8 {
    // `skein run` handles Ctrl-C itself, to remove its job.
    let compose = if let Command::Compose(args) = &command { args.command.as_ref() } else { None };
    app.handles_interrupt
        .set(matches!(command, Command::Run(_)) || matches!(compose, Some(ComposeCommand::Run(_))));
    let (is_compose, is_login) = (compose.is_some(), matches!(command, Command::Login(_)));
    tokio::select! {
        result = Box::pin(command::run(app, command)) => {
            let result = match result {
                Err(failure) => Err(command::with_suggestion(app, failure).await),
                done => done,
            };
            if result.is_ok() && !is_login {
                Box::pin(login::follow_masters(app)).await;
            }
            login::follow_cluster_key(app);
            let is_own = !matches!(result, Err(Failure::Command(_)));
            match finish(result, &app.terminal) {
                // As with docker compose.
                EXIT_NOT_CONVERGED | EXIT_USAGE if is_compose && is_own => EXIT_FAILED,
                EXIT_UNREACHABLE if app.conventions.has_docker_output && is_own => EXIT_FAILED,
                code => code,
            }
        }
        failure = formation::detect_unformed_cluster(&app.api.masters) => finish(Err(failure), &app.terminal),
        () = unhandled_ctrl_c(app) => {
            let note = app.interrupt_note();
            if note.is_empty() {
                return EXIT_INTERRUPTED;
            }
            app.terminal.print_stderr(&note);
            if is_compose { EXIT_INTERRUPTED } else { EXIT_NOT_CONVERGED }
        }
    }
}

async fn unhandled_ctrl_c(app: &App) {
    ctrl_c().await;
    while app.handles_interrupt.get() {
        ctrl_c().await;
    }
}

async fn ctrl_c() {
    // If the handler cannot be installed, Ctrl-C terminates the process directly, which is also correct.
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    use ComposeCommand::{Commit, Config, Down, Export, Restart, Stop, Up};
    if arguments.iter().any(|word| word == "commit")
        && let Ok(cli) = Cli::try_parse_from(docker_compat::with_message(arguments))
        && matches!(compose_command(&cli), Some(Commit(_)))
    {
        return Ok(cli);
    }
    let stops_containers =
        |cli: &Cli| matches!(compose_command(cli), Some(Stop(_) | Restart(_) | Down(_) | Up(_)));
    let rewritten =
        stop_timeout::with_short_flag(arguments).and_then(|words| Cli::try_parse_from(words).ok());
    let parsed = rewritten.filter(stops_containers).map_or_else(|| Cli::try_parse_from(arguments), Ok);
    parsed.or_else(|error| {
        let renamed = Cli::try_parse_from(docker_compat::with_output_file(arguments)).ok();
        renamed.filter(|cli| matches!(compose_command(cli), Some(Config(_) | Export(_)))).ok_or(error)
    })
}

const fn compose_command(cli: &Cli) -> Option<&ComposeCommand> {
    if let Some(Command::Compose(args)) = &cli.command { args.command.as_ref() } else { None }
}

/// Explains a command line that cannot be parsed. For a Docker command it suggests the Skein equivalent instead of a
/// similarly named command.
fn explain(error: &clap::Error, arguments: &[OsString], terminal: &Terminal) -> u8 {
    if error.use_stderr() {
        let text = error.render().to_string();
        let words: Vec<String> =
            arguments.iter().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
        match docker_compat::hint(&words) {
            Some(hint) => {
                terminal.print_stderr(&format!("{}\n{hint}", text.lines().next().unwrap_or_default()));
            }
            None => terminal.print_stderr(text.trim_end()),
        }
        return EXIT_USAGE;
    }
    // The groups are added only here, so that other commands do not pay for them.
    let grouped = help::grouped().try_get_matches_from(arguments).err();
    let text = grouped.as_ref().unwrap_or(error).render().to_string();
    finish(terminal.print(&text).map_err(Failure::from), terminal)
}

fn finish(result: Result<()>, terminal: &Terminal) -> u8 {
    match result.map_err(target::explain_denied_socket) {
        Ok(()) => 0,
        Err(failure) => {
            if !failure.is_silent() {
                let is_about_files = matches!(&failure, Failure::File(_))
                    || matches!(&failure, Failure::NoPlan(why) if matches!(**why, Failure::File(_)));
                let prefix = if is_about_files { "" } else { "skein: " };
                terminal.print_stderr(&format!("{prefix}{failure}"));
            }
            failure.exit_code()
        }
    }
}

fn connect(
    global: &GlobalOptions,
    command: &Command,
    environment: BTreeMap<String, String>,
    conventions: ComposeConventions,
    terminal: &Rc<Terminal>,
) -> Result<App> {
    if matches!(command, Command::Compose(args) if matches!(args.command, Some(ComposeCommand::Build(_)))) {
        docker_compat::check_build_masters(&global.master).map_err(Failure::Usage)?;
    }
    let target = match command {
        Command::Login(args) => args.target()?,
        // It connects later, and `--context` names the context to create.
        Command::Cluster(ClusterCommand::Create(_)) => target::this_machine(),
        // A locked master responds only on its local socket.
        Command::Cluster(ClusterCommand::Unlock) if global.master.is_empty() => target::this_machine(),
        Command::Recovery(RecoverySubcommand::Confirm)
            if global.master.is_empty() && global.context.is_none() =>
        {
            target::prefer_socket(target::choose(&[], None, &environment)?, target::this_machine())
        }
        _ => target::choose(&global.master, global.context.as_deref(), &environment)?,
    };
    let is_local = global.master.is_empty() && target.addresses.iter().all(|address| is_socket(address));
    let is_offline = matches!(command, Command::Compose(args)
        if matches!(args.command, None | Some(ComposeCommand::Config(_) | ComposeCommand::Version(_))));
    if conventions.reads_docker_settings && is_local && !is_offline {
        entry_point::check_local_engine(&environment).map_err(Failure::Usage)?;
    }
    let speaker = Rc::clone(terminal);
    let notice = Box::new(move |text: &str| speaker.note(&format!("skein: {text}")));
    let (timeout, notice): (_, NoticeCallback) = match command {
        Command::Doctor(_) => (global.timeout.min(doctor::CALL_TIMEOUT), Box::new(|_| {})),
        Command::Leave(_) => (global.timeout, Box::new(|_| {})),
        _ => (global.timeout, notice),
    };
    let masters = FailoverClient::new(target.addresses, target.access, timeout, notice);
    let api = ApiClient::new(masters, global.stale);
    let context = global.context.clone();
    let folder = env::current_dir().unwrap_or_default();
    let mut app = App::new(api, Rc::clone(terminal), global.output, environment, folder, context);
    // Another computer may never have had the image, and must not replace it with a build of its own checkout.
    let rebuilds_removed_images = conventions.rebuilds_removed_images && is_local;
    app.conventions = ComposeConventions { rebuilds_removed_images, ..conventions };
    Ok(app)
}
