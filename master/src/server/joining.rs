//! How a master obtains the cluster key and joins a running cluster.
//!
//! Invariant: an existing key is never replaced. A new key is generated only for a master without data.
//!
//! See `security.rs` for how the key is used and `master/consensus` for the membership change.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_master_consensus::store::MemberNode;
use skein_os::systemd;
use skein_proto::v1::{
    self, cluster_service_client::ClusterServiceClient, join_service_client::JoinServiceClient,
};
use skein_security::{
    ClusterKey, ConnectionTrust, TokenText,
    cluster_key::{ClusterKeyError, LockedKey},
};
use tokio::time::{Instant, sleep};
use tonic::{Code, transport::Endpoint};

use super::{MasterConfig, StartError};
use crate::{
    current_call::forwarded_request,
    security::{KEY_FILE, KeyFiles, MASTERS_FILE, TLS_ONLY_FILE},
};

const LOG_FOLDER: &str = "log";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Keepalive interval and timeout: the connection closes if a master is unresponsive for twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long a new master keeps trying to reach the others.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// Sources of the cluster key other than the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeySource {
    /// A file that the operator provides.
    pub file: Option<PathBuf>,
    /// Generates a key for a new cluster.
    pub create: bool,
    /// Decrypts the key files of a locked master.
    pub unlock: Option<TokenText>,
}

/// How a new master reaches the cluster that it joins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterJoinTarget {
    pub token: TokenText,
    /// The API address (`host:port`) of at least one master.
    pub addresses: Vec<String>,
}

/// Why a new master did not get the cluster key.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("no master is reachable at {}: {reason}", .addresses.join(", "))]
    NoAnswer { addresses: Vec<String>, reason: String },
    #[error(
        "the masters rejected the token: {reason}. Create a new one with skein cluster join-token master"
    )]
    Refused { reason: String },
    #[error(
        "{} is missing, but this master has data: copy the file from another master of its cluster, or from \
         your backup. If the cluster never had a cluster key, see docs/operate/enable-tls.md to secure it",
        .path.display()
    )]
    KeyLost { path: PathBuf },
    #[error("the masters' response is not a valid cluster key")]
    Malformed,
}

/// Returns the cluster key, if there is one, and the cluster addresses of the masters that this one joins.
pub(super) async fn cluster_key(
    config: &MasterConfig,
) -> Result<(Option<ClusterKey>, Vec<String>), StartError> {
    let own = config.data_dir.join(KEY_FILE);
    if let Some(key) = existing_key(config)? {
        return Ok((Some(key), joined(&config.data_dir)));
    }
    let has_data = has_data(&config.data_dir);
    if has_data
        && (config.cluster_key.create
            || config.join.is_some()
            || config.data_dir.join(TLS_ONLY_FILE).exists())
    {
        return Err(JoinError::KeyLost { path: own }.into());
    }
    if let Some(join) = config.join.as_ref().filter(|_| !has_data) {
        let answer = request_cluster_key(join, &config.name).await?;
        let key = ClusterKey::parse(&answer.cluster_key).ok_or(JoinError::Malformed)?;
        let text = answer.cluster_addresses.join("\n");
        let masters = config.data_dir.join(MASTERS_FILE);
        let saved = fs::create_dir_all(&config.data_dir).and_then(|()| fs::write(&masters, text));
        saved.map_err(|source| StartError::File { path: masters, source })?;
        // Save the key last, because once it exists the token is not used again.
        key.save(&own)?;
        return Ok((Some(key), answer.cluster_addresses));
    }
    if config.cluster_key.create && !has_data {
        let key = ClusterKey::generate();
        fs::create_dir_all(&config.data_dir)
            .map_err(|source| StartError::File { path: config.data_dir.clone(), source })?;
        key.save(&own)?;
        return Ok((Some(key), Vec::new()));
    }
    Ok((None, Vec::new()))
}

/// Loads the key from the operator-provided file or the data directory. If the key has been rotated since the operator
/// provided the file, the data directory has the newer key.
fn existing_key(config: &MasterConfig) -> Result<Option<ClusterKey>, StartError> {
    let own = config.data_dir.join(KEY_FILE);
    let load_own = || ClusterKey::load_with(&own, config.cluster_key.unlock.as_ref());
    let Some(file) = &config.cluster_key.file else {
        return Ok(if own.exists() { Some(load_own()?) } else { None });
    };
    let given = ClusterKey::load(file)?;
    let own_pin = own_text(config).and_then(|text| {
        let locked = LockedKey::parse(&text).map(|locked| locked.pin);
        locked.or_else(|| ClusterKey::parse(&text).map(|key| key.pin()))
    });
    let is_newest =
        own_pin.is_none_or(|own| own == given.pin() || given.former_pins().any(|former| former == own));
    if !is_newest {
        let own = load_own()?;
        if own.former_pins().any(|former| former == given.pin()) {
            return Ok(Some(own));
        }
    }
    Ok(Some(given))
}

fn own_text(config: &MasterConfig) -> Option<String> {
    fs::read_to_string(config.data_dir.join(KEY_FILE)).ok()
}

/// Candidates for the next key.
pub(super) fn next_keys(config: &MasterConfig) -> Result<Vec<ClusterKey>, StartError> {
    let files = KeyFiles { data_dir: config.data_dir.clone(), given: None };
    Ok(files.next(config.cluster_key.unlock.as_ref())?)
}

