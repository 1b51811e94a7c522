//! Writes and rotates one audit file on its own thread.
//!
//! Invariant: a full or slow disk does not delay calls; lines are dropped instead, and the master logs the loss.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    mem,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

/// At this size a file is rotated to `NAME.1`, replacing the previous one.
const MAX_BYTES: u64 = 64 << 20;
/// Maximum total size of the buffered lines, in bytes.
const MAX_WAITING: usize = 1 << 20;
/// Lines are batched for this long. A busy master writes thousands per second, and would spend a tenth of its time
/// writing them individually.
const GATHER: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct AuditFileWriter {
    waiting: Arc<AuditQueue>,
    thread: Option<JoinHandle<()>>,
}

/// The queue of lines waiting to be written.
#[derive(Debug, Default)]
struct AuditQueue {
    lines: Mutex<AuditBuffer>,
    /// Notified on the first line of a batch, and on shutdown.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct AuditBuffer {
    text: Vec<u8>,
    /// Lines have been dropped since the writer last caught up.
    lost: bool,
    has_ended: bool,
}

impl AuditFileWriter {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let (file, path, waiting) = (open(path)?, path.to_owned(), Arc::new(AuditQueue::default()));
        let lines = waiting.clone();
        let thread = thread::Builder::new().name("audit".to_owned());
        let thread = thread.spawn(move || write(&path, file, &lines))?;
        Ok(Self { waiting, thread: Some(thread) })
    }

    pub(super) fn add(&self, line: &[u8]) {
        self.waiting.add(line);
    }
}

impl Drop for AuditFileWriter {
    fn drop(&mut self) {
        self.waiting.lines.lock().has_ended = true;
        self.waiting.changed.notify_one();
        // The thread does not panic, and a panic could not be handled here.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl AuditQueue {
    fn add(&self, line: &[u8]) {
        let mut lines = self.lines.lock();
        if lines.text.len() >= MAX_WAITING {
            if !mem::replace(&mut lines.lost, true) {
                tracing::warn!("the disk is too slow for the audit log: lines are being dropped");
            }
            return;
        }
        let is_first = lines.text.is_empty();
        lines.text.extend(line);
        lines.text.push(b'\n');
        drop(lines);
        if is_first {
            self.changed.notify_one();
        }
    }

    /// Replaces `text` with the next lines. Returns `false` when there are no more.
    fn take(&self, text: &mut Vec<u8>) -> bool {
        text.clear();
        let mut lines = self.lines.lock();
        self.changed.wait_while(&mut lines, |lines| lines.text.is_empty() && !lines.has_ended);
        // Collect more lines for a while. Only a shutdown ends this wait early.
        self.changed.wait_while_for(&mut lines, |lines| !lines.has_ended, GATHER);
        mem::swap(text, &mut lines.text);
        lines.lost = false;
        !text.is_empty()
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Writes lines until the master stops.
fn write(path: &Path, mut file: File, waiting: &AuditQueue) {
    let (mut text, mut is_failing) = (Vec::new(), false);
    while waiting.take(&mut text) {
        let written = rotate_if_full(path, &mut file).and_then(|()| file.write_all(&text));
        if let Err(error) = written.as_ref().map_err(|error| error as &dyn std::error::Error)
            && !is_failing
        {
            tracing::warn!(error, path = %path.display(), "failed to write the audit log");
        }
        is_failing = written.is_err();
    }
}

fn rotate_if_full(path: &Path, file: &mut File) -> io::Result<()> {
    if file.metadata()?.len() < MAX_BYTES {
        return Ok(());
    }
    let mut older = path.as_os_str().to_owned();
    older.push(".1");
    fs::rename(path, PathBuf::from(older))?;
    *file = open(path)?;
    Ok(())
}
