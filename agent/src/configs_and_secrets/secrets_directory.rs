//! The directory for secrets. It is on an in-memory file system, so that secrets are never written to disk.
//!
//! Invariant: each agent on a machine has its own directory, which only the agent's user can access. Nothing is written
//! before the file system has been checked.
//!
//! See `configs_and_secrets` and `skein-agent-balancer` for the files that are stored there.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FsWord, statfs},
    process::geteuid,
};
use skein_common::NodeId;

use crate::host::if_present;

/// From the kernel's `magic.h`.
const TMPFS: FsWord = 0x0102_1994;
const RAMFS: FsWord = 0x8584_58f6;
const OWNER_ONLY: u32 = 0o700;

/// Why the directory cannot hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum SecretsDirectoryError {
    #[error("the secrets directory {} is on a disk-backed filesystem: set the agent's --secrets-dir to a directory on tmpfs", .0.display())]
    OnDisk(PathBuf),
    #[error("the secrets directory {} belongs to another user: set the agent's --secrets-dir to a different directory", .0.display())]
    Foreign(PathBuf),
    #[error("cannot use the secrets directory {} (the agent's --secrets-dir): {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// One agent's subdirectory of `--secrets-dir`.
#[derive(Debug, Clone)]
pub struct SecretsDirectory {
    shared: PathBuf,
    own: PathBuf,
}

impl SecretsDirectory {
    /// Does not create the directory.
    #[must_use]
    pub fn new(shared: &Path, node: NodeId) -> Self {
        // The engine requires absolute paths.
        let shared = std::path::absolute(shared).unwrap_or_else(|_| shared.to_owned());
        Self { own: shared.join(node.to_string()), shared }
    }

    /// The agent's own directory, which may not exist yet.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.own
    }

    /// Creates the agent's directory if it is missing. Blocks.
    ///
    /// # Errors
    /// The directory is on a disk, belongs to another user, or cannot be created.
    pub fn open(&self) -> Result<&Path, SecretsDirectoryError> {
        let failed = |source| SecretsDirectoryError::Io { path: self.shared.clone(), source };
        let existing = self.own.ancestors().find(|folder| folder.exists()).unwrap_or(&self.own);
        if !is_in_memory(existing).map_err(failed)? {
            return Err(SecretsDirectoryError::OnDisk(self.shared.clone()));
        }
        fs::create_dir_all(&self.shared).map_err(failed)?;
        match fs::DirBuilder::new().mode(OWNER_ONLY).create(&self.own) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.map_err(failed)?,
        }
        let found = fs::symlink_metadata(&self.own).map_err(failed)?;
        if !found.is_dir() || found.uid() != geteuid().as_raw() {
            return Err(SecretsDirectoryError::Foreign(self.own.clone()));
        }
        if found.permissions().mode() & 0o777 != OWNER_ONLY {
            fs::set_permissions(&self.own, fs::Permissions::from_mode(OWNER_ONLY)).map_err(failed)?;
        }
        Ok(&self.own)
    }

    /// Removes the agent's directory and its contents.
    ///
    /// # Errors
    /// A file system operation fails. A missing directory is not an error.
    pub fn remove(&self) -> io::Result<()> {
        if_present(fs::remove_dir_all(&self.own)).map(drop)
    }
}

fn is_in_memory(folder: &Path) -> io::Result<bool> {
    let kind = statfs(folder)?.f_type;
    Ok(kind == TMPFS || kind == RAMFS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_directory_is_in_memory_and_private_per_agent() {
        let shared = tempfile::tempdir_in("/dev/shm").unwrap();
        let [one, two] =
            [1, 2].map(|id| SecretsDirectory::new(&shared.path().join("a/b"), NodeId::from_random(id)));
        for folder in [&one, &two, &one] {
            let mode = fs::metadata(folder.open().unwrap()).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700);
        }
        fs::set_permissions(one.path(), fs::Permissions::from_mode(0o755)).unwrap();
        one.open().unwrap();
        assert_eq!(fs::metadata(one.path()).unwrap().permissions().mode() & 0o777, 0o700);
        one.remove().unwrap();
        one.remove().unwrap();
        assert!(!one.path().exists() && two.path().exists());
        std::os::unix::fs::symlink(two.path(), one.path()).unwrap();
        assert!(matches!(one.open(), Err(SecretsDirectoryError::Foreign(_))));

        // procfs is not tmpfs or ramfs, and nothing can be created in it.
        let error =
            SecretsDirectory::new(Path::new("/proc/secrets"), NodeId::from_random(1)).open().unwrap_err();
        let text = error.to_string();
        assert!(text.contains("/proc/secrets") && text.contains("--secrets-dir"), "{text}");
        assert!(matches!(error, SecretsDirectoryError::OnDisk(_)));
    }
}
