//! The kinds of storage that a mount can have, and what Skein does with each.
//!
//! Invariant: [`Storage`] is derived, and never stored or sent. Every match on it lists all variants, so the compiler
//! shows each question that a new one raises. The state machine uses these answers, so changing one for an existing
//! mount requires a feature level.
//!
//! See `docs/design/data.md` for the rationale.

use std::path::Path;

use self::Storage::{
    AnonymousVolume, DeviceVolume, HomeData, HomeView, HostData, HostView, LooseFile, Memory, NamedVolume,
    NetworkVolume, ReadOnlyCopy, Snapshot, SystemPath, Unprotected, WritableCopy,
};
use super::{Mount, MountKind, MountOptions, ServiceSpec};

/// File systems that only one machine can mount.
const LOCAL_TYPES: [&str; 8] = ["btrfs", "ext2", "ext3", "ext4", "overlay", "tmpfs", "xfs", "zfs"];
/// Everything below these paths belongs to the machine, not to a service.
const SYSTEM_TREES: [&str; 9] = [
    "/dev",
    "/etc/localtime",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/var/lib/docker/containers",
    "/var/run",
];
/// Monitoring tools mount these directories as a whole.
const SYSTEM_DIRECTORIES: [&str; 6] =
    ["/", "/etc", "/tmp", "/var/lib/docker", "/var/lib/docker/volumes", "/var/log"];

/// What is behind a mount. It does not implement `PartialEq`, because `==` would hide a decision from the compiler.
#[derive(Debug, Clone, Copy)]
pub enum Storage {
    /// A volume of the engine's local driver, even if a directory of the node backs it (`o: bind`).
    NamedVolume,
    /// A volume that the agent names. Those that only the image declares have no mount in the spec.
    AnonymousVolume,
    /// A volume whose driver options mount the node's own disk or memory.
    DeviceVolume,
    /// A volume with any other driver or options, which every node is assumed to reach.
    NetworkVolume,
    /// A project path that some service writes to, copied into a volume.
    WritableCopy,
    /// A project path that some service writes to, mounted in place at the home. It has the name of a volume, which a
    /// move or a restore creates on another node.
    HomeData,
    /// A read-only project path that only the home has, because it overlaps a writable one or could not be sent.
    HomeView,
    /// A read-only project path that is mounted in place at the home, and copied to other nodes.
    Snapshot,
    /// A read-only project path that is copied to each node that needs it.
    ReadOnlyCopy,
    /// A writable project file outside a volume, as version 0.4 deployed it. Current mounts also pass through this
    /// form: in the Compose reader until their paths are resolved, and in the agent once it has bound a single file.
    LooseFile,
    /// A writable host path.
    HostData,
    /// A host path that is read-only, or is mounted as a socket.
    HostView,
    /// A host path that belongs to the machine; see [`is_system_path`].
    SystemPath,
    /// A tmpfs.
    Memory,
    /// Any mount that the user has marked as shared or disposable. Only [`ServiceSpec::storage_of`] returns it.
    Unprotected,
}

/// From when storage has a record on its node, which protects the node from removal.
#[derive(Debug, Clone, Copy)]
pub enum KeepsNode {
    OnceMounted,
    /// Until the agent reports a write, another node can unpack the same files.
    OnceWritten,
    /// Only the agent knows the volume's name, and reports it after a write.
    OnceReported,
    Never,
}

/// What happens to the data.
impl Storage {
    /// Whether a replica with data there waits for its node, even if that is drained or down.
    #[must_use]
    pub const fn pins(self) -> bool {
        match self {
            NamedVolume | WritableCopy | HomeData => true,
            // These often hold only logs or caches, so the planner decides how long a replica waits for them.
            AnonymousVolume | LooseFile | HostData => false,
            DeviceVolume | NetworkVolume | HomeView | Snapshot | ReadOnlyCopy | HostView | SystemPath
            | Memory | Unprotected => false,
        }
    }

    /// Whether a backup can copy its files. The backup policy may still omit them.
    #[must_use]
    pub const fn is_saved(self) -> bool {
        match self {
            NamedVolume | AnonymousVolume | WritableCopy | HomeData | HostData => true,
            // It has content only while a container uses it.
            DeviceVolume => false,
            NetworkVolume | HomeView | Snapshot | ReadOnlyCopy | LooseFile | HostView | SystemPath
            | Memory | Unprotected => false,
        }
    }

    /// Whether a move copies it to the other node. That must be true of everything that pins, because the pin moves.
    #[must_use]
    pub const fn can_move(self) -> bool {
        match self {
            NamedVolume | AnonymousVolume | WritableCopy | HomeData => true,
            // The same path or device of another node may have unrelated files.
            DeviceVolume | HostData => false,
            NetworkVolume | HomeView | Snapshot | ReadOnlyCopy | LooseFile | HostView | SystemPath
            | Memory | Unprotected => false,
        }
    }

