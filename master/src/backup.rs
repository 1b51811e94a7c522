//! Writes backups of the replicated state: to the response of a call, or on a schedule to a directory or bucket.
//!
//! Invariant: a scheduled backup counts only after it has been read back. Only then are older backups deleted, and only
//! those whose headers identify them as scheduled backups of this cluster.
//!
//! See `skein-master-backup` for the format and retention, and `controllers/backups.rs` for the schedule.

pub mod bucket;
mod folder;
mod peers;
pub mod restore;
mod restore_verification;
mod stored;
mod target;

use std::{
    error::Error,
    io::{self, Cursor, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use skein_common::{
    Timestamp,
    service::{CronCalendar, Schedule},
};
use skein_master_backup::{BackupError, Header, Master, file};
use skein_master_consensus::store::Store;
use skein_master_metrics::catalogue::BackupFacts;
use skein_master_state::ClusterState;
use tokio::task::spawn_blocking;

use self::bucket::{BucketError, BucketPrefix};
pub use self::{
    restore_verification::{RestoreTest, RestoreTestError},
    stored::StoredBackup,
    target::{BackupTarget, ReadError},
};
use crate::security::Security;

/// The backup schedule if only the directory is configured.
pub const DEFAULT_SCHEDULE: &str = "0 3 * * *";

/// Where and when this master takes backups.
#[derive(Debug, Clone)]
pub struct BackupPlan {
    pub target: BackupTarget,
    pub calendar: CronCalendar,
    /// The target belongs to this master alone, which therefore also takes backups as a follower.
    pub is_local: bool,
}

impl BackupPlan {
    /// `schedule` is a cron expression in UTC.
    ///
    /// # Errors
    /// Describes why the expression is invalid.
    pub fn new(target: impl Into<BackupTarget>, schedule: &str) -> Result<Self, String> {
        let calendar = CronCalendar::of(&Schedule::new(schedule)).map_err(|error| error.to_string())?;
        Ok(Self { target: target.into(), calendar, is_local: false })
    }

    /// When the next backup is due. If there is no earlier backup, it is due immediately.
    #[must_use]
    pub fn due(&self, last: Option<Timestamp>, now: Timestamp) -> Timestamp {
        // A backup dated in the future was taken while the clock was wrong.
        last.and_then(|last| self.calendar.after(last.min(now))).unwrap_or(now)
    }

    /// When the last backup becomes overdue: at the second scheduled time after it.
    fn overdue(&self, last: Timestamp) -> Option<Timestamp> {
        self.calendar.after(self.calendar.after(last)?)
    }
}

/// Why a backup could not be saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error("cannot write to {}", folder.display())]
    Folder { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("failed to read back the new backup file")]
    Verify(#[from] BackupError),
    #[error("failed to write the state to the backup")]
    Make(#[source] io::Error),
}

/// The status of scheduled backups.
#[derive(Debug, Default)]
struct BackupHistory {
    /// Time of the last successful backup.
    last: Option<Timestamp>,
    /// When this master took over the backup schedule.
    since: Option<Timestamp>,
    /// Since when this leader, which has no backup location, has known that another master has one.
    unconfigured_since: Option<Timestamp>,
    problem: Option<String>,
    restore_test: Option<RestoreTest>,
}

/// Takes backups of one master's state. Cheap to clone.
#[derive(Debug, Clone)]
pub struct BackupManager(Arc<BackupManagerInner>);

#[derive(Debug)]
struct BackupManagerInner {
    store: Store,
    security: Security,
    plan: Option<BackupPlan>,
    history: Mutex<BackupHistory>,
    /// Held while a backup is written to a directory, because a slow backup may outlast the term in which it started.
    saving: Mutex<()>,
}

impl BackupManager {
    #[must_use]
    pub fn new(store: Store, security: Security, plan: Option<BackupPlan>) -> Self {
        Self(Arc::new(BackupManagerInner {
            store,
            security,
            plan,
            history: Mutex::default(),
            saving: Mutex::default(),
        }))
    }

    #[must_use]
    pub fn plan(&self) -> Option<&BackupPlan> {
        self.0.plan.as_ref()
    }

    fn history(&self) -> MutexGuard<'_, BackupHistory> {
        self.0.history.lock()
    }

    /// Writes a backup of this state; blocking.
    ///
    /// # Errors
    /// When `out` cannot be written.
    pub fn write(&self, state: &ClusterState, scheduled: bool, out: impl Write) -> io::Result<()> {
        let key = self.0.security.key_of(state.access());
        file::write(out, &self.header(state, scheduled), key.as_deref(), state)
    }

    fn header(&self, state: &ClusterState, scheduled: bool) -> Header {
        let status = self.0.store.status();
        let masters = status.members.into_iter().map(|member| Master {
            name: member.name,
            api_address: member.api_address,
            cluster_address: member.cluster_address,
        });
        Header {
            cluster: state.cluster_id(),
            revision: state.revision(),
            created_at: self.0.store.now(),
            master: status.name,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            term: status.term,
            masters: masters.collect(),
            scheduled,
            encryption: None,
        }
    }

    /// Looks up the latest backup when this master takes over the schedule.
    pub async fn load_history(&self, plan: &BackupPlan) {
        let mut stored = plan.target.list().await.unwrap_or_default().into_iter();
        let current = self.header(&self.0.store.snapshot(), true);
        let now = current.created_at;
        let last = stored.find(|one| one.counts_for(&current)).map(|one| one.header.created_at.min(now));
        let mut history = self.history();
        let unconfigured_since = history.unconfigured_since;
        *history = BackupHistory { last, since: Some(now), unconfigured_since, ..BackupHistory::default() };
    }

    /// When the last successful backup was taken.
    #[must_use]
    pub fn last(&self) -> Option<Timestamp> {
        self.history().last
    }

    /// Why the last attempt failed.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.history().problem.clone()
    }

    /// The result of the last restore test since this master became the leader.
    #[must_use]
    pub fn restore_test(&self) -> Option<RestoreTest> {
        self.history().restore_test.clone()
    }

    /// Takes a scheduled backup, verifies it by reading it back, and deletes expired backups.
    ///
    /// # Errors
    /// When the backup could not be saved. Nothing is deleted in that case.
    pub async fn save(&self, plan: &BackupPlan) -> Result<(), SaveError> {
        let saved = match &plan.target {
            BackupTarget::Folder(folder) => {
                let folder = folder.clone();
                self.run_blocking(move |backups| Ok(backups.save_to_folder(&folder)))
                    .await
                    .map_err(SaveError::Make)
                    .flatten()
            }
            BackupTarget::Bucket(folder) => self.save_to_bucket(folder).await,
        };
        let mut history = self.history();
        match &saved {
            Ok(header) => {
                let file = header.file_name();
                tracing::info!(folder = %plan.target, file, revision = header.revision.0, "backup written");
                (history.last, history.problem) = (Some(header.created_at), None);
            }
            Err(error) => history.problem = Some(skein_os::settings::with_causes(error)),
        }
        saved.map(drop)
    }

    /// Runs `work` on a blocking thread. A panic becomes an error, because the leader must keep running.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let backups = self.clone();
        spawn_blocking(move || work(&backups)).await?
    }

    fn save_to_folder(&self, folder: &Path) -> Result<Header, SaveError> {
        let _only_one = self.0.saving.lock();
        let state = self.0.store.snapshot();
        let header = self.header(&state, true);
        let key = self.0.security.key_of(state.access());
        let key = key.as_deref();
        let failed = |source| SaveError::Folder { folder: folder.to_owned(), source };
        let partial = folder::TemporaryBackupFile::write(folder, &header, key, &state).map_err(failed)?;
        warn_of_violations(partial.verify(key)?);
        partial.finish(&header).map_err(failed)?;
        if let Err(error) = folder::delete_expired(folder, &header) {
            let folder = folder.display();
            tracing::warn!(%folder, error = &error as &dyn Error, "cannot delete old backups");
        }
        Ok(header)
    }

    async fn save_to_bucket(&self, folder: &BucketPrefix) -> Result<Header, SaveError> {
        // Listing first exposes invalid settings, credentials or permissions before a new file is uploaded.
        let mut stored = folder.list().await?;
        let made = self.run_blocking(|backups| {
            let state = backups.0.store.snapshot();
            let (header, mut content) = (backups.header(&state, true), Vec::new());
            let key = backups.0.security.key_of(state.access());
            file::write(&mut content, &header, key.as_deref(), &state)?;
            Ok((header, content, key))
        });
        let (header, content, key) = made.await.map_err(SaveError::Make)?;
        let (file, bytes) = (header.file_name(), content.len() as u64);
        folder.write(&file, content.into()).await?;
        let content = folder.read_all(&file, bytes).await?;
        let checked = self.run_blocking(move |_| Ok(stored::verify(Cursor::new(content), key.as_deref())));
        match checked.await.map_err(BackupError::from).flatten() {
            Ok(broken) => warn_of_violations(broken),
            Err(error) => {
                // Otherwise the corrupt file would count as the latest backup.
                if let Err(error) = folder.delete(&file).await {
                    tracing::warn!(error = &error as &dyn Error, file, "cannot delete a corrupt backup");
                }
                return Err(error.into());
            }
        }
        stored.push(StoredBackup { file, bytes, header: header.clone() });
        for old in stored::expired(stored, &header) {
            if let Err(error) = folder.delete(&old.file).await {
                tracing::warn!(error = &error as &dyn Error, "cannot delete old backups");
                break;
            }
        }
        Ok(header)
    }

    /// Whether the latest backup should be tested now.
    #[must_use]
    pub fn is_restore_test_due(&self) -> bool {
        let history = self.history();
        let is_due = |test: &RestoreTest| test.next() <= self.0.store.now();
        history.last.is_some() && history.restore_test.as_ref().is_none_or(is_due)
    }

    /// Tests whether the latest backup can be restored. Nothing is changed.
    ///
    /// # Errors
    /// Why it cannot be restored.
    pub async fn test_restore(&self, plan: &BackupPlan) -> Result<(), RestoreTestError> {
        let BackupManagerInner { store, security, .. } = &*self.0;
        let current = self.header(&store.snapshot(), true);
        let tested = restore_verification::run(&plan.target, &current, security).await;
        self.history().restore_test = Some(RestoreTest::of(&tested, store.now()));
        tested
    }

    /// The backup status for the leader's metrics.
    #[must_use]
    pub fn facts(&self) -> BackupFacts {
        let history = self.history();
        let Some(plan) = self.plan() else {
            return BackupFacts { overdue_at: history.unconfigured_since, ..BackupFacts::default() };
        };
        let overdue_at = history.last.or(history.since).and_then(|last| plan.overdue(last));
        let overdue_at = history.unconfigured_since.or(overdue_at);
        let restore_failed = history.restore_test.as_ref().map(|test| test.problem.is_some());
        BackupFacts { last: history.last, overdue_at, restore_failed }
    }
}

fn warn_of_violations(broken: usize) {
    if broken > 0 {
        // The masters are running with this state, so it is still worth backing up.
        tracing::warn!(
            broken,
            "the replicated state violates invariants; run skein backup verify to list them"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_on_schedule_and_overdue_after_two_missed_runs() {
        let plan = BackupPlan::new(PathBuf::from("/backups"), "0 3 * * mon-fri").unwrap();
        // 2026-11-06 was a Friday.
        let friday = Timestamp::from_unix_ms(1_793_934_000_000);
        let hours = |count| std::time::Duration::from_hours(count);
        assert_eq!(friday.to_string(), "2026-11-06T03:00:00.000Z");
        assert_eq!(plan.due(None, friday), friday);
        let monday = friday + hours(72);
        assert_eq!(plan.due(Some(friday + hours(1)), friday + hours(2)), monday);
        assert_eq!(plan.overdue(friday), Some(monday + hours(24)));
        let ahead = Some(friday + hours(24 * 400));
        assert_eq!(plan.due(ahead, friday), monday, "the clock was wrong when it was made");
        let refused = BackupPlan::new(PathBuf::from("/backups"), "often").unwrap_err();
        assert!(refused.starts_with("\"often\" is not a valid cron expression"), "{refused}");
    }
}
