//! The cluster key files in a master's data directory.
//!
//! `cluster.key` contains the current key, and `cluster.key.next-ID` contains a candidate to replace it.
//!
//! Invariant: a key is on disk before other masters rely on this master having it. Files are replaced atomically. While
//! the cluster is locked, no file contains a plaintext key.
//!
//! See `key_ring.rs` for the keys that a master holds.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use skein_common::access::Digest;
use skein_os::durable_file;
use skein_security::{
    ClusterKey, TokenText,
    cluster_key::{ClusterKeyError, LockedKey},
};

use super::key_ring::KeyRing;

/// Relative to the data directory.
pub const KEY_FILE: &str = "cluster.key";
const NEXT: &str = "cluster.key.next-";

/// Where a master keeps its keys.
#[derive(Debug, Clone, Default)]
pub struct KeyFiles {
    pub data_dir: PathBuf,
    /// The operator-provided file that this master loaded its key from. It is never modified.
    pub given: Option<PathBuf>,
}

impl KeyFiles {
    /// Reads the candidates for the next key.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn next(&self, unlock: Option<&TokenText>) -> Result<Vec<ClusterKey>, ClusterKeyError> {
        let names = names(&self.data_dir).unwrap_or_default();
        // A crash can leave a partially written file.
        let next = names.iter().filter(|name| name.starts_with(NEXT) && !name.ends_with(".new"));
        next.map(|name| ClusterKey::load_with(&self.data_dir.join(name), unlock)).collect()
    }

    /// Updates the files to match `ring`, and locks them with `unlock` if it is set.
    ///
    /// # Errors
    /// On a file system error. Each file is then either unchanged or fully updated.
    pub fn write(&self, ring: &KeyRing, unlock: Option<&TokenText>) -> io::Result<()> {
        let next: Vec<_> = ring.next.iter().map(|held| (next_file(&held.key), &held.key)).collect();
        for (name, key) in &next {
            self.keep(name, key, unlock)?;
        }
        let present = &ring.present.key;
        // An operator-provided key is copied only when necessary.
        if self.given_pin() != Some(present.pin())
            || self.data_dir.join(KEY_FILE).exists()
            || unlock.is_some()
        {
            self.keep(KEY_FILE, present, unlock)?;
        }
        for name in names(&self.data_dir)? {
            if name.starts_with(NEXT) && next.iter().all(|(known, _)| *known != name) {
                fs::remove_file(self.data_dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Warns the operator if the file contains a key that has been replaced.
    pub fn warn_if_outdated(&self, present: &ClusterKey) {
        if let Some(given) = self.given.as_ref().filter(|_| self.given_is_outdated(present)) {
            tracing::warn!(
                file = %given.display(),
                newer = %self.data_dir.join(KEY_FILE).display(),
                "the cluster key file contains an old key: replace it with the newer file"
            );
        }
    }

    fn given_is_outdated(&self, present: &ClusterKey) -> bool {
        self.given_pin().is_some_and(|given| present.former_pins().any(|former| former == given))
    }

    fn given_pin(&self) -> Option<Digest> {
        ClusterKey::load(self.given.as_ref()?).ok().map(|key| key.pin())
    }

    fn keep(&self, name: &str, key: &ClusterKey, unlock: Option<&TokenText>) -> io::Result<()> {
        if is_kept(&self.data_dir.join(name), key, unlock) {
            return Ok(());
        }
        let text = unlock.map_or_else(|| key.to_text(), |unlock| key.to_locked_text(unlock));
        durable_file::replace_private(&self.data_dir, name, text.as_bytes())
    }
}

fn next_file(key: &ClusterKey) -> String {
    format!("{NEXT}{}", key.pin().short())
}

fn names(folder: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.file_name()));
    let names = entries.collect::<io::Result<Vec<_>>>()?;
    Ok(names.into_iter().filter_map(|name| name.into_string().ok()).collect())
}

/// Whether the file already contains this key in the expected form, locked or plaintext.
fn is_kept(path: &Path, key: &ClusterKey, unlock: Option<&TokenText>) -> bool {
    let text = fs::read_to_string(path).unwrap_or_default();
    let kept = match (unlock, LockedKey::parse(&text)) {
        (Some(unlock), Some(locked)) => locked.open(unlock),
        (None, None) => ClusterKey::parse(&text),
        _ => None,
    };
    kept.as_ref() == Some(key)
}

#[cfg(test)]
mod tests {
    use skein_security::TokenPurpose;

    use super::*;

    fn texts(folder: &Path) -> Vec<(String, String)> {
        let mut names = names(folder).unwrap();
        names.sort();
        let read = |name: String| (name.clone(), fs::read_to_string(folder.join(name)).unwrap());
        names.into_iter().map(read).collect()
    }

    #[test]
    fn key_files_track_rotation_and_locking() {
        let folder = tempfile::tempdir().unwrap();
        let files = KeyFiles { data_dir: folder.path().to_owned(), given: None };
        let first = ClusterKey::generate();
        let (second, rival) = (first.successor(), first.successor());
        let ring = KeyRing::new(first.clone()).unwrap().with_next(second.clone()).unwrap();
        let ring = ring.with_next(rival).unwrap();
        files.write(&ring, None).unwrap();
        assert_eq!(files.next(None).unwrap().len(), 2);

        let ring = ring.replaced_by(second.pin()).unwrap();
        files.write(&ring, None).unwrap();
        assert_eq!(texts(folder.path()), [(KEY_FILE.to_owned(), second.to_text())]);

        let ring = ring.with_next(second.successor()).unwrap();
        let unlock = TokenText::generate(TokenPurpose::Unlock, second.pin());
        files.write(&ring, Some(&unlock)).unwrap();
        let locked = texts(folder.path());
        assert_eq!(locked.len(), 2);
        for (name, text) in locked {
            assert!(LockedKey::parse(&text).is_some() && ClusterKey::parse(&text).is_none(), "{name}");
        }
        assert_eq!(files.next(Some(&unlock)).unwrap().len(), 1);
        assert!(matches!(files.next(None), Err(ClusterKeyError::Locked { .. })));
        files.write(&ring, None).unwrap();
        assert_eq!(ClusterKey::load(&folder.path().join(KEY_FILE)).unwrap(), second);
    }

    #[test]
    fn the_operator_key_file_is_never_modified() {
        let folder = tempfile::tempdir().unwrap();
        let (data_dir, given) = (folder.path().join("data"), folder.path().join("given.key"));
        fs::create_dir(&data_dir).unwrap();
        let first = ClusterKey::generate();
        first.save(&given).unwrap();
        let files = KeyFiles { data_dir: data_dir.clone(), given: Some(given.clone()) };
        let ring = KeyRing::new(first.clone()).unwrap();
        files.write(&ring, None).unwrap();
        assert_eq!(texts(&data_dir), [], "the key stays where the operator put it");
        assert!(!files.given_is_outdated(&first));
        let second = first.successor();
        let ring = ring.with_next(second.clone()).unwrap().replaced_by(second.pin()).unwrap();
        files.write(&ring, None).unwrap();
        assert_eq!(ClusterKey::load(&data_dir.join(KEY_FILE)).unwrap(), second);
        assert_eq!(ClusterKey::load(&given).unwrap(), first);
        assert!(files.given_is_outdated(&second));
    }
}
