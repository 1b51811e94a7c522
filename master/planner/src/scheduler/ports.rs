//! Tracks which host ports are in use on each address, and assigns ports to instances.
//!
//! Nodes with the same address share its ports, so ports are tracked by address. The search for a dynamic port starts
//! at a number derived from the instance id. A replacement therefore starts elsewhere, and a port held by an unrelated
//! process is not tried twice in a row.
//!
//! Invariant: a port is assigned at most once per address and protocol.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use skein_common::{
    InstanceId,
    instance::PortBinding,
    service::{PortPublishing, PortSpec, Protocol},
};
use skein_master_state::state::ClusterState;

/// Below the ephemeral range of Linux (32768–60999), above what services usually listen on.
pub const DYNAMIC_PORTS: RangeInclusive<u16> = 20_000..=32_000;
const DYNAMIC_COUNT: u16 = *DYNAMIC_PORTS.end() - *DYNAMIC_PORTS.start() + 1;

#[derive(Clone)]
pub(super) struct HostPortAllocator<'a> {
    state: &'a ClusterState,
    /// Ports that this pass has assigned.
    taken: BTreeMap<&'a str, BTreeSet<(Protocol, u16)>>,
}

impl<'a> HostPortAllocator<'a> {
    pub(super) fn new(state: &'a ClusterState) -> Self {
        Self { state, taken: BTreeMap::new() }
    }

    pub(super) fn in_use(&self, address: &str, protocol: Protocol, port: u16) -> bool {
        self.state.host_port_in_use(address, protocol, port)
            || self.taken.get(address).is_some_and(|taken| taken.contains(&(protocol, port)))
    }

    /// Whether enough dynamic ports are free for the specs that need one.
    pub(super) fn has_dynamic(&self, address: &str, wanted: &[PortSpec]) -> bool {
        let used = || self.state.host_port_count(address) + self.taken.get(address).map_or(0, BTreeSet::len);
        // Nearly always true, and cheap: it assumes that all ports in use are in the dynamic range.
        wanted.is_empty()
            || used() + wanted.len() <= usize::from(DYNAMIC_COUNT)
            || [Protocol::Tcp, Protocol::Udp].into_iter().all(|protocol| {
                let needed =
                    wanted.iter().filter(|port| port.protocol == protocol && is_dynamic(port)).count();
                let free = DYNAMIC_PORTS.filter(|port| !self.in_use(address, protocol, *port));
                needed == 0 || free.take(needed).count() == needed
            })
    }

    /// Allocates a port for each spec, or none at all if any allocation fails.
    pub(super) fn take(
        &mut self,
        address: &'a str,
        instance: InstanceId,
        wanted: &[PortSpec],
    ) -> Option<Vec<PortBinding>> {
        let mut bindings: Vec<PortBinding> = Vec::with_capacity(wanted.len());
        // Fixed ports come first, because a dynamic port could take the number of one.
        for spec in
            wanted.iter().filter(|spec| !is_dynamic(spec)).chain(wanted.iter().filter(|s| is_dynamic(s)))
        {
            let free = |port: u16| {
                let mine = bindings.iter().any(|b| b.protocol == spec.protocol && b.host_port == port);
                !mine && !self.in_use(address, spec.protocol, port)
            };
            let host_port = match spec.publish {
                PortPublishing::Host { port } => Some(port).filter(|port| free(*port)),
                PortPublishing::Ingress { .. } => probes(instance).find(|port| free(*port)),
            }?;
            bindings.push(PortBinding {
                container_port: spec.container_port,
                host_port,
                protocol: spec.protocol,
                public: !is_dynamic(spec),
            });
        }
        if !bindings.is_empty() {
            self.taken.entry(address).or_default().extend(bindings.iter().map(|b| (b.protocol, b.host_port)));
        }
        Some(bindings)
    }
}

fn is_dynamic(spec: &PortSpec) -> bool {
    matches!(spec.publish, PortPublishing::Ingress { .. })
}

/// Yields every dynamic port once, starting at a number derived from the id.
fn probes(instance: InstanceId) -> impl Iterator<Item = u16> {
    let offset = u16::try_from(instance.get() % u64::from(DYNAMIC_COUNT)).unwrap_or(0);
    let start = *DYNAMIC_PORTS.start() + offset;
    (start..=*DYNAMIC_PORTS.end()).chain(*DYNAMIC_PORTS.start()..start)
}

#[cfg(test)]
mod tests;
