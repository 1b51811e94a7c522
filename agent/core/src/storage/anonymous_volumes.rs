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

/// The times of a file or a directory in a volume.
#[derive(Debug, Clone, Copy)]
pub struct FileTimes {
    /// `None` = the file system does not record it.
    pub created: Option<Timestamp>,
    pub modified: Timestamp,
    pub inode_changed: Timestamp,
}

impl InitialCopy {
    fn end(self) -> Timestamp {
        let assumed = self.began + FILLED_WITHIN;
        // An earlier end belongs to a deleted volume of the same name.
        self.ended.filter(|ended| *ended >= self.began).map_or(assumed, |ended| ended.min(assumed))
    }

    /// Whether a container created the file or directory.
    #[must_use]
    pub fn precedes_creation(self, entry: FileTimes) -> bool {
        entry.created.unwrap_or(entry.inode_changed) > self.end()
    }

    /// Whether a container created, wrote or moved a file in this directory. The image's files keep their older
    /// modification time when the engine copies them. A new owner or mode changes only the file's inode.
    #[must_use]
    pub fn precedes_write(self, file: FileTimes, directory: FileTimes) -> bool {
        let was_moved = file.inode_changed.min(directory.modified) > self.end();
        self.precedes_creation(file) || file.modified >= self.began || was_moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_owner_is_no_write() {
        let at = Timestamp::from_unix_ms;
        let copy = InitialCopy { began: at(10), ended: Some(at(20)) };
        let owned = FileTimes { created: Some(at(15)), modified: at(1), inode_changed: at(30) };
        let changed = FileTimes { modified: at(30), ..owned };
        assert!(!copy.precedes_write(owned, owned) && !copy.precedes_creation(changed));
        assert!(copy.precedes_write(changed, owned), "written");
        assert!(copy.precedes_write(owned, changed), "moved");
        assert!(copy.precedes_write(FileTimes { created: Some(at(30)), ..owned }, owned), "unpacked");
        assert!(copy.precedes_write(FileTimes { created: None, ..owned }, owned), "unknown");
    }
}
