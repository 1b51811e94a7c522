//! Names anonymous volumes, including those that an image declares, and decides whether they have data.
//!
//! Invariant: all containers of one replica and generation on a node get the same volumes, so a restart keeps the data.

use std::time::Duration;

use skein_common::{NodeId, ServiceId, Timestamp, service::Generation};

use crate::balance;

/// Without a record of when the engine had copied the image's files into a new volume, it is assumed to take this long.
const FILLED_WITHIN: Duration = Duration::from_secs(10);

/// The containers that share anonymous volumes.
#[derive(Debug, Clone, Copy)]
pub struct VolumeScope<'a> {
    pub node: NodeId,
    pub service: ServiceId,
    pub service_name: &'a str,
    pub slot: u32,
    pub generation: Generation,
}

impl VolumeScope<'_> {
    /// The volume for a path in the container, such as `shop_db.1.g3-5c0f19a2e7`.
    #[must_use]
    pub fn name(&self, target: &str) -> String {
        let Self { node, service, service_name, slot, generation } = self;
        let hash = balance::key(format!("{node} {service} {target}").as_bytes());
        format!("{service_name}.{slot}.g{generation}-{:010x}", hash >> 24)
    }
}

/// The period in which the engine copied the image's files into a new volume.
#[derive(Debug, Clone, Copy)]
pub struct InitialCopy {
    pub began: Timestamp,
    /// When the first container had been created, which is before its start.
    pub ended: Option<Timestamp>,
}

impl InitialCopy {
    /// Whether a container wrote a file. The image's files keep their older modification time when the engine copies
    /// them. So do files that a container unpacks, but their inodes change later.
    #[must_use]
    pub fn precedes(self, modified: Timestamp, inode_changed: Timestamp) -> bool {
        let assumed = self.began + FILLED_WITHIN;
        // An earlier end belongs to a deleted volume of the same name.
        let ended =
            self.ended.filter(|ended| *ended >= self.began).map_or(assumed, |ended| ended.min(assumed));
        modified >= self.began || inode_changed > ended
    }
}
