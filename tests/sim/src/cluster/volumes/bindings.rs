//! Tracks which machines may bind a replica, because its data is there.
//!
//! Invariant: a machine binds a replica only until that replica has started, or was restored, on another one.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{instance::assignment::Assignment, service::ContainerSpec};

use crate::cluster::engine::storage_of;

/// By the name of a storage or a service, and the replica's number.
#[derive(Debug, Default)]
pub struct Bindings(BTreeMap<(String, u32), BTreeSet<usize>>);

/// A replica also stays on its node when its storage gets another name. A project's replicas share one copy.
fn keys(service: &str, container: &ContainerSpec, slot: u32) -> impl Iterator<Item = (String, u32)> {
    let slot = if container.is_in_project() { 1 } else { slot };
    let names = storage_of(service, container).map(|storage| [storage.to_owned(), service.to_owned()]);
    names.into_iter().flatten().map(move |name| (name, slot))
}

impl Bindings {
    /// A container that was only created may never use the storage.
    pub fn record(&mut self, process: &Assignment, node: usize, has_started: bool) {
        for key in keys(&process.service_name, &process.container, process.slot) {
            let nodes = self.0.entry(key).or_default();
            nodes.retain(|_| !has_started);
            nodes.insert(node);
        }
    }

    /// All replicas that used the volume on one machine continue on the other.
    pub fn record_restore(&mut self, from: Option<usize>, node: usize, volume: &str) {
        self.0.insert((volume.to_owned(), 1), BTreeSet::from([node]));
        from.into_iter().for_each(|from| self.record_move(from, node, volume));
    }

    /// Unlike a restore, a move need not include the first replica.
    pub fn record_move(&mut self, from: usize, to: usize, volume: &str) {
        for (_, nodes) in self.0.iter_mut().filter(|((name, _), _)| name == volume) {
            if nodes.remove(&from) {
                nodes.insert(to);
            }
        }
    }

    pub fn binds(&self, node: usize, service: &str, container: &ContainerSpec, slot: u32) -> bool {
        // The masters cannot tell whether a new image declares the volume until its container starts.
        let own = (service.to_owned(), if container.is_in_project() { 1 } else { slot });
        keys(service, container, slot)
            .chain([own])
            .any(|key| self.0.get(&key).is_some_and(|nodes| nodes.contains(&node)))
    }
}
