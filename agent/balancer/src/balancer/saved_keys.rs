//! Stores the certificates, private keys and password hashes of routes, for a start without masters. All calls block.
//!
//! Invariant: in a secured cluster, a file is on disk only if the saved endpoints allow that. Both directories are
//! readable only by the agent's user.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use skein_common::ConfigId;
use skein_os::durable_file;

const DIRECTORY: &str = "certificates";

#[derive(Debug)]
pub(super) struct SavedKeys {
    disk: PathBuf,
    /// For the files that may not be on disk. `None` = they are not saved.
    private: Option<PathBuf>,
    allowed_on_disk: BTreeSet<ConfigId>,
    /// Files saved after the snapshot of the endpoints being written, which may not refer to them yet.
    pub(super) newer: BTreeSet<ConfigId>,
}

impl SavedKeys {
    pub(super) fn new(disk: &Path, private: Option<&Path>) -> Self {
        let (disk, private) = (disk.join(DIRECTORY), private.map(|parent| parent.join(DIRECTORY)));
        Self { disk, private, allowed_on_disk: BTreeSet::new(), newer: BTreeSet::new() }
    }

    pub(super) fn read(&self, id: ConfigId) -> Option<Vec<u8>> {
        self.directories().find_map(|directory| fs::read(directory.join(id.to_string())).ok())
    }

    pub(super) fn write(&self, id: ConfigId, content: &[u8]) -> io::Result<()> {
        let Some(directory) = self.directory_of(id) else { return Ok(()) };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        durable_file::replace(directory, &id.to_string(), content)
    }

    /// Removes the files that are not `used`, and moves the others to where they now belong.
    pub(super) fn arrange(
        &mut self,
        used: &BTreeSet<ConfigId>,
        allowed_on_disk: BTreeSet<ConfigId>,
    ) -> io::Result<()> {
        self.allowed_on_disk = allowed_on_disk;
        for directory in self.directories().filter(|directory| directory.exists()) {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
                match id.filter(|id| used.contains(id) || self.newer.contains(id)) {
                    Some(id) if self.directory_of(id) == Some(directory) => continue,
                    Some(id) => self.write(id, &fs::read(entry.path())?)?,
                    None => {}
                }
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        self.private.iter().chain([&self.disk])
    }

    fn directory_of(&self, id: ConfigId) -> Option<&PathBuf> {
        if self.allowed_on_disk.contains(&id) { Some(&self.disk) } else { self.private.as_ref() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_on_disk_only_while_that_is_allowed() {
        let (disk, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (id, mut keys) = (ConfigId::from_random(1), SavedKeys::new(disk.path(), Some(memory.path())));
        let survives_a_boot = || SavedKeys::new(disk.path(), None).read(id).is_some();
        keys.write(id, b"pem").unwrap();
        assert!(!survives_a_boot());
        for is_allowed in [true, false, true] {
            keys.arrange(&[id].into(), is_allowed.then_some(id).into_iter().collect()).unwrap();
            assert_eq!((survives_a_boot(), keys.read(id)), (is_allowed, Some(b"pem".to_vec())));
        }
        keys.arrange(&[].into(), [].into()).unwrap();
        assert_eq!(keys.read(id), None);
    }
}
