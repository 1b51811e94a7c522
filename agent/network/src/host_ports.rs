//! Ports that are published in host mode. Docker publishes no ports for Skein's driver, so the table translates them.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket},
};

use skein_common::service::Protocol;

use crate::machine_addresses;

/// Resolvers, including the agent's, listen on the addresses of bridges.
const DNS_PORT: u16 = 53;

/// The instance address and container port behind each port of the node.
pub type HostPorts = BTreeMap<(Protocol, u16), SocketAddrV4>;

/// Whether a process listens on the port, at any address of the machine. Translating the port would take the process's
/// traffic.
#[must_use]
pub fn is_port_taken(advertised: &str, protocol: Protocol, port: u16) -> bool {
    let others = if port == DNS_PORT { Vec::new() } else { machine_addresses().unwrap_or_default() };
    let local = others.into_iter().chain([Ipv4Addr::LOCALHOST]).map(IpAddr::V4);
    advertised.parse().into_iter().chain(local).any(|address| {
        let bound = match protocol {
            Protocol::Tcp => TcpListener::bind((address, port)).map(drop),
            Protocol::Udp => UdpSocket::bind((address, port)).map(drop),
        };
        bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_at_an_address_that_is_not_advertised_holds_its_port() {
        // Other tests add and remove addresses.
        for listener in machine_addresses().unwrap().into_iter().flat_map(|at| TcpListener::bind((at, 0))) {
            let at = listener.local_addr().unwrap();
            assert!(is_port_taken("127.0.0.1", Protocol::Tcp, at.port()), "{at}");
        }
    }
}
