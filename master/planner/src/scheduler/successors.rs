//! Finds a node for an instance that the placement rules reject only because they count its predecessor.
//!
//! Invariant: resources and host ports count both instances, because both run for a while.

use std::iter;

use skein_common::service::{Mount, ServiceSpec};

use super::{PlacementItem, Scheduler, work::GroupContext};

impl Scheduler<'_> {
    /// Prefers the predecessor's node, which keeps the replicas distributed as they are.
    pub(super) fn node_for_successor(
        &self,
        work: &GroupContext<'_>,
        spec: &ServiceSpec,
        item: &PlacementItem,
    ) -> Option<usize> {
        let is_move = item.bound.is_some_and(|target| target.from.is_some());
        let old = self.state.instance(item.replaces?).filter(|old| old.is_live() && !is_move)?;
        let from = self.fleet.position(old.node?)?;
        let needs_own_node = needs_own_node(spec);
        let others = work.eligible.positions.iter().copied();
        iter::once(from).chain(others).find(|&to| {
            let node = self.fleet.rooms[to].node.id;
            let same = self.fleet.same[to].saturating_sub(u32::from(to == from));
            !(needs_own_node && to == from)
                && item.pinned.is_none_or(|pinned| pinned == node)
                && !item.former_copies.contains(&node)
                && work.eligible.contains(to)
                && self.has_room(work, to)
                && work.topology.admits_move(Some(from), to, same)
        })
    }
}

/// Whether a rule may be all that keeps two processes from one port, directory or device.
fn needs_own_node(spec: &ServiceSpec) -> bool {
    let is_shared =
        |mount: &Mount| spec.data.as_ref().is_some_and(|data| data.shared.contains(&mount.target));
    let mounts = spec.container.mounts.iter();
    let mut local = mounts.filter(|mount| mount.storage().is_node_local() || mount.storage().is_device());
    spec.networking.uses_host()
        || !local.all(is_shared)
        || spec
            .container
            .host_access
            .as_ref()
            .is_some_and(|access| access.privileged || !access.devices.is_empty())
}
