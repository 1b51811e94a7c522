//! Remembers how far the masters' state has advanced, so that they can notice if they or this node return from a snapshot.
//!
//! Invariant: the file is a lower bound, and writing it never delays the session. A revision counts as saved only once it
//! is durable.

use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use skein_os::durable_file;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

const FILE: &str = "revision";
/// Without new assignments or a backup, a snapshot of this node must be about this old to be noticed.
const SAVE_EVERY: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(crate) struct SeenRevision {
    latest: u64,
    /// 0 until this run has written the file.
    saved: Arc<AtomicU64>,
    directory: Option<PathBuf>,
    has_news: bool,
    /// The last write, and when it started.
    writing: Option<(JoinHandle<()>, Instant)>,
}

impl SeenRevision {
    pub(crate) fn load(directory: PathBuf) -> Self {
        let saved = fs::read_to_string(directory.join(FILE)).ok().and_then(|text| text.parse().ok());
        Self { latest: saved.unwrap_or_default(), directory: Some(directory), ..Self::default() }
    }

    pub(super) const fn latest(&self) -> u64 {
        self.latest
    }

    pub(super) fn saved(&self) -> u64 {
        self.saved.load(Relaxed)
    }

    /// Saves the next revision, so that a return to the time before this change is noticed.
    pub(super) const fn note_change(&mut self) {
        self.has_news = true;
    }

    pub(super) fn record(&mut self, revision: u64) {
        self.latest = revision;
        let is_due = self.writing.as_ref().map_or(self.has_news, |(write, at)| {
            write.is_finished() && (self.has_news || at.elapsed() >= SAVE_EVERY)
        });
        let Some(directory) = self.directory.as_ref().filter(|_| is_due).cloned() else { return };
        self.has_news = false;
        let saved = Arc::clone(&self.saved);
        let write = spawn_blocking(move || {
            match durable_file::replace(&directory, FILE, revision.to_string().as_bytes()) {
                Ok(()) => saved.store(revision, Relaxed),
                // The checkpoint's writer reports a failing disk.
                Err(error) => {
                    tracing::debug!(%error, "failed to save the masters' revision");
                }
            }
        });
        self.writing = Some((write, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_revision_is_saved_after_assignments_and_periodically() {
        let directory = tempfile::tempdir().unwrap();
        let mut seen = SeenRevision::load(directory.path().to_owned());
        seen.note_change();
        for (revision, expected) in [(1, 1), (2, 1), (3, 3)] {
            seen.record(revision);
            // Paused time advances only after the write.
            tokio::time::sleep(SAVE_EVERY * 2 / 3).await;
            assert_eq!(
                (seen.saved(), SeenRevision::load(directory.path().to_owned()).latest()),
                (expected, expected)
            );
        }
    }
}
