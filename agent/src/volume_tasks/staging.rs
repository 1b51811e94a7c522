//! Freezes the writers of volumes while `skein-volumes` refreshes its staging copy.
//!
//! Invariant: they are thawed within the limit, and neither Docker nor a disk is needed for that. If the agent hangs or
//! dies, a second process thaws them. If systemd kills both, it runs [`thaw_abandoned`].

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use skein_os::durable_file;
use skein_volumes_protocol::{RepositoryConfig, RepositoryOperation, STAGING_REMEDY, VolumeDirectory};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout_at},
};

use super::{VolumeTaskContext, process};
use crate::{
    host::blocking,
    identity::PersistentIdentity,
    runtime::{ContainerRuntime, docker},
};

/// The containers that may be frozen, one id per line.
const FILE: &str = "frozen-containers";
/// The second process waits this much longer than the agent.
const GUARD_DELAY: Duration = Duration::from_millis(500);

/// Where the staging copy may be, in order of preference. The volumes may be on a larger disk than the agent's data.
pub(super) fn directories(node: &VolumeTaskContext, volumes: &[VolumeDirectory]) -> Vec<PathBuf> {
    node.data_dir
        .iter()
        .cloned()
        .chain(volumes.iter().map(|volume| volume.folder.with_file_name("")))
        .collect()
}

/// Runs `refresh` while the writers are frozen, and returns how long they were; `None` = the limit was too short.
pub(super) async fn while_frozen(
    runtime: &dyn ContainerRuntime,
    (program, data_dir, frozen): (&Path, Option<&Path>, &FrozenWriters),
    writers: &BTreeSet<String>,
    limit: Duration,
    refresh: impl Future<Output = Result<(), String>>,
) -> Result<Option<Duration>, String> {
    if writers.is_empty() {
        return refresh.await.map(|()| Some(Duration::ZERO));
    }
    let freezes = Vec::from_iter(writers.iter().map(|writer| (writer, frozen.claim(writer))));
    let mut guard = ThawOnDrop { runtime, data_dir, writers, frozen, process: None };
    if let Some(directory) = data_dir.map(Path::to_owned) {
        let _writing = frozen.writing.lock().await;
        let list = Vec::from_iter(frozen.claims.lock().keys().cloned()).join("\n");
        let saved = blocking(move || durable_file::replace(&directory, FILE, list.as_bytes())).await;
        saved.map_err(|error| format!("failed to write to the agent's data directory: {error}"))?;
    }
    let began = Instant::now();
    let files = Vec::from_iter(writers.iter().filter_map(|writer| docker::thaw_request(writer)));
    if !files.is_empty() {
        let work = RepositoryOperation::Thaw { after: limit + GUARD_DELAY, files };
        let (input, output) = process::start(program, RepositoryConfig::default(), work).await?;
        guard.process = Some((output, input));
    }
    let pause = timeout_at(began + limit, async {
        let freezing = freezes.iter().map(|(writer, once)| once.get_or_try_init(|| runtime.freeze(writer)));
        try_join_all(freezing).await.map_err(|error| {
            format!("failed to pause a container: {error}; if that recurs, {STAGING_REMEDY}")
        })?;
        refresh.await
    });
    let done = pause.await.ok().transpose()?;
    // An agent that has hung sees the result before the timeout, although the writers may have resumed in between.
    Ok(done.map(|()| began.elapsed()).filter(|pause| *pause < limit))
}

/// The number of backups that need a writer frozen, and its one freeze.
type Claims = (usize, Arc<OnceCell<()>>);

/// Backups in a shared pause can have the same writer. The first one freezes it, and the last one thaws it.
#[derive(Default)]
pub(super) struct FrozenWriters {
    claims: Mutex<BTreeMap<String, Claims>>,
    /// Serializes writes of the file.
    writing: tokio::sync::Mutex<()>,
}

impl FrozenWriters {
    fn claim(&self, writer: &str) -> Arc<OnceCell<()>> {
        let mut claims = self.claims.lock();
        let (count, freeze) = claims.entry(writer.to_owned()).or_default();
        *count += 1;
        Arc::clone(freeze)
    }
}

/// When the last pause of each backup has ended at its limit, and that limit, by the backup's volumes.
#[derive(Default)]
pub(super) struct Overruns(Mutex<HashMap<Vec<String>, (Instant, Duration)>>);

impl Overruns {
    /// The stricter rehearsal after an overrun also rejects pauses that would just fit. Without this expiry, one slow
    /// hour would end their backups.
    const EXPIRY: Duration = Duration::from_hours(2);

    pub(super) fn record(&self, volumes: &[String], limit: Duration) {
        self.0.lock().insert(volumes.to_vec(), (Instant::now(), limit));
    }

