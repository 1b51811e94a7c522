//! Terminates the process when the disk fails or the log is unusable. Tests can replace the handler.
//!
//! Invariant: nothing is acknowledged after a failed write or fsync. The kernel marks the pages of a failed fsync as
//! clean, so a retry would falsely succeed. Only a restart, which reads the log back, reveals what is on disk.

use std::{fmt, sync::Arc};

/// Exit code of a master whose storage failed (`EX_IOERR`). Restarting checks the log first.
pub const EXIT_STORAGE_FAILED: i32 = 74;

/// How a master gets its data from the others. A master with unusable data cannot tell whether there are any.
pub const REJOIN: &str = "If the other masters have a quorum, move everything except cluster.key out of the data \
    directory, and restart this master without `new` and `initial-masters`. Otherwise this data may be the only \
    copy: keep it, and see docs/recover/README.md";

/// Called once with the reason, from any thread. It may terminate the process.
#[derive(Clone)]
pub struct FatalHandler(Arc<dyn Fn(&str) + Send + Sync>);

impl FatalHandler {
    /// Runs `handler` instead of exiting the process, for tests.
    pub fn new(handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(handler))
    }

    /// Logs the reason and exits with [`EXIT_STORAGE_FAILED`].
    #[must_use]
    pub fn exit_process() -> Self {
        Self::new(|reason| {
            tracing::error!(reason, exit_code = EXIT_STORAGE_FAILED, "this master cannot continue");
            std::process::exit(EXIT_STORAGE_FAILED)
        })
    }

    pub fn call(&self, reason: &str) {
        (self.0)(reason);
    }
}

impl fmt::Debug for FatalHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FatalHandler")
    }
}
