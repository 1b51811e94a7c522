//! Keeps the logs of removed containers in the agent's data directory, one file for each container.
//!
//! Invariant: the archive never keeps a container from being removed, and holds nothing in memory while it is idle. An
//! empty file stands for a log that could not be archived, because it needs no space.
//!
//! See `log_archive` in `agent/core` for retention, and `session/log_tasks` for the requests of masters.

mod container;
mod format;
mod search;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use skein_agent_core::log_archive::{ArchiveName, LogOrigin, retain, size_within_disk_limit};
use skein_common::{
    Timestamp,
    logs::{LogsConfig, SCAN_LIMIT},
    monitoring::SamplingSettings,
};
use skein_os::{
    clock::{ClockAnchor, now},
    durable_file::StagedFile,
    history_directory::HistoryDirectory,
};
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::{
    container::{ContainerLog, Lines},
    search::{END_OF_TIME, LineFilter},
};
use self::{
    format::ArchiveReader,
    search::{Emit, LineReader, LogSource, Scan},
};
use crate::runtime::RuntimeError;

const DIRECTORY: &str = "logs";
/// The limits that a master last sent, so that the defaults delete nothing after a restart.
const LIMITS_FILE: &str = "limits.json";
const CONCURRENT_COPIES: usize = 2;
const COPY_LIMIT: Duration = Duration::from_secs(10);
/// A copy that has waited this long for other copies gets only the last lines.
const QUEUE_LIMIT: Duration = Duration::from_secs(30);
/// The removal of a container does not wait longer, even if the disk hangs.
const SAVE_LIMIT: Duration = Duration::from_secs(60);
const MARK_LIMIT: Duration = Duration::from_secs(5);
/// The separate size limit for empty files, which allows about 2,000 of them.
const MAX_MARKER_BYTES: u64 = 64 << 20;
/// Shorter than the interval of the image cleanup, so that logs are deleted before images.
const PRUNE_EVERY: Duration = Duration::from_secs(30);
/// The clock may be wrong after a boot or a jump, so expired files are only hidden until it has been steady this long.
const STEADY_AFTER: Duration = Duration::from_hours(1);
/// The minimum time between two passes over the directory.
const PRUNE_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct LogArchive {
    /// `None` = the agent has no data directory, so only existing containers can be searched.
    directory: Option<HistoryDirectory>,
    node: String,
    limits: Mutex<LogsConfig>,
    /// The start of the agent, or the last jump of the clock.
    steady_since: Mutex<ClockAnchor>,
    copies: Semaphore,
    grown: Notify,
    stop: CancellationToken,
}

impl LogArchive {
    pub(crate) fn open(data_dir: Option<&Path>, node: &str, stop: CancellationToken) -> Arc<Self> {
        let directory = data_dir.map(|parent| HistoryDirectory::open(parent.join(DIRECTORY)));
        let saved =
            directory.as_ref().and_then(|directory| fs::read(directory.path().join(LIMITS_FILE)).ok());
        Arc::new(Self {
            directory,
            node: node.to_owned(),
            limits: Mutex::new(
                saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default(),
            ),
            steady_since: Mutex::new(ClockAnchor::now()),
            copies: Semaphore::new(CONCURRENT_COPIES),
            grown: Notify::new(),
            stop,
        })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.directory.is_some() && !self.limits.lock().keep().is_zero()
    }

    fn directory(&self) -> io::Result<&HistoryDirectory> {
        self.directory.as_ref().ok_or_else(|| io::Error::other("the agent has no data directory"))
    }

    pub(crate) fn path(&self, name: &ArchiveName) -> io::Result<PathBuf> {
        Ok(self.directory()?.path().join(name.to_string()))
    }

