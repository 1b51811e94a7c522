//! Observes the volumes of containers: where each named volume comes from, and which anonymous ones have data.
//!
//! The engine has no event for a write, so an anonymous volume is scanned until it has data.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bollard::models::ContainerInspectResponse;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use skein_common::{InstanceId, instance::ObservedVolume};
use skein_project_files::has_written_files;
use tokio::{
    task,
    time::{self, Instant},
};

use super::{anonymous_volumes::VolumeLedger, written_volumes::WrittenVolumes};
use crate::runtime::{
    ContainerStatus, ContainerView, FILE_VOLUMES, Owner, PROJECT_FILES_LABEL, RuntimeError, RuntimeEvent,
    VolumeRuntime,
    docker::{call_error::if_found, connection::EngineConnection, labels},
};

const TICK: Duration = Duration::from_secs(1);
/// A container's scans take at most one part in this many of the time.
const SCAN_SHARE: u32 = 500;
const SWEEP_EVERY: Duration = Duration::from_hours(1);

/// A volume of a container.
#[derive(Debug, Clone)]
pub(crate) struct MountedVolume {
    observed: ObservedVolume,
    /// The content of an anonymous volume, or of project files, in which no data has been found yet.
    unwritten: Option<PathBuf>,
}

#[derive(Debug, Clone)]
struct WatchedContainer {
    instance: InstanceId,
    attempt: u32,
    volumes: Vec<MountedVolume>,
    /// `None` = the container cannot write anything new.
    scan_at: Option<Instant>,
    is_scanned: bool,
}

impl WatchedContainer {
    fn new(instance: InstanceId, volumes: Vec<MountedVolume>) -> Self {
        Self { instance, attempt: 1, volumes, scan_at: Some(Instant::now()), is_scanned: false }
    }
}

#[derive(Debug)]
pub(crate) struct VolumeWatch {
    pub(super) written: WrittenVolumes,
    ledger: VolumeLedger,
    containers: Mutex<HashMap<String, WatchedContainer>>,
    sweep_at: Mutex<Instant>,
}

/// The volumes that outlive the container.
pub(crate) fn mounted(container: &ContainerInspectResponse) -> Vec<MountedVolume> {
    let label =
        container.config.as_ref().and_then(|config| config.labels.as_ref()?.get(labels::ANONYMOUS_VOLUMES));
    let label = label.map_or("", String::as_str);
    let requested = || container.host_config.iter().flat_map(|host| host.mounts.iter().flatten());
    let project =
        container.config.as_ref().and_then(|config| config.labels.as_ref()?.get(PROJECT_FILES_LABEL));
    let project: HashMap<PathBuf, Vec<String>> =
        project.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let volumes = container.mounts.iter().flatten().filter_map(|mount| {
        let target = mount.destination.clone().filter(|path| !Path::new(path).starts_with(FILE_VOLUMES))?;
        if let Some(conflicts) = project.get(Path::new(&target)).cloned() {
            // A single file is bound from next to the content of its volume.
            let parent = |path: &Option<String>| Some(Path::new(path.as_ref()?).parent()?.to_owned());
            let volume =
                container.mounts.iter().flatten().filter(|one| parent(&one.source) == parent(&mount.source));
            let name = [mount].into_iter().chain(volume).find_map(|one| one.name.clone()).unwrap_or_default();
            let observed =
                ObservedVolume { name, target, anonymous: false, origin: String::new(), conflicts };
            return Some(MountedVolume { observed, unwritten: mount.source.clone().map(Into::into) });
        }
        let name = mount.name.clone()?;
        let anonymous =
            label.split(',').any(|one| one == name) || requested().all(|one| one.source != mount.name);
        let unwritten = anonymous.then(|| mount.source.clone().unwrap_or_default().into());
        let observed =
            ObservedVolume { name, target, anonymous, origin: String::new(), conflicts: Vec::new() };
        let is_local = mount.driver.as_deref() == Some("local");
        (is_local && !(anonymous && label == labels::TEMPORARY))
            .then_some(MountedVolume { observed, unwritten })
    });
    let mut volumes: Vec<_> = volumes.collect();
    volumes.sort_by(|one, other| one.observed.target.cmp(&other.observed.target));
    volumes
}

