//! Adds and removes service addresses on the loopback interface, using netlink.
//!
//! Invariant: only addresses with this node's label are removed. An address that already exists is reused: agents on
//! the same machine share it, and their balancers share the port.
//!
//! See `virtual_addresses` in `agent/balancer` for which addresses should exist.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    address::{AddressAttribute, AddressMessage, AddressScope},
};
use rustix::io::Errno;
use skein_common::NodeId;

use crate::{
    links,
    netlink::{Netlink, unless},
};

/// The kernel's index of the loopback interface in every network namespace.
const LOOPBACK: u32 = 1;
/// The longest label that the kernel stores.
const LONGEST_LABEL: usize = 15;

/// Access to the loopback interface. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LoopbackInterface {
    label: Arc<str>,
}

/// An address of one of this machine's interfaces.
struct InterfaceAddress {
    address: Ipv4Addr,
    label: String,
}

impl LoopbackInterface {
    /// For the addresses of a routed network. The label has the form of those of service addresses, to which the agent
    /// never binds a container's port.
    pub(crate) fn routed() -> Self {
        Self { label: "lo:skein-routed".into() }
    }

    /// # Errors
    /// The process is not permitted to change addresses.
    pub fn open(node: NodeId) -> io::Result<Self> {
        let own = Self { label: label(node).into() };
        // No machine has this address, so the call only tests whether removal is permitted.
        match own.remove_address(Ipv4Addr::new(255, 255, 255, 254)) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
            _ => Ok(own),
        }
    }

    /// Adds the address unless it already exists.
    ///
    /// # Errors
    /// The kernel rejects the request.
    pub fn add_address(&self, address: Ipv4Addr) -> io::Result<()> {
        Netlink::route()?.add(Message::NewAddress(self.message(address)))
    }

    /// Removes the address if this node added it.
    ///
    /// # Errors
    /// The kernel rejects the request.
    pub fn remove_address(&self, address: Ipv4Addr) -> io::Result<()> {
        let request = Message::DelAddress(self.message(address));
        // It may be gone, or another node has added it: the label does not match.
        unless(Errno::ADDRNOTAVAIL, Netlink::route()?.change(request, 0)).map(drop)
    }

    /// Returns the addresses that this node has added.
    ///
    /// # Errors
    /// The netlink request fails.
    pub fn own_addresses(&self) -> io::Result<Vec<Ipv4Addr>> {
        Ok(all()?.into_iter().filter(|held| held.label == *self.label).map(|held| held.address).collect())
    }

    /// Returns the first address of an interface.
    ///
    /// # Errors
    /// The netlink request fails.
    pub fn address_of(&self, interface: &str) -> io::Result<Option<Ipv4Addr>> {
        Ok(all()?.into_iter().find(|held| held.label == interface).map(|held| held.address))
    }

    fn message(&self, address: Ipv4Addr) -> AddressMessage {
        let mut message = links::address(LOOPBACK, address, address);
        message.header.scope = AddressScope::Host;
        message.attributes.push(AddressAttribute::Label(self.label.to_string()));
        message
    }
}

/// Returns the IPv4 addresses of this machine, excluding virtual service addresses (whichever agent added them) and the
/// addresses of Docker's user-defined networks and of routed containers.
///
/// # Errors
/// The netlink request fails.
pub fn machine_addresses() -> io::Result<Vec<Ipv4Addr>> {
    let is_service = |label: &str| label.starts_with("lo:") && label.len() == LONGEST_LABEL;
    let is_network = |label: &str| {
        let id = label.strip_prefix("br-").unwrap_or_default();
        label.starts_with("skv") || (id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    let own = all()?.into_iter().filter(|held| !is_service(&held.label) && !is_network(&held.label));
    Ok(own.map(|held| held.address).collect())
}

/// `lo:` and the end of the node's id.
fn label(node: NodeId) -> String {
    let id = node.to_string();
    let room = LONGEST_LABEL - "lo:".len();
    format!("lo:{}", id.get(id.len().saturating_sub(room)..).unwrap_or(&id))
}

fn all() -> io::Result<Vec<InterfaceAddress>> {
    let mut request = AddressMessage::default();
    request.header.family = AddressFamily::Inet;
    let mut addresses = Vec::new();
    Netlink::route()?.for_each(Message::GetAddress(request), NLM_F_DUMP, |response| {
        let Message::NewAddress(found) = response else { return };
        let (mut address, mut label) = (None, String::new());
        for attribute in found.attributes {
            match attribute {
                AddressAttribute::Local(IpAddr::V4(local)) => address = Some(local),
                AddressAttribute::Label(text) => label = text,
                _ => {}
            }
        }
        addresses.extend(address.map(|address| InterfaceAddress { address, label }));
    })?;
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn addresses_are_added_and_only_own_ones_are_removed() {
        let (one, other) = (NodeId::from_random(0x5ee1), NodeId::from_random(0x5ee2));
        let (one, other) = (LoopbackInterface::open(one).unwrap(), LoopbackInterface::open(other).unwrap());
        // TEST-NET-2 is reserved for documentation.
        let address = Ipv4Addr::new(198, 51, 100, 77);
        one.add_address(address).unwrap();
        one.add_address(address).unwrap();
        other.add_address(address).unwrap();
        assert_eq!((one.own_addresses().unwrap(), other.own_addresses().unwrap()), (vec![address], vec![]));
        let machine = machine_addresses().unwrap();
        assert!(machine.contains(&Ipv4Addr::LOCALHOST) && !machine.contains(&address), "{machine:?}");
        std::net::TcpListener::bind((address, 0)).unwrap();
        other.remove_address(address).unwrap();
        assert_eq!(one.own_addresses().unwrap(), [address], "another's stays");
        one.remove_address(address).unwrap();
        one.remove_address(address).unwrap();
        assert!(one.own_addresses().unwrap().is_empty());
        assert_eq!(one.address_of("lo").unwrap(), Some(Ipv4Addr::LOCALHOST));
        assert_eq!(one.address_of("nothing").unwrap(), None);
    }
}
