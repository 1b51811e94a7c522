//! What deployments have put into a copy of a project's files.
//!
//! Invariant: fields are stored by position, so new ones go last and have a default.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use serde::{Deserialize, Serialize};
use skein_os::durable_file::{self, FileFormat};

use super::version::{Entries, Entry};
use crate::{
    ignore_rules::{IgnoreRules, IgnoredGroup},
    packed_files::CheckoutDetails,
};

pub(super) const FORMAT: FileFormat = FileFormat { mark: *b"SKEINPRJ", version: 1 };
/// Several times the size for the largest project.
const MAX_BYTES: u64 = 256 << 20;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The version that the copy has; `None` = an update is due.
    pub reference: Option<String>,
    /// What was last put at each path. An entry outlives a container's deletion, so that the file never returns.
    pub files: Entries,
    pub conflicts: Vec<String>,
    /// Of a volume's directory. A restore replaces it.
    pub inode: u64,
    /// The latest rules, for a checkout that lacks them.
    #[serde(default)]
    pub rules: IgnoreRules,
    /// The ignored directories that a container has written in.
    #[serde(default)]
    pub data: BTreeSet<IgnoredGroup>,
    /// Files that stayed when they left the project.
    #[serde(default)]
    pub retained: BTreeSet<OsString>,
    /// What the node had when a conflict was reported. The user resolves it by deleting or emptying the file.
    #[serde(default)]
    pub disputed: BTreeMap<OsString, PathState>,
    /// Files that stayed after an interrupted update, so that their directory may have parts of two versions.
    #[serde(default)]
    pub mixed: BTreeSet<OsString>,
    /// The changes of an unfinished update; `None` = a removal.
    #[serde(default)]
    pub pending: Vec<(OsString, Option<Entry>)>,
    /// The checkout on a node that supplied the first content, which may thus be production data.
    #[serde(default)]
    pub origin: Option<String>,
    /// The last complete update came from another checkout than `origin`.
    #[serde(default)]
    pub is_handed_over: bool,
    /// The ignored paths that the computer of `origin` has supplied.
    #[serde(default)]
    pub imported: BTreeSet<IgnoredGroup>,
    /// The files that Git tracked in the last checkout that had them. No others are removed.
    #[serde(default)]
    pub tracked: BTreeSet<OsString>,
}

/// What a node has at a path. `is_current` = it has the content of the version that is being deployed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PathState {
    Missing,
    Directory,
    /// A directory with files, which no version has.
    WrittenDirectory,
    /// A file or link as a deployment left it.
    Unpacked {
        is_current: bool,
    },
    /// An empty file of a container, or a mount point that the engine created.
    Empty {
        is_current: bool,
    },
    Written {
        is_current: bool,
    },
}

impl Record {
    /// Whether the checkout is on another computer than `origin`. A server may have one directory for each release.
    pub fn is_foreign(&self, checkout: &CheckoutDetails) -> bool {
        let [own, other] = [&self.origin, &checkout.origin].map(|one| one.as_ref()?.split(':').next());
        own.is_some() && own != other
    }

    pub fn is_other_checkout(&self, checkout: &CheckoutDetails) -> bool {
        self.origin.is_some() && self.origin != checkout.origin
    }

    /// Whether this checkout follows the one on the node, whose untracked files and local edits it lacks.
    pub fn is_handover(&self, checkout: &CheckoutDetails) -> bool {
        self.is_other_checkout(checkout) && !self.is_handed_over
    }

    /// `None` = it is missing or corrupt. A container may have created the file.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        if path.symlink_metadata().is_ok_and(|found| !found.is_file() || found.len() > MAX_BYTES) {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        match rustix::fs::open(path, flags, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            opened => File::from(opened?).take(MAX_BYTES).read_to_end(&mut bytes)?,
        };
        Ok(FORMAT.decode(&bytes).ok().and_then(|bytes| rmp_serde::from_slice(bytes).ok()))
    }

    pub fn write(&self, directory: &Path, name: &str) -> io::Result<()> {
        let bytes = rmp_serde::to_vec(self).map_err(io::Error::other)?;
        durable_file::replace(directory, name, &FORMAT.encode(&bytes))
    }
}
