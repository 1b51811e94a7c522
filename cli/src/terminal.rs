//! Writes results to standard output, and everything else to standard error.
//!
//! Invariant: no other code prints. Control sequences are written to terminals only.

pub mod meter;
pub mod mode;

use std::{
    fs,
    io::{self, IsTerminal as _, Write as _},
    os::unix::fs::FileTypeExt as _,
};

use rustix::io::Errno;
use skein_common::Timestamp;
use skein_output::{self as output, OutputFormat, TableRow};
use tokio::{io::Interest, net::unix::pipe};

pub struct Terminal {
    pub out_is_terminal: bool,
    pub err_is_terminal: bool,
    /// Width in columns, if it is a terminal.
    pub width: Option<usize>,
    pub height: Option<usize>,
    /// Whether only results and failures are written.
    pub quiet: bool,
}

impl Terminal {
    pub fn new(quiet: bool) -> Self {
        let size = terminal_size::terminal_size();
        Self {
            out_is_terminal: io::stdout().is_terminal(),
            err_is_terminal: io::stderr().is_terminal(),
            width: size.map(|(width, _)| usize::from(width.0)),
            height: size.map(|(_, height)| usize::from(height.0)),
            quiet,
        }
    }

    /// Writes a result.
    ///
    /// # Errors
    /// When standard output is closed or full.
    pub fn print(&self, text: &str) -> io::Result<()> {
        self.print_bytes(text.as_bytes())
    }

    /// Writes a result that may not be valid text.
    ///
    /// # Errors
    /// When standard output is closed or full.
    pub fn print_bytes(&self, bytes: &[u8]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(bytes)?;
        out.flush()
    }

    /// # Errors
    /// When standard output is closed or full.
    pub fn print_line(&self, text: &str) -> io::Result<()> {
        self.print(&format!("{text}\n"))
    }

    /// Writes a list, truncated to the width of the terminal. Ages are relative to `now`.
    ///
    /// # Errors
    /// When standard output is closed or full.
    pub fn print_list<T: TableRow>(
        &self,
        items: &[T],
        format: OutputFormat,
        now: Timestamp,
    ) -> io::Result<()> {
        self.print(&output::render(items, format, now, self.width.filter(|_| self.out_is_terminal)))
    }

    /// Returns once the reader closes standard output, as `head` does. Returns only for a pipe.
    pub async fn closed(&self) {
        // The pipe is opened a second time, because polling needs non-blocking mode, and that must not be set on the
        // standard output that the shell shares. A socket, such as the journal's, fails to open like a closed pipe.
        let is_pipe = fs::metadata("/dev/stdout").is_ok_and(|out| out.file_type().is_fifo());
        if !is_pipe || !cfg!(target_os = "linux") {
            // Other systems would duplicate the descriptor, and share its mode. The next write fails instead.
            return std::future::pending().await;
        }
        match pipe::OpenOptions::new().open_sender("/dev/stdout") {
            Ok(out) if out.ready(Interest::ERROR).await.is_ok() => {}
            Err(error) if error.raw_os_error() == Some(Errno::NXIO.raw_os_error()) => {}
            Ok(_) | Err(_) => std::future::pending().await,
        }
    }

    /// Writes progress and hints, unless `quiet` is set. A closed standard error is ignored.
    pub fn note(&self, text: &str) {
        if !self.quiet {
            self.print_stderr(text);
        }
    }

    /// Writes a failure or a warning.
    pub fn print_stderr(&self, text: &str) {
        self.print_stderr_raw(&format!("{text}\n"));
    }

    /// Writes text to standard error unchanged.
    pub fn print_stderr_raw(&self, text: &str) {
        let _ = io::stderr().write_all(text.as_bytes());
    }

    pub fn can_prompt(&self) -> bool {
        io::stdin().is_terminal() && self.err_is_terminal
    }

    /// Asks a question, and reads the answer from standard input. The default is no.
    pub async fn confirm(&self, question: &str) -> bool {
        self.print_stderr_raw(&format!("{question} [y/N] "));
        // A detached thread, so that Ctrl-C does not wait for the input.
        let (sender, answer) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || sender.send(io::stdin().lines().next()));
        matches!(answer.await, Ok(Some(Ok(line))) if matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
    }
}
