//! The metrics on this master's disk, outside Raft. The leader writes its samples, and the other masters copy them.
//!
//! Invariant: no failure here stops a master or delays alerts, and nothing stays in memory. A corrupt block is deleted,
//! so that it is fetched again.
//!
//! See `blocks` in `master/metrics` for the decisions.

mod format;
pub mod replication;

use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, File},
    io::{self, BufReader, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use skein_common::{
    Timestamp,
    metric::{SeriesSelector, catalogue::MASTERS},
};
use skein_master_consensus::{state_scans, store::Store};
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_metrics::{
    blocks::{BlockId, BlockSet, MAX_STORED_BYTES, Retention},
    frames::{Frame, StoredSeries},
    query::{QueryError, RangeQuery},
    series::{INSTANCE_LABEL, TICK_MS},
};
use skein_os::history_directory::HistoryDirectory;

use super::history::MetricHistory;
use crate::blocking;

const DIRECTORY: &str = "metrics";
const WARN_EVERY: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub struct StoredMetrics {
    directory: HistoryDirectory,
    /// Held by queries, so that a block is not deleted after it was listed and before it is read.
    readers: RwLock<()>,
    warned_at: Mutex<Option<Instant>>,
    /// The free bytes that each other master reported with its last list of blocks, by name.
    pub(crate) peer_disks: Mutex<BTreeMap<String, u64>>,
}

impl StoredMetrics {
    #[must_use]
    pub fn open(data_dir: &Path) -> Arc<Self> {
        let directory = HistoryDirectory::open(data_dir.join(DIRECTORY));
        Arc::new(Self {
            directory,
            readers: RwLock::default(),
            warned_at: Mutex::default(),
            peer_disks: Mutex::default(),
        })
    }

    fn path(&self, id: BlockId) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// Runs work on a blocking thread, and logs its failure.
    async fn attempt<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let this = Arc::clone(self);
        blocking::run(move || work(&this).inspect_err(|error| this.warn(error)).ok()).await
    }

    fn warn(&self, error: &io::Error) {
        let mut warned_at = self.warned_at.lock();
        // A block that has just been replaced is not a failure.
        if error.kind() != io::ErrorKind::NotFound && warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                error = error as &dyn Error,
                "cannot read or write stored metrics; charts may have gaps"
            );
        }
    }

    fn blocks(&self) -> io::Result<BlockSet> {
        Ok(BlockSet(self.directory.list(BlockId::parse)?.into_iter().collect()))
    }

    fn write(&self, id: BlockId, bytes: &[u8]) -> io::Result<()> {
        self.directory.require_space(bytes.len())?;
        let staged = self.directory.stage()?;
        staged.file().write_all(bytes)?;
        staged.commit(&self.path(id))
    }

    fn delete_if_corrupt(&self, id: BlockId, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            let _ = self.directory.remove(&id.to_string());
        }
    }

    fn read(&self, id: BlockId, wanted: &dyn Fn(&str) -> bool) -> io::Result<Vec<StoredSeries>> {
        format::decode(BufReader::new(File::open(self.path(id))?), wanted)
            .inspect_err(|error| self.delete_if_corrupt(id, error))
    }

    fn content(&self, id: BlockId) -> io::Result<Vec<u8>> {
        let bytes = fs::read(self.path(id))?;
        format::verify(&bytes).inspect_err(|error| self.delete_if_corrupt(id, error))?;
        Ok(bytes)
    }

    /// Adds the stored series to a query. A block that cannot be read is a gap.
    ///
    /// # Errors
    /// The query reads too much, or needs a higher resolution.
    pub fn read_into(&self, query: &mut RangeQuery<'_>) -> Result<(), QueryError> {
        let _reading = self.readers.read();
        let blocks = self.blocks().inspect_err(|error| self.warn(error)).unwrap_or_default();
        for id in query.choose_blocks(&blocks)? {
            let found = self.read(id, &|name| query.reads_metric(name)).inspect_err(|error| self.warn(error));
            found.unwrap_or_default().iter().try_for_each(|series| query.add_stored(series, id.tier))?;
        }
        Ok(())
    }

    /// Writes the current block after each recording of this leader.
    pub async fn follow(self: Arc<Self>, store: Store, history: Arc<MetricHistory>, epoch: LeaderEpoch) {
        let mut recorded = history.recorded();
        while recorded.changed().await.is_ok() {
            // The history rounds times down, possibly into the previous block.
            let id = BlockId::of_recording(*recorded.borrow() - Duration::from_millis(TICK_MS), epoch.tag());
            // Earlier points come from agents. The previous leader's are more complete.
            let from = id.start.max(store.now() - history.recording_for());
            let (state, history) = (store.snapshot(), Arc::clone(&history));
            if !state.settings().config.monitoring.keep().is_zero() {
                let instances = state.instance_count();
                self.attempt(move |stored| {
                    state_scans::in_background(instances, || stored.write_samples(id, &history, from))
                })
                .await;
            }
        }
    }

    fn write_samples(&self, id: BlockId, history: &MetricHistory, from: Timestamp) -> io::Result<()> {
        let metrics = MASTERS.iter().filter(|metric| !metric.labels.contains(INSTANCE_LABEL));
        let series = metrics.flat_map(|metric| {
            let selector = SeriesSelector { name: metric.name.to_owned(), matchers: Vec::new() };
            history.lock().history(&selector, from)
        });
        self.write(id, &format::encode(series.map(StoredSeries::from))?)
    }

    /// Deletes the blocks beyond the limits. Returns the remaining blocks, and the limits.
    fn prune(&self, keep: Duration, now: Timestamp) -> io::Result<(BlockSet, Retention)> {
        let blocks = self.blocks()?;
        let max_bytes = self.directory.disk()?.capacity(blocks.0.values().sum()).min(MAX_STORED_BYTES);
        let retention = Retention { keep, max_bytes, now };
        let kept = blocks.retained(retention);
        for id in blocks.0.keys().filter(|id| !kept.0.contains_key(id)) {
            let _exclusive = self.readers.write();
            self.directory.remove(&id.to_string())?;
        }
        Ok((kept, retention))
    }

    fn summarize(&self, id: BlockId, samples: &[BlockId]) -> io::Result<()> {
        let mut merged = BTreeMap::<_, Vec<Frame>>::new();
        for block in samples {
            for mut series in self.read(*block, &|_| true)? {
                // A recording on the boundary is in both blocks.
                series
                    .frames
                    .retain(|frame| (block.start..block.start + block.tier.span()).contains(&frame.at));
                let StoredSeries { name, labels, frames } = series.reduced(id.tier.resolution());
                merged.entry((name, labels)).or_default().extend(frames);
            }
        }
        let series = merged.into_iter().map(|((name, labels), frames)| StoredSeries { name, labels, frames });
        self.write(id, &format::encode(series)?)
    }
}

#[cfg(test)]
mod tests;
