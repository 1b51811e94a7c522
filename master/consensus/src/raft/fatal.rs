//! Ends the process when the disk fails or the log is unusable. The handler can be replaced in tests.
//!
//! Invariant: after a failed write or fsync nothing is acknowledged any more. The kernel marks the pages of a failed
//! fsync as clean, so a retry would wrongly succeed. Only a restart, which reads the log back, shows what is on the
//! disk.
//! Deliberately not here: errors that a caller can handle.

use std::{fmt, sync::Arc};

/// Exit code of a master whose storage failed (`EX_IOERR`). Restarting checks the log first.
pub const EXIT_STORAGE_FAILED: i32 = 74;

/// Called once with the reason, from any thread. It may end the process.
#[derive(Clone)]
pub struct FatalHandler(Arc<dyn Fn(&str) + Send + Sync>);

impl FatalHandler {
    /// Replaces ending the process by another action, for tests.
    pub fn new(handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(handler))
    }

    /// Logs the reason and ends the process with [`EXIT_STORAGE_FAILED`].
    #[must_use]
    pub fn exit_process() -> Self {
        Self::new(|reason| {
            tracing::error!(reason, exit_code = EXIT_STORAGE_FAILED, "this master cannot go on");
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
