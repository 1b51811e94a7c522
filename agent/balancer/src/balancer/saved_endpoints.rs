//! Persists endpoints and certificates, so that an agent can serve its ports after a restart even if the masters are
//! down.
//!
//! Invariant: saving never delays traffic. Only one write runs at a time. It saves the latest endpoints and is followed
//! by a pause, which a change of who may reach a service ends. An unreadable file is treated as missing. The
//! certificates include private keys, so their directory is readable only by the agent's user.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use skein_common::{
    ConfigId,
    endpoint::{EndpointsUpdate, ServiceEndpoints},
    service::Route,
};
use skein_os::durable_file::{self, FileFormat};
use skein_proto::v1;
use tokio::{
    sync::watch,
    task,
    time::{self, Instant},
};
use tokio_util::sync::CancellationToken;

const FILE: &str = "endpoints";
const CERTIFICATES: &str = "certificates";
const FORMAT: FileFormat = FileFormat { mark: *b"SKEINEND", version: 1 };
/// The longest pause between two writes. In a large cluster endpoints change all the time.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The pause is this multiple of the write's duration. A small table is therefore saved almost immediately, which helps
/// if the power fails right after a deployment. A large one keeps the disk busy for 5 % of the time.
const PAUSE_FACTOR: u32 = 20;

/// The content of the file.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndpointsToSave {
    pub(crate) services: Vec<Arc<ServiceEndpoints>>,
    pub(crate) labels: BTreeMap<String, String>,
}

/// The directory of the saved files. Cheap to clone.
#[derive(Debug, Clone)]
pub struct SavedEndpoints {
    folder: Arc<Path>,
    /// `None` = certificates are not saved.
    certificates: Option<Arc<Path>>,
    /// Certificates saved after the snapshot of the endpoints being written, which may not refer to them yet. The lock
    /// must be held while changing the certificate directory.
    newer_certificates: Arc<Mutex<BTreeSet<ConfigId>>>,
}

impl SavedEndpoints {
    #[must_use]
    pub fn new(folder: &Path) -> Self {
        let certificates = Some(folder.join(CERTIFICATES).into());
        Self { folder: folder.into(), certificates, newer_certificates: Arc::default() }
    }

    /// Saves certificates in this directory instead, because their private keys must not be written to disk. Removes
    /// any that are already on disk. `None` = certificates are not saved. Blocks.
    #[must_use]
    pub fn with_certificates_in(self, folder: Option<&Path>) -> Self {
        match fs::remove_dir_all(self.folder.join(CERTIFICATES)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(
                    error,
                    "failed to remove certificates with private keys from the data directory"
                );
            }
            _ => {}
        }
        Self { certificates: folder.map(|folder| folder.join(CERTIFICATES).into()), ..self }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.folder
    }

    /// Returns the endpoints of the agent's last run. Blocks.
    #[must_use]
    pub fn load(&self) -> Option<EndpointsUpdate> {
        let bytes = match fs::read(self.folder.join(FILE)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => return warn_unreadable(&error),
        };
        let content = match FORMAT.decode(&bytes) {
            Ok(content) => content,
            Err(error) => return warn_unreadable(&error),
        };
        match v1::EndpointsUpdate::decode(content) {
            Ok(wire) => Some(wire.into()),
            Err(error) => warn_unreadable(&error),
        }
    }

    /// Saves each new value until `stop` is cancelled; then saves the last one.
    pub(crate) async fn run(self, mut told: watch::Receiver<EndpointsToSave>, stop: CancellationToken) {
        let mut is_failing = false;
        loop {
            let is_told = match stop.run_until_cancelled(told.changed()).await {
                Some(changed) => changed.is_ok(),
                None => told.changed().now_or_never().is_some_and(|changed| changed.is_ok()),
            };
            if !is_told {
                return;
            }
            // The order matters: a certificate is fetched only after its endpoints have been published.
            self.newer_certificates().clear();
            let (memory, remembered) = (self.clone(), told.borrow_and_update().clone());
            let (began, written) = (Instant::now(), remembered.services.clone());
            let saved = task::spawn_blocking(move || memory.save(&remembered)).await;
            let failed = saved.unwrap_or_else(|panicked| Err(io::Error::other(panicked))).err();
            if let Some(error) = failed.as_ref().filter(|_| !is_failing) {
                let error = error as &dyn std::error::Error;
                tracing::warn!(
                    error,
                    "failed to save endpoints; if the agent restarts, it will serve no ports until a master is reachable"
                );
            }
            is_failing = failed.is_some();
            let pause = (began.elapsed() * PAUSE_FACTOR).min(LONGEST_PAUSE);
            // Another receiver, so that `told` still reports the change.
            let mut watching = told.clone();
            let urgent =
                async { drop(watching.wait_for(|now| !has_same_access(&written, &now.services)).await) };
            stop.run_until_cancelled(time::timeout(pause, urgent)).await;
        }
    }

    fn save(&self, remembered: &EndpointsToSave) -> io::Result<()> {
        let wire = v1::EndpointsUpdate {
            services: remembered.services.iter().map(|service| service.as_ref().into()).collect(),
            labels: Some(v1::NodeLabels { labels: remembered.labels.clone().into_iter().collect() }),
            ..v1::EndpointsUpdate::default()
        };
        durable_file::replace(&self.folder, FILE, &FORMAT.encode(&wire.encode_to_vec()))?;
        let routes = remembered.services.iter().flat_map(|service| &service.routes);
        self.keep_only(&routes.flat_map(Route::configs).filter_map(|config| config.id).collect())
    }

    /// Returns a saved certificate by the id of its config.
    pub async fn certificate(&self, id: ConfigId) -> Option<Bytes> {
        let path = self.certificates.as_ref()?.join(id.to_string());
        task::spawn_blocking(move || fs::read(path)).await.ok()?.ok().map(Bytes::from)
    }

    /// Saves a certificate until no route uses it. If that fails, the next run fetches it again.
    pub async fn save_certificate(&self, id: ConfigId, content: Bytes) {
        let (memory, Some(folder)) = (self.clone(), self.certificates.clone()) else { return };
        let kept = task::spawn_blocking(move || {
            let mut newer = memory.newer_certificates();
            newer.insert(id);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            durable_file::replace(&folder, &id.to_string(), &content)
        });
        if let Ok(Err(error)) = kept.await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(config = %id, error, "failed to save a certificate; if the agent restarts, the certificate will be unavailable until a master is reachable");
        }
    }

    fn keep_only(&self, configs: &BTreeSet<ConfigId>) -> io::Result<()> {
        let newer = self.newer_certificates();
        let Some(folder) = &self.certificates else { return Ok(()) };
        let entries = match fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if !id.is_some_and(|id| configs.contains(&id) || newer.contains(&id)) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn newer_certificates(&self) -> MutexGuard<'_, BTreeSet<ConfigId>> {
        self.newer_certificates.lock()
    }
}

