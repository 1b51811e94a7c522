//! The key material that this master uses to encrypt its connections and authenticate its callers.
//!
//! Invariant: a cluster without a cluster key uses plaintext and trusts anyone who can reach its ports, as all clusters
//! did before keys were introduced. Everything else is derived from the key. The replicated state identifies the
//! current key, and a master holds a new key before the state refers to it.
//!
//! See `listener.rs` for accepting connections and `server/access_check.rs` for authorizing calls.

pub mod credentials;
mod key_files;
mod key_ring;
pub mod pool_join_tokens;

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustls::{ServerConfig, sign::CertifiedKey};
use skein_common::{Timestamp, access::Digest};
use skein_master_state::access::AccessState;
use skein_os::clock;
use skein_security::{ClusterKey, ConnectionTrust, TokenText, connect::TlsClients, sealing, tls::ApiServer};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub use self::{
    key_files::{KEY_FILE, KeyFiles},
    key_ring::{HeldKey, KeyRing},
};

/// Lists the cluster addresses of the masters that this one joins, one per line.
pub const MASTERS_FILE: &str = "joins";
/// Exists if this master rejects plaintext connections, which it does except while a cluster is migrating to TLS.
pub const TLS_ONLY_FILE: &str = "tls-only";

/// Interval at which a master renews its API certificate.
const RENEW_EVERY: Duration = Duration::from_hours(24);
/// Interval between clock checks, because a machine's clock may be corrected only after its master has started.
/// Well below the time after which nodes that reject the certificate are marked as down.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long a client stays on the list after its last plaintext call.
const PLAIN_SINCE: Duration = Duration::from_mins(10);
/// The secret name under which the unlock key is encrypted. It is not a valid name for a real secret.
const UNLOCK_KEY: &str = "unlock key";
/// Maximum number of plaintext clients that are tracked.
const PLAIN_CLIENTS: usize = 1000;

/// A call without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainCall {
    /// The gRPC method path.
    pub call: String,
    pub at: Timestamp,
}

