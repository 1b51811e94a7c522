//! Configs and secrets that are mounted into containers. Configs are fetched from the leader once and stored next to
//! the checkpoint, so that a restart does not need a master. Secrets are stored on an in-memory file system, so they
//! are fetched again after a reboot.
//!
//! Invariant: files are written atomically (temporary file, fsync, rename). A file always matches its id, because the
//! content of an id is immutable. If a config has placeholders, the leader expands them for one instance, and the file
//! is stored in that instance's directory, as secrets always are. Files that no assignment refers to are removed.
//!
//! See `master` for which instance may read which config, and `runtime` for the mounts.

mod access;
pub mod secrets_directory;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skein_agent_core::RuntimeError;
use skein_common::{ConfigId, InstanceId, NodeId, config::ConfigMount};
use skein_os::{durable_file::StagedFile, settings::with_causes};
use skein_proto::v1::{self, agent_service_client::AgentServiceClient};
use tokio::{sync::watch, task, time::timeout};

use self::secrets_directory::{SecretsDirectory, SecretsDirectoryError};
use crate::{
    connection::{LeaderSessionStatus, MasterTarget, connect},
    host::{blocking, if_present},
    runtime::{EngineProfile, FileMount, RegistryLogin},
};

const FOLDER: &str = "configs";
/// A subdirectory of the in-memory directory, next to the route certificates.
const SECRETS: &str = "secrets";
/// A leader that has the file responds immediately.
const FETCH_LIMIT: Duration = Duration::from_secs(5);

/// Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct MountedFiles {
    shared: Arc<MountedFilesInner>,
}

#[derive(Debug)]
struct MountedFilesInner {
    /// `None` = this agent does not write to disk.
    folder: Option<PathBuf>,
    /// `None` = this agent has no secrets directory.
    secrets: Option<SecretsDirectory>,
    node: NodeId,
    leader: watch::Receiver<LeaderSessionStatus>,
    /// Held while files are removed or written.
    turn: Mutex<()>,
}

/// Why a container's files cannot be provided.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("{name} must be fetched from a master, but the agent is not connected to one")]
    NoLeader { name: String },
    #[error(
        "{name} must be fetched from a master, but the agent is not connected to one; nodes keep secrets only in memory, so a reboot loses them"
    )]
    NoLeaderForSecret { name: String },
    #[error("failed to fetch {name}: {reason}")]
    Fetch { name: String, reason: String },
    #[error("failed to save {name}")]
    Disk { name: String, source: io::Error },
    #[error("secret {name}: {source}")]
    Memory { name: String, source: SecretsDirectoryError },
}

impl MountedFiles {
    pub(crate) fn new(
        data_dir: Option<&Path>,
        secrets: Option<SecretsDirectory>,
        node: NodeId,
        leader: watch::Receiver<LeaderSessionStatus>,
    ) -> Self {
        // The engine requires absolute paths.
        let absolute = |folder: &Path| std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        let folder = data_dir.map(|folder| absolute(folder).join(FOLDER));
        Self { shared: Arc::new(MountedFilesInner { folder, secrets, node, leader, turn: Mutex::new(()) }) }
    }

    /// Returns the file mounts of an instance, fetching any files that are missing. The instances of a `lineage` share
    /// a container, and therefore its paths.
    pub(crate) async fn prepare_mounts(
        &self,
        instance: InstanceId,
        lineage: InstanceId,
        mounts: &[ConfigMount],
        engine: &EngineProfile,
    ) -> Result<Vec<FileMount>, RuntimeError> {
        let mut files = Vec::new();
        for mount in mounts {
            let mount = &access::with_node_ids(mount, engine.root_ids);
            // The file may become available later, so this does not count as a failure of the instance.
            let source = self.file(instance, lineage, mount).await.map_err(runtime_error)?;
            if engine.selinux {
                crate::host::selinux::label_for_containers(&source).map_err(|error| {
                    RuntimeError::Rejected(format!(
                        "failed to set the SELinux label of {}: {error}",
                        mount.config
                    ))
                })?;
            }
            files.push(FileMount { source, target: mount.path() });
        }
        Ok(files)
    }

