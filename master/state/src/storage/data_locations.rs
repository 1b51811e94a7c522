//! The commands that tell the state where data is, when no running instance does.
//!
//! See `storage_admission` and `volume_move` in `master/planner`, which decide on them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId, Revision, ServiceId, Timestamp,
    instance::Slot,
    service::{Mount, Storage},
};

use super::mirrors::MirrorCommand;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataKind {
    Volume,
    AnonymousVolume,
    BindMount,
    /// The last copy of a pushed image.
    Image,
    /// The last copy of the backup repository in the cluster.
    Backups,
}

impl DataKind {
    /// The kind of the record for a mount's data; `None` = it never gets one.
    #[must_use]
    pub fn of(mount: &Mount) -> Option<Self> {
        match mount.storage() {
            Storage::NamedVolume | Storage::WritableCopy | Storage::HomeData => Some(Self::Volume),
            Storage::AnonymousVolume => Some(Self::AnonymousVolume),
            Storage::HostData | Storage::LooseFile => Some(Self::BindMount),
            Storage::DeviceVolume
            | Storage::NetworkVolume
            | Storage::HomeView
            | Storage::Snapshot
            | Storage::ReadOnlyCopy
            | Storage::HostView
            | Storage::SystemPath
            | Storage::Memory
            | Storage::Unprotected => None,
        }
    }

    /// The closest storage for a record, which can outlive its mount. A loose file looks like host data here, although
    /// backups omit it. `None` = no container mounts it.
    #[must_use]
    pub const fn storage(self) -> Option<Storage> {
        match self {
            Self::Volume => Some(Storage::NamedVolume),
            Self::AnonymousVolume => Some(Storage::AnonymousVolume),
            Self::BindMount => Some(Storage::HostData),
            Self::Image | Self::Backups => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataCommand {
    /// Nodes have reported data that replicas are about to use for the first time.
    Adopt(Vec<FoundData>),
    /// The volumes have been copied, and the replicas switch to the copies.
    Move(VolumeMove),
    /// Volumes or paths at a home have vanished, and start empty with the user's consent. Their backups must not be superseded.
    Recreate(Vec<(NodeId, String)>),
    /// The user has allowed these services to leave their host paths and anonymous volumes on these nodes.
    Release(Vec<(String, NodeId)>),
    /// Replaces the device files that these nodes are known to lack.
    MissingDevices(Vec<(NodeId, BTreeSet<String>)>),
    /// Changes the mirror with this name.
    Mirror(String, MirrorCommand),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundData {
    /// The name of the service, which need not exist yet.
    pub service: String,
    pub slot: u32,
    pub node: NodeId,
    pub kind: DataKind,
    pub source: String,
    pub target: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    pub replicas: Vec<(ServiceId, Slot)>,
    pub volumes: Vec<String>,
    pub from: NodeId,
    pub to: NodeId,
    /// The state in which the copies started. The move is rejected if anything may have written since.
    pub revision: Revision,
    pub time: Timestamp,
}
