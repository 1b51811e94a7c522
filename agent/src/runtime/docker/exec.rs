//! Runs commands in running containers, and attaches to their main processes.
//!
//! Invariant: output is forwarded as it arrives, in chunks of at most [`PIECE`]. Nothing is read ahead, so a slow
//! reader delays only its own command. Every other call has a timeout. Signals are only ever sent to processes in the
//! command's own container.
//!
//! This module handles the upgraded connection itself: if the first byte of a terminal's output is 0, 1 or 2, bollard's
//! reader mistakes it for a frame header and buffers up to 4 GiB before it continues.

pub(super) mod probe_exec;
mod termination;

use std::{fs, io, time::Duration};

use bollard::{
    Docker,
    exec::{ResizeExecOptions, StartExecOptions},
    models::ExecConfig,
};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use rustix::process::Pid;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf},
    time::{self, Instant},
};

use super::{
    super::{ContainerStream, ExecCommand, ExecOutput, MainProcess, RunningExec, RuntimeError, TerminalSize},
    call_error::{CallError, message},
    connection::{EngineConnection, RawEngineStream},
};
use crate::host::{blocking, if_present};

/// The maximum size of an output chunk.
const PIECE: usize = 32 * 1024;
/// The maximum size of the response headers that precede the stream.
const MAX_HEAD: usize = 16 * 1024;
/// The header of a frame: stream, three zeros, length.
const HEADER: usize = 8;
/// The polling interval for the exit code, which the engine records shortly after the output closes.
pub(super) const EXIT_POLL: Duration = Duration::from_millis(20);

pub(super) async fn create(
    connection: &EngineConnection,
    container: &str,
    command: &ExecCommand,
) -> Result<String, RuntimeError> {
    let config = config(command);
    let made =
        connection.change(container, |docker| async move { docker.create_exec(container, config).await });
    Ok(made.await?.id)
}

pub(super) async fn start(
    connection: &EngineConnection,
    container: &str,
    id: String,
    tty: bool,
) -> Result<RunningExec, RuntimeError> {
    let body = format!("{{\"Detach\":false,\"Tty\":{tty}}}");
    let (output, input) = attach(connection, &format!("exec/{id}/start"), &body, tty)
        .await
        .map_err(|error| error.on_change(container))?;
    Ok(RunningExec { id, output, input })
}

/// The engine discards the command's output, so the command does not depend on the agent.
pub(super) async fn start_detached(
    connection: &EngineConnection,
    container: &str,
    exec: &str,
) -> Result<(), RuntimeError> {
    let options = Some(StartExecOptions { detach: true, ..StartExecOptions::default() });
    let start = |docker: Docker| async move { docker.start_exec(exec, options).await.map(drop) };
    connection.call(connection.limits.start, start).await.map_err(|error| error.on_change(container))
}

/// Connects to the main process.
pub(super) async fn main_process(
    connection: &EngineConnection,
    id: &str,
    process: MainProcess,
) -> Result<ContainerStream, RuntimeError> {
    let path = format!("containers/{id}/attach?stream=1&stdout=1&stderr=1&stdin={}", u8::from(process.stdin));
    let attached = attach(connection, &path, "", process.tty).await;
    let (output, input) = attached.map_err(|error| error.on_change(id))?;
    Ok(ContainerStream { path: None, main_process: Some(process), output, input })
}