    pub(super) fn forget(&self, volumes: &[String]) {
        self.0.lock().remove(volumes);
    }

    pub(super) fn is_recent(&self, volumes: &[String], limit: Duration) -> bool {
        self.0
            .lock()
            .get(volumes)
            .is_some_and(|(at, exceeded)| at.elapsed() < Self::EXPIRY && limit <= *exceeded)
    }
}

struct ThawOnDrop<'a> {
    runtime: &'a dyn ContainerRuntime,
    data_dir: Option<&'a Path>,
    writers: &'a BTreeSet<String>,
    frozen: &'a FrozenWriters,
    /// In this order, it is killed before it sees the end of its input.
    process: Option<(process::VolumeProcessOutput, process::VolumeProcessInput)>,
}

impl Drop for ThawOnDrop<'_> {
    fn drop(&mut self) {
        let mut claims = self.frozen.claims.lock();
        claims.retain(|writer, (count, _)| {
            *count -= usize::from(self.writers.contains(writer));
            if *count == 0 {
                self.runtime.thaw(writer);
            }
            *count > 0
        });
        if let Some(directory) = self.data_dir.filter(|_| claims.is_empty()) {
            // An outdated list only thaws containers that are running.
            let _ = fs::remove_file(directory.join(FILE));
        }
    }
}

/// Thaws the containers that a dead agent has left frozen.
///
/// # Errors
/// An agent is using the data directory, or it cannot be opened.
pub fn thaw_abandoned(data_dir: &Path) -> Result<(), Box<dyn Error>> {
    if data_dir.join(FILE).exists() {
        let _lock = PersistentIdentity::lock(data_dir)?;
        recover(data_dir);
    }
    Ok(())
}

/// The caller must have locked the data directory.
pub(super) fn recover(data_dir: &Path) {
    let file = data_dir.join(FILE);
    fs::read_to_string(&file).unwrap_or_default().lines().for_each(docker::thaw);
    let _ = fs::remove_file(file);
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test(start_paused = true)]
    async fn a_pause_is_tried_again_some_hours_after_an_overrun() {
        let (overruns, volumes) = (Overruns::default(), ["db".to_owned()]);
        let limit = Duration::from_secs(5);
        overruns.record(&volumes, limit);
        assert!(!overruns.is_recent(&volumes, limit * 12), "a longer pause gets a trial of its own");
        for is_recent in [true, false] {
            tokio::time::advance(Duration::from_hours(1)).await;
            assert_eq!(overruns.is_recent(&volumes, limit), is_recent);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_of_two_backups_stays_frozen_until_both_have_read_it() {
        let (engine, frozen) = (&FakeRuntime::new(), &FrozenWriters::default());
        let pause = async |writers: &[&str], seconds, still_frozen: &[&str]| {
            let writers = writers.iter().map(|one| (*one).to_owned()).collect();
            let refresh = async {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                assert_eq!(engine.paused(), still_frozen);
                Ok(())
            };
            while_frozen(engine, (Path::new(""), None, frozen), &writers, Duration::from_secs(5), refresh)
                .await
        };
        let done = tokio::try_join!(pause(&["a", "b"], 1, &["a", "b"]), pause(&["b"], 2, &["b"]));
        assert!(matches!(done, Ok((Some(_), Some(_)))) && engine.paused().is_empty());
    }

    #[test]
    fn the_masters_recognize_an_overrun() {
        let limit = Duration::from_secs(5);
        let reason = format!("n1: {}", skein_volumes_protocol::pause_exceeded(limit, ""));
        assert_eq!(skein_common::service::BackupPolicy::exceeded_pause(&reason), Some(limit));
    }

    #[tokio::test(start_paused = true)]
    async fn all_writers_are_thawed_after_success_the_limit_and_cancellation() {
        let (engine, writers) = (FakeRuntime::new(), BTreeSet::from(["a", "b"].map(str::to_owned)));
        for (needed, canceled_at, paused, outcome) in
            [(4, 99, 4, Some(true)), (60, 99, 5, Some(false)), (4, 1, 1, None)]
        {
            let refresh = async {
                assert_eq!(engine.paused(), ["a", "b"]);
                tokio::time::sleep(Duration::from_secs(needed)).await;
                Ok(())
            };
            let began = Instant::now();
            let done = timeout(
                Duration::from_secs(canceled_at),
                while_frozen(
                    &engine,
                    (Path::new(""), None, &FrozenWriters::default()),
                    &writers,
                    Duration::from_secs(5),
                    refresh,
                ),
            )
            .await;
            assert_eq!(
                (began.elapsed().as_secs(), done.ok().map(|done| done.unwrap().is_some())),
                (paused, outcome)
            );
            assert!(engine.paused().is_empty());
        }
    }
}
