//! The addresses and ports of this node's containers, for the name server and the port filter.
//!
//! Invariant: it follows the worker's observations, so an unknown address may belong to a container that has just
//! started.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use skein_agent_core::NodeState;
use skein_common::{ServiceId, routed::InstanceNetwork, service::Protocol};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LocalContainers {
    /// The engine has listed its containers since the agent started.
    pub(crate) is_listed: bool,
    /// The running containers on the engine's bridge.
    pub(crate) services: BTreeMap<IpAddr, ServiceId>,
    /// The ports of the node that lead to a container, and that only balancers use.
    pub(crate) private_ports: BTreeSet<(Protocol, u16)>,
    /// The `dns` setting of the routed instances that have one.
    pub(crate) resolvers: BTreeMap<Ipv4Addr, Vec<String>>,
}

impl LocalContainers {
    pub(crate) fn of(state: &NodeState) -> Self {
        let mut this = Self { is_listed: state.has_listed_containers(), ..Self::default() };
        let mut public = BTreeSet::new();
        for assignment in state.assignments().iter() {
            let published = assignment.ports.iter().filter(|port| port.public);
            public.extend(published.map(|port| (port.protocol, port.host_port)));
            match assignment.network {
                InstanceNetwork::HostPorts => {
                    let running =
                        state.containers(assignment.instance).iter().filter(|each| each.status.is_running());
                    this.services
                        .extend(running.clone().filter_map(|each| Some((each.address?, assignment.service))));
                    // The engine chooses the ports of an image when the container starts.
                    let ports = assignment.ports.iter().chain(running.flat_map(|each| &each.ports));
                    this.private_ports.extend(ports.map(|port| (port.protocol, port.host_port)));
                }
                InstanceNetwork::Routed(address) if !assignment.container.dns.is_empty() => {
                    this.resolvers.insert(address, assignment.container.dns.clone());
                }
                InstanceNetwork::Routed(_) | InstanceNetwork::Host => {}
            }
        }
        this.private_ports.retain(|port| !public.contains(port));
        this
    }
}
