//! `skein exec`: runs a command in a running container, attached to the local terminal or pipes.
//!
//! Invariant: the terminal is restored no matter how the command exits. At most one chunk of standard input is read
//! ahead of what the container has accepted. The CLI exits with the command's exit code. Starting the command is
//! retried only if it definitely did not start.

mod pipes;

use std::{cell::RefCell, io, time::Duration};

use clap_complete::ArgValueCompleter;
use skein_proto::{
    STDIN_WINDOW,
    v1::{self, exec_request, exec_response::Message as Said},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{Semaphore, mpsc},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tonic_types::StatusExt as _;

use self::pipes::ThreadedWriter;
use crate::{
    api,
    app::App,
    completion,
    failure::{Failure, Result},
    masters::RetrySafety,
    terminal::mode::{self, ModeGuard},
};

/// Maximum number of queued outgoing messages.
const QUEUE: usize = 4;
/// Time limit for writing the remaining output after the command has exited.
const SHOWN_WITHIN: Duration = Duration::from_secs(60);

/// Run a command in a running container
#[derive(Debug, clap::Args)]
#[command(after_help = "\
skein exits with the command's exit code. If skein itself fails, it prints an error and exits with 1, 64 or 69.
If skein exits first, the command is terminated.

Examples:
  skein exec -it shop_web -- sh                 open a shell in an instance of the service
  skein exec shop_web.3 -- env                  run a command in a specific instance
  skein exec -i shop_db -- psql -U shop < dump.sql
  skein exec -u root -w /srv -e DEBUG=1 shop_web -- ls -l")]
pub struct ExecArgs {
    /// Name or ID of an instance (shop_web.3), or of a service to use its first running instance
    #[arg(value_name = "INSTANCE|SERVICE", add = ArgValueCompleter::new(completion::services_and_instances))]
    pub target: String,
    /// Command and arguments; not interpreted by a shell
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub command: Vec<String>,
    #[command(flatten)]
    pub process: ProcessArgs,
}

#[derive(Debug, clap::Args)]
pub struct ProcessArgs {
    /// Attach standard input to the command
    #[arg(long, short)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal
    #[arg(long, short)]
    pub tty: bool,
    /// User to run as: NAME or UID, optionally followed by :GROUP
    #[arg(long, short, value_name = "USER")]
    pub user: Option<String>,
    /// Working directory inside the container
    #[arg(long, short, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Set an environment variable; without =VALUE, the value is taken from the local environment
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
}

pub async fn run(app: &App, args: ExecArgs) -> Result<()> {
    let start = start(app, &args)?;
    let (requests, answers) = connect(app, start).await?;
    run_attached(requests, answers, args.process.interactive, args.process.tty).await
}

/// Attaches the local terminal or pipes until the process in the container exits. A non-zero exit code is returned as a
/// failure.
pub(super) async fn run_attached(
    requests: ExecRequestSender,
    mut answers: Streaming<v1::ExecResponse>,
    interactive: bool,
    tty: bool,
) -> Result<()> {
    let (mut stdout, mut stderr) = (ThreadedWriter::start(io::stdout()), ThreadedWriter::start(io::stderr()));
    // From here on, dropping this value restores the terminal, however the function returns.
    let raw = if tty && interactive { ModeGuard::raw()? } else { None };
    let credit = Semaphore::new(STDIN_WINDOW);
    let ended = tokio::select! {
        ended = output(&mut answers, &mut stdout, &mut stderr, &credit) => ended,
        // Docker detaches from a main process at the end of the input, so unused input stays open.
        never = input(&requests, &credit), if interactive => match never {},
        never = resizes(&requests, tty) => match never {},
        code = termination_signal() => Err(Failure::Command(code)),
    };
    let shown =
        tokio::time::timeout(SHOWN_WITHIN, async { stdout.finish().await.and(stderr.finish().await) }).await;
    drop(raw);
    let code = ended?;
    shown.unwrap_or(Ok(()))?;
    exit_with(code)
}

pub fn exit_with(code: i32) -> Result<()> {
    match code {
        0 => Ok(()),
        // A failure must not become 0 when the exit code is truncated to its low byte.
        code => Err(Failure::Command(u8::try_from(code & 0xff).unwrap_or(1).max(1))),
    }
}

impl ProcessArgs {
    pub fn overrides(&self, app: &App, command: &[String]) -> Result<v1::ProcessOverrides> {
        if self.tty && self.interactive && !mode::is_terminal() {
            return Err(usage!("standard input is not a terminal: omit -t"));
        }
        let variable = |text: &String| match text.split_once('=') {
            Some((name, value)) => Some((name.to_owned(), value.to_owned())),
            None => {
                let if_unset = (!app.conventions.reads_docker_settings).then(String::new);
                Some((text.clone(), app.environment.get(text).cloned().or(if_unset)?))
            }
        };
        Ok(v1::ProcessOverrides {
            command: command.to_vec(),
            user: self.user.clone().unwrap_or_default(),
            working_dir: self.workdir.clone().unwrap_or_default(),
            environment: self.env.iter().filter_map(variable).collect(),
        })
    }
}

fn start(app: &App, args: &ExecArgs) -> Result<v1::ExecStart> {
    let v1::ProcessOverrides { command, user, working_dir, environment } =
        args.process.overrides(app, &args.command)?;
    let (tty, stdin) = (args.process.tty, args.process.interactive);
    Ok(v1::ExecStart {
        target: args.target.clone(),
        command,
        tty,
        stdin,
        user,
        working_dir,
        environment,
        size: if tty { mode::size() } else { None },
        connect_to: None,
        check_access: false,
    })
}

pub(super) type ExecRequestSender = mpsc::Sender<v1::ExecRequest>;

/// Starts the command, or connects to something else in the container.
pub async fn connect(
    app: &App,
    start: v1::ExecStart,
) -> Result<(ExecRequestSender, Streaming<v1::ExecResponse>)> {
    let sender = RefCell::new(None);
    let answers = app
        .api
        .masters
        .call(RetrySafety::WhenNotDone, |channel| {
            let (requests, stream) = mpsc::channel(QUEUE);
            // The send cannot fail, because the queue is empty.
            let _ = requests.try_send(request(exec_request::Message::Start(start.clone())));
            sender.replace(Some(requests));
            async move { api::instances(channel).exec(ReceiverStream::new(stream)).await }
        })
        .await?;
    let requests = sender.into_inner().ok_or_else(|| failed!("no master was contacted"))?;
    Ok((requests, answers))
}

pub(super) const fn request(message: exec_request::Message) -> v1::ExecRequest {
    v1::ExecRequest { message: Some(message) }
}

/// Writes the output until the command exits, and returns its exit code.
async fn output(
    answers: &mut Streaming<v1::ExecResponse>,
    stdout: &mut ThreadedWriter,
    stderr: &mut ThreadedWriter,
    credit: &Semaphore,
) -> Result<i32> {
    loop {
        match answers.message().await.map_err(lost)?.map(|answer| answer.message) {
            Some(Some(Said::Stdout(bytes))) => stdout.write(bytes).await?,
            Some(Some(Said::Stderr(bytes))) => stderr.write(bytes).await?,
            Some(Some(Said::Exit(v1::ExecExit { code }))) => return Ok(code),
            Some(Some(Said::StdinTaken(bytes))) => {
                credit.add_permits(usize::try_from(bytes).unwrap_or(0).min(STDIN_WINDOW));
            }
            Some(Some(Said::Started(started))) if started.uses_snapshot => {
                let v1::ExecStarted { instance_name, node_name, .. } = started;
                // The terminal may be in raw mode.
                let note = format!(
                    "{instance_name} on {node_name} uses a snapshot of the project's files: edits reach it at the next up or restart\r\n"
                );
                stderr.write(note.into()).await?;
            }
            Some(Some(Said::Started(_)) | None) => {}
            None => return Err(lost(Status::unavailable("the stream was closed"))),
        }
    }
}

fn lost(status: Status) -> Failure {
    if status.get_error_details().error_info().is_some() {
        return status.into();
    }
    let why = status.message();
    failed!("the connection to the cluster was lost, and the command may still be running ({why})")
}

/// Sends standard input. Never returns, because output may continue after the end of the input.
async fn input(requests: &ExecRequestSender, credit: &Semaphore) -> std::convert::Infallible {
    let mut input = pipes::read_stdin();
    while let Some(bytes) = input.recv().await {
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if let Ok(permits) = credit.acquire_many(size).await {
            permits.forget();
        }
        if requests.send(request(exec_request::Message::Stdin(bytes))).await.is_err() {
            return std::future::pending().await;
        }
    }
    let _gone = requests.send(request(exec_request::Message::StdinEnd(v1::StdinEnd {}))).await;
    std::future::pending().await
}

/// Sends the new size of the terminal whenever it changes.
async fn resizes(requests: &ExecRequestSender, tty: bool) -> std::convert::Infallible {
    if let (true, Ok(mut changed)) = (tty, signal(SignalKind::window_change())) {
        while changed.recv().await.is_some() {
            if let Some(size) = mode::size() {
                let _gone = requests.send(request(exec_request::Message::Resize(size))).await;
            }
        }
    }
    std::future::pending().await
}

/// Waits for a signal that would otherwise terminate the process without restoring the terminal. Returns the exit code
/// that a shell reports for it.
pub(super) async fn termination_signal() -> u8 {
    let (Ok(mut terminated), Ok(mut hung_up)) =
        (signal(SignalKind::terminate()), signal(SignalKind::hangup()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminated.recv() => 143,
        _ = hung_up.recv() => 129,
    }
}
