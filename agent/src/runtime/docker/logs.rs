//! Splits a container's output into lines.
//!
//! Invariant: memory is bounded, because a line longer than [`LONGEST_LINE`] is split into parts of that size. A line
//! has the timestamp of its first chunk. stdout and stderr are never mixed.
//!
//! See `output` for where the engine stores logs.

use std::{collections::VecDeque, time::Duration};

use bollard::{Docker, container::LogOutput, errors::Error as BollardError, query_parameters::LogsOptions};
use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use skein_common::Timestamp;
use tokio::time;

use super::{
    super::{LogLine, LogQuery, RuntimeError},
    call_error::CallError,
    connection::EngineConnection,
};

/// The engine itself splits lines that are longer.
const PIECE: usize = 16 * 1024;
/// Chunks are reassembled into lines up to this length.
const LONGEST_LINE: usize = 64 * 1024;
/// The status for a logging driver that cannot be read.
const NOT_IMPLEMENTED: u16 = 501;

type Frames = BoxStream<'static, Result<LogOutput, BollardError>>;

/// The incomplete line of stdout or stderr.
#[derive(Default)]
struct PartialLine {
    at: Timestamp,
    bytes: BytesMut,
}

/// Splits frames into lines.
#[derive(Default)]
struct LogLineSplitter {
    stdout: PartialLine,
    stderr: PartialLine,
    since: Timestamp,
    ready: VecDeque<LogLine>,
}

struct ContainerLogReader {
    frames: Frames,
    id: String,
    lines: LogLineSplitter,
    /// The idle timeout; `None` = wait indefinitely for the next line.
    idle: Option<Duration>,
    ended: bool,
}

pub(super) fn logs(
    connection: EngineConnection,
    id: String,
    query: LogQuery,
) -> BoxStream<'static, Result<LogLine, RuntimeError>> {
    let read = |logs| {
        stream::unfold(logs, |mut logs: ContainerLogReader| async move { Some((logs.next().await?, logs)) })
    };
    stream::once(open(connection, id, query)).map_ok(read).try_flatten().boxed()
}

async fn open(
    connection: EngineConnection,
    id: String,
    query: LogQuery,
) -> Result<ContainerLogReader, RuntimeError> {
    let docker = connection.read(&id, |docker| async { Ok(docker) }).await?;
    let idle = (!query.follow).then_some(connection.limits.read);
    let frames = frames(&docker, &id, query);
    let lines = LogLineSplitter { since: query.since.unwrap_or_default(), ..LogLineSplitter::default() };
    Ok(ContainerLogReader { frames, id, lines, idle, ended: false })
}

fn frames(docker: &Docker, id: &str, query: LogQuery) -> Frames {
    let options = LogsOptions {
        follow: query.follow,
        stdout: true,
        stderr: true,
        timestamps: true,
        tail: query.tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string()),
        // The engine accepts whole seconds only; `LogLineSplitter` drops the lines before the exact time.
        since: query.since.map_or(0, |at| i32::try_from(at.unix_ms() / 1000).unwrap_or(i32::MAX)),
        until: 0,
    };
    docker.logs(id, Some(options)).boxed()
}

impl ContainerLogReader {
    async fn next(&mut self) -> Option<Result<LogLine, RuntimeError>> {
        loop {
            if let Some(line) = self.lines.ready.pop_front() {
                return Some(Ok(line));
            }
            if self.ended {
                return None;
            }
            match self.frame().await {
                Some(Ok(frame)) => self.lines.take(frame),
                Some(Err(error)) => {
                    self.ended = true;
                    return Some(Err(if error.is(NOT_IMPLEMENTED) {
                        RuntimeError::NoLog
                    } else {
                        error.on_read(&self.id)
                    }));
                }
                None => {
                    self.ended = true;
                    self.lines.finish();
                }
            }
        }
    }

    async fn frame(&mut self) -> Option<Result<LogOutput, CallError>> {
        let frame = match self.idle {
            None => self.frames.next().await,
            Some(limit) => match time::timeout(limit, self.frames.next()).await {
                Ok(frame) => frame,
                Err(_) => return Some(Err(CallError::NoAnswer(format!("no output within {limit:?}")))),
            },
        };
        frame.map(|frame| frame.map_err(CallError::from).and_then(reject_error_frame))
    }
}

