//! Remembers how far the masters' state has advanced, so that they can notice if they lose part of it.
//!
//! Invariant: the file is a lower bound. It is written only after assignments have changed, and never delays the session.

use std::{error::Error, fs, path::PathBuf};

use skein_os::durable_file;
use tokio::task::{JoinHandle, spawn_blocking};

const FILE: &str = "revision";

#[derive(Debug, Default)]
pub(crate) struct SeenRevision {
    latest: u64,
    directory: Option<PathBuf>,
    has_new_assignments: bool,
    writing: Option<JoinHandle<()>>,
}

impl SeenRevision {
    pub(crate) fn load(directory: PathBuf) -> Self {
        let saved = fs::read_to_string(directory.join(FILE)).ok().and_then(|text| text.parse().ok());
        Self { latest: saved.unwrap_or_default(), directory: Some(directory), ..Self::default() }
    }

    pub(super) const fn latest(&self) -> u64 {
        self.latest
    }

    pub(super) const fn note_assignments(&mut self) {
        self.has_new_assignments = true;
    }

    pub(super) fn record(&mut self, revision: u64) {
        self.latest = revision;
        let is_due = self.has_new_assignments && self.writing.as_ref().is_none_or(JoinHandle::is_finished);
        let Some(directory) = self.directory.as_ref().filter(|_| is_due).cloned() else { return };
        self.has_new_assignments = false;
        self.writing = Some(spawn_blocking(move || {
            // The checkpoint's writer reports a failing disk.
            if let Err(error) = durable_file::replace(&directory, FILE, revision.to_string().as_bytes()) {
                tracing::debug!(error = &error as &dyn Error, "failed to save the masters' revision");
            }
        }));
    }
}
