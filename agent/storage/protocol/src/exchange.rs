//! The messages between a node's storage helper and the masters. The agent relays them as JSON.
//!
//! Invariant: the helper and the masters may have different versions, so a new field needs a default.

use std::net::SocketAddrV4;

use serde::{Deserialize, Serialize};

use crate::decision::View;
use crate::record::{Attachment, Command, Record, Rejection};

/// The file with which the agent assigns a copy to the helper. It never changes while the copy is attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// This node, as the record identifies it.
    pub node: String,
    pub minor: u32,
}

/// Whether a machine can hold copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    /// A missing requirement and its remedy; empty = there is none.
    pub problem: String,
    pub free_mib: u64,
}

/// What the masters store about a copy. It is coarse, because each change is an entry in their log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyStatus {
    pub exists: bool,
    pub attachment: Option<Attachment>,
    /// It is an intact file system, although it may lack recent writes.
    pub is_complete: bool,
    /// Writers may start only while this is set.
    pub is_serving: bool,
    pub is_frozen: bool,
    /// The size that the copy has reached.
    pub size_mib: u64,
    pub progress: Option<Progress>,
    /// Known only while the file system is mounted.
    pub used_percent: Option<u8>,
    /// Why the helper cannot continue; empty = it can.
    pub problem: String,
}

/// In percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    Copying(u8),
    Comparing(u8),
}

/// What a node keeps for a restore of the cluster's state (rule 6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored<N> {
    pub record: Record<N>,
    /// The masters' definition of the device, which the helper does not interpret.
    pub definition: String,
}

/// It arrives with the view, because a connection to a former standby must never count for the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub size_mib: u64,
    /// DRBD does not authenticate or encrypt, so both addresses must be inside the tunnel.
    pub address: SocketAddrV4,
    pub peer_address: SocketAddrV4,
    /// The masters no longer need this node's copy, so the helper deletes it.
    pub is_obsolete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request<N> {
    /// Also asks for orders.
    Report {
        status: CopyStatus,
        stored: Option<Stored<N>>,
    },
    Propose(Command),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response<N> {
    Orders {
        view: View<N>,
        layout: Layout,
        definition: String,
    },
    Committed,
    Rejected(Rejection),
    /// The masters know of no such copy on this node. That is no evidence that it may be deleted.
    Unknown,
    /// There is no quorum, or a restore is waiting for the other node. A command may still be committed.
    Unavailable,
}