/// An engine that fails in the middle of a log reports this on stream 3, which bollard mistakes for terminal output.
/// Real terminal output starts with a timestamp.
fn reject_error_frame(frame: LogOutput) -> Result<LogOutput, CallError> {
    if let LogOutput::Console { message } = &frame
        && let [3, 0, 0, 0, _, _, _, _, text @ ..] = &message[..]
    {
        return Err(CallError::Unreadable(String::from_utf8_lossy(text).trim().to_owned()));
    }
    Ok(frame)
}

impl LogLineSplitter {
    fn take(&mut self, frame: LogOutput) {
        let is_stderr = matches!(frame, LogOutput::StdErr { .. });
        let is_terminal = matches!(frame, LogOutput::Console { .. });
        let to = if is_stderr { &mut self.stderr } else { &mut self.stdout };
        let (at, rest) = split_time(frame.into_bytes());
        let mut rest = if is_terminal { strip_chunk_timestamps(rest) } else { rest };
        let mut push = |at, line| {
            self.ready.extend((at >= self.since).then_some(LogLine { stderr: is_stderr, at, line }));
        };
        while !rest.is_empty() {
            if to.bytes.is_empty() {
                to.at = at.unwrap_or(to.at);
            }
            let end = rest.iter().position(|byte| *byte == b'\n');
            let room = LONGEST_LINE - to.bytes.len();
            let taken = rest.split_to(end.unwrap_or(rest.len()).min(room));
            let is_line = end == Some(taken.len());
            if is_line {
                let _newline = rest.split_to(1);
            }
            // Most lines arrive whole, and are not copied.
            if is_line && to.bytes.is_empty() {
                push(to.at, taken);
                continue;
            }
            to.bytes.extend_from_slice(&taken);
            // A full part waits for the next byte, which may be its newline.
            if is_line || !rest.is_empty() {
                push(to.at, to.bytes.split().freeze());
            }
        }
    }

    /// Flushes the last lines if they have no trailing newline.
    fn finish(&mut self) {
        for (stderr, rest) in [(false, &mut self.stdout), (true, &mut self.stderr)] {
            if !rest.bytes.is_empty() && rest.at >= self.since {
                self.ready.push_back(LogLine { stderr, at: rest.at, line: rest.bytes.split().freeze() });
            }
        }
    }
}

/// Splits the timestamp from `2026-11-23T15:01:01.007123456Z text`. A frame without one is returned unchanged.
fn split_time(mut frame: Bytes) -> (Option<Timestamp>, Bytes) {
    let end = frame.iter().take(64).position(|byte| *byte == b' ');
    let at =
        end.and_then(|end| std::str::from_utf8(frame.get(..end)?).ok()).and_then(Timestamp::parse_rfc3339);
    if let (Some(end), Some(_)) = (end, at) {
        let _time = frame.split_to(end + 1);
    }
    (at, frame)
}