/// Why this master cannot use the keys that the state specifies.
#[derive(Debug, thiserror::Error)]
pub enum KeyChangeError {
    #[error(
        "this master does not have the current cluster key {}: stop it, copy cluster.key from another \
         master to {}, and start it again", .pin.short(), .data_dir.display()
    )]
    Missing { pin: Digest, data_dir: PathBuf },
    #[error("the new key is not the successor of this master's key")]
    Unrelated,
    #[error("failed to decrypt the unlock key in the cluster state")]
    UnlockKey,
    #[error("the cluster key cannot be used")]
    Tls(#[from] rustls::Error),
    #[error("failed to save the cluster key in the data directory")]
    Save(#[from] io::Error),
}

/// Keys and TLS settings of this master. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Security(Option<Arc<KeyMaterial>>);

#[derive(Debug)]
struct KeyMaterial {
    ring: ArcSwap<KeyRing>,
    /// Locked while the ring changes, so that the files match it.
    files: Mutex<KeyFiles>,
    /// TLS clients for connections to other masters, one for each key in the ring.
    clients: TlsClients,
    api: ArcSwap<ApiServer>,
    /// The date of the API certificate.
    issued_at: Mutex<SystemTime>,
    /// The console's host, and the settings for clients that request it.
    console: ArcSwapOption<(String, Arc<ServerConfig>)>,
    /// Hostnames and addresses in the API certificate.
    names: Vec<String>,
    /// The cluster is migrating to TLS: plaintext connections are still accepted, and used for masters without the key.
    accepts_plain: Arc<AtomicBool>,
    /// Each client's last plaintext call, while such calls are accepted.
    plain_clients: Mutex<BTreeMap<IpAddr, PlainCall>>,
}

impl Security {
    /// `names`: host names and addresses at which clients reach the API.
    ///
    /// # Errors
    /// The TLS library rejects the key.
    pub fn new(ring: KeyRing, files: KeyFiles, names: Vec<String>) -> Result<Self, rustls::Error> {
        let now = SystemTime::now();
        let api = ArcSwap::from_pointee(ApiServer::new(&ring.present.key, &names, now)?);
        let clients = Arc::new(ArcSwap::from_pointee(ring.clients()));
        let (accepts_plain, plain_clients) = (Arc::default(), Mutex::default());
        let (ring, files) = (ArcSwap::from_pointee(ring), Mutex::new(files));
        Ok(Self(Some(Arc::new(KeyMaterial {
            ring,
            files,
            clients,
            api,
            issued_at: Mutex::new(now),
            console: ArcSwapOption::empty(),
            names,
            accepts_plain,
            plain_clients,
        }))))
    }

    /// Whether the cluster has a cluster key.
    #[must_use]
    pub const fn has_key(&self) -> bool {
        self.0.is_some()
    }

    /// The cluster key, or `None` if the cluster has none.
    #[must_use]
    pub fn cluster_key(&self) -> Option<Arc<ClusterKey>> {
        self.0.as_ref().map(|keys| keys.ring.load().present.key.clone())
    }

    /// The key that encrypts secrets for this state. It may be newer than the one that connections use now.
    #[must_use]
    pub fn key_of(&self, access: &AccessState) -> Option<Arc<ClusterKey>> {
        let ring = self.0.as_ref()?.ring.load();
        let named = access.cluster_key.and_then(|pin| ring.with_pin(pin));
        Some(named.unwrap_or(&ring.present.key).clone())
    }

    /// Decrypts the content of a secret.
    #[must_use]
    pub fn open(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.0.as_ref()?.ring.load().open(name, sealed)
    }

    /// Encrypts the unlock key for the state.
    #[must_use]
    pub fn seal_unlock_key(key: &ClusterKey, unlock: &TokenText) -> Vec<u8> {
        sealing::seal(key, UNLOCK_KEY, unlock.to_string().as_bytes())
    }

    /// The masters' unlock key, or `None` if they are not locked.
    ///
    /// # Errors
    /// It cannot be decrypted.
    pub fn unlock_key(&self, access: &AccessState) -> Result<Option<TokenText>, KeyChangeError> {
        let Some(sealed) = &access.unlock_key else { return Ok(None) };
        let text = self.open(UNLOCK_KEY, sealed).and_then(|text| String::from_utf8(text).ok());
        text.and_then(|text| text.parse().ok()).map(Some).ok_or(KeyChangeError::UnlockKey)
    }

    /// The TLS settings of the API port for a client that requests this server name.
    #[must_use]
    pub fn api_for_name(&self, name: Option<&str>) -> Option<Arc<ServerConfig>> {
        let keys = self.0.as_ref()?;
        let console = keys
            .console
            .load_full()
            .filter(|console| name.is_some_and(|name| name.eq_ignore_ascii_case(&console.0)));
        Some(console.map_or_else(|| keys.api.load().for_name(name), |console| console.1.clone()))
    }

    /// Sets the console's host and its certificate. Open connections keep their certificate.
    pub fn set_console_certificate(&self, console: Option<(String, Arc<CertifiedKey>)>) {
        let Some(keys) = &self.0 else { return };
        keys.console.store(
            console.map(|(host, certificate)| Arc::new((host, keys.api.load().presenting(certificate)))),
        );
    }

    /// The key for a connection from another master that requests this server name.
    #[must_use]
    pub fn key_for_name(&self, name: Option<&str>) -> Option<HeldKey> {
        self.0.as_ref().map(|keys| keys.ring.load().for_name(name).clone())
    }

    /// Cancelled when the cluster key is replaced.
    #[must_use]
    pub fn key_replaced(&self) -> CancellationToken {
        self.0.as_ref().map(|keys| keys.ring.load().present.replaced.clone()).unwrap_or_default()
    }

    /// How this master connects to others.
    #[must_use]
    pub fn trust(&self) -> ConnectionTrust {
        let keys = self.0.as_ref();
        keys.map_or(ConnectionTrust::Plain, |keys| {
            ConnectionTrust::masters(keys.clients.clone(), keys.accepts_plain.clone())
        })
    }

    /// Like [`Security::trust`], but connects only to masters that have the cluster key.
    #[must_use]
    pub fn trust_with_key(&self) -> Option<ConnectionTrust> {
        self.0.as_ref().map(|keys| ConnectionTrust::masters(keys.clients.clone(), Arc::default()))
    }

    /// Stores a candidate for the next key, and accepts it from now on.
    ///
    /// # Errors
    /// On any error, this master does not have the key.
    pub fn store_next(&self, key: ClusterKey, access: &AccessState) -> Result<(), KeyChangeError> {
        let Some(keys) = &self.0 else { return Err(KeyChangeError::Unrelated) };
        let files = keys.files.lock();
        let ring = KeyRing::clone(&keys.ring.load());
        if key.former_pins().next().is_none_or(|former| ring.with_pin(former).is_none()) {
            return Err(KeyChangeError::Unrelated);
        }
        let ring = ring.with_next(key)?;
        files.write(&ring, self.unlock_key(access)?.as_ref())?;
        keys.clients.store(Arc::new(ring.clients()));
        keys.ring.store(Arc::new(ring));
        Ok(())
    }

    /// Switches to the cluster key that the state specifies, and locks or unlocks the key files to match the state.
    ///
    /// # Errors
    /// Describes the step that this master could not perform.
    pub fn follow(&self, access: &AccessState) -> Result<(), KeyChangeError> {
        let Some(keys) = &self.0 else { return Ok(()) };
        let files = keys.files.lock();
        if access.unlock_key.is_some() {
            disable_core_dumps();
        }
        let unlock = self.unlock_key(access)?;
        let ring = keys.ring.load_full();
        let present = &ring.present.key;
        // A state restored from a backup may refer to an old key.
        let is_known = |pin| pin == present.pin() || present.former_pins().any(|former| former == pin);
        let Some(pin) = access.cluster_key.filter(|pin| !is_known(*pin)) else {
            return Ok(files.write(&ring, unlock.as_ref())?);
        };
        let missing = || KeyChangeError::Missing { pin, data_dir: files.data_dir.clone() };
        let new = ring.replaced_by(pin).ok_or_else(missing)?;
        keys.api.store(Arc::new(ApiServer::new(&new.present.key, &keys.names, *keys.issued_at.lock())?));
        keys.clients.store(Arc::new(new.clients()));
        keys.ring.store(Arc::new(new.clone()));
        ring.present.replaced.cancel();
        tracing::info!(key = pin.short(), "this master is now using the new cluster key");
        Ok(files.write(&new, unlock.as_ref())?)
    }

    /// The paths of the operator-provided key file and of this master's own file, which will contain the next key.
    #[must_use]
    pub fn given_key_file(&self) -> Option<(PathBuf, PathBuf)> {
        let files = self.0.as_ref()?.files.lock();
        Some((files.given.clone()?, files.data_dir.join(KEY_FILE)))
    }

    /// Whether connections without TLS are accepted, and their callers trusted.
    #[must_use]
    pub fn accepts_plain(&self) -> bool {
        self.0.as_ref().is_none_or(|keys| keys.accepts_plain.load(Ordering::Relaxed))
    }

    /// Allows or disables plaintext connections.
    pub fn accept_plain(&self, accepted: bool) {
        if let Some(keys) = &self.0 {
            keys.accepts_plain.store(accepted, Ordering::Relaxed);
        }
    }

    /// Disables plaintext connections, before any is accepted, if the state requires TLS. This happens when a backup of
    /// such a cluster is restored.
    pub fn enforce_tls_requirement(&self, access: &AccessState) {
        if access.requires_tls {
            self.accept_plain(false);
        }
    }

    /// Records a plaintext call in a cluster that is migrating to TLS.
    pub fn note_plain(&self, client: IpAddr, call: &str) {
        let Some(keys) = &self.0 else { return };
        let mut clients = keys.plain_clients.lock();
        if clients.len() < PLAIN_CLIENTS || clients.contains_key(&client) {
            clients.insert(client, PlainCall { call: call.to_owned(), at: clock::now() });
        }
    }

    /// The clients that have recently made plaintext calls.
    #[must_use]
    pub fn plain_clients(&self) -> BTreeMap<IpAddr, PlainCall> {
        let clients = self.0.as_ref().map(|keys| keys.plain_clients.lock());
        let since = clock::now() - PLAIN_SINCE;
        let recent = |clients: &BTreeMap<IpAddr, PlainCall>| {
            let recent = clients.iter().filter(|(_, last)| last.at >= since);
            recent.map(|(client, last)| (*client, last.clone())).collect()
        };
        clients.map(|clients| recent(&clients)).unwrap_or_default()
    }

    /// Keeps the API certificate's date within a day of `time`, until `stop`. Agents check it against their own clocks,
    /// so a leader that relied on its clock alone could lock them all out. Open connections keep their certificate.
    pub async fn renew(self, time: impl Fn() -> Timestamp + Send, stop: CancellationToken) {
        let Some(keys) = self.0 else { return };
        while stop.run_until_cancelled(sleep(LOOK_EVERY)).await.is_some() {
            let now = UNIX_EPOCH + Duration::from_millis(time().unix_ms());
            let distance =
                now.duration_since(*keys.issued_at.lock()).unwrap_or_else(|ahead| ahead.duration());
            if distance < RENEW_EVERY {
                continue;
            }
            // Keeps a concurrent rotation from being overwritten with the old key.
            let _turn = keys.files.lock();
            *keys.issued_at.lock() = now;
            match ApiServer::new(&keys.ring.load().present.key, &keys.names, now) {
                Ok(newer) => keys.api.store(Arc::new(newer)),
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(
                        error,
                        "cannot renew the API certificate; the current one is valid for a few more weeks"
                    );
                }
            }
        }
    }
}

/// A core dump of a locked master would contain its cluster key.
pub fn disable_core_dumps() {
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(error = &error as &dyn std::error::Error, "cannot disable core dumps");
    }
}
