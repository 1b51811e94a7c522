//! Converts the metadata of a volume's files to and from restic's format.
//!
//! Invariant: owners are stored as numeric ids, because a container's users have different names on the node, or none.

use std::{
    ffi::OsStr,
    fs,
    io::{self, ErrorKind},
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, lchown},
    path::Path,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustic_core::{
    jiff::Timestamp,
    repofile::{Metadata, Node, NodeType},
};
use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, mknodat, utimensat},
    thread::{CapabilitySet, capabilities},
};
use serde_json::{Value, json};

use crate::problems::BackupErrors;

/// The setuid, setgid and sticky bits, as (Go and restic, Linux) pairs.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
const PERMISSIONS: u32 = 0o777;
const NANOS: i128 = 1_000_000_000;
/// Prefixes of extended attributes that are part of the content. All others are labels specific to this machine's
/// kernel: they are saved, and a failure to restore one is only a warning.
const OWN_ATTRIBUTES: [&str; 2] = ["user.", "system.posix_acl_"];

/// Returns a file's metadata as a restic node.
pub(crate) fn describe(
    path: &Path,
    name: &OsStr,
    found: &fs::Metadata,
    problems: &BackupErrors,
) -> io::Result<Node> {
    let kind = found.file_type();
    let (node_type, type_bits) = if kind.is_dir() {
        (NodeType::Dir, 1 << 31)
    } else if kind.is_symlink() {
        (NodeType::from_link(&fs::read_link(path)?), 1 << 27)
    } else if kind.is_block_device() {
        (NodeType::Dev { device: found.rdev() }, 1 << 26)
    } else if kind.is_char_device() {
        (NodeType::Chardev { device: found.rdev() }, 1 << 26 | 1 << 21)
    } else if kind.is_fifo() {
        (NodeType::Fifo, 1 << 25)
    } else if kind.is_socket() {
        (NodeType::Socket, 1 << 24)
    } else {
        (NodeType::File, 0)
    };
    let modified = time(found.mtime(), found.mtime_nsec());
    let meta = Metadata {
        mode: Some(type_bits | to_go(found.mode())),
        mtime: modified,
        atime: modified,
        ctime: time(found.ctime(), found.ctime_nsec()),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        inode: found.ino(),
        device_id: linked_inode(found).map_or(0, |(device, _)| device),
        size: if kind.is_file() { found.len() } else { 0 },
        links: if kind.is_dir() { 0 } else { found.nlink() },
        extended_attributes: serde_json::from_value(attributes(path, problems)?)?,
        ..Metadata::default()
    };
    Ok(Node::new_node(name, node_type, meta))
}

/// Whether a node still describes this file.
pub(crate) fn is_current(node: &Node, found: &fs::Metadata) -> bool {
    node.meta.inode == found.ino() && node.meta.ctime == time(found.ctime(), found.ctime_nsec())
}

/// Identifies a file that has several names.
pub(crate) fn linked_inode(found: &fs::Metadata) -> Option<(u64, u64)> {
    (!found.is_dir() && found.nlink() > 1).then(|| (found.dev(), found.ino()))
}

/// Like [`linked_inode`], for a saved file.
pub(crate) fn link_identity(node: &Node) -> Option<(u64, u64)> {
    let meta = &node.meta;
    (!node.is_dir() && meta.links > 1 && meta.device_id != 0).then_some((meta.device_id, meta.inode))
}

fn to_go(mode: u32) -> u32 {
    let special = SPECIAL_BITS.iter().filter(|(_, linux)| mode & linux != 0);
    special.fold(mode & PERMISSIONS, |all, (go, _)| all | go)
}

fn from_go(mode: u32) -> u32 {
    let special = SPECIAL_BITS.iter().filter(|(go, _)| mode & go != 0);
    special.fold(mode & PERMISSIONS, |all, (_, linux)| all | linux)
}

fn time(seconds: i64, nanos: i64) -> Option<Timestamp> {
    Timestamp::from_nanosecond(i128::from(seconds) * NANOS + i128::from(nanos)).ok()
}

/// Returns the extended attributes in restic's JSON format, because rustic does not export their type.
fn attributes(path: &Path, problems: &BackupErrors) -> io::Result<Value> {
    let names = match xattr::list(path) {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(json!([])),
        names => names?,
    };
    let mut found = Vec::new();
    for name in names {
        let Some(name) = name.to_str() else {
            problems.warn(format!("{path:?}: attribute {name:?} was not saved: its name is not UTF-8"));
            continue;
        };
        if let Some(value) = xattr::get(path, name)? {
            found.push(json!({ "name": name, "value": BASE64_STANDARD.encode(value) }));
        }
    }
    Ok(Value::Array(found))
}

/// Whether this is root without `CAP_SYS_ADMIN`. The kernel then omits `trusted.*` attributes without an error.
pub(crate) fn are_trusted_attributes_hidden() -> bool {
    rustix::process::geteuid().is_root()
        && capabilities(None).is_ok_and(|sets| !sets.effective.contains(CapabilitySet::SYS_ADMIN))
}

/// Creates a link, a pipe, a socket or a device.
pub(crate) fn create_special(path: &Path, node: &Node) -> io::Result<()> {
    let make =
        |kind, device| mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, device).map_err(io::Error::from);
    match &node.node_type {
        link @ NodeType::Symlink { .. } => std::os::unix::fs::symlink(link.to_link(), path),
        NodeType::Dev { device } => make(FileType::BlockDevice, *device),
        NodeType::Chardev { device } => make(FileType::CharacterDevice, *device),
        NodeType::Fifo => make(FileType::Fifo, 0),
        NodeType::Socket => make(FileType::Socket, 0),
        NodeType::File | NodeType::Dir => Ok(()),
    }
}

/// Sets the owner, mode, attributes and timestamps. Call it only after all other changes to the file.
pub(crate) fn apply(path: &Path, node: &Node, problems: &BackupErrors) -> io::Result<()> {
    let meta = &node.meta;
    lchown(path, meta.uid, meta.gid)?;
    if let Some(mode) = meta.mode
        && !node.is_symlink()
    {
        // Set after the owner, because `chown` clears the special bits.
        fs::set_permissions(path, fs::Permissions::from_mode(from_go(mode)))?;
    }
    for attribute in &meta.extended_attributes {
        let set = xattr::set(path, &attribute.name, attribute.value.as_deref().unwrap_or_default());
        if OWN_ATTRIBUTES.iter().any(|own| attribute.name.starts_with(own)) {
            set?;
        } else if let Err(error) = set {
            problems.warn(format!("{path:?}: attribute {:?} was not restored: {error}", attribute.name));
        }
    }
    let Some(modified) = meta.mtime else { return Ok(()) };
    let times = Timestamps {
        last_access: timespec(meta.atime.unwrap_or(modified)),
        last_modification: timespec(modified),
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn timespec(at: Timestamp) -> Timespec {
    let nanos = at.as_nanosecond();
    Timespec {
        tv_sec: i64::try_from(nanos.div_euclid(NANOS)).unwrap_or_default(),
        tv_nsec: i64::try_from(nanos.rem_euclid(NANOS)).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_and_timestamps_round_trip() {
        for mode in [0o644, 0o4755, 0o2770, 0o1777, 0o7000] {
            assert_eq!(from_go(to_go(mode)), mode, "{mode:o}");
        }
        for (seconds, nanos) in [(0, 0), (1_700_000_000, 999_999_999), (-2, 5)] {
            let back = time(seconds, nanos).map(timespec).unwrap();
            assert_eq!((back.tv_sec, back.tv_nsec), (seconds, nanos));
        }
    }
}