type Streams = (BoxStream<'static, Result<ExecOutput, RuntimeError>>, Box<dyn AsyncWrite + Send + Unpin>);

async fn attach(
    connection: &EngineConnection,
    path: &str,
    body: &str,
    tty: bool,
) -> Result<Streams, CallError> {
    let upgraded = time::timeout(connection.limits.start, upgrade(connection, path, body)).await;
    let (wire, bytes) = upgraded.map_err(|_| CallError::late(connection.limits.start))??;
    let (read, write) = tokio::io::split(wire);
    let output = OutputDemuxer { read, bytes, tty, frame: Frame::default() };
    let output = stream::unfold(output, |mut output| async move { Some((output.next().await?, output)) });
    Ok((output.boxed(), Box::new(write)))
}

fn config(command: &ExecCommand) -> ExecConfig {
    let set = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    ExecConfig {
        attach_stdin: Some(command.stdin),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(command.tty),
        env: Some(command.environment.clone()),
        cmd: Some(command.command.clone()),
        user: set(&command.user),
        working_dir: set(&command.working_dir),
        ..ExecConfig::default()
    }
}

/// Sends a request and upgrades its connection to a raw stream. Any bytes read past the headers belong to the output.
async fn upgrade(
    connection: &EngineConnection,
    path: &str,
    body: &str,
) -> Result<(RawEngineStream, BytesMut), CallError> {
    let version = connection.docker().await?.client_version().to_string();
    let mut wire = connection.open_raw_stream().await.map_err(broken)?;
    let head = format!(
        "POST /v{version}/{path} HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    wire.write_all(head.as_bytes()).await.map_err(broken)?;
    let mut bytes = BytesMut::with_capacity(PIECE);
    let end = loop {
        if let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break end + 4;
        }
        if bytes.len() > MAX_HEAD || wire.read_buf(&mut bytes).await.map_err(broken)? == 0 {
            return Err(CallError::Unreadable("incomplete response headers".to_owned()));
        }
    };
    let head = bytes.split_to(end);
    let status = std::str::from_utf8(&head).ok().and_then(|head| head.split(' ').nth(1)?.parse::<u16>().ok());
    match status {
        Some(101 | 200) => Ok((wire, bytes)),
        Some(status) => {
            let mut body = wire.take(MAX_HEAD as u64);
            // The engine may keep the connection open, so read only what has already arrived.
            let _ = time::timeout(EXIT_POLL, body.read_buf(&mut bytes)).await;
            Err(CallError::Refused { status, message: message(&bytes) })
        }
        None => Err(CallError::Unreadable("no status".to_owned())),
    }
}

fn broken(error: io::Error) -> CallError {
    CallError::NoAnswer(error.to_string())
}

/// The rest of the frame that is being read.
#[derive(Debug, Default, Clone, Copy)]
struct Frame {
    stderr: bool,
    left: usize,
}

struct OutputDemuxer<R = ReadHalf<RawEngineStream>> {
    read: R,
    bytes: BytesMut,
    /// With a terminal, the output has no frames.
    tty: bool,
    frame: Frame,
}

impl<R: AsyncRead + Unpin> OutputDemuxer<R> {
    async fn next(&mut self) -> Option<Result<ExecOutput, RuntimeError>> {
        loop {
            if let Some(piece) = self.piece() {
                return Some(Ok(piece));
            }
            self.bytes.reserve(PIECE);
            let mut room = (&mut self.read).take(PIECE as u64);
            match room.read_buf(&mut self.bytes).await {
                Ok(0) => return None,
                Ok(_) => {}
                Err(error) => return Some(Err(broken(error).on_read("exec"))),
            }
        }
    }

    /// Returns the next output chunk from the buffered bytes.
    fn piece(&mut self) -> Option<ExecOutput> {
        while !self.tty && self.frame.left == 0 {
            if self.bytes.len() < HEADER {
                return None;
            }
            let mut header = self.bytes.split_to(HEADER);
            let stderr = header.get_u32() >> 24 == 2;
            self.frame = Frame { stderr, left: usize::try_from(header.get_u32()).unwrap_or(usize::MAX) };
        }
        let size = if self.tty { self.bytes.len() } else { self.bytes.len().min(self.frame.left) };
        if size == 0 {
            return None;
        }
        self.frame.left = self.frame.left.saturating_sub(size);
        let bytes: Bytes = self.bytes.split_to(size).freeze();
        Some(ExecOutput { stderr: self.frame.stderr && !self.tty, bytes })
    }
}

pub(super) async fn resize(
    connection: &EngineConnection,
    exec: &str,
    size: TerminalSize,
) -> Result<(), RuntimeError> {
    let options = ResizeExecOptions { height: size.rows, width: size.columns };
    let answer = connection.query(|docker| async move { docker.resize_exec(exec, options).await }).await;
    answer.map_err(|error| error.on_change(exec))
}

/// Returns the exit code as soon as the engine knows it. Called after the output has reached EOF.
pub(super) async fn exit(connection: &EngineConnection, exec: &str) -> Result<i32, RuntimeError> {
    let deadline = Instant::now() + connection.limits.read;
    loop {
        let seen = inspect(connection, exec).await?;
        if let (Some(code), false) = (seen.code, seen.running) {
            return Ok(code);
        }
        if Instant::now() >= deadline {
            return Err(RuntimeError::Failed("the command closed its output but has not exited".to_owned()));
        }
        time::sleep(EXIT_POLL).await;
    }
}

/// Terminates the command, as far as its processes are visible to the agent.
pub(super) async fn end(connection: &EngineConnection, exec: &str) -> Result<(), RuntimeError> {
    // The engine confirms a start before it has begun, and reports the command as not running until then.
    let deadline = Instant::now() + connection.limits.start;
    while inspect(connection, exec).await?.awaits_process() && Instant::now() < deadline {
        time::sleep(EXIT_POLL).await;
    }
    let failed = |error: io::Error| RuntimeError::Failed(format!("failed to terminate the command: {error}"));
    let Some(pid) = inspect(connection, exec).await?.local_process().map_err(failed)? else { return Ok(()) };
    // This continues if the caller is canceled, so no process stays stopped.
    blocking(move || termination::terminate(pid)).await.map_err(failed)?;
    exit(connection, exec).await.map(drop)
}

struct ExecState {
    running: bool,
    code: Option<i32>,
    pid: i32,
    container: String,
}

impl ExecState {
    fn awaits_process(&self) -> bool {
        self.pid == 0 && self.code.is_none()
    }

    /// `None` = the command has exited, or the engine is on another machine.
    fn local_process(&self) -> io::Result<Option<Pid>> {
        if !self.running || self.container.is_empty() {
            return Ok(None);
        }
        let groups = if_present(fs::read_to_string(format!("/proc/{}/cgroup", self.pid)))?;
        // The pid may have been reused.
        Ok(groups.filter(|groups| groups.contains(&self.container)).and_then(|_| Pid::from_raw(self.pid)))
    }
}

async fn inspect(connection: &EngineConnection, exec: &str) -> Result<ExecState, RuntimeError> {
    let seen = connection.read(exec, |docker| async move { docker.inspect_exec(exec).await }).await?;
    Ok(ExecState {
        running: seen.running.unwrap_or(false),
        code: seen.exit_code.and_then(|code| i32::try_from(code).ok()),
        pid: seen.pid.and_then(|pid| i32::try_from(pid).ok()).unwrap_or(0),
        container: seen.container_id.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(tty: bool, parts: &[&[u8]]) -> Vec<(bool, Vec<u8>)> {
        let (mut engine, read) = tokio::io::duplex(7);
        let parts: Vec<Vec<u8>> = parts.iter().map(|part| part.to_vec()).collect();
        let engine = tokio::spawn(async move {
            for part in parts {
                engine.write_all(&part).await.unwrap();
            }
        });
        let mut output = OutputDemuxer { read, bytes: BytesMut::new(), tty, frame: Frame::default() };
        let mut seen: Vec<(bool, Vec<u8>)> = Vec::new();
        while let Some(piece) = output.next().await {
            let ExecOutput { stderr, bytes } = piece.unwrap();
            match seen.last_mut() {
                Some((last, all)) if *last == stderr => all.extend_from_slice(&bytes),
                _ => seen.push((stderr, bytes.to_vec())),
            }
        }
        engine.await.unwrap();
        seen
    }

    #[tokio::test]
    async fn frames_are_demultiplexed_across_read_boundaries() {
        let frames: [&[u8]; 4] =
            [b"\x01\0\0\0\0\0\0\x05hel", b"lo\x02\0\0", b"\0\0\0\0\x03", b"err\x01\0\0\0\0\0\0\0"];
        assert_eq!(read(false, &frames).await, [(false, b"hello".to_vec()), (true, b"err".to_vec())]);
    }

    #[tokio::test]
    async fn tty_output_is_never_parsed_as_frames() {
        let bytes: &[u8] = b"\x01\0\0\0\xff\xff\xff\xffrest";
        assert_eq!(read(true, &[bytes]).await, [(false, bytes.to_vec())]);
    }

    #[test]
    fn error_message_is_extracted_from_the_body() {
        for (body, said) in [
            ("{\"message\":\"Container is paused\"}\n", "Container is paused"),
            ("10\r\n{\"message\":\"no\"}\n\r\n0\r\n\r\n", "no"),
            ("oops", "oops"),
        ] {
            assert_eq!(message(body.as_bytes()), said, "{body}");
        }
    }
}
