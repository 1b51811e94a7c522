//! Runs commands in containers for a master, and gives it access to their ports and files, each over a separate
//! connection.
//!
//! Invariant: the number of commands is bounded, and so is the data in flight for each. A master that stops reading
//! blocks only its command, and a command that stops reading blocks only its caller. If the stream closes before the
//! command exits, the command is terminated.
//!
//! See `session` for how requests arrive, and `runtime` for how a command is run.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::BoxStream};
use skein_common::{service::DEFAULT_STOP_GRACE, signal::Signal};
use skein_proto::v1::{
    self, agent_service_client::AgentServiceClient, exec_request::Message as Input,
    exec_response::Message as Said, exec_start::ConnectTo,
};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Streaming, transport::Channel};

use self::ExecError::{Abandoned, Failed};
use crate::{
    connection::{
        MasterTarget,
        leader_streams::{Admission, LeaderStreams},
    },
    runtime::{
        ContainerRuntime, ContainerStream, ExecCommand, ExecOutput, RunningExec, RuntimeError, StreamTarget,
        TerminalSize,
    },
    worker::WorkerHandle,
};

/// The maximum number of concurrent commands. Each holds two connections.
const COMMANDS: usize = 32;
/// The maximum number of messages in flight. Each holds at most one chunk of output.
const QUEUE: usize = 4;
/// A master must send its request within this time.
const SAID_WITHIN: Duration = Duration::from_secs(10);
/// Signals EOF to a process that reads from a terminal.
const END_OF_TEXT: &[u8] = &[4];

/// Serves exec requests.
pub(crate) struct ExecServer {
    runtime: Arc<dyn ContainerRuntime>,
    worker: WorkerHandle,
    streams: LeaderStreams,
}

type ExecOutbox = mpsc::Sender<v1::ServeExecRequest>;
type ExecInbound = Streaming<v1::ServeExecResponse>;

/// Why a request has no exit code.
enum ExecError {
    /// The stream closed before the command exited, so the result cannot be delivered.
    Abandoned,
    Failed(String),
}

