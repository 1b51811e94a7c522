//! The audit log: one line of JSON for each call that changes something or is denied.
//!
//! Invariant: a line contains the time, caller, address, call, object and result, but never the request body. A full or
//! slow disk does not delay calls; lines are dropped instead, and the master logs the loss.
//!
//! Cluster events (`skein events`) are separate, and also record the user behind each change.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    mem,
    net::IpAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use serde::Serialize;
use skein_common::{Timestamp, access::Caller};
use skein_os::clock;
use skein_proto::{Method, v1::Access};
use tonic::{Code, codegen::http::HeaderMap};

use crate::{current_call::CallContext, listener::Peer, status::AccessError};

const LOG: &str = "audit.jsonl";
const STRANGERS: &str = "audit-strangers.jsonl";
/// At this size a file is rotated to `NAME.1`, replacing the previous one.
const MAX_BYTES: u64 = 64 << 20;
/// Maximum total size of the buffered lines, in bytes.
const MAX_WAITING: usize = 1 << 20;
/// Lines are batched for this long. A busy master writes thousands per second, and would spend a tenth of its time
/// writing them individually.
const GATHER: Duration = Duration::from_millis(50);

/// Writes the audit log. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AuditLog(Option<Arc<AuditWriters>>);

#[derive(Debug)]
struct AuditWriters {
    known: AuditFileWriter,
    /// Denied calls from unauthenticated clients. They have their own file so that they cannot displace users' lines.
    strangers: AuditFileWriter,
}

#[derive(Debug)]
struct AuditFileWriter {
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
    records: Vec<Record>,
    /// Their approximate size in memory.
    bytes: usize,
    /// Lines have been dropped since the writer last caught up.
    lost: bool,
    has_ended: bool,
}

/// The data for one line. Calls only collect it; the writer thread formats it.
#[derive(Debug)]
struct Record {
    time: Timestamp,
    /// `None` if the API has no such method.
    method: Option<Method>,
    address: Option<IpAddr>,
    object: String,
    ending: AuditOutcome,
}

#[derive(Debug)]
enum AuditOutcome {
    Answered(Caller, Code),
    /// The caller's name, if it is known, and the reason.
    Refused(Option<String>, &'static str),
}

/// One line of the log. The field names are a public interface, because other tools parse them.
#[derive(Debug, Serialize)]
struct AuditLine {
    time: String,
    user: String,
    address: Option<IpAddr>,
    call: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    object: String,
    result: String,
}

impl AuditLog {
    /// Writes to two files in this directory, which are created if they do not exist.
    ///
    /// # Errors
    /// A file cannot be opened.
    pub fn open(folder: &Path) -> io::Result<Self> {
        let (known, strangers) =
            (AuditFileWriter::open(&folder.join(LOG))?, AuditFileWriter::open(&folder.join(STRANGERS))?);
        Ok(Self(Some(Arc::new(AuditWriters { known, strangers }))))
    }

    /// Logs a call that reached a handler. Read-only calls are skipped.
    pub fn log_handled(&self, method: Method, peer: Option<&Peer>, call: &CallContext, headers: &HeaderMap) {
        let Some(files) = &self.0 else { return };
        // An error without a response body is sent in the headers.
        let code = headers.get("grpc-status").map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()));
        let object = call.take_object();
        let is_change = match method.access {
            Access::Deployer | Access::Operator | Access::Admin => true,
            // Skip successful public reads: anyone can flood the log with them and displace other lines.
            Access::Public => code != Code::Ok || !object.is_empty(),
            _ => false,
        };
        if is_change {
            let is_stranger = call.caller == Caller::Unknown && code != Code::Ok;
            let writer = if is_stranger { &files.strangers } else { &files.known };
            writer.add(Some(method), peer, object, AuditOutcome::Answered(call.caller.clone(), code));
        }
    }

    /// Logs a call that was denied before it reached a handler.
    pub fn log_denied(&self, method: Option<Method>, peer: Option<&Peer>, error: &AccessError) {
        let Some(files) = &self.0 else { return };
        let caller = error.caller();
        let writer = if caller.is_some() { &files.known } else { &files.strangers };
        writer.add(method, peer, String::new(), AuditOutcome::Refused(caller, error.reason()));
    }
}

impl From<Record> for AuditLine {
    fn from(Record { time, method, address, object, ending }: Record) -> Self {
        let (user, result) = match ending {
            AuditOutcome::Answered(caller, code) => (caller.to_string(), format!("{code:?}")),
            AuditOutcome::Refused(caller, reason) => {
                (caller.unwrap_or_else(|| Caller::Unknown.to_string()), reason.to_owned())
            }
        };
        // Do not log unknown paths, because unauthenticated clients can choose them freely.
        let call = method.map_or("unknown", |method| method.path.trim_start_matches("/skein.v1."));
        Self { time: time.to_string(), user, address, call, object, result }
    }
}

