//! The identity of this node across restarts: its data directory, its id, its incarnation (number of starts) and its
//! cluster.
//!
//! Invariant: only one process uses a data directory (enforced by an advisory lock that is held until the process
//! exits). The incarnation is persisted before it is reported to any master. Once known, the cluster never changes.
//!
//! Unlike the checkpoint, the identity file must not be lost.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use skein_common::{ClusterId, NodeId};
use skein_os::durable_file;

const LOCK: &str = "lock";
const FILE: &str = "identity";

/// Why this agent cannot use the data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenIdentityError {
    #[error("the data directory {} is in use by another agent", .0.display())]
    InUse(PathBuf),
    #[error("{}: line {line}: cannot parse {text:?}; restore the file, or remove it to join as a new node", .path.display())]
    Malformed { path: PathBuf, line: usize, text: String },
    #[error("cannot use the data directory {}", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The identity of this node.
#[derive(Debug)]
pub struct PersistentIdentity {
    pub node: NodeId,
    /// Incremented at every start.
    pub incarnation: u64,
    /// Learned from the first Welcome.
    pub cluster: Option<ClusterId>,
    home: Option<LockedDataDir>,
}

#[derive(Debug)]
struct LockedDataDir {
    folder: PathBuf,
    /// Held until the process exits.
    _lock: File,
}

impl PersistentIdentity {
    /// Returns the identity of an agent without a data directory.
    #[must_use]
    pub fn in_memory(node: NodeId) -> Self {
        Self { node, incarnation: 1, cluster: None, home: None }
    }

    /// Opens the data directory, creating it if necessary, and increments the incarnation. `bits` becomes the id of a
    /// new node.
    ///
    /// # Errors
    /// [`OpenIdentityError`], which includes the path of the directory or file.
    pub fn open(folder: &Path, bits: u64) -> Result<Self, OpenIdentityError> {
        let failed = |source| OpenIdentityError::Io { path: folder.to_owned(), source };
        fs::create_dir_all(folder).map_err(failed)?;
        let lock = Self::lock(folder)?;
        let path = folder.join(FILE);
        let mut identity = match fs::read_to_string(&path) {
            Ok(text) => {
                parse(&text).map_err(|(line, text)| OpenIdentityError::Malformed { path, line, text })?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self { node: NodeId::from_random(bits), incarnation: 0, cluster: None, home: None }
            }
            Err(source) => return Err(OpenIdentityError::Io { path, source }),
        };
        identity.incarnation += 1;
        identity.home = Some(LockedDataDir { folder: folder.to_owned(), _lock: lock });
        identity.save().map_err(failed)?;
        Ok(identity)
    }

    /// Excludes other agents from the data directory until the file is closed.
    pub(crate) fn lock(folder: &Path) -> Result<File, OpenIdentityError> {
        let failed = |source| OpenIdentityError::Io { path: folder.to_owned(), source };
        let lock = File::create(folder.join(LOCK)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => Err(OpenIdentityError::InUse(folder.to_owned())),
            Err(TryLockError::Error(source)) => Err(failed(source)),
        }
    }

    /// Returns the directory for the checkpoint.
    #[must_use]
    pub fn folder(&self) -> Option<&Path> {
        self.home.as_ref().map(|home| home.folder.as_path())
    }

    /// Makes this node a member of `cluster`.
    ///
    /// # Errors
    /// A file system operation fails. The identity is then unchanged.
    pub fn join(&mut self, cluster: ClusterId) -> io::Result<()> {
        let before = self.cluster.replace(cluster);
        self.save().inspect_err(|_| self.cluster = before)
    }

    fn save(&self) -> io::Result<()> {
        let Some(home) = &self.home else { return Ok(()) };
        let mut text = format!("node {}\nincarnation {}\n", self.node, self.incarnation);
        if let Some(cluster) = self.cluster {
            text.push_str(&format!("cluster {cluster}\n"));
        }
        match durable_file::replace(&home.folder, FILE, text.as_bytes()) {
            // The disk is full, so the existing file is overwritten in place. An agent must be able to start even then.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                overwrite(&home.folder.join(FILE), &text)
            }
            done => done,
        }
    }
}

fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_data()
}

/// Parses `key value` lines. The error contains the first invalid line.
fn parse(text: &str) -> Result<PersistentIdentity, (usize, String)> {
    let (mut node, mut incarnation, mut cluster) = (None, None, None);
    for (number, line) in (1..).zip(text.lines()) {
        let known = match line.split_once(' ') {
            Some(("node", value)) => value.parse().map(|id| node = Some(id)).is_ok(),
            Some(("incarnation", value)) => value.parse().map(|count| incarnation = Some(count)).is_ok(),
            Some(("cluster", value)) => value.parse().map(|id| cluster = Some(id)).is_ok(),
            _ => false,
        };
        if !known {
            return Err((number, line.to_owned()));
        }
    }
    match (node, incarnation) {
        (Some(node), Some(incarnation)) => Ok(PersistentIdentity { node, incarnation, cluster, home: None }),
        _ => Err((text.lines().count() + 1, String::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_persists_and_incarnation_increments() {
        let folder = tempfile::tempdir().unwrap();
        let mut first = PersistentIdentity::open(folder.path(), 42).unwrap();
        assert_eq!((first.node.get(), first.incarnation, first.cluster), (42, 1, None));
        first.join(ClusterId::from_random(7)).unwrap();
        drop(first);
        let second = PersistentIdentity::open(folder.path(), 43).unwrap();
        assert_eq!((second.node.get(), second.incarnation), (42, 2));
        assert_eq!(second.cluster, Some(ClusterId::from_random(7)));
    }

    #[test]
    fn data_directory_lock_is_exclusive() {
        let folder = tempfile::tempdir().unwrap();
        let _first = PersistentIdentity::open(folder.path(), 1).unwrap();
        assert!(matches!(PersistentIdentity::open(folder.path(), 2), Err(OpenIdentityError::InUse(_))));
    }

    #[test]
    fn malformed_identity_file_reports_the_line() {
        let id = NodeId::from_random(1);
        for (text, line) in [
            (String::new(), 1),
            (format!("node {id}\n"), 2),
            (format!("node {id}\nincarnation many\n"), 2),
            (format!("node {id}\nincarnation 3\ncolour blue\n"), 3),
            ("node x\n".to_owned(), 1),
        ] {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join(FILE), &text).unwrap();
            match PersistentIdentity::open(folder.path(), 1) {
                Err(OpenIdentityError::Malformed { line: found, .. }) => assert_eq!(found, line, "{text:?}"),
                other => panic!("{text:?}: {other:?}"),
            }
        }
    }
}
