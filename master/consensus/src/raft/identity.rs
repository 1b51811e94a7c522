//! This member's identity: its name, its Raft ID, and the formation that it belongs to.
//!
//! Invariant: the identity is written once and never changes, with three exceptions. A member without Raft data starts
//! over. A member that is waiting to be added learns its formation on first contact, or from the initial masters
//! that it is started with. A recovered master gets a new formation (`recover.rs`). Peers from another formation are
//! rejected, so a mistyped address in a flag cannot merge two clusters.
//!
//! The formation is distinct from the cluster id in labels (`ClusterId`), which is part of the replicated state.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    MemberNode,
    codec::{self, DecodeError, FrameKind},
    fnv1a, member_id,
};

const FILE: &str = "identity";

/// Why a member's identity cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot read or write {}", file.display())]
    Io { file: PathBuf, source: io::Error },
    #[error("{} is corrupt; restore it from a copy, or remove this master and add it again", file.display())]
    Corrupt { file: PathBuf, source: DecodeError },
    #[error("{} belongs to master {found:?}, not {expected:?}: start the master with its original name", file.display())]
    OtherName { file: PathBuf, found: String, expected: String },
    #[error("this master, {name:?}, is not among the initial masters")]
    NotInitial { name: String },
    #[error(
        "the names of the initial masters {first:?} and {second:?} hash to the same ID: rename one of them"
    )]
    SameId { first: String, second: String },
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredIdentity {
    name: String,
    id: u64,
    formation: Option<u64>,
}

/// Distinguishes the members of different clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormationId(pub u64);

impl FormationId {
    /// Every initial master computes the same value from the same list, in any order.
    #[must_use]
    pub fn of(masters: &[MemberNode]) -> Self {
        let mut parts: Vec<String> =
            masters.iter().map(|master| format!("{}={}\n", master.name, master.cluster_address)).collect();
        parts.sort();
        Self(fnv1a(parts.concat().as_bytes()).max(1))
    }

