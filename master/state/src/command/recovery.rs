//! Commands that start and finish a recovery: the period after a restore during which the masters do not start, stop or
//! move anything. Also the only commands that turn back a value which otherwise never decreases.

use std::{net::Ipv4Addr, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, NodeId, Revision, ServiceId, Timestamp,
    instance::{ObservedState, PortBinding, Slot},
    placement::DeviceShare,
    service::{Generation, ServiceSpec},
};

use crate::storage::data_locations::VolumeMove;

/// The generation of adopted instances that run a version which the restored state does not have. The first generation
/// of a service is 1.
pub const UNKNOWN_VERSION: Generation = Generation(0);

/// A step of a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// `skein-master restore` and `recover --outdated` apply this to the old state. It is never proposed.
    Open { backup_created_at: Timestamp },
    /// Finishes the recovery. Idempotent.
    Finish {
        adopt: Vec<AdoptedInstance>,
        /// The specs of [`UNKNOWN_VERSION`].
        specs: Vec<(ServiceId, Arc<ServiceSpec>)>,
        /// Recorded instances that run nowhere, or whose slot an adopted one takes.
        forget: Vec<InstanceId>,
        /// Replicas that are not running, and whose volumes have moved since the backup.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        moves: Vec<VolumeMove>,
    },
    /// Lets an agent register whose data directory was restored from a copy. Skipped if the node has changed since
    /// `drawn_from`.
    ResetIncarnation { node: NodeId, drawn_from: Revision },
    /// Records that the node's history differs from the masters' after `common`; `None` = it no longer does.
    MarkAhead { node: NodeId, common: Option<Revision> },
    /// Records that the node's agent has this revision on its disk.
    MarkSaved { node: NodeId, revision: Revision },
    /// Returns cluster time to a corrected clock. Skipped unless `to` is earlier.
    ResetTime { to: Timestamp },
    /// Rejects all existing tokens, because they may have been revoked since this state was saved. Never proposed.
    SuspendTokens,
    /// Makes the suspended tokens valid again.
    ConfirmTokens,
    /// A user has confirmed that the original of this rebuilt cluster no longer uses the backup location.
    ResumeBackups,
}

/// An instance that runs on a node and that the restored state does not know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedInstance {
    pub id: InstanceId,
    pub service: ServiceId,
    pub slot: Slot,
    pub generation: Generation,
    pub node: NodeId,
    pub ports: Vec<PortBinding>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
    pub devices: Vec<DeviceShare>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<InstanceId>,
    /// The last report of its agent.
    pub observed: ObservedState,
}