/// A key that this master cannot read without an unlock key.
pub(super) fn locked_key(config: &MasterConfig) -> Option<LockedKey> {
    match existing_key(config).and_then(|_| next_keys(config)) {
        Err(StartError::ClusterKey(ClusterKeyError::Locked { path })) => {
            LockedKey::parse(&fs::read_to_string(path).ok()?)
        }
        _ => None,
    }
}

fn joined(data_dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(data_dir.join(MASTERS_FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Requests the cluster key from each master in turn until one responds.
async fn request_cluster_key(
    join: &MasterJoinTarget,
    name: &str,
) -> Result<v1::JoinMasterResponse, StartError> {
    let pin = join
        .token
        .pin
        .ok_or_else(|| JoinError::Refused { reason: "the token is not a master join token".to_owned() })?;
    let trust = ConnectionTrust::cluster(pin)?;
    let until = Instant::now() + ANSWER_WITHIN;
    loop {
        let mut reason = String::new();
        for address in &join.addresses {
            let request = v1::JoinMasterRequest { token: join.token.to_string(), name: name.to_owned() };
            let answer = match endpoint(address) {
                Some(endpoint) => {
                    JoinServiceClient::new(trust.connect_lazy(&endpoint)).join_master(request).await
                }
                None => Err(tonic::Status::unavailable(format!("{address} is not HOST:PORT"))),
            };
            match answer {
                Ok(answer) => return Ok(answer.into_inner()),
                // tonic reports a broken connection as UNKNOWN.
                Err(status)
                    if matches!(
                        status.code(),
                        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown
                    ) =>
                {
                    reason = status.message().to_owned();
                }
                Err(status) => return Err(JoinError::Refused { reason: status.message().to_owned() }.into()),
            }
        }
        if Instant::now() >= until {
            return Err(JoinError::NoAnswer { addresses: join.addresses.clone(), reason }.into());
        }
        tracing::info!(reason, "waiting for an existing master");
        sleep(RETRY_AFTER).await;
    }
}

fn endpoint(address: &str) -> Option<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?.connect_timeout(CONNECT_TIMEOUT);
    Some(endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE))
}

/// Requests that the other masters add this one, and retries until they have.
pub(super) async fn request_membership(me: MemberNode, others: Vec<String>, trust: ConnectionTrust) {
    let mut said = String::new();
    loop {
        for endpoint in others.iter().filter_map(|address| endpoint(address)) {
            let request = v1::AddMasterRequest {
                name: me.name.clone(),
                api_address: me.api_address.clone(),
                cluster_address: me.cluster_address.clone(),
            };
            // Masters trust the caller that another master forwards, so this call has admin rights.
            let added = ClusterServiceClient::new(trust.connect_lazy(&endpoint))
                .add_master(forwarded_request(request))
                .await;
            match added {
                Ok(_) => {
                    tracing::info!("this master has joined the cluster");
                    systemd::status("");
                    return;
                }
                Err(status) if said != status.message() => {
                    said = status.message().to_owned();
                    tracing::info!(reason = said, "not a member of the cluster yet; retrying");
                    systemd::status(&format!("not a member of the cluster: {said}"));
                }
                Err(_) => {}
            }
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Whether this master accepts only TLS. `is_new`: it had no data when it got the cluster key.
pub(super) fn is_tls_only(data_dir: &Path, is_new: bool) -> Result<bool, StartError> {
    if is_new {
        require_tls(data_dir)?;
    }
    Ok(data_dir.join(TLS_ONLY_FILE).exists())
}

/// Persists that this master accepts only TLS.
pub(super) fn require_tls(data_dir: &Path) -> Result<(), StartError> {
    let path = data_dir.join(TLS_ONLY_FILE);
    let written = fs::create_dir_all(data_dir).and_then(|()| fs::write(&path, ""));
    written.map_err(|source| StartError::File { path, source })
}

/// Whether a master has run with this directory.
pub(super) fn has_data(data_dir: &Path) -> bool {
    data_dir.join(LOG_FOLDER).exists()
}

/// Writes a new cluster key to a file, for masters that are set up manually or by automation.
///
/// # Errors
/// The file exists, or cannot be written.
pub fn new_key(path: &Path) -> Result<(), ClusterKeyError> {
    ClusterKey::generate().save(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cluster_key_is_generated_once_and_only_without_data() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = MasterConfig::new("m1", folder.path().join("data"));
        assert_eq!(cluster_key(&config).await.unwrap(), (None, Vec::new()));
        config.cluster_key.create = true;
        let first = cluster_key(&config).await.unwrap().0.unwrap();
        assert_eq!(cluster_key(&config).await.unwrap().0, Some(first));
        let mut old = MasterConfig { data_dir: folder.path().join("old"), ..config.clone() };
        fs::create_dir_all(old.data_dir.join(LOG_FOLDER)).unwrap();
        let lost = cluster_key(&old).await.unwrap_err();
        assert!(
            matches!(lost, StartError::Join(JoinError::KeyLost { .. })),
            "a flag secures no cluster that exists"
        );
        old.cluster_key.create = false;
        assert_eq!(cluster_key(&old).await.unwrap().0, None);
        let given = folder.path().join("given.key");
        config.cluster_key.file = Some(given.clone());
        assert!(matches!(cluster_key(&config).await, Err(StartError::ClusterKey(_))));
        new_key(&given).unwrap();
        assert_eq!(cluster_key(&config).await.unwrap().0.unwrap(), ClusterKey::load(&given).unwrap());
    }
}
