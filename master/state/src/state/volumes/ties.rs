//! Decides which data ties a replica to its node.
//!
//! Invariant: recorded data ties its replica until a move, a restore or the user releases it. Neither the kind of the
//! mount nor the time that has passed matters.
//!
//! See `data_placement` in `master/planner` for how the ties of related replicas combine.

use skein_common::{
    NodeId, Revision, ServiceId,
    instance::{Instance, Slot},
    node::{Availability, Liveness, Node},
    service::ServiceSpec,
};

use super::{DataRecord, VolumeIndex};
use crate::{
    CommandKind,
    state::{ClusterState, DataKind, Service},
};

impl VolumeIndex<'_> {
    /// Whether a replica with this spec waits for the node with the data, even if that is drained or down.
    #[must_use]
    pub fn ties(self, data: &DataRecord, spec: &ServiceSpec) -> bool {
        // Consent ends with its occasion, so that a canceled drain does not cost the data in a later outage.
        let must_leave = |node: &Node| node.availability == Availability::Drained || !node.suits(spec);
        let is_released =
            data.released.is_some() && self.state.node(data.node).is_some_and(|node| must_leave(node));
        !is_released && spec.failover_after().is_none()
    }

    /// The node on which the replica may have written to copied project files. An agent reports the first write after
    /// some time, or when the container exits, so only a container that is out of reach leaves that open.
    #[must_use]
    pub fn unreported_node(self, service: &Service, slot: Slot) -> Option<NodeId> {
        let mut copies = service.spec.local_volumes().filter(|mount| mount.options.files.is_some());
        copies.find(|mount| !mount.read_only)?;
        let has_no_reports = |one: &Instance| {
            one.lost
                || one.node.and_then(|id| self.state.node(id)).is_some_and(|on| on.liveness == Liveness::Down)
        };
        let placed = self.state.instances_in(service.id, slot).filter(|one| one.node.is_some());
        let latest = placed.max_by_key(|one| one.created_revision)?;
        latest.node.filter(|_| latest.observed.progress.phase.is_running() && has_no_reports(latest))
    }

    /// The named volumes that the instance must find on its node. One without an origin has just been moved or restored,
    /// or awaits a dump. An agent itself deletes an anonymous volume that has become empty.
    pub(crate) fn expected_volumes(self, instance: &Instance) -> Vec<String> {
        let service = self.state.service(instance.service).filter(|one| self.mirror_of(&one.spec).is_none());
        let records = service.into_iter().flat_map(|one| self.data_records(one, instance.slot));
        let seen = records
            .filter(|one| Some(one.node) == instance.node && one.origin.is_some() && one.released.is_none());
        seen.filter(|one| one.kind == DataKind::Volume).map(|one| one.source.clone()).collect()
    }

    /// The numbered replicas that would start without their data if the node were removed.
    #[must_use]
    pub fn replicas_tied_to(self, node: NodeId) -> Vec<(ServiceId, Slot)> {
        // The users of a mirror continue on its other node.
        let services = self.state.services().filter(|one| {
            one.owner.is_none()
                && !one.deleting
                && !one.spec.mode.is_per_node()
                && self.mirror_of(&one.spec).is_none()
        });
        let mut found = Vec::new();
        for service in services {
            let mut slots = self.known_slots(service.id);
            slots.extend(self.data_by_name(&service.spec.name).map(|(number, _)| Slot::Number(number)));
            let is_tied = |slot: &Slot| {
                let latest = self.latest_data(service, service.generation, *slot).filter(|one| {
                    self.ties(one, &service.spec)
                        && !self.former_copies(service.id, *slot).contains(&one.node)
                });
                let unreported = || {
                    self.unreported_node(service, *slot).filter(|_| service.spec.failover_after().is_none())
                };
                self.active_pin(service, *slot).or(latest.map(|one| one.node)).or_else(unreported)
                    == Some(node)
            };
            found.extend(slots.into_iter().filter(is_tied).map(|slot| (service.id, slot)));
        }
        found
    }

    /// The anonymous volumes with the current data of a service outside a project, which its next generation would not
    /// find yet.
    #[must_use]
    pub fn volumes_to_keep(self, service: &Service) -> Vec<(NodeId, String)> {
        let mut found = Vec::new();
        for (number, records) in
            self.data_by_name(&service.spec.name).filter(|_| !service.spec.is_in_project())
        {
            let is_current = |record: &&DataRecord| {
                let is_same_replica = |node| number > 0 || node == record.node;
                let slot = if number > 0 { Slot::Number(number) } else { Slot::Node(record.node) };
                let has_left = |one: &Instance| {
                    one.node.is_some()
                        && one.created_revision > record.instance
                        && one.generation != record.generation
                };
                let is_newer = |other: &DataRecord| {
                    other.target == record.target
                        && other.instance > record.instance
                        && is_same_replica(other.node)
                };
                !records.iter().any(is_newer)
                    && !self.state.instances_in(service.id, slot).any(|one| has_left(one))
            };
            let new = records.iter().filter(|one| {
                one.kind == DataKind::AnonymousVolume
                    && !one.lasting
                    && one.instance > service.created_revision
            });
            found.extend(new.filter(is_current).map(|one| (one.node, one.source.clone())));
        }
        found
    }
}

impl ClusterState {
    /// The command for a user's removal of a node, after which no replica starts without its data.
    #[must_use]
    pub fn node_removal(&self, id: NodeId, expected: Option<Revision>, force: bool) -> CommandKind {
        let may_remove = force || self.node(id).is_some_and(|node| node.liveness == Liveness::Down);
        if may_remove && !self.volumes().replicas_tied_to(id).is_empty() {
            CommandKind::AbandonNode { id, expected }
        } else {
            CommandKind::DeleteNode { id, expected, force }
        }
    }

    pub(crate) fn keep_volume(&mut self, node: NodeId, volume: &str) {
        self.change_data(
            |_, one| one.node == node && one.source == volume,
            |one| Some(DataRecord { lasting: true, ..one }),
        );
    }

    /// The consent for one drain does not apply to the next.
    pub(crate) fn withdraw_releases(&mut self, node: NodeId) {
        self.change_data(
            |_, one| one.node == node && one.kind != DataKind::Volume && one.released.is_some(),
            |one| Some(DataRecord { released: None, ..one }),
        );
    }

    /// Lets the service's replicas leave their host paths and anonymous volumes on the node.
    pub(crate) fn release_data(&mut self, service: &str, node: NodeId) {
        let released = Some(self.revision);
        self.change_data(
            |owner, one| owner.0 == service && one.node == node && one.kind != DataKind::Volume,
            |one| Some(DataRecord { released, ..one }),
        );
    }
}
