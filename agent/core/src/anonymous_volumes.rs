//! Names anonymous volumes, including those that an image declares, and decides whether they have data.
//!
//! Invariant: all containers of one replica and generation on a node get the same volumes, so a restart keeps the data.

use std::time::Duration;

use skein_common::{NodeId, ServiceId, Timestamp, service::Generation};

use crate::balance;

/// The time in which the engine is assumed to have copied the image's files into a new volume.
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

/// Whether a container wrote a file. The image's files keep their older modification time when the engine copies them.
/// So do files that a container unpacks, but their inodes change later.
#[must_use]
pub fn is_written(volume_created: Timestamp, modified: Timestamp, inode_changed: Timestamp) -> bool {
    modified >= volume_created || inode_changed >= volume_created + FILLED_WITHIN
}
