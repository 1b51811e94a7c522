//! The thread that writes the access log.
//!
//! Invariant: a line that cannot be written counts as dropped. The error is logged once. No request waits for the
//! disk.

use std::{
    fs::{File, Metadata, OpenOptions},
    io::{self, BufWriter, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use skein_os::clock::now;
use tokio_util::sync::CancellationToken;

use super::AccessLogTarget;

/// How soon the thread notices that the log is closed.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the thread checks that the file still exists, and reports dropped lines.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct AccessLogWriter {
    target: AccessLogTarget,
    out: Box<dyn Write + Send>,
    /// Device and inode of the open file.
    opened: Option<(u64, u64)>,
    lines: Receiver<Vec<u8>>,
    dropped: Arc<AtomicU64>,
    looked: Instant,
    is_failing: bool,
}

impl AccessLogWriter {
    pub(super) fn open(
        target: AccessLogTarget,
        lines: Receiver<Vec<u8>>,
        dropped: Arc<AtomicU64>,
    ) -> io::Result<Self> {
        let (out, opened) = match &target {
            AccessLogTarget::Stdout => (Box::new(io::stdout()) as Box<dyn Write + Send>, None),
            AccessLogTarget::File(path) => file(path)?,
        };
        Ok(Self { target, out, opened, lines, dropped, looked: Instant::now(), is_failing: false })
    }

    /// Runs until `stop` is cancelled; then writes what is left in the queue.
    pub(super) fn run(mut self, stop: &CancellationToken) {
        loop {
            match self.lines.recv_timeout(CLOSE_POLL_INTERVAL) {
                Ok(line) => self.write(&line),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let is_over = stop.is_cancelled();
            while let Ok(line) = self.lines.try_recv() {
                self.write(&line);
            }
            self.report_drops_and_reopen();
            let flushed = self.out.flush();
            self.record_write_result(flushed);
            if is_over {
                return;
            }
        }
    }

    fn write(&mut self, line: &[u8]) {
        let written = self.out.write_all(line).and_then(|()| self.out.write_all(b"\n"));
        if written.is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
        self.record_write_result(written);
    }

    fn record_write_result(&mut self, done: io::Result<()>) {
        let Err(error) = done else { return self.is_failing = false };
        if !std::mem::replace(&mut self.is_failing, true) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "failed to write the access log; dropping lines until it recovers");
        }
    }

    /// Reports dropped lines, and opens the file again if it was moved or removed.
    fn report_drops_and_reopen(&mut self) {
        if self.looked.elapsed() < LOOK_EVERY {
            return;
        }
        self.looked = Instant::now();
        let dropped = self.dropped.swap(0, Relaxed);
        if dropped > 0 {
            let line = format!("{{\"time\":\"{}\",\"dropped\":{dropped}}}", now());
            self.write(line.as_bytes());
        }
        let AccessLogTarget::File(path) = &self.target else { return };
        if std::fs::metadata(path).ok().as_ref().map(identity) == self.opened {
            return;
        }
        let flushed = self.out.flush();
        match file(path) {
            Ok((out, opened)) => (self.out, self.opened) = (out, opened),
            Err(error) => self.record_write_result(Err(error)),
        }
        self.record_write_result(flushed);
    }
}

type OpenedLogFile = (Box<dyn Write + Send>, Option<(u64, u64)>);

fn file(path: &Path) -> io::Result<OpenedLogFile> {
    let file: File = OpenOptions::new().create(true).append(true).open(PathBuf::from(path))?;
    let opened = identity(&file.metadata()?);
    Ok((Box::new(BufWriter::with_capacity(BUFFER_BYTES, file)), Some(opened)))
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}
