//! Mounts: paths in a container whose data is stored outside the container.
//!
//! Only the node knows where a volume is stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::image_reference_error;
use crate::{Violations, image::is_pushed, placement::ProjectHome, text_forms::is_name};

/// The kernel's kinds of mount propagation, as Docker spells them.
pub const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];

/// A path in the container whose data is outside it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub kind: MountKind,
    /// Host path (bind) or volume name; empty for tmpfs and anonymous volumes.
    pub source: String,
    /// Absolute path in the container.
    pub target: String,
    pub read_only: bool,
    #[serde(default)]
    pub options: MountOptions,
}

/// How a mount is written, stored and sent. Decisions use [`Mount::storage`] instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    Bind,
    Volume,
    Tmpfs,
    /// A copy of [`MountOptions::files`] that the agent stores. The source names it within the stack.
    Files,
}

/// Options that apply to one kind of mount only.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MountOptions {
    /// Bind: one of [`PROPAGATIONS`]; empty = rprivate.
    pub propagation: String,
    /// Volume: do not copy the image's files at the path into a new volume.
    pub no_copy: bool,
    /// For a volume: mount only this subdirectory.
    pub subpath: String,
    /// Volume: the driver that creates a missing volume; empty = the engine's local driver.
    pub driver: String,
    /// Volume: options for the driver when it creates the volume.
    pub driver_options: BTreeMap<String, String>,
    /// Volume: labels for a new volume.
    pub labels: BTreeMap<String, String>,
    /// Tmpfs: 0 = half of the memory of the node.
    pub size_bytes: u64,
    /// Tmpfs: permissions; 0 = 1777 (octal).
    pub mode: u32,
    /// Volume or files: the reference of the project's files with which it is filled; empty = the project has none.
    /// Such a mount holds data only after a container has written to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// Bind: a missing source is created as a directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub create: bool,
    /// Tmpfs: the mount options that differ from the engine's defaults; see [`is_tmpfs_flag`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tmpfs_flags: Vec<String>,
    /// With `files`: the path that the project's home mounts in place of a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<Box<HomePath>>,
}

/// Where a path of a project is at its home.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HomePath {
    pub project: ProjectHome,
    /// Absolute, and without symbolic links.
    pub path: String,
    /// Other nodes may mount the snapshot in [`MountOptions::files`].
    pub travels: bool,
    /// For a path that does not travel: a digest of the files that Git tracks in it; empty = there are none.
    pub tracked: String,
}

/// Whether container engines accept this as the name of a volume.
#[must_use]
pub fn is_volume_name(name: &str) -> bool {
    name.len() > 1 && is_name(name, "_.-")
}

/// Whether this is a supported option of a tmpfs. The engine also knows others, such as `bind`, which are unsafe here.
#[must_use]
pub fn is_tmpfs_flag(option: &str) -> bool {
    match option.split_once('=') {
        Some((name, value)) => matches!(name, "uid" | "gid" | "nr_inodes") && value.parse::<u32>().is_ok(),
        None => matches!(option, "exec" | "suid" | "dev" | "ro" | "noatime" | "nodiratime"),
    }
}

impl MountOptions {
    /// Adds the violations in the options of a mount of this kind.
    pub(super) fn check(&self, kind: MountKind, field: &str, found: &mut Violations) {
        let none = Self::default();
        let of_bind = self.propagation != none.propagation;
        let of_tmpfs = self.size_bytes != 0 || self.mode != 0 || !self.tmpfs_flags.is_empty();
        let of_volume = Self {
            propagation: String::new(),
            size_bytes: 0,
            mode: 0,
            create: false,
            tmpfs_flags: Vec::new(),
            ..self.clone()
        } != none;
        let is_plain = self.driver.is_empty() && self.driver_options.is_empty() && self.subpath.is_empty();
        let misplaced = match kind {
            MountKind::Bind => of_volume || of_tmpfs,
            MountKind::Volume => of_bind || of_tmpfs || self.create || (self.files.is_some() && !is_plain),
            MountKind::Tmpfs => of_bind || of_volume || self.create,
            MountKind::Files => Self { files: None, home: None, ..self.clone() } != none,
        };
        if self.files.as_deref().map_or(kind == MountKind::Files, |files| {
            !files.is_empty() && (!is_pushed(files) || image_reference_error(files).is_some())
        }) {
            found.add(format!("{field}.files"), "must be empty, or a reference that PushImage returned");
        }
        found.add_if(misplaced, field, "an option for a different mount type is set");
        if of_bind && !PROPAGATIONS.contains(&self.propagation.as_str()) {
            let known = PROPAGATIONS.join(", ");
            found
                .add(format!("{field}.propagation"), format!("{:?} is not one of {known}", self.propagation));
        }
        if self.subpath.starts_with('/') || self.subpath.split('/').any(|part| part == "..") {
            found.add(
                format!("{field}.subpath"),
                format!("{:?} is not a path inside the volume", self.subpath),
            );
        }
        if let Some(flag) = self.tmpfs_flags.iter().find(|flag| !is_tmpfs_flag(flag)) {
            found.add(
                format!("{field}.tmpfs_flags"),
                format!("{flag:?} is not a supported option of a tmpfs"),
            );
        }
        if self.mode > 0o7777 {
            found
                .add(format!("{field}.mode"), format!("{:o} (octal) exceeds the maximum of 7777", self.mode));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_has_a_plain_name() {
        let names = ["shop_data", "a1", "data.before-restore-20261223T014500", "9-9"];
        assert_eq!(names.iter().find(|name| !is_volume_name(name)), None);
        let wrong = ["", "a", ".hidden", "-data", "../data", "shop/data", "shop data", "größe"];
        assert_eq!(wrong.iter().find(|name| is_volume_name(name)), None);
    }

    #[test]
    fn options_belong_to_their_kind() {
        let check = |kind, options: MountOptions| {
            let mut found = Violations::default();
            options.check(kind, "o", &mut found);
            found.0.into_iter().map(|violation| violation.field).collect::<Vec<_>>()
        };
        let none = MountOptions::default;
        for (kind, options, fields) in [
            (MountKind::Bind, none(), vec![]),
            (MountKind::Bind, MountOptions { propagation: "rshared".to_owned(), ..none() }, vec![]),
            (MountKind::Bind, MountOptions { propagation: "x".to_owned(), ..none() }, vec!["o.propagation"]),
            (MountKind::Bind, MountOptions { no_copy: true, ..none() }, vec!["o"]),
            (MountKind::Volume, MountOptions { no_copy: true, subpath: "a/b".to_owned(), ..none() }, vec![]),
            (MountKind::Volume, MountOptions { subpath: "a/../..".to_owned(), ..none() }, vec!["o.subpath"]),
            (MountKind::Volume, MountOptions { size_bytes: 1, ..none() }, vec!["o"]),
            (MountKind::Tmpfs, MountOptions { size_bytes: 1, mode: 0o1777, ..none() }, vec![]),
            (MountKind::Tmpfs, MountOptions { mode: 0o17777, ..none() }, vec!["o.mode"]),
            (MountKind::Tmpfs, MountOptions { tmpfs_flags: vec!["uid=1".into()], ..none() }, vec![]),
            (
                MountKind::Tmpfs,
                MountOptions { tmpfs_flags: vec!["uid=1,bind".into()], ..none() },
                vec!["o.tmpfs_flags"],
            ),
        ] {
            assert_eq!(check(kind, options.clone()), fields, "{kind:?} {options:?}");
        }
    }
}
