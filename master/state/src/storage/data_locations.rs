//! The commands that tell the state where data is, when no running instance does.
//!
//! See `storage_admission` and `volume_move` in `master/planner`, which decide on them.

use serde::{Deserialize, Serialize};
use skein_common::{NodeId, Revision, ServiceId, Timestamp, instance::Slot};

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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataCommand {
    /// Nodes have reported data that replicas are about to use for the first time.
    Adopt(Vec<FoundData>),
    /// The volumes have been copied, and the replicas switch to the copies.
    Move(VolumeMove),
    /// Paths at a home have vanished, and start empty with the user's consent. Their backups must not be superseded.
    Recreate(Vec<(NodeId, String)>),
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