    #[must_use]
    pub fn text(self) -> String {
        format!("{:016x}", self.0)
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

/// This member's identity, shared by everything that talks to peers.
#[derive(Debug, Clone)]
pub struct Identity(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    folder: PathBuf,
    name: String,
    id: u64,
    formation: OnceLock<FormationId>,
    /// Held while the file is written.
    saving: Mutex<()>,
}

impl Identity {
    /// Reads the identity in `folder`, or writes a new one. `initial` is used only while no formation is known.
    pub fn open(folder: &Path, name: &str, initial: &[MemberNode]) -> Result<Self, IdentityError> {
        let file = folder.join(FILE);
        let mut stored = match read(&file)? {
            Some(stored) => stored,
            None => {
                check_initial(name, initial)?;
                let formation = (!initial.is_empty()).then(|| FormationId::of(initial).0);
                let stored = StoredIdentity { name: name.to_owned(), id: member_id(name), formation };
                write(folder, &stored).map_err(|source| IdentityError::Io { file: file.clone(), source })?;
                stored
            }
        };
        if stored.name != name {
            return Err(IdentityError::OtherName { file, found: stored.name, expected: name.to_owned() });
        }
        if stored.formation.is_none() && !initial.is_empty() {
            check_initial(name, initial)?;
            stored.formation = Some(FormationId::of(initial).0);
            write(folder, &stored).map_err(|source| IdentityError::Io { file, source })?;
        }
        Ok(Self::new(folder, stored))
    }

    /// Discards the identity, so that a corrected name or list of initial masters takes effect. Only for a master
    /// without a vote or a log, which has promised nothing under it.
    pub fn discard(folder: &Path) -> Result<(), IdentityError> {
        let file = folder.join(FILE);
        if read(&file)?.is_some() {
            fs::remove_file(&file).map_err(|source| IdentityError::Io { file, source })?;
        }
        Ok(())
    }

    /// Reads the identity in `folder` without checking its name; `None` if there is none.
    pub fn existing(folder: &Path) -> Result<Option<Self>, IdentityError> {
        Ok(read(&folder.join(FILE))?.map(|stored| Self::new(folder, stored)))
    }

    /// The identity of a master that has no data yet. Nothing is written.
    #[must_use]
    pub fn of_new_master(name: &str) -> Self {
        let stored = StoredIdentity { name: name.to_owned(), id: member_id(name), formation: None };
        Self::new(Path::new(""), stored)
    }

    fn new(folder: &Path, stored: StoredIdentity) -> Self {
        let formation = OnceLock::new();
        if let Some(known) = stored.formation {
            let _ = formation.set(FormationId(known));
        }
        let (folder, saving) = (folder.to_owned(), Mutex::default());
        Self(Arc::new(Inner { folder, name: stored.name, id: stored.id, formation, saving }))
    }

    /// Writes this master's identity, with another formation, to another directory.
    pub fn write_to(&self, folder: &Path, formation: FormationId) -> Result<(), IdentityError> {
        let stored =
            StoredIdentity { name: self.0.name.clone(), id: self.0.id, formation: Some(formation.0) };
        write(folder, &stored).map_err(|source| IdentityError::Io { file: folder.join(FILE), source })
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    #[must_use]
    pub fn formation(&self) -> Option<FormationId> {
        self.0.formation.get().copied()
    }

    /// Whether a peer of `formation` belongs to this cluster. If no formation is known yet, this one is adopted.
    pub fn admit(&self, formation: FormationId) -> io::Result<bool> {
        if self.formation().is_none() {
            // A leader makes concurrent calls, which would otherwise all write the same file.
            let _turn = self.0.saving.lock();
            if self.formation().is_none() {
                let stored =
                    StoredIdentity { name: self.0.name.clone(), id: self.0.id, formation: Some(formation.0) };
                write(&self.0.folder, &stored)?;
                let _ = self.0.formation.set(formation);
            }
        }
        Ok(self.formation() == Some(formation))
    }
}

fn check_initial(name: &str, initial: &[MemberNode]) -> Result<(), IdentityError> {
    if !initial.is_empty() && initial.iter().all(|master| master.name != name) {
        return Err(IdentityError::NotInitial { name: name.to_owned() });
    }
    for (position, first) in initial.iter().enumerate() {
        for second in &initial[position + 1..] {
            if member_id(&first.name) == member_id(&second.name) {
                return Err(IdentityError::SameId { first: first.name.clone(), second: second.name.clone() });
            }
        }
    }
    Ok(())
}

fn read(file: &Path) -> Result<Option<StoredIdentity>, IdentityError> {
    match fs::read(file) {
        Ok(bytes) => codec::decode(FrameKind::Identity, &bytes)
            .map(Some)
            .map_err(|source| IdentityError::Corrupt { file: file.to_owned(), source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IdentityError::Io { file: file.to_owned(), source }),
    }
}

fn write(folder: &Path, stored: &StoredIdentity) -> io::Result<()> {
    let bytes = codec::encode(FrameKind::Identity, stored).map_err(io::Error::other)?;
    skein_os::durable_file::replace(folder, FILE, &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masters(names: &[&str]) -> Vec<MemberNode> {
        let node = |name: &&str| MemberNode {
            name: (*name).to_owned(),
            api_address: String::new(),
            cluster_address: format!("{name}:7071"),
        };
        names.iter().map(node).collect()
    }

    #[test]
    fn identity_is_fixed_on_first_start() {
        let folder = tempfile::tempdir().unwrap();
        let first = Identity::open(folder.path(), "m1", &masters(&["m1", "m2"])).unwrap();
        let again = Identity::open(folder.path(), "m1", &masters(&["m1", "m9"])).unwrap();
        assert_eq!(first.formation(), Some(FormationId::of(&masters(&["m2", "m1"]))));
        assert_eq!(again.formation(), first.formation());
        let other = Identity::open(folder.path(), "m2", &[]);
        assert!(matches!(other, Err(IdentityError::OtherName { .. })));
    }

    #[test]
    fn joining_master_adopts_a_formation_once() {
        let folder = tempfile::tempdir().unwrap();
        let waiting = Identity::open(folder.path(), "m4", &[]).unwrap();
        assert_eq!(waiting.formation(), None);
        assert!(waiting.admit(FormationId(7)).unwrap());
        assert!(!waiting.admit(FormationId(8)).unwrap());
        let again = Identity::open(folder.path(), "m4", &[]).unwrap();
        assert_eq!(again.formation(), Some(FormationId(7)));
    }

    #[test]
    fn concurrent_first_calls_adopt_the_formation_safely() {
        for _ in 0..20 {
            let folder = tempfile::tempdir().unwrap();
            let waiting = Identity::open(folder.path(), "m4", &[]).unwrap();
            let start = std::sync::Barrier::new(8);
            std::thread::scope(|scope| {
                for _ in 0..8 {
                    scope.spawn(|| {
                        start.wait();
                        assert!(waiting.admit(FormationId(7)).unwrap());
                    });
                }
            });
            let again = Identity::open(folder.path(), "m4", &[]).unwrap();
            assert_eq!(again.formation(), Some(FormationId(7)));
        }
    }

    /// An operator who forgot the initial masters restarts the master with them.
    #[test]
    fn joining_master_can_restart_as_an_initial_master() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Identity::open(folder.path(), "m1", &[]).unwrap().formation(), None);
        let stranger = Identity::open(folder.path(), "m1", &masters(&["m2"]));
        assert!(matches!(stranger, Err(IdentityError::NotInitial { .. })));
        let formation = Some(FormationId::of(&masters(&["m1", "m2"])));
        assert_eq!(
            Identity::open(folder.path(), "m1", &masters(&["m1", "m2"])).unwrap().formation(),
            formation
        );
        assert_eq!(Identity::open(folder.path(), "m1", &[]).unwrap().formation(), formation);
    }

    #[test]
    fn corrupt_identity_and_invalid_initial_masters_are_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let stranger = Identity::open(folder.path(), "m3", &masters(&["m1", "m2"]));
        assert!(matches!(stranger, Err(IdentityError::NotInitial { .. })));
        let twice = Identity::open(folder.path(), "m1", &masters(&["m1", "m1"]));
        assert!(matches!(twice, Err(IdentityError::SameId { .. })));
        drop(Identity::open(folder.path(), "m1", &[]).unwrap());
        let file = folder.path().join("identity");
        let mut bytes = fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file, bytes).unwrap();
        assert!(matches!(Identity::open(folder.path(), "m1", &[]), Err(IdentityError::Corrupt { .. })));
    }
}
