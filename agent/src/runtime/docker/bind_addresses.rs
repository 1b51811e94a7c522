//! The node addresses that container ports are bound to.
//!
//! Invariant: the virtual addresses of services belong to the balancer. A container is never bound to them, nor to the
//! wildcard address while this node has any: a container with port 80 in host mode would receive the traffic of every
//! service. Ports that only balancers use are bound to the address that balancers connect to, and if possible to no
//! other. Only IPv4 is used, because the engine runs one process per bound address.
//!
//! The masters and `exposed` decide which ports are bound.

use std::{
    net::{IpAddr, Ipv4Addr, UdpSocket},
    time::Duration,
};

use bollard::models::{ContainerCreateBody, PortBinding as EnginePort};
use skein_agent_network::machine_addresses;
use skein_common::instance::PortBinding;
use tokio::{net, time};

/// The engine chooses the port.
pub(super) const ANY: u16 = 0;
/// If the node's hostname does not resolve within this time, ports are not bound to its address.
const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BindAddresses {
    /// The address where balancers connect.
    balancers: Ipv4Addr,
    /// The addresses where all other clients connect.
    all: Vec<Ipv4Addr>,
    name_server: Option<Ipv4Addr>,
}

impl Default for BindAddresses {
    fn default() -> Self {
        Self { balancers: Ipv4Addr::UNSPECIFIED, all: vec![Ipv4Addr::UNSPECIFIED], name_server: None }
    }
}

impl BindAddresses {
    /// `node` is the advertised address or hostname. Behind NAT it is not a local address, so ports are bound to all
    /// addresses.
    pub(super) async fn of(node: &str, has_services: bool) -> Self {
        let balancers = address_of(node).await;
        let mut bind_addresses =
            Self { balancers: balancers.unwrap_or(Ipv4Addr::UNSPECIFIED), ..Self::default() };
        let own = if has_services { machine_addresses().unwrap_or_default() } else { Vec::new() };
        if !own.is_empty() {
            let other = balancers.filter(|address| !own.contains(address));
            bind_addresses.all = own.into_iter().chain(other).collect();
        }
        bind_addresses
    }

    /// Leaves port 53 of this address to the agent's name server.
    pub(super) fn beside(self, name_server: Option<Ipv4Addr>) -> Self {
        Self { name_server, ..self }
    }

    /// Publishes these ports for the container that is created from `body`.
    pub(super) fn open<'a>(
        &self,
        ports: impl Iterator<Item = &'a PortBinding>,
        body: &mut ContainerCreateBody,
    ) {
        let host = body.host_config.get_or_insert_default();
        let map = host.port_bindings.get_or_insert_default();
        let exposed = body.exposed_ports.get_or_insert_default();
        for port in ports {
            let key = format!("{}/{}", port.container_port, port.protocol);
            let at = if port.public { self.all.as_slice() } else { std::slice::from_ref(&self.balancers) };
            let host_port = (port.host_port != ANY).then(|| port.host_port.to_string());
            let free =
                at.iter().filter(|address| port.host_port != 53 || Some(**address) != self.name_server);
            let bound = free.map(|address| EnginePort {
                host_ip: Some(address.to_string()),
                host_port: host_port.clone(),
            });
            map.entry(key.clone()).or_default().get_or_insert_default().extend(bound);
            exposed.push(key);
        }
    }
}

/// Resolves the advertised address or hostname to the local address that balancers connect to; `None` = the node is
/// behind NAT, the name does not resolve, or the machine does not currently have the address.
pub(super) async fn address_of(node: &str) -> Option<Ipv4Addr> {
    match node.parse() {
        Ok(address) => Some(address).filter(is_local_address),
        Err(_) => look_up(node).await,
    }
}

/// Whether this address is currently assigned to the machine.
pub(super) fn is_local_address(address: &Ipv4Addr) -> bool {
    UdpSocket::bind((*address, 0)).is_ok()
}