    #[must_use]
    pub const fn keeps_node(self) -> KeepsNode {
        match self {
            // At a home, Skein cannot tell a container's write from a user's edit.
            NamedVolume | HomeData | HostData => KeepsNode::OnceMounted,
            WritableCopy | LooseFile => KeepsNode::OnceWritten,
            AnonymousVolume => KeepsNode::OnceReported,
            DeviceVolume | NetworkVolume | HomeView | Snapshot | ReadOnlyCopy | HostView | SystemPath
            | Memory | Unprotected => KeepsNode::Never,
        }
    }

    /// Whether the mount's source identifies data that only one node has.
    #[must_use]
    pub const fn is_node_local(self) -> bool {
        match self.keeps_node() {
            KeepsNode::OnceMounted | KeepsNode::OnceWritten => true,
            KeepsNode::OnceReported | KeepsNode::Never => false,
        }
    }

    /// Whether a project's service must run next to the services that write to an overlapping source.
    #[must_use]
    pub const fn follows_writers(self) -> bool {
        match self {
            NamedVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData | HomeView | Snapshot
            | ReadOnlyCopy | LooseFile | HostData | HostView => true,
            // A monitoring tool that mounts `/` would otherwise join every group.
            SystemPath => false,
            AnonymousVolume | Memory | Unprotected => false,
        }
    }

    /// Whether a later container may find what an earlier one has written.
    #[must_use]
    pub const fn is_persistent(self) -> bool {
        match self {
            NamedVolume | AnonymousVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData
            | HomeView | Snapshot | ReadOnlyCopy | LooseFile | HostData | HostView | SystemPath
            | Unprotected => true,
            Memory => false,
        }
    }
}

/// How a node provides it. [`Storage::Unprotected`] hides that, so use [`Mount::storage`] to include marked mounts.
impl Storage {
    /// Whether it is one of the engine's volumes, or takes the place of one.
    #[must_use]
    pub const fn is_volume(self) -> bool {
        match self {
            NamedVolume | AnonymousVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData => true,
            HomeView | Snapshot | ReadOnlyCopy | LooseFile | HostData | HostView | SystemPath | Memory
            | Unprotected => false,
        }
    }

    /// Whether it is on a node's own device. Such data has no record, but is guarded against a second writer.
    #[must_use]
    pub const fn is_device(self) -> bool {
        match self {
            DeviceVolume => true,
            NamedVolume | AnonymousVolume | NetworkVolume | WritableCopy | HomeData | HomeView | Snapshot
            | ReadOnlyCopy | LooseFile | HostData | HostView | SystemPath | Memory | Unprotected => false,
        }
    }

    /// Whether it is a project path without a volume.
    #[must_use]
    pub const fn is_plain_files(self) -> bool {
        match self {
            HomeView | Snapshot | ReadOnlyCopy | LooseFile => true,
            NamedVolume | AnonymousVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData
            | HostData | HostView | SystemPath | Memory | Unprotected => false,
        }
    }

    /// Whether the mount's source is a path on the node.
    #[must_use]
    pub const fn is_host_path(self) -> bool {
        match self {
            HostData | HostView | SystemPath => true,
            NamedVolume | AnonymousVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData
            | HomeView | Snapshot | ReadOnlyCopy | LooseFile | Memory | Unprotected => false,
        }
    }

    /// Whether it is a host path with a user's files, which another node or an unmounted disk would lack.
    #[must_use]
    pub const fn is_user_path(self) -> bool {
        match self {
            HostData | HostView => true,
            NamedVolume | AnonymousVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData
            | HomeView | Snapshot | ReadOnlyCopy | LooseFile | SystemPath | Memory | Unprotected => false,
        }
    }
}

impl Mount {
    /// Its storage, regardless of the service's data policy. In an assignment, a path at home is a host path.
    #[must_use]
    pub fn storage(&self) -> Storage {
        match self.kind {
            MountKind::Volume if self.source.is_empty() => AnonymousVolume,
            MountKind::Volume => named_storage(&self.options),
            MountKind::Files if !self.read_only => LooseFile,
            MountKind::Files => match &self.options.home {
                Some(home) if home.travels => Snapshot,
                Some(_) => HomeView,
                None => ReadOnlyCopy,
            },
            MountKind::Bind if is_system_path(&self.source) => SystemPath,
            MountKind::Bind if self.read_only || is_socket(&self.target) => HostView,
            MountKind::Bind => HostData,
            MountKind::Tmpfs => Memory,
        }
    }

    pub(super) fn is_socket(&self) -> bool {
        is_socket(&self.source) || is_socket(&self.target)
    }

    #[must_use]
    pub fn is_anonymous_volume(&self) -> bool {
        self.source.is_empty() && self.storage().is_volume()
    }

