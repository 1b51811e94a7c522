//! Counts what has been read or written, and reports it to the agent every second.
//!
//! Invariant: counting never waits for the agent.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use rustic_core::{ProgressBars, ProgressType, RusticProgress};
use skein_volumes_protocol::{FromProcess, TransferProgress as Message};

use crate::pipe;

const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Cheap to clone; clones share the counters.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProgressReporter(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
    done_files: AtomicU64,
}

impl ProgressReporter {
    /// The counters of this process, which are reported from the first call until it exits.
    pub(crate) fn report() -> Self {
        static REPORTED: LazyLock<ProgressReporter> = LazyLock::new(ProgressReporter::start);
        REPORTED.clone()
    }

    fn start() -> Self {
        let progress = Self::default();
        let counters = Arc::clone(&progress.0);
        thread::spawn(move || {
            loop {
                thread::sleep(REPORT_EVERY);
                let message = Message {
                    done_bytes: counters.done_bytes.load(Relaxed),
                    total_bytes: counters.total_bytes.load(Relaxed),
                    done_files: counters.done_files.load(Relaxed),
                };
                if pipe::send(&FromProcess::Progress(message)).is_err() {
                    return;
                }
            }
        });
        progress
    }

    pub(crate) fn set_total_bytes(&self, total_bytes: u64) {
        self.0.total_bytes.store(total_bytes, Relaxed);
    }

    /// Starts to count a pass whose size is unknown.
    pub(crate) fn reset(&self) {
        for counter in [&self.0.total_bytes, &self.0.done_bytes, &self.0.done_files] {
            counter.store(0, Relaxed);
        }
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.0.done_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn add_file(&self) {
        self.0.done_files.fetch_add(1, Relaxed);
    }
}

/// rustic reports several kinds of progress, of which only bytes are used.
impl ProgressBars for ProgressReporter {
    fn progress(&self, kind: ProgressType, _prefix: &str) -> rustic_core::Progress {
        match kind {
            ProgressType::Bytes => rustic_core::Progress::new(self.clone()),
            ProgressType::Spinner | ProgressType::Counter => rustic_core::Progress::hidden(),
        }
    }
}

impl RusticProgress for ProgressReporter {
    fn is_hidden(&self) -> bool {
        false
    }

    fn set_length(&self, length: u64) {
        self.set_total_bytes(length);
    }

    fn set_title(&self, _title: &str) {}

    fn inc(&self, bytes: u64) {
        self.add_bytes(bytes);
    }

    fn finish(&self) {}
}
