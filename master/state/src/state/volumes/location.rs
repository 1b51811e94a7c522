//! Finds the node with a replica's data, and the reason for that answer.
//!
//! Instances, pins and records can refer to different nodes: a pin outlives the mount that caused it, and a record
//! follows a placement only once the agent reports. Each [`LocationQuery`] therefore has its own order of precedence.
//! The state machine uses `Current` and `Stored`, so changing their orders requires a feature level.
//!
//! See `data_placement` in `master/planner` for whether the next instance must run there.

use skein_common::{NodeId, ServiceId, instance::Slot};

use super::VolumeIndex;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataLocation {
    pub node: NodeId,
    pub reason: LocationReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocationReason {
    /// The slot of a global service belongs to the node.
    GlobalSlot,
    /// A live instance is placed there.
    Instance,
    /// The replica has run there with local volumes, or they were moved or restored there.
    Pin,
    /// The latest record of the data that the service mounts is there.
    Record,
    /// Likewise, for a replica that may have backups although no volume pins it: it has only host paths, or the runs of
    /// a schedule write for it.
    UnpinnedRecord,
}

#[derive(Debug, Clone, Copy)]
pub enum LocationQuery {
    /// Which copy of its local volumes would a backup read, or a restore replace?
    Current,
    /// Which node's loss would require a restore?
    Stored,
    /// Where has the replica left data of any kind, even without backups?
    LastUsed,
    /// Like `Current`, for a replica that has only anonymous volumes and host paths.
    Unpinned,
}

impl LocationQuery {
    /// The first reason that applies decides.
    const fn precedence(self) -> &'static [LocationReason] {
        use LocationReason::{GlobalSlot, Instance, Pin, Record, UnpinnedRecord};
        match self {
            // A container writes before its agent reports, so an instance is more recent than any pin or record.
            Self::Current => &[GlobalSlot, Instance, UnpinnedRecord, Pin],
            // A restore also leaves a pin for a replica without volumes, which a later failover does not update.
            Self::Stored => &[UnpinnedRecord, Pin],
            // A restore changes the pin immediately, but a volume's record only at the next start.
            Self::LastUsed => &[Pin, Record],
            Self::Unpinned => &[GlobalSlot, Instance, Record, Pin],
        }
    }
}

impl DataLocation {
    /// The node, if only a record ties the replica to it.
    pub(crate) const fn unpinned(self) -> Option<NodeId> {
        match self.reason {
            LocationReason::Record | LocationReason::UnpinnedRecord => Some(self.node),
            LocationReason::GlobalSlot | LocationReason::Instance | LocationReason::Pin => None,
        }
    }
}

impl VolumeIndex<'_> {
    /// `None` = the replica has no such data, or it was lost with its node.
    #[must_use]
    pub fn locate(self, service: ServiceId, slot: Slot, query: LocationQuery) -> Option<DataLocation> {
        let mut reasons = query.precedence().iter();
        reasons.find_map(|&reason| Some(DataLocation { node: self.node_for(service, slot, reason)?, reason }))
    }

    /// The node for [`LocationQuery::Current`].
    #[must_use]
    pub fn data_node(self, service: ServiceId, slot: Slot) -> Option<NodeId> {
        self.locate(service, slot, LocationQuery::Current).map(|location| location.node)
    }

    /// The node whose data a backup reads and a restore replaces, whatever kind of data that is.
    #[must_use]
    pub fn content_node(self, service: ServiceId, slot: Slot) -> Option<NodeId> {
        let is_unpinned = self.state.service(service).is_some_and(|one| !one.spec.has_local_volumes());
        let query = if is_unpinned { LocationQuery::Unpinned } else { LocationQuery::Current };
        self.locate(service, slot, query).map(|location| location.node)
    }

    fn node_for(self, id: ServiceId, slot: Slot, reason: LocationReason) -> Option<NodeId> {
        match reason {
            LocationReason::GlobalSlot => match slot {
                Slot::Node(node) => Some(node),
                Slot::Number(_) => None,
            },
            LocationReason::Instance => {
                let placed =
                    self.state.instances_in(id, slot).filter(|one| one.is_live() && one.node.is_some());
                // In a start-first update, the old instance receives the writes until its successor is ready.
                placed.max_by_key(|one| (one.is_ready(), one.created_revision))?.node
            }
            LocationReason::Pin => self.pinned_node(id, slot),
            LocationReason::Record => {
                let service = self.state.service(id)?;
                self.latest_data(service, service.generation, slot).map(|record| record.node)
            }
            LocationReason::UnpinnedRecord => {
                let service = self.state.service(id)?;
                let is_unpinned = !service.spec.has_local_volumes()
                    || (service.spec.schedule.is_some() && self.pinned_node(id, slot).is_none());
                (is_unpinned && self.may_have_full_backups(service, slot)).then_some(())?;
                self.node_for(id, slot, LocationReason::Record)
            }
        }
    }
}
