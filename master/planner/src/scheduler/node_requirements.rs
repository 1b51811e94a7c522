//! A group's requirements for a node, preprocessed for checking many nodes.

use skein_common::{
    Resources,
    placement::{EXCLUSIVE_LABEL, PlacementPolicy, PlacementStrategy, constraint::Constraint},
    service::{PortSpec, ServiceSpec},
};

use super::{
    device::{DeviceDemand, NameInterner},
    fleet::NodeCapacity,
};

pub(super) struct NodeRequirements<'a> {
    pub(super) reservation: Resources,
    pub(super) constraints: &'a [Constraint],
    /// Set only if the group has a choice of nodes; see `Scheduler::required_devices`.
    pub(super) devices: Vec<&'a str>,
    /// The platform of the image; empty = unknown.
    pub(super) platform: &'a str,
    pub(super) ports: &'a [PortSpec],
    pub(super) policy: &'a PlacementPolicy,
    pub(super) asks: Vec<DeviceDemand>,
    pub(super) strategy: PlacementStrategy,
    /// 0 = not set.
    pub(super) pids: u64,
    pub(super) routed: bool,
}

impl<'a> NodeRequirements<'a> {
    pub(super) fn of(spec: &'a ServiceSpec, default: PlacementStrategy, names: &mut NameInterner) -> Self {
        Self {
            reservation: spec.resources.reservation,
            constraints: &spec.placement.constraints,
            devices: Vec::new(),
            platform: "",
            ports: &spec.ports,
            routed: spec.networking.routed,
            policy: &spec.placement,
            asks: spec.placement.generic.iter().map(|request| names.ask(request)).collect(),
            strategy: spec.placement.strategy.unwrap_or(default),
            pids: spec.resources.pids.map_or(0, u64::from),
        }
    }

    /// Equal for requirements that pass the static filters on the same nodes.
    pub(super) fn static_filter_key(&self) -> String {
        let mut key = String::from(if self.routed { "routed\n" } else { "" });
        key.push_str(self.platform);
        key.push('\n');
        for constraint in self.constraints {
            key.push_str(&constraint.to_string());
            key.push('\n');
        }
        for device in &self.devices {
            key.push_str(device);
            key.push('\n');
        }
        for toleration in &self.policy.tolerations {
            key.push('~');
            key.push_str(toleration);
        }
        key
    }

    /// The value of the node's exclusive label, when it is not tolerated.
    pub(super) fn excluded_by<'n>(&self, room: &NodeCapacity<'n>) -> Option<&'n str> {
        room.node.label(EXCLUSIVE_LABEL).filter(|value| !self.policy.tolerates(value))
    }
}