impl AuditFileWriter {
    fn open(path: &Path) -> io::Result<Self> {
        let (file, path, waiting) = (open(path)?, path.to_owned(), Arc::new(AuditQueue::default()));
        let lines = waiting.clone();
        let thread = thread::Builder::new().name("audit".to_owned());
        let thread = thread.spawn(move || write(&path, file, &lines))?;
        Ok(Self { waiting, thread: Some(thread) })
    }

    fn add(&self, method: Option<Method>, peer: Option<&Peer>, object: String, ending: AuditOutcome) {
        let address = peer.and_then(|peer| peer.address).map(|address| address.ip());
        self.waiting.add(Record { time: clock::now(), method, address, object, ending });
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
    fn add(&self, record: Record) {
        let mut lines = self.lines.lock();
        if lines.bytes >= MAX_WAITING {
            if !mem::replace(&mut lines.lost, true) {
                tracing::warn!("the disk is too slow for the audit log: lines are being dropped");
            }
            return;
        }
        let is_first = lines.records.is_empty();
        lines.bytes += size_of::<Record>() + record.object.len();
        lines.records.push(record);
        drop(lines);
        if is_first {
            self.changed.notify_one();
        }
    }

    /// Puts the next records into `records`, which is empty. Returns `false` when there are no more.
    fn take(&self, records: &mut Vec<Record>) -> bool {
        let mut lines = self.lines.lock();
        self.changed.wait_while(&mut lines, |lines| lines.records.is_empty() && !lines.has_ended);
        // Collect more lines for a while. Only a shutdown ends this wait early.
        self.changed.wait_while_for(&mut lines, |lines| !lines.has_ended, GATHER);
        mem::swap(records, &mut lines.records);
        (lines.bytes, lines.lost) = (0, false);
        !records.is_empty()
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Writes lines until the master stops.
fn write(path: &Path, mut file: File, waiting: &AuditQueue) {
    let (mut records, mut text, mut is_failing) = (Vec::new(), Vec::new(), false);
    while waiting.take(&mut records) {
        text.clear();
        for record in records.drain(..) {
            // Serializing strings to memory cannot fail.
            if serde_json::to_writer(&mut text, &AuditLine::from(record)).is_ok() {
                text.push(b'\n');
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_skipped_and_unauthenticated_calls_are_logged_separately() {
        let folder = tempfile::tempdir().unwrap();
        let audit = AuditLog::open(folder.path()).unwrap();
        let call = CallContext::new(Caller::Root);
        let denied = AccessError::Role { caller: "anna".to_owned(), needed: Access::Operator };
        audit.log_handled(
            Method::at("/skein.v1.NodeService/ListNodes").unwrap(),
            None,
            &call,
            &HeaderMap::new(),
        );
        audit.log_handled(
            Method::at("/skein.v1.NodeService/UpdateNode").unwrap(),
            None,
            &call,
            &HeaderMap::new(),
        );
        audit.log_handled(
            Method::at("/skein.v1.AccessService/GetAuthority").unwrap(),
            None,
            &call,
            &HeaderMap::new(),
        );
        audit.log_denied(Method::at("/skein.v1.NodeService/UpdateNode"), None, &denied);
        audit.log_denied(Method::at("/skein.v1.NodeService/ListNodes"), None, &AccessError::NoToken);
        audit.log_denied(Method::at("/invented"), None, &AccessError::NoToken);
        let lines = |name: &str, expected: usize| {
            loop {
                let text = fs::read_to_string(folder.path().join(name)).unwrap();
                if text.lines().count() == expected && text.ends_with('\n') {
                    let fields = |line: &str| {
                        let line: serde_json::Value = serde_json::from_str(line).unwrap();
                        ["user", "call", "result"].map(|key| line[key].as_str().unwrap().to_owned())
                    };
                    return text.lines().map(fields).collect::<Vec<_>>();
                }
                thread::yield_now();
            }
        };
        let known = lines(LOG, 2);
        assert_eq!(known[0], ["root", "NodeService/UpdateNode", "Ok"]);
        assert_eq!(known[1], ["anna", "NodeService/UpdateNode", "ROLE_REQUIRED"]);
        let strangers = lines(STRANGERS, 2);
        assert_eq!(strangers[0], ["unknown", "NodeService/ListNodes", "NO_TOKEN"]);
        assert_eq!(strangers[1], ["unknown", "unknown", "NO_TOKEN"]);
    }
}
