//! The nodes that store the backup repository when its location is the cluster.
//!
//! Invariant: a node is recorded as a holder only once it has all files, and then receives every write.
//!
//! See `volume_tasks/holders` in `master/planner` for how they are chosen.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skein_common::{NodeId, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupHolders {
    /// May include nodes that have been removed since.
    pub nodes: BTreeSet<NodeId>,
    /// Nodes with an outdated copy. The holders have had all its backups, so it may be deleted.
    pub former: BTreeSet<NodeId>,
    /// The repository has no backup that was requested earlier, because it did not exist or was lost.
    pub since: Timestamp,
}

impl BackupHolders {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}