/// Skips loopback addresses: Debian resolves the machine's hostname to 127.0.1.1, which other nodes cannot reach.
async fn look_up(name: &str) -> Option<Ipv4Addr> {
    let found = time::timeout(RESOLVE_WITHIN, net::lookup_host((name, 0))).await.ok()?.ok()?;
    let addresses = found.filter_map(|found| match found.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    addresses.filter(|address| !address.is_loopback()).find(is_local_address)
}

#[cfg(test)]
mod tests {
    use skein_common::service::Protocol::{self, Tcp, Udp};

    use super::*;

    fn port(container_port: u16, host_port: u16, protocol: Protocol, public: bool) -> PortBinding {
        PortBinding { container_port, host_port, protocol, public }
    }

    fn opened(bind_addresses: &BindAddresses, ports: &[PortBinding], key: &str) -> Vec<String> {
        let mut body = ContainerCreateBody::default();
        bind_addresses.open(ports.iter(), &mut body);
        assert!(body.exposed_ports.unwrap().iter().any(|exposed| exposed == key));
        let map = body.host_config.unwrap().port_bindings.unwrap();
        let bound = map[key].iter().flatten();
        let text = |port: &EnginePort| {
            format!(
                "{}:{}",
                port.host_ip.as_deref().unwrap_or_default(),
                port.host_port.as_deref().unwrap_or_default()
            )
        };
        bound.map(text).collect()
    }

    #[test]
    fn container_port_can_have_several_host_ports() {
        let ports = [port(53, 1, Tcp, false), port(53, 2, Udp, false), port(53, 3, Tcp, false)];
        assert_eq!(opened(&BindAddresses::default(), &ports, "53/tcp"), ["0.0.0.0:1", "0.0.0.0:3"]);
        assert_eq!(opened(&BindAddresses::default(), &ports, "53/udp"), ["0.0.0.0:2"]);
    }

    #[test]
    fn public_ports_bind_all_addresses_and_balancer_ports_one() {
        let (node, other) = (Ipv4Addr::new(10, 0, 0, 7), Ipv4Addr::LOCALHOST);
        let bind_addresses =
            BindAddresses { balancers: node, all: vec![node, other], name_server: Some(other) };
        assert_eq!(opened(&bind_addresses, &[port(53, 53, Udp, true)], "53/udp"), ["10.0.0.7:53"]);
        let ports = [port(80, 80, Tcp, true), port(81, 20_000, Tcp, false), port(82, ANY, Tcp, false)];
        assert_eq!(opened(&bind_addresses, &ports, "80/tcp"), ["10.0.0.7:80", "127.0.0.1:80"]);
        assert_eq!(opened(&bind_addresses, &ports, "81/tcp"), ["10.0.0.7:20000"]);
        assert_eq!(opened(&bind_addresses, &ports, "82/tcp"), ["10.0.0.7:"]);
    }

    #[tokio::test]
    async fn non_local_address_falls_back_to_the_wildcard() {
        let at = async |node: &str| BindAddresses::of(node, false).await.balancers;
        assert_eq!(at("127.0.0.7").await, Ipv4Addr::new(127, 0, 0, 7));
        // An address reserved for documentation belongs to no machine, and other nodes cannot connect to a loopback
        // address.
        for elsewhere in ["192.0.2.7", "::1", "localhost", "no.such.host.invalid"] {
            assert_eq!(at(elsewhere).await, Ipv4Addr::UNSPECIFIED, "{elsewhere}");
        }
        let bind_addresses = BindAddresses::of("127.0.0.7", true).await;
        assert!(bind_addresses.all.contains(&Ipv4Addr::new(127, 0, 0, 7)), "{bind_addresses:?}");
        assert!(
            bind_addresses.all.contains(&Ipv4Addr::LOCALHOST)
                && !bind_addresses.all.contains(&Ipv4Addr::UNSPECIFIED)
        );
    }
}