    /// Whether the mount can expose any directory or device of the node. Volume options and other drivers can.
    #[must_use]
    pub fn reaches_host(&self) -> bool {
        #[rustfmt::skip]
        let MountOptions {
            driver, driver_options,
            propagation: _, no_copy: _, subpath: _, labels: _, size_bytes: _, mode: _, files: _, create: _,
            tmpfs_flags: _,
            // It is authorized by its path, whatever its snapshot is.
            home: _,
        } = &self.options;
        match self.storage() {
            // `Mount::storage` never returns `Unprotected`, which could be any mount.
            HostData | HostView | SystemPath | Unprotected => true,
            NamedVolume | AnonymousVolume | DeviceVolume | NetworkVolume | WritableCopy | HomeData => {
                !driver_options.is_empty() || !matches!(driver.as_str(), "" | "local")
            }
            HomeView | Snapshot | ReadOnlyCopy | LooseFile | Memory => false,
        }
    }
}

impl ServiceSpec {
    /// The storage of one of its mounts, under its data policy.
    #[must_use]
    pub fn storage_of(&self, mount: &Mount) -> Storage {
        if self.protects(&mount.target) { mount.storage() } else { Unprotected }
    }

    pub(super) fn mounts_where(&self, is_wanted: fn(Storage) -> bool) -> impl Iterator<Item = &Mount> {
        self.container.mounts.iter().filter(move |mount| is_wanted(self.storage_of(mount)))
    }
}

/// A read-only mount does not change the result, because another service may write to the volume.
fn named_storage(options: &MountOptions) -> Storage {
    let MountOptions { driver, driver_options, files, home, .. } = options;
    let mut flags = driver_options.get("o").into_iter().flat_map(|flags| flags.split(','));
    let is_directory = driver_options.is_empty() || flags.any(|flag| matches!(flag.trim(), "bind" | "rbind"));
    // The driver comes first, because only the local one is known to pass its options to `mount`.
    if !matches!(driver.as_str(), "" | "local") {
        NetworkVolume
    } else if !is_directory {
        let is_local = driver_options.get("type").is_none_or(|kind| LOCAL_TYPES.contains(&kind.as_str()));
        if is_local { DeviceVolume } else { NetworkVolume }
    } else if home.as_ref().is_some_and(|home| !home.travels) {
        HomeData
    } else if files.is_some() {
        WritableCopy
    } else {
        NamedVolume
    }
}

fn is_socket(path: &str) -> bool {
    path.ends_with(".sock") || path.ends_with(".socket")
}

/// Whether a path on a node belongs to the machine, so that mounting it says nothing about data.
#[must_use]
pub fn is_system_path(path: &str) -> bool {
    is_socket(path)
        || SYSTEM_TREES.iter().any(|tree| Path::new(path).starts_with(tree))
        || SYSTEM_DIRECTORIES.iter().any(|directory| Path::new(path) == Path::new(directory))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::HomePath;

    fn storage(kind: MountKind, source: &str, read_only: bool, options: MountOptions) -> String {
        let mount = Mount { kind, source: source.to_owned(), target: "/data".to_owned(), read_only, options };
        format!("{:?}", mount.storage())
    }

    #[test]
    fn the_driver_and_its_options_classify_a_volume() {
        for (source, driver, options, expected) in [
            ("", "", "", "AnonymousVolume"),
            ("data", "", "", "NamedVolume"),
            ("data", "local", "", "NamedVolume"),
            ("data", "", "type=none o=bind device=/srv/x", "NamedVolume"),
            ("data", "local", "type=none o=rw,rbind device=/srv/x", "NamedVolume"),
            ("data", "", "type=tmpfs device=tmpfs", "DeviceVolume"),
            ("data", "", "device=/dev/sdb", "DeviceVolume"),
            ("data", "", "type=nfs o=addr=10.0.0.1,rw device=:/x", "NetworkVolume"),
            ("data", "rexray", "", "NetworkVolume"),
            ("data", "rexray", "o=bind", "NetworkVolume"),
        ] {
            let pairs = options.split_whitespace().filter_map(|pair| pair.split_once('='));
            let driver_options = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            let all = MountOptions { driver: driver.to_owned(), driver_options, ..MountOptions::default() };
            assert_eq!(storage(MountKind::Volume, source, false, all), expected, "{driver} {options}");
        }
    }

    #[test]
    fn the_home_classifies_a_project_path() {
        for (kind, read_only, travels, expected) in [
            (MountKind::Volume, false, None, "WritableCopy"),
            (MountKind::Volume, false, Some(true), "WritableCopy"),
            (MountKind::Volume, false, Some(false), "HomeData"),
            (MountKind::Volume, true, Some(false), "HomeData"),
            (MountKind::Files, true, Some(false), "HomeView"),
            (MountKind::Files, true, Some(true), "Snapshot"),
            (MountKind::Files, true, None, "ReadOnlyCopy"),
            (MountKind::Files, false, None, "LooseFile"),
        ] {
            let home = travels.map(|travels| Box::new(HomePath { travels, ..HomePath::default() }));
            let options = MountOptions { files: Some(String::new()), home, ..MountOptions::default() };
            assert_eq!(storage(kind, "shop_project.data", read_only, options), expected);
        }
    }
}
