//! Periodically verifies, in memory, that the latest backup can be restored.
//!
//! Invariant: the backup is read from its storage location, as in a real restore. Nothing is written.
//!
//! The checks use the state invariants in `skein-master-state` and the planner in `skein-master-planner`.

use std::{
    io::{self, Cursor},
    time::Duration,
};

use skein_common::Timestamp;
use skein_master_backup::{BackupError, Header, file};
use skein_master_planner::orchestrator::dry_run;
use skein_os::settings::with_causes;
use skein_security::ClusterKey;
use tokio::task::spawn_blocking;

use super::{
    stored::StoredBackup,
    target::{BackupTarget, ReadError},
};
use crate::security::Security;

/// Interval between restore tests.
const EVERY: Duration = Duration::from_hours(7 * 24);
/// Delay after a failed test.
const AGAIN_AFTER: Duration = Duration::from_hours(1);

/// The result of a restore test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreTest {
    pub ended_at: Timestamp,
    /// Why the latest backup cannot be restored; `None` if the test passed.
    pub problem: Option<String>,
}

impl RestoreTest {
    /// When the next test is due.
    pub(super) fn next(&self) -> Timestamp {
        self.ended_at + if self.problem.is_none() { EVERY } else { AGAIN_AFTER }
    }

    pub(super) fn of(result: &Result<(), RestoreTestError>, ended_at: Timestamp) -> Self {
        Self { ended_at, problem: result.as_ref().err().map(|error| with_causes(error)) }
    }
}

/// Why the latest backup cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreTestError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{target} has no scheduled backup of this cluster")]
    Missing { target: String },
    #[error("cannot restore {file}")]
    Backup { file: String, source: BackupError },
    #[error("{file} violates {count} invariants, such as: {first}")]
    Broken { file: String, count: usize, first: String },
    #[error("the planner cannot process the state in {file}")]
    Planner { file: String, source: io::Error },
}

/// Reads this cluster's latest backup, and runs the planner on its state.
pub(super) async fn run(
    target: &BackupTarget,
    current: &Header,
    security: &Security,
) -> Result<(), RestoreTestError> {
    let (stored, now) = (target.list().await?, current.created_at);
    let newest = stored.into_iter().find(|one| one.counts_for(current));
    let newest = newest.ok_or_else(|| RestoreTestError::Missing { target: target.to_string() })?;
    let content = target.read(&newest).await?;
    let StoredBackup { file, .. } = newest;
    let (name, security) = (file.clone(), security.clone());
    let restored =
        spawn_blocking(move || restore(name, &content, security.cluster_key().as_deref(), now)).await;
    // The task fails only if the planner panics, and the leader must keep running.
    restored.unwrap_or_else(|error| Err(RestoreTestError::Planner { file, source: error.into() }))
}

fn restore(
    file: String,
    content: &[u8],
    key: Option<&ClusterKey>,
    now: Timestamp,
) -> Result<(), RestoreTestError> {
    let (_, state) = match file::read(Cursor::new(content), key) {
        Ok(read) => read,
        Err(source) => return Err(RestoreTestError::Backup { file, source }),
    };
    match dry_run::restored(&state, now) {
        Ok(_) => Ok(()),
        Err(broken) => {
            let first = broken.first().map(ToString::to_string).unwrap_or_default();
            Err(RestoreTestError::Broken { file, count: broken.len(), first })
        }
    }
}
