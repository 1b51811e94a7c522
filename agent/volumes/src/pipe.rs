//! The pipes to the agent, which carry messages in both directions, interleaved with data.
//!
//! Invariant: data that ends without [`ToProcess::End`] is an error, so a truncated backup is never mistaken for a
//! complete one. The process exits when the agent is gone.

use std::{
    io::{self, ErrorKind, Read, Write},
    process,
    sync::mpsc,
    thread,
};

use parking_lot::Mutex;
use skein_volumes_protocol::{FromProcess, RepositoryTask, ToProcess};

use crate::checked::SaveConfirmation;

/// The exit code after the agent has closed the pipe.
const ABANDONED: i32 = 1;

/// Reads the task.
pub(crate) fn task() -> Result<RepositoryTask, String> {
    let line = read_line().map_err(|error| format!("failed to read the task from the agent: {error}"))?;
    serde_json::from_str(&line).map_err(|error| {
        // Report only the position, because the task contains a password.
        format!(
            "failed to parse the task (column {}): skein-agent and skein-volumes must have the same version",
            error.column()
        )
    })
}

pub(crate) fn send(message: &FromProcess) -> io::Result<()> {
    let mut output = io::stdout().lock();
    write_line(&mut output, message)?;
    output.flush()
}

/// Streams backup data to the agent.
pub(crate) struct AgentDataWriter;

impl Write for AgentDataWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut output = io::stdout().lock();
        write_line(&mut output, &FromProcess::Data(bytes.len()))?;
        output.write_all(bytes)?;
        output.flush()?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_line(output: &mut impl Write, message: &FromProcess) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    output.write_all(&line)
}

fn read_line() -> io::Result<String> {
    let mut line = String::new();
    match io::stdin().read_line(&mut line)? {
        0 => Err(io::Error::new(ErrorKind::UnexpectedEof, "the agent canceled the task")),
        _ => Ok(line),
    }
}

fn read_message() -> io::Result<ToProcess> {
    Ok(serde_json::from_str(&read_line()?)?)
}

/// Reads the backup data that the agent streams.
#[derive(Debug, Default)]
pub(crate) struct AgentDataReader {
    /// The bytes remaining in the current chunk.
    left: usize,
    has_ended: bool,
}

impl Read for AgentDataReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.left == 0 && !self.has_ended {
            match read_message()? {
                ToProcess::Data(size) => self.left = size,
                ToProcess::Start => {}
                ToProcess::End => self.has_ended = true,
            }
        }
        let room = buffer.len().min(self.left);
        if room == 0 {
            // A zero-length read from stdin would block until the next byte arrives.
            return Ok(0);
        }
        let size = io::stdin().read(&mut buffer[..room])?;
        if size == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the agent canceled the task"));
        }
        self.left -= size;
        Ok(size)
    }
}

/// Starts watching the agent. Returns a function that notifies the agent that all volumes were read, and waits for its
/// confirmation to save the backup.
pub(crate) fn consent() -> SaveConfirmation {
    let (agreed, answer) = mpsc::channel();
    thread::spawn(move || {
        while let Ok(message) = read_message() {
            if message == ToProcess::End {
                let _is_asked = agreed.send(());
            }
        }
        process::exit(ABANDONED);
    });
    let answer = Mutex::new(answer);
    Box::new(move || {
        send(&FromProcess::Copied).map_err(|error| format!("the agent is not responding: {error}"))?;
        let answer = answer.lock();
        answer.recv().map_err(|_| "the agent canceled the task".to_owned())
    })
}