/// Removes the timestamps from within a long line. Terminal output has no frames, so the line's chunks are
/// concatenated, each prefixed with its timestamp.
fn strip_chunk_timestamps(mut rest: Bytes) -> Bytes {
    if rest.len() <= PIECE {
        return rest;
    }
    let mut line = BytesMut::with_capacity(rest.len());
    while rest.len() > PIECE {
        line.extend_from_slice(&rest.split_to(PIECE));
        (_, rest) = split_time(rest);
    }
    line.extend_from_slice(&rest);
    line.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn out(text: impl Into<Bytes>) -> LogOutput {
        LogOutput::StdOut { message: text.into() }
    }

    fn err(text: &'static str) -> LogOutput {
        LogOutput::StdErr { message: text.into() }
    }

    /// `(stderr, ms, text)` of every line.
    fn lines(frames: Vec<LogOutput>) -> Vec<(bool, u64, String)> {
        let mut lines = LogLineSplitter::default();
        frames.into_iter().for_each(|frame| lines.take(frame));
        lines.finish();
        let text = |line: &LogLine| String::from_utf8_lossy(&line.line).into_owned();
        lines.ready.iter().map(|line| (line.stderr, line.at.unix_ms(), text(line))).collect()
    }

    #[test]
    fn frames_become_lines() {
        const AT_1: &str = "1970-01-01T00:00:00.001Z ";
        let at = |ms: u64, text: &str| format!("1970-01-01T00:00:00.{ms:03}000000Z {text}");
        for (frames, expected) in [
            (vec![out(at(1, "a\n"))], vec![(false, 1, "a")]),
            (vec![out(at(1, "\n"))], vec![(false, 1, "")]),
            (vec![out(at(1, "a b\nc\n"))], vec![(false, 1, "a b"), (false, 1, "c")]),
            // A long line arrives in chunks, each with its own timestamp.
            (vec![out(at(1, "a")), out(at(2, "b")), out(at(3, "c\n"))], vec![(false, 1, "abc")]),
            // Interleaved output from the other stream does not affect the line.
            (
                vec![out(at(1, "a")), err("1970-01-01T00:00:00.002Z x\n"), out(at(3, "b\n"))],
                vec![(true, 2, "x"), (false, 1, "ab")],
            ),
            (vec![out(at(1, "no end"))], vec![(false, 1, "no end")]),
            (vec![out(AT_1)], vec![]),
            (vec![out("without time\n")], vec![(false, 0, "without time")]),
        ] {
            let expected: Vec<_> =
                expected.into_iter().map(|(stderr, ms, text)| (stderr, ms, text.to_owned())).collect();
            assert_eq!(lines(frames), expected);
        }
    }

    #[test]
    fn timestamps_are_stripped_from_long_tty_lines() {
        const AT: &str = "2026-11-23T15:01:01.007123456Z ";
        for length in [1, PIECE - 1, PIECE, PIECE + 1, 2 * PIECE, 3 * PIECE + 5] {
            let text = "x".repeat(length);
            let pieces = text.as_bytes().chunks(PIECE).map(|piece| [AT.as_bytes(), piece].concat());
            let mut message = pieces.collect::<Vec<_>>().concat();
            message.extend_from_slice(b"\r\n");
            let written = lines(vec![LogOutput::Console { message: message.into() }]);
            let texts: Vec<_> = written.iter().map(|(_, _, text)| text.trim_end()).collect();
            assert_eq!(texts, [text.as_str()], "{length} bytes");
        }
    }

    #[test]
    fn an_error_of_the_engine_is_not_a_line() {
        let frame = |text: &'static str| reject_error_frame(LogOutput::Console { message: text.into() });
        assert_eq!(frame("\x03\0\0\0\0\0\0\x08corrupt\n"), Err(CallError::Unreadable("corrupt".to_owned())));
        assert!(frame("1970-01-01T00:00:00.001Z \x03\0\0\0\n").is_ok());
    }

    #[test]
    fn oversized_log_line_is_split() {
        let piece = format!("1970-01-01T00:00:00.001Z {}", "x".repeat(16 * 1024));
        let mut frames: Vec<_> = (0..9).map(|_| out(piece.clone())).collect();
        frames.push(out("1970-01-01T00:00:00.009Z \n"));
        let sizes: Vec<_> = lines(frames).into_iter().map(|(_, _, text)| text.len()).collect();
        assert_eq!(sizes, [LONGEST_LINE, LONGEST_LINE, 16 * 1024]);
        let mut frames = vec![out(piece); 4];
        frames.push(out("1970-01-01T00:00:00.009Z \n"));
        assert_eq!(lines(frames).len(), 1, "no empty line follows a full part");
    }

    #[test]
    fn older_lines_of_the_same_second_are_dropped() {
        let mut lines = LogLineSplitter { since: Timestamp::from_unix_ms(2), ..LogLineSplitter::default() };
        lines.take(out("1970-01-01T00:00:00.001Z a\n"));
        lines.take(out("1970-01-01T00:00:00.002Z b\n"));
        assert_eq!(lines.ready.len(), 1);
        assert_eq!(lines.ready[0].line, "b");
    }
}