impl From<RuntimeError> for ExecError {
    fn from(error: RuntimeError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl ExecServer {
    pub(crate) fn new(
        runtime: Arc<dyn ContainerRuntime>,
        worker: WorkerHandle,
        tracker: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self { runtime, worker, streams: LeaderStreams::new(COMMANDS, tracker, stop) }
    }

    /// Runs a command for this master.
    pub(crate) fn start(&self, master: &MasterTarget, start: v1::StartExec) {
        let (runtime, worker) = (Arc::clone(&self.runtime), self.worker.clone());
        self.streams.open(master, async move |client, admission| {
            serve(&*runtime, &worker, client, start, admission).await;
        });
    }
}

async fn serve(
    runtime: &dyn ContainerRuntime,
    worker: &WorkerHandle,
    mut client: AgentServiceClient<Channel>,
    start: v1::StartExec,
    admission: Admission,
) {
    let (messages, outgoing) = mpsc::channel(QUEUE);
    let first = v1::ServeExecRequest { stream_id: start.stream_id, can_connect: true, ..Default::default() };
    if messages.send(first).await.is_err() {
        return;
    }
    let answer = client.serve_exec(ReceiverStream::new(outgoing)).await;
    let Ok(mut orders) = answer.map(tonic::Response::into_inner) else { return };
    let served = match admission {
        Admission::TooMany => Err(Failed("too many commands are already running on this node".to_owned())),
        Admission::Admitted => run(runtime, worker, &start.instance_id, &messages, &mut orders).await,
    };
    let last = match served {
        Ok(code) => wrap_response(Said::Exit(v1::ExecExit { code })),
        Err(Failed(error)) => v1::ServeExecRequest { error, ..Default::default() },
        Err(Abandoned) => return,
    };
    if messages.send(last).await.is_ok() {
        // Wait for the master to close the stream, which confirms delivery of the last message.
        drop(messages);
        while let Ok(Some(_)) = orders.message().await {}
    }
}

fn wrap_response(message: Said) -> v1::ServeExecRequest {
    v1::ServeExecRequest { response: Some(v1::ExecResponse { message: Some(message) }), ..Default::default() }
}

async fn send(messages: &ExecOutbox, message: Said) -> Result<(), ExecError> {
    messages.send(wrap_response(message)).await.map_err(|_| Abandoned)
}

/// Returns the command's exit code, or why there is none.
async fn run(
    runtime: &dyn ContainerRuntime,
    worker: &WorkerHandle,
    instance: &str,
    messages: &ExecOutbox,
    orders: &mut ExecInbound,
) -> Result<i32, ExecError> {
    let first = timeout(SAID_WITHIN, orders.message()).await;
    let first = first.ok().and_then(Result::ok).flatten().and_then(|order| order.request);
    let Some(Input::Start(start)) = first.and_then(|request| request.message) else { return Err(Abandoned) };
    let instance = instance.parse().map_err(|_| Failed("no instance id".to_owned()))?;
    let Some(container) = worker.containers(instance).await.into_iter().next() else {
        return Err(Failed("the instance has no container on this node".to_owned()));
    };
    if let Some(ConnectTo::Signal(name)) = &start.connect_to {
        let signal = Signal::parse(name).ok_or_else(|| Failed(format!("{name:?} is not a signal")))?;
        let is_stop_signal = !runtime.signal(&container, signal).await?;
        let started = v1::ExecStarted { is_stop_signal, ..Default::default() };
        return send(messages, Said::Started(started)).await.map(|()| 0);
    }
    if let Some(ConnectTo::Paused(is_paused)) = start.connect_to {
        runtime.set_paused(&container, is_paused).await?;
        return send(messages, Said::Started(v1::ExecStarted::default())).await.map(|()| 0);
    }
    if let Some(to) = stream_target(&start) {
        let mut is_one_off = false;
        let attached = async { is_one_off = worker.attached(instance).await };
        let result = connect(runtime, &container, (to, attached), messages, orders).await;
        // Like a command, a one-off container does not outlive its client.
        if is_one_off
            && result.is_err()
            && let Err(error) = runtime.stop(&container, DEFAULT_STOP_GRACE).await
        {
            tracing::info!(%instance, %error, "one-off container abandoned; it may still be running");
        }
        return result;
    }
    let size = start.size.filter(|_| start.tty).map(size);
    let command = command(start);
    let RunningExec { id, output, input } = runtime.exec(&container, &command).await?;
    let (input, terminal) = (command.stdin.then_some(input), Terminal::OfCommand(&id));
    let talk = async {
        send(messages, Said::Started(v1::ExecStarted::default())).await?;
        if let Some(size) = size {
            resize(runtime, terminal, size).await;
        }
        tokio::select! {
            end = forward_output(output, messages) => end,
            () = forward_input(runtime, terminal, (input, command.tty), orders, messages) => Err(Abandoned),
            () = messages.closed() => Err(Abandoned),
        }
    };
    let ended = talk.await;
    if matches!(ended, Err(Abandoned))
        && let Err(error) = runtime.end_exec(&id).await
    {
        tracing::info!(%instance, %error, "command abandoned; it may still be running in its container");
    }
    ended?;
    Ok(runtime.exec_exit(&id).await?)
}

/// Connects the caller to a port, a path or the main process. Returns the exit code once the container's side closes.
/// `attached` runs once the main process is connected.
async fn connect(
    runtime: &dyn ContainerRuntime,
    container: &str,
    (to, attached): (StreamTarget, impl Future<Output = ()>),
    messages: &ExecOutbox,
    orders: &mut ExecInbound,
) -> Result<i32, ExecError> {
    let ContainerStream { path, main_process, output, input } = runtime.connect(container, &to).await?;
    send(messages, Said::Started(v1::ExecStarted { path, main_process, ..Default::default() })).await?;
    if main_process.is_some() {
        attached.await;
    }
    let terminal = main_process.map_or(Terminal::None, |_| Terminal::OfContainer(container));
    // Do not send the EOF character when the caller's input closes, because the main process outlives the caller.
    tokio::select! {
        ended = forward_output(output, messages) => ended?,
        () = forward_input(runtime, terminal, (Some(input), false), orders, messages) => return Err(Abandoned),
        () = messages.closed() => return Err(Abandoned),
    }
    Ok(if main_process.is_some() { runtime.exit_code(container).await? } else { 0 })
}

fn stream_target(start: &v1::ExecStart) -> Option<StreamTarget> {
    Some(match start.connect_to.clone()? {
        ConnectTo::Port(port) => StreamTarget::Port(u16::try_from(port).unwrap_or_default()),
        ConnectTo::ReadPath(path) => StreamTarget::ReadPath(path),
        ConnectTo::WritePath(path) => StreamTarget::WritePath(path),
        ConnectTo::MainProcess(_) => StreamTarget::MainProcess,
        ConnectTo::Signal(_) | ConnectTo::Paused(_) => return None,
        ConnectTo::Processes(_) => StreamTarget::Processes,
        ConnectTo::Detached(detached) => StreamTarget::Detached(ExecCommand {
            command: detached.command,
            tty: false,
            stdin: false,
            ..command(start.clone())
        }),
    })
}

fn command(start: v1::ExecStart) -> ExecCommand {
    let environment = start.environment.into_iter();
    ExecCommand {
        command: start.command,
        tty: start.tty,
        stdin: start.stdin,
        user: start.user,
        working_dir: start.working_dir,
        environment: environment.map(|(name, value)| format!("{name}={value}")).collect(),
    }
}

fn size(wire: v1::TerminalSize) -> TerminalSize {
    let bounded = |cells| u16::try_from(cells).unwrap_or(u16::MAX);
    TerminalSize { columns: bounded(wire.columns), rows: bounded(wire.rows) }
}

/// The terminal that the caller sees, with the engine's id of its command or container.
#[derive(Debug, Clone, Copy)]
enum Terminal<'a> {
    None,
    OfCommand(&'a str),
    OfContainer(&'a str),
}

/// A failed resize is only logged, because the command can continue with the wrong terminal size.
async fn resize(runtime: &dyn ContainerRuntime, terminal: Terminal<'_>, size: TerminalSize) {
    let resized = match terminal {
        Terminal::None => Ok(()),
        Terminal::OfCommand(exec) => runtime.resize_exec(exec, size).await,
        Terminal::OfContainer(container) => runtime.resize(container, size).await,
    };
    if let Err(error) = resized {
        tracing::debug!(?terminal, %error, "failed to resize a terminal");
    }
}

/// Forwards the command's output to the master until EOF.
async fn forward_output(
    mut output: BoxStream<'static, Result<ExecOutput, RuntimeError>>,
    messages: &ExecOutbox,
) -> Result<(), ExecError> {
    while let Some(ExecOutput { stderr, bytes }) = output.next().await.transpose()? {
        send(messages, if stderr { Said::Stderr(bytes) } else { Said::Stdout(bytes) }).await?;
    }
    Ok(())
}

/// Forwards the caller's input until the caller disconnects.
async fn forward_input(
    runtime: &dyn ContainerRuntime,
    terminal: Terminal<'_>,
    (mut input, tty): (Option<Box<dyn AsyncWrite + Send + Unpin>>, bool),
    orders: &mut ExecInbound,
    messages: &ExecOutbox,
) {
    while let Ok(Some(order)) = orders.message().await {
        match order.request.and_then(|request| request.message) {
            Some(Input::Stdin(bytes)) => {
                // Even if the command stops reading its input, its output and exit code are still delivered.
                if let Some(open) = &mut input
                    && open.write_all(&bytes).await.is_err()
                {
                    input = None;
                }
                if send(messages, Said::StdinTaken(bytes.len() as u64)).await.is_err() {
                    return;
                }
            }
            Some(Input::StdinEnd(_)) => {
                if let Some(mut open) = input.take() {
                    let _ = if tty { open.write_all(END_OF_TEXT).await } else { open.shutdown().await };
                    // The output half keeps the connection open.
                    drop(open);
                }
            }
            Some(Input::Resize(wire)) => resize(runtime, terminal, size(wire)).await,
            Some(Input::Start(_)) | None => {}
        }
    }
}