impl VolumeWatch {
    pub fn new(directory: PathBuf) -> Self {
        Self {
            written: WrittenVolumes(directory.with_file_name("written-volumes")),
            ledger: VolumeLedger(directory),
            containers: Mutex::default(),
            sweep_at: Mutex::new(Instant::now()),
        }
    }

    /// Returns the volumes to report for a container that has just been inspected.
    pub async fn observe(
        &self,
        connection: &EngineConnection,
        view: &ContainerView,
        mut volumes: Vec<MountedVolume>,
    ) -> Result<Vec<ObservedVolume>, RuntimeError> {
        let (instance, attempt) = (view.identity.instance, view.identity.attempt);
        // A container that starts again can write again.
        self.containers
            .lock()
            .retain(|id, known| *id != view.id || (known.instance, known.attempt) == (instance, attempt));
        let is_new = !volumes.is_empty() && !self.containers.lock().contains_key(&view.id);
        if is_new {
            for volume in volumes.iter_mut().filter(|one| !one.observed.name.is_empty()) {
                self.register(connection, volume).await?;
            }
            let watched = WatchedContainer { attempt, ..WatchedContainer::new(instance, volumes) };
            self.containers.lock().entry(view.id.clone()).or_insert(watched);
        }
        Ok(self.reported(&view.id, matches!(view.status, ContainerStatus::Exited { .. })).await)
    }

    /// Does not rely on a concurrent call's first scan, because no event announces its result.
    async fn reported(&self, id: &str, has_exited: bool) -> Vec<ObservedVolume> {
        let is_scanned = self.containers.lock().get(id).is_some_and(|watched| watched.is_scanned);
        if has_exited || !is_scanned {
            self.scan(id, has_exited).await;
        }
        let containers = self.containers.lock();
        let volumes = containers.get(id).into_iter().flat_map(|watched| &watched.volumes);
        volumes
            .filter(|volume| volume.unwritten.is_none() || !volume.observed.conflicts.is_empty())
            .map(|volume| volume.observed.clone())
            .collect()
    }

    /// Records that a container mounts the volume. Call it before the container starts, so that every later change counts
    /// as data.
    pub async fn record_use(&self, name: &str, is_anonymous: bool) {
        let (ledger, entry) = (self.ledger.clone(), name.to_owned());
        if let Ok(Err(error)) = task::spawn_blocking(move || ledger.record_use(&entry, is_anonymous)).await {
            tracing::warn!(volume = name, %error, "failed to record the use of an anonymous volume");
        }
    }

    async fn register(
        &self,
        connection: &EngineConnection,
        MountedVolume { observed, unwritten }: &mut MountedVolume,
    ) -> Result<(), RuntimeError> {
        let name = observed.name.as_str();
        self.record_use(name, observed.anonymous).await;
        let inspected = connection.query(|docker| async move { docker.inspect_volume(name).await }).await;
        let Some(mut found) = if_found(inspected).map_err(|error| error.on_read(name))? else {
            return Ok(());
        };
        let origin = found.labels.remove(labels::ORIGIN).unwrap_or_default();
        if !observed.anonymous {
            observed.origin = origin;
        } else if origin.starts_with(labels::AGENT_ORIGIN) {
            *unwritten = None;
        }
        Ok(())
    }

    /// Returns an event if the container has written to another volume.
    async fn scan(&self, id: &str, is_last: bool) -> Option<RuntimeEvent> {
        let watched = self.containers.lock().get(id).filter(|watched| watched.scan_at.is_some())?.clone();
        let (earlier, ledger) = (self.written.clone(), self.ledger.clone());
        let scan = task::spawn_blocking(move || {
            let started = std::time::Instant::now();
            let written = watched.volumes.into_iter().filter_map(|volume| {
                let check = |content: &Path| {
                    let ObservedVolume { name, anonymous, .. } = &volume.observed;
                    if *anonymous { ledger.has_data(name, content) } else { has_written_files(content) }
                };
                volume
                    .unwritten
                    .filter(|content| earlier.check(&volume.observed, || check(content).unwrap_or(false)))
            });
            (written.collect::<Vec<_>>(), started.elapsed())
        });
        let (written, took) = scan.await.ok()?;
        let mut containers = self.containers.lock();
        let watched = containers.get_mut(id)?;
        watched
            .volumes
            .iter_mut()
            .for_each(|volume| drop(volume.unwritten.take_if(|one| written.contains(one))));
        let continues = !is_last && watched.volumes.iter().any(|volume| volume.unwritten.is_some());
        watched.is_scanned = true;
        watched.scan_at = continues.then(|| Instant::now() + took * SCAN_SHARE);
        (!written.is_empty())
            .then(|| RuntimeEvent::Changed { instance: watched.instance, container: id.to_owned() })
    }