    /// Runs work that reads or writes files.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = Arc::clone(self);
        spawn_blocking(move || work(&this)).await?
    }

    /// Archives a container's log, or marks it as missing. Returns `false` if the agent is stopping, in which case the
    /// container must remain for the next run.
    pub(crate) async fn save(self: &Arc<Self>, log: ContainerLog) -> bool {
        let (origin, times) = (log.origin.clone(), log.possible_times());
        let queued_at = tokio::time::Instant::now();
        let saving = timeout(SAVE_LIMIT, async {
            let _permit = self.copies.acquire().await;
            let within = if queued_at.elapsed() < QUEUE_LIMIT { COPY_LIMIT } else { Duration::ZERO };
            self.blocking(move |archive| archive.write(log, within)).await
        });
        if let Err(error) = saving.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            let LogOrigin { service, instance, attempt, .. } = origin.clone();
            tracing::warn!(service, %instance, attempt, %error, "failed to archive a container's log");
            let marking = self.blocking(move |archive| archive.mark_missing(origin, times));
            let _disk_is_broken = timeout(MARK_LIMIT, marking).await;
        }
        !self.stop.is_cancelled()
    }

    /// A copy of the same log takes precedence, because it is larger.
    fn mark_missing(&self, origin: LogOrigin, (first, last): (Timestamp, Timestamp)) -> io::Result<()> {
        if self.stop.is_cancelled() {
            return Ok(());
        }
        self.commit(self.directory()?.stage()?, &ArchiveName { origin, first, last, archived_at: now() })
    }

    fn write(&self, log: ContainerLog, within: Duration) -> io::Result<()> {
        let directory = self.directory()?;
        let space = directory.require_space(0)? / CONCURRENT_COPIES as u64;
        let max_bytes = self.limits.lock().max_size().min(space);
        let staged = directory.stage()?;
        let range = log.copy(staged.file(), &self.node, (within, max_bytes), &self.stop)?;
        let Some((first, last)) = range.filter(|_| !self.stop.is_cancelled()) else { return Ok(()) };
        self.commit(staged, &ArchiveName { origin: log.origin, first, last, archived_at: now() })
    }

    fn commit(&self, staged: StagedFile, name: &ArchiveName) -> io::Result<()> {
        staged.commit(&self.path(name)?)?;
        self.grown.notify_one();
        Ok(())
    }

    /// Appends to a file from another node, and returns it while it is incomplete. Empty `data` completes it.
    pub(crate) fn import(
        &self,
        staged: Option<StagedFile>,
        name: &str,
        data: &[u8],
    ) -> io::Result<Option<StagedFile>> {
        let name =
            ArchiveName::parse(name).ok_or_else(|| io::Error::other("invalid name of an archived log"))?;
        let directory = self.directory()?;
        directory.require_space(data.len())?;
        let staged = staged.map_or_else(|| directory.stage(), Ok)?;
        if data.is_empty() {
            return self.commit(staged, &name).map(|()| None);
        }
        staged.file().write_all(data)?;
        Ok(Some(staged))
    }

    /// Returns the selected logs that have not expired, latest first.
    pub(crate) fn list(&self, selects: impl Fn(&LogOrigin) -> bool) -> io::Result<Vec<ArchiveName>> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        let files = directory.list(|name| ArchiveName::parse(name).filter(|name| selects(&name.origin)))?;
        let keep = self.limits.lock().keep();
        Ok(retain(files, keep, u64::MAX, now()).0.into_iter().map(|(name, _)| name).collect())
    }

    /// Searches the selected containers and archives. The containers must have been listed before the call, so that one
    /// that is being removed is found in at least one of the two places.
    pub(crate) fn search(
        &self,
        mut containers: Vec<ContainerLog>,
        selects: impl Fn(&LogOrigin) -> bool,
        filter: LineFilter,
        stop: CancellationToken,
        emit: Emit<'_>,
    ) -> io::Result<()> {
        let mut sources = Vec::new();
        for name in self.list(&selects)? {
            let path = self.path(&name)?;
            let open = move || Ok(open_archive(&path)? as Box<dyn LineReader>);
            sources.push(LogSource {
                origin: name.origin,
                first: name.first,
                last: name.last,
                open: Box::new(open),
            });
        }
        let archived: BTreeSet<_> = sources.iter().map(|source| source.origin.container()).collect();
        containers.retain(|log| selects(&log.origin) && !archived.contains(&log.origin.container()));
        sources.extend(containers.into_iter().map(|log| log.into_source(&filter, &self.node, &stop)));
        Scan::new(filter, SCAN_LIMIT, stop).run(sources, emit).map_err(io::Error::other)
    }

    /// Enforces the limits. `disk_limit` is the usage of the disk, in percent, above which the archive shrinks.
    pub(crate) async fn maintain(
        self: Arc<Self>,
        mut settings: watch::Receiver<Arc<SamplingSettings>>,
        disk_limit: Option<u8>,
    ) {
        let (mut saved, mut was_failing) = (*self.limits.lock(), false);
        while self.directory.is_some() {
            let limits = settings.borrow_and_update().logs.unwrap_or(saved);
            *self.limits.lock() = limits;
            let pass = self.blocking(move |archive| {
                archive.prune(limits, disk_limit)?;
                if limits == saved { Ok(()) } else { archive.save_limits(limits) }
            });
            match pass.await {
                Ok(()) => (saved, was_failing) = (limits, false),
                Err(_) if was_failing => {}
                Err(error) => {
                    was_failing = true;
                    tracing::warn!(%error, "failed to maintain the log archive; retrying");
                }
            }
            tokio::select! {
                Ok(()) = settings.changed() => {}
                () = self.grown.notified() => sleep(PRUNE_PAUSE).await,
                () = sleep(PRUNE_EVERY) => {}
            }
        }
    }

    fn save_limits(&self, limits: LogsConfig) -> io::Result<()> {
        let directory = self.directory()?;
        let staged = directory.stage()?;
        serde_json::to_writer(staged.file(), &limits)?;
        staged.commit(&directory.path().join(LIMITS_FILE))
    }

    fn steady_for(&self) -> Duration {
        let mut since = self.steady_since.lock();
        if since.clock_set().is_some() {
            *since = ClockAnchor::now();
        }
        since.elapsed()
    }

    fn prune(&self, limits: LogsConfig, disk_limit: Option<u8>) -> io::Result<()> {
        let directory = self.directory()?;
        let (files, disk) = (directory.list(ArchiveName::parse)?, directory.disk()?);
        let stored = files.iter().map(|(_, bytes)| bytes).sum();
        let within_limit = disk_limit
            .map_or(u64::MAX, |percent| size_within_disk_limit(stored, disk.used, disk.free, percent));
        let max_bytes = limits.max_size().min(within_limit).min(disk.capacity(stored));
        let (markers, copies) = files.into_iter().partition(|(_, bytes)| *bytes == 0);
        // Read before the check, so that no jump can come between them.
        let now = now();
        let is_steady = self.steady_for() >= limits.keep().min(STEADY_AFTER);
        let keep = if is_steady { limits.keep() } else { Duration::MAX };
        let (_, mut deleted) = retain(copies, keep, max_bytes, now);
        deleted.extend(retain(markers, keep, MAX_MARKER_BYTES, now).1);
        deleted.iter().try_for_each(|(name, _)| directory.remove(&name.to_string()))
    }
}

fn open_archive(path: &Path) -> io::Result<Box<ArchiveReader<File>>> {
    let file = File::open(path)?;
    if file.metadata()?.len() == 0 {
        return Err(io::Error::other(
            "a container's log was not archived, because the node's disk was full or failing",
        ));
    }
    ArchiveReader::new(file).map(Box::new)
}

/// Streams an archived log. It occupies no thread while its reader is stalled.
pub(crate) fn archived_lines(path: PathBuf) -> Lines {
    let read_batch = |(path, reader): (PathBuf, Option<Box<ArchiveReader<File>>>)| {
        let mut reader = reader.map_or_else(|| open_archive(&path), Ok)?;
        let lines = Some(reader.next_lines()?).filter(|lines| !lines.is_empty());
        io::Result::Ok(lines.map(|lines| (lines, (path, Some(reader)))))
    };
    stream::try_unfold(
        (path, None),
        move |state| async move { spawn_blocking(move || read_batch(state)).await? },
    )
    .map_err(|error: io::Error| RuntimeError::Failed(error.to_string()))
    .map_ok(|lines| stream::iter(lines).map(Ok))
    .try_flatten()
    .boxed()
}

#[cfg(test)]
mod tests;