    async fn file(
        &self,
        instance: InstanceId,
        lineage: InstanceId,
        mount: &ConfigMount,
    ) -> Result<PathBuf, FileError> {
        let name = || format!("{} {}", if mount.secret { "secret" } else { "config" }, mount.config);
        let folder = self.folder(mount).await?;
        let refused = || FileError::Fetch { name: name(), reason: "the mount has no id".to_owned() };
        let id = mount.id.ok_or_else(refused)?;
        let folder = folder.join(mount_directory_name(lineage, id, mount));
        let path = folder.join(mount_file_name(id, mount));
        if path.exists() {
            return Ok(path);
        }
        let content = self.fetch(Some((instance, mount.template)), id, &name()).await;
        let content = content.map_err(|error| match error {
            FileError::NoLeader { name } if mount.secret => FileError::NoLeaderForSecret { name },
            error => error,
        })?;
        let (shared, mount) = (self.shared.clone(), mount.clone());
        let written = blocking(move || shared.write(&folder, id, &mount, &content)).await;
        written.map_err(|source| FileError::Disk { name: name(), source })?;
        Ok(path)
    }

    /// Returns the base directory for this mount: the secrets directory or the configs directory.
    async fn folder(&self, mount: &ConfigMount) -> Result<PathBuf, FileError> {
        let name = mount.config.clone();
        let nowhere =
            |name| FileError::Disk { name, source: io::Error::other("this agent does not store files") };
        if !mount.secret {
            return self.shared.folder.clone().ok_or_else(|| nowhere(format!("config {name}")));
        }
        let Some(secrets) = self.shared.secrets.clone() else {
            return Err(nowhere(format!("secret {name}")));
        };
        let opened = task::spawn_blocking(move || secrets.open().map(|folder| folder.join(SECRETS))).await;
        match opened {
            Ok(opened) => opened.map_err(|source| FileError::Memory { name, source }),
            Err(panicked) => Err(FileError::Disk { name, source: io::Error::other(panicked) }),
        }
    }

    /// Fetches the content of a config that a route refers to, without caching it.
    pub(crate) async fn certificate(&self, id: ConfigId) -> Result<bytes::Bytes, String> {
        self.fetch(None, id, &format!("config {id}")).await.map_err(|error| error.to_string())
    }

    /// Fetches the cluster's credentials for the registry of an instance's image, without caching them.
    pub(crate) async fn registry_login(&self, image: &str) -> Option<RegistryLogin> {
        let request = v1::FetchConfigRequest {
            registry_login_for: image.to_owned(),
            ..v1::FetchConfigRequest::default()
        };
        // The call fails if the master has no credentials. The node's own credentials are then used.
        let content = self.request_from_leader(request, image).await.ok()?;
        RegistryLogin::parse(std::str::from_utf8(&content).ok()?)
    }

    /// Fetches a config for a route or for an instance, optionally with its placeholders expanded.
    async fn fetch(
        &self,
        instance: Option<(InstanceId, bool)>,
        id: ConfigId,
        name: &str,
    ) -> Result<bytes::Bytes, FileError> {
        let request = v1::FetchConfigRequest {
            instance_id: instance.map(|(instance, _)| instance.to_string()).unwrap_or_default(),
            config_id: id.to_string(),
            template: instance.is_some_and(|(_, template)| template),
            ..v1::FetchConfigRequest::default()
        };
        self.request_from_leader(request, name).await
    }

    async fn request_from_leader(
        &self,
        request: v1::FetchConfigRequest,
        name: &str,
    ) -> Result<bytes::Bytes, FileError> {
        let connection = self.shared.leader.borrow().clone();
        let address = connection.leader.ok_or_else(|| FileError::NoLeader { name: name.to_owned() })?;
        let leader = MasterTarget { address, trust: connection.trust };
        let request = v1::FetchConfigRequest { node_id: self.shared.node.to_string(), ..request };
        let fetched = timeout(FETCH_LIMIT, async {
            let channel = connect(&leader).await.map_err(|error| error.to_string())?;
            let answer = AgentServiceClient::new(channel).fetch_config(request).await;
            answer.map_err(|status| status.message().to_owned())
        });
        let failed = |reason| FileError::Fetch { name: name.to_owned(), reason };
        let answer = fetched.await.map_err(|_| failed(format!("no response within {FETCH_LIMIT:?}")))?;
        Ok(answer.map_err(failed)?.into_inner().content)
    }