    /// Whether the container has anonymous volumes that must not be removed with it.
    pub fn retains_volumes_of(&self, id: &str) -> bool {
        self.containers
            .lock()
            .get(id)
            .is_some_and(|watched| watched.volumes.iter().any(|one| one.observed.anonymous))
    }

    /// The container no longer exists.
    pub fn forget(&self, id: &str) {
        if self.retains_volumes_of(id) {
            *self.sweep_at.lock() = Instant::now();
        }
        self.containers.lock().remove(id);
    }

    /// Reports first writes, and deletes unused volumes without data, for as long as it is polled.
    pub fn events(
        self: Arc<Self>,
        engine: Arc<dyn VolumeRuntime>,
        owner: Owner,
    ) -> impl Stream<Item = RuntimeEvent> {
        let ticks = stream::repeat((self, engine)).then(move |(this, engine)| async move {
            time::sleep(TICK).await;
            let now = Instant::now();
            let is_due =
                |(_, watched): &(&String, &WatchedContainer)| watched.scan_at.is_some_and(|at| at <= now);
            let due: Vec<_> =
                this.containers.lock().iter().filter(is_due).map(|(id, _)| id.clone()).collect();
            let mut events = Vec::new();
            for id in due {
                events.extend(this.scan(&id, false).await);
            }
            if *this.sweep_at.lock() <= now {
                *this.sweep_at.lock() = now + SWEEP_EVERY;
                this.sweep(&*engine, owner).await;
            }
            stream::iter(events)
        });
        ticks.flatten()
    }

    /// The next sweep retries whatever fails.
    async fn sweep(&self, engine: &dyn VolumeRuntime, owner: Owner) -> Option<()> {
        // The ledger is read first, so that a volume which is created in between is not taken for a deleted one.
        let ledger = self.ledger.clone();
        let (names, ledger) = task::spawn_blocking(move || (ledger.names(), ledger)).await.ok()?;
        names.first()?;
        let volumes = engine.volumes(owner).await.ok()?;
        let garbage = task::spawn_blocking(move || {
            let is_garbage = |name: &String| {
                let volume = volumes.iter().find(|volume| volume.name == *name);
                ledger.is_garbage(name, volume).unwrap_or(false)
            };
            names.into_iter().filter(is_garbage).collect::<Vec<_>>()
        });
        for volume in garbage.await.ok()? {
            match engine.remove_volume(&volume).await {
                Ok(()) => {
                    tracing::info!(volume, "deleted an anonymous volume that had no data");
                }
                Err(error) => tracing::info!(volume, %error, "failed to delete an anonymous volume"),
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_inspections_both_report_a_pruned_volume() {
        let directory = tempfile::tempdir().unwrap();
        let watch = VolumeWatch::new(directory.path().join("ledger"));
        let observed = ObservedVolume {
            name: "shop_project.data".to_owned(),
            target: "/data".to_owned(),
            anonymous: false,
            origin: "second".to_owned(),
            conflicts: Vec::new(),
        };
        assert!(watch.written.check(&observed, || true));
        let volume =
            MountedVolume { observed: observed.clone(), unwritten: Some(directory.path().join("empty")) };
        let watched = WatchedContainer::new(InstanceId::from_random(1), vec![volume]);
        watch.containers.lock().insert("db".to_owned(), watched);
        let both = tokio::join!(watch.reported("db", false), watch.reported("db", false));
        assert_eq!(both, (vec![observed.clone()], vec![observed]));
    }
}