/// Whether only instances differ. After a crash, stale instances cost retries, but stale rules reopen what was closed.
fn has_same_access(before: &[Arc<ServiceEndpoints>], now: &[Arc<ServiceEndpoints>]) -> bool {
    let published = |service: &ServiceEndpoints| -> Vec<_> {
        service
            .ports
            .iter()
            .filter_map(|port| Some((port.protocol, port.published?, port.container_port)))
            .collect()
    };
    let is_same = |(one, other): (&Arc<ServiceEndpoints>, &Arc<ServiceEndpoints>)| {
        Arc::ptr_eq(one, other)
            || (one.service, &one.policy, &one.routes) == (other.service, &other.policy, &other.routes)
                && published(one) == published(other)
    };
    before.len() == now.len() && before.iter().zip(now).all(is_same)
}

fn warn_unreadable<T>(error: &(dyn std::error::Error + 'static)) -> Option<T> {
    tracing::warn!(error, "saved endpoints are unreadable; no ports are served until a master is reachable");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_can_be_kept_off_the_disk() {
        let (disk, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (id, pem) = (ConfigId::from_random(1), Bytes::from_static(b"pem"));
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let saved = SavedEndpoints::new(disk.path());
        runtime.block_on(saved.save_certificate(id, pem.clone()));
        for folder in [Some(memory.path()), None] {
            let saved = saved.clone().with_certificates_in(folder);
            assert_eq!(runtime.block_on(saved.certificate(id)), None);
            runtime.block_on(saved.save_certificate(id, pem.clone()));
            assert_eq!(runtime.block_on(saved.certificate(id)), folder.map(|_| pem.clone()));
            assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn a_certificate_newer_than_the_endpoints_being_written_stays() {
        let folder = tempfile::tempdir().unwrap();
        let saved = SavedEndpoints::new(folder.path());
        let id = ConfigId::from_random(1);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(saved.save_certificate(id, Bytes::from_static(b"pem")));
        saved.save(&EndpointsToSave::default()).unwrap();
        assert_eq!(runtime.block_on(saved.certificate(id)).as_deref(), Some(&b"pem"[..]));
        saved.newer_certificates().clear();
        saved.save(&EndpointsToSave::default()).unwrap();
        assert_eq!(runtime.block_on(saved.certificate(id)), None);
    }

    #[test]
    fn only_a_change_of_access_ends_the_pause() {
        use skein_common::{
            ServiceId,
            endpoint::BalancedPort,
            service::{BalancePolicy, Protocol},
        };
        let port = BalancedPort {
            container_port: 80,
            protocol: Protocol::Tcp,
            published: Some(80),
            endpoints: Vec::new(),
        };
        let before = ServiceEndpoints {
            service: ServiceId::from_random(1),
            name: "web".to_owned(),
            stack: String::new(),
            aliases: Vec::new(),
            address: None,
            policy: BalancePolicy::default(),
            ports: vec![port],
            routes: Vec::new(),
        };
        let is_same = |change: fn(&mut ServiceEndpoints)| {
            let mut now = before.clone();
            change(&mut now);
            has_same_access(&[Arc::new(before.clone())], &[Arc::new(now)])
        };
        assert!(is_same(|now| now.aliases.push("www".to_owned())));
        assert!(!is_same(|now| now.policy.loopback_ports.push(80)));
        assert!(!is_same(|now| now.ports[0].published = None));
        assert!(!is_same(|now| now.routes.push(Route::new("a.example", "/", 80))));
    }
}