    /// Removes all directories except `homes`. Runs in the background, because a late removal is harmless.
    pub(crate) fn keep_only(&self, homes: BTreeSet<String>) {
        if self.shared.folder.is_none() && self.shared.secrets.is_none() {
            return;
        }
        let shared = self.shared.clone();
        drop(task::spawn_blocking(move || {
            if let Err(error) = shared.remove_others(&homes) {
                tracing::warn!(%error, "failed to remove unused configs and secrets");
            }
        }));
    }
}

impl MountedFilesInner {
    fn write(&self, folder: &Path, id: ConfigId, mount: &ConfigMount, content: &[u8]) -> io::Result<()> {
        let _turn = self.turn.lock();
        let name = mount_file_name(id, mount);
        fs::create_dir_all(folder)?;
        // The file gets its content, owner and mode under a temporary name, so that the final name always refers to a
        // complete file.
        let staged = StagedFile::create(folder.join(format!("{name}.made")), 0o600)?;
        staged.file().write_all(content)?;
        access::grant(staged.file(), folder, mount)?;
        staged.commit(&folder.join(name))
    }

    fn remove_others(&self, homes: &BTreeSet<String>) -> io::Result<()> {
        let _turn = self.turn.lock();
        let secrets = self.secrets.as_ref().map(|secrets| secrets.path().join(SECRETS));
        // Both directories are always cleaned, so that a failure in one does not leave secrets in the other.
        let remove = |folder: Option<&PathBuf>| folder.map_or(Ok(()), |folder| remove_others(folder, homes));
        remove(secrets.as_ref()).and(remove(self.folder.as_ref()))
    }
}

fn remove_others(folder: &Path, homes: &BTreeSet<String>) -> io::Result<()> {
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(|name| homes.contains(name)) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the directory of a file. There is one per config, or one per instance for secrets and instance-specific
/// configs.
pub(crate) fn mount_directory_name(instance: InstanceId, id: ConfigId, mount: &ConfigMount) -> String {
    if mount.template || mount.secret { instance.to_string() } else { id.to_string() }
}

/// Returns the file name. It includes the owner and mode, because the same id can be mounted with different ones.
fn mount_file_name(id: ConfigId, mount: &ConfigMount) -> String {
    format!("{id}-{}-{}-{:04o}", mount.uid, mount.gid, mount.permissions())
}

fn runtime_error(error: FileError) -> RuntimeError {
    // Reject the instance, because another node may have a usable secrets directory.
    if let FileError::Memory { .. } = error {
        return RuntimeError::Rejected(error.to_string());
    }
    RuntimeError::MissingFile(with_causes(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> ConfigMount {
        ConfigMount {
            config: "db_password".to_owned(),
            id: Some(ConfigId::from_random(1)),
            target: String::new(),
            uid: 0,
            gid: 0,
            mode: None,
            template: false,
            secret: true,
        }
    }

    #[tokio::test]
    async fn unavailable_secret_reports_the_cause() {
        let (disk, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let of = async |folder: &Path| {
            let (node, leader) = (NodeId::from_random(1), watch::channel(LeaderSessionStatus::default()).1);
            let files =
                MountedFiles::new(Some(disk.path()), Some(SecretsDirectory::new(folder, node)), node, leader);
            files
                .prepare_mounts(
                    InstanceId::from_random(1),
                    InstanceId::from_random(1),
                    &[secret()],
                    &EngineProfile::default(),
                )
                .await
                .unwrap_err()
        };
        let RuntimeError::MissingFile(text) = of(memory.path()).await else { panic!("it is retried") };
        assert!(text.starts_with("secret db_password") && text.contains("reboot"), "{text}");
        let RuntimeError::Rejected(text) = of(Path::new("/proc/secrets")).await else {
            panic!("it is refused")
        };
        assert!(text.contains("/proc/secrets") && text.contains("--secrets-dir"), "{text}");
    }

    #[test]
    fn remapped_users_get_a_separate_file_with_shifted_ids() {
        let mount = access::with_node_ids(&ConfigMount { uid: 70, ..secret() }, (200_000, 300_000));
        assert!(mount_file_name(ConfigId::from_random(1), &mount).contains("-200070-300000-"));
    }
}
