//! Queries about leaving and rebooting nodes, and the orders that follow for their agents.

use std::{net::IpAddr, time::Duration};

use skein_common::{
    NodeId, ServiceId, Timestamp,
    node::{
        Availability, Liveness, Node,
        maintenance::{DrainedBy, MachineOrders, OPEN_REQUESTS_LIMIT, RebootStep},
    },
    placement::constraint::{MANAGER, POOL_LABEL, ROLE_LABEL},
    pool::PoolPhase,
};

use super::{ClusterState, DataNeed};

/// Allows for the heartbeats that carry the order to leave and its confirmation.
const CONFIRMATION_SLACK: Duration = Duration::from_secs(30);

impl ClusterState {
    /// `None` = the node is not drained.
    #[must_use]
    pub fn drained_by(&self, node: &Node) -> Option<DrainedBy> {
        // Earlier versions did not record it.
        let inferred = || match self.pool_record(node.id) {
            _ if node.is_drained_for_reboot() => DrainedBy::Reboot,
            Some(record) if record.phase == PoolPhase::Draining => DrainedBy::Pool,
            _ => DrainedBy::User,
        };
        (node.availability == Availability::Drained)
            .then(|| node.maintenance.drained_by.unwrap_or_else(inferred))
    }

    /// Whether deleting the node's machine would delete a master. A pool's "machine" can also be just another agent
    /// process next to a master.
    #[must_use]
    pub fn is_master_machine(&self, node: &Node) -> bool {
        let address = &node.description.address;
        let owns_machine = |other: &Node| {
            other.id != node.id
                && other.description.address == *address
                && other.liveness == Liveness::Ready
                && other.label(POOL_LABEL).is_none()
        };
        // The role from the agent's registration outlasts its master, so a report on the machine supersedes it.
        let machine = &node.maintenance.machine;
        let is_role_current = machine.boot.is_empty() || node.labels.contains_key(ROLE_LABEL);
        (machine.has_master || is_role_current && node.label(ROLE_LABEL) == Some(MANAGER))
            && !address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
            && !self.nodes().any(|other| owns_machine(other))
    }

    /// Whether the node is drained, runs nothing, and has only data that also exists elsewhere.
    #[must_use]
    pub fn is_vacant(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.availability == Availability::Drained)
            && self.instances_on(id).all(|instance| instance.occupies().is_none())
            && self.volumes().data_on(id, self.time).iter().all(|data| data.need == DataNeed::LeftBehind)
    }

    /// The one node whose reboot is in progress.
    #[must_use]
    pub fn rebooting_node(&self) -> Option<&Node> {
        self.nodes().map(AsRef::as_ref).find(|node| node.reboot().is_some_and(|one| one.step.is_active()))
    }

    /// Whether there is no reason to wait any longer for the requests that enter the cluster through this node.
    #[must_use]
    pub fn has_left_traffic(&self, node: NodeId, now: Timestamp) -> bool {
        let Some(node) = self.node(node) else { return true };
        let Some(since) = node.leaving_since() else { return true };
        let machine = &node.maintenance.machine;
        let limit = self.settings.config.maintenance.leave_delay() + OPEN_REQUESTS_LIMIT + CONFIRMATION_SLACK;
        let has_finished = |gone_at| {
            machine.left_for == Some(since)
                || machine.boot.is_empty() && now.max(since) >= gone_at
                || now >= gone_at + limit
        };
        node.liveness == Liveness::Down || self.visitors_gone_at(node, since).is_some_and(has_finished)
    }

    #[must_use]
    pub fn machine_orders(&self, node: &Node, now: Timestamp) -> MachineOrders {
        // The order expires, because the checks that allowed it no longer hold for a node that returns much later.
        let due =
            node.reboot().filter(|one| one.step == RebootStep::Rebooting && node.is_under_maintenance(now));
        // Clients that are asked to reconnect must not resolve the site's name to this node again.
        let is_avoided =
            |since: &Timestamp| self.visitors_gone_at(node, *since).is_some_and(|at| at <= now.max(*since));
        MachineOrders {
            leaving_since: node.leaving_since().filter(is_avoided),
            leave_delay: self.settings.config.maintenance.leave_delay(),
            reboot_from: due.map(|reboot| reboot.boot.clone()),
        }
    }

    /// The number of a service's replicas that serve, not counting instances on `except`.
    #[must_use]
    pub fn serving_replicas(&self, service: ServiceId, except: Option<NodeId>) -> u32 {
        let serving = self.instances_of(service).filter(|one| one.node != except && self.is_serving(one));
        let mut slots: Vec<_> = serving.map(|instance| instance.slot).collect();
        slots.dedup();
        u32::try_from(slots.len()).unwrap_or(u32::MAX)
    }
}
