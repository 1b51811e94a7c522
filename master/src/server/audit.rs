//! The audit log: one line of JSON for each call that changes something or is denied.
//!
//! Invariant: a line never contains the request body, and one caller cannot flood the file that holds the lines of
//! the others.
//!
//! Cluster events (`skein events`) are separate, and also record the user behind each change.

mod file;
mod line;

use std::{
    collections::HashMap,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skein_common::access::Caller;
use skein_os::clock;
use skein_proto::{Method, v1::Access};
use tonic::{Code, codegen::http::HeaderMap};

use self::{file::AuditFileWriter, line::AuditLine};
use crate::{
    current_call::{CallContext, CallDetails, CallOrigin},
    status::AccessError,
};

const LOG: &str = "audit.jsonl";
const STRANGERS: &str = "audit-strangers.jsonl";
const OVERFLOW: &str = "audit-overflow.jsonl";
/// What one caller may add to [`LOG`] per period: about 20,000 calls.
const QUOTA_BYTES: usize = 4 << 20;
const QUOTA_PERIOD: Duration = Duration::from_hours(24);

/// Writes the audit log. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AuditLog(Option<Arc<AuditWriters>>);

#[derive(Debug)]
struct AuditWriters {
    known: AuditFileWriter,
    /// Denied calls from unauthenticated clients.
    strangers: AuditFileWriter,
    /// Calls from callers that have exceeded their quota.
    overflow: AuditFileWriter,
    quotas: Mutex<CallerQuotas>,
}

#[derive(Debug)]
struct CallerQuotas {
    since: Instant,
    used: HashMap<String, usize>,
}

impl CallerQuotas {
    /// Returns whether the line is within the caller's quota.
    fn charge(&mut self, caller: String, bytes: usize, now: Instant) -> bool {
        if now.duration_since(self.since) >= QUOTA_PERIOD {
            *self = Self { since: now, used: HashMap::new() };
        }
        let used = self.used.entry(caller).or_default();
        *used = used.saturating_add(bytes);
        *used <= QUOTA_BYTES
    }
}

impl AuditWriters {
    fn add(&self, line: AuditLine, is_known: bool) {
        // Serializing strings to memory cannot fail.
        let Ok(text) = serde_json::to_vec(&line) else { return };
        let writer = if !is_known {
            &self.strangers
        } else if self.quotas.lock().charge(line.user, text.len(), Instant::now()) {
            &self.known
        } else {
            &self.overflow
        };
        writer.add(&text);
    }
}

impl AuditLog {
    /// Writes to files in this directory, which are created if they do not exist.
    ///
    /// # Errors
    /// A file cannot be opened.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let open = |name| AuditFileWriter::open(&directory.join(name));
        let (known, strangers, overflow) = (open(LOG)?, open(STRANGERS)?, open(OVERFLOW)?);
        let quotas = Mutex::new(CallerQuotas { since: Instant::now(), used: HashMap::new() });
        Ok(Self(Some(Arc::new(AuditWriters { known, strangers, overflow, quotas }))))
    }

    /// Starts the line for a call that reaches a handler. Read-only calls are skipped.
    pub const fn begin<'a>(&'a self, method: Method, call: &'a CallContext) -> PendingLine<'a> {
        PendingLine { log: self, method, call, code: Code::Cancelled }
    }

    /// Logs a call that was denied before it reached a handler.
    pub fn log_denied(&self, method: Option<Method>, origin: CallOrigin, error: &AccessError) {
        let Some(files) = &self.0 else { return };
        let caller = error.caller();
        let is_known = caller.is_some();
        let (user, result) =
            (caller.unwrap_or_else(|| Caller::Unknown.to_string()), error.reason().to_owned());
        files.add(
            AuditLine::new(clock::now(), user, method, origin, &CallDetails::default(), result),
            is_known,
        );
    }
}

/// Writes its line when it is dropped, because a write can take effect even though its caller cancels the call.
pub struct PendingLine<'a> {
    log: &'a AuditLog,
    method: Method,
    call: &'a CallContext,
    code: Code,
}

impl PendingLine<'_> {
    pub fn finish(mut self, response: &HeaderMap) {
        // An error without a response body is sent in the headers.
        self.code =
            response.get("grpc-status").map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()));
    }
}

impl Drop for PendingLine<'_> {
    fn drop(&mut self) {
        let Self { log, method, call, code } = *self;
        let Some(files) = &log.0 else { return };
        let details = call.take_details();
        let is_change = match method.access {
            Access::Deployer | Access::Operator | Access::Admin => {
                code != Code::Ok || !details.is_preparatory
            }
            // Skip successful public reads: anyone can flood the log with them and displace other lines.
            Access::Public => code != Code::Ok || !details.object.is_empty(),
            Access::Viewer => details.changes_session,
            _ => false,
        };
        if is_change && !details.is_logged_by_leader {
            let (user, result) = (call.caller.to_string(), format!("{code:?}"));
            let line = AuditLine::new(clock::now(), user, Some(method), call.origin, &details, result);
            files.add(line, call.caller != Caller::Unknown || code == Code::Ok);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use super::*;

    #[test]
    fn reads_are_skipped_and_unauthenticated_calls_are_logged_separately() {
        let folder = tempfile::tempdir().unwrap();
        let audit = AuditLog::open(folder.path()).unwrap();
        let call = CallContext::new(Caller::Root);
        let denied = AccessError::Role { caller: "anna".to_owned(), needed: Access::Operator };
        audit.begin(Method::at("/skein.v1.NodeService/ListNodes").unwrap(), &call).finish(&HeaderMap::new());
        audit.begin(Method::at("/skein.v1.NodeService/UpdateNode").unwrap(), &call).finish(&HeaderMap::new());
        audit
            .begin(Method::at("/skein.v1.AccessService/GetAuthority").unwrap(), &call)
            .finish(&HeaderMap::new());
        audit.log_denied(Method::at("/skein.v1.NodeService/UpdateNode"), CallOrigin::default(), &denied);
        audit.log_denied(
            Method::at("/skein.v1.NodeService/ListNodes"),
            CallOrigin::default(),
            &AccessError::NoToken,
        );
        audit.log_denied(Method::at("/invented"), CallOrigin::default(), &AccessError::NoToken);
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

    #[test]
    fn a_caller_above_its_quota_is_logged_separately_and_canceled_calls_are_logged() {
        let directory = tempfile::tempdir().unwrap();
        let audit = AuditLog::open(directory.path()).unwrap();
        let charge =
            |bytes, now| audit.0.as_ref().unwrap().quotas.lock().charge("root".to_owned(), bytes, now);
        assert!(charge(QUOTA_BYTES, Instant::now()));
        for caller in [Caller::Root, Caller::Anybody] {
            drop(
                audit.begin(
                    Method::at("/skein.v1.NodeService/UpdateNode").unwrap(),
                    &CallContext::new(caller),
                ),
            );
        }
        assert!(charge(1, Instant::now() + QUOTA_PERIOD));
        drop(audit);
        for (file, user) in [(OVERFLOW, "root"), (LOG, "user")] {
            let line: serde_json::Value =
                serde_json::from_slice(&fs::read(directory.path().join(file)).unwrap()).unwrap();
            assert_eq!([&line["user"], &line["result"]], [user, "Cancelled"]);
        }
    }
}
