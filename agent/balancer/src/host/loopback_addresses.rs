//! Adds and removes service addresses on the loopback interface, using netlink.
//!
//! Invariant: only addresses with this node's label are removed. An address that already exists is reused: agents on
//! the same machine share it, and their balancers share the port.
//!
//! See `balancer/virtual_addresses` for which addresses should exist.

mod netlink;

use std::{io, net::Ipv4Addr, sync::Arc};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage,
    NetlinkPayload,
};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink::SocketAddrNetlink};
use skein_common::NodeId;

use netlink::{AddressMessage, AddressMessageKind};

/// The kernel's index of the loopback interface in every network namespace.
const LOOPBACK: u32 = 1;
/// The longest label that the kernel stores.
const LONGEST_LABEL: usize = 15;
/// Maximum size of one netlink response from the kernel.
const ANSWER: usize = 32 * 1024;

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
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        match netlink_request(self.message(AddressMessageKind::New, address), flags) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            done => done.map(drop),
        }
    }

    /// Removes the address if this node added it.
    ///
    /// # Errors
    /// The kernel rejects the request.
    pub fn remove_address(&self, address: Ipv4Addr) -> io::Result<()> {
        match netlink_request(self.message(AddressMessageKind::Delete, address), 0) {
            // It is gone, or another node has added it: the label does not match.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
            done => done.map(drop),
        }
    }

    /// Returns the addresses that this node has added.
    ///
    /// # Errors
    /// The netlink request fails.
    pub fn own_addresses(&self) -> io::Result<Vec<Ipv4Addr>> {
        let held = all()?.into_iter().filter(|held| *held.label == *self.label);
        Ok(held.map(|held| held.address).collect())
    }

    /// Returns the first address of an interface.
    ///
    /// # Errors
    /// The netlink request fails.
    pub fn address_of(&self, interface: &str) -> io::Result<Option<Ipv4Addr>> {
        Ok(all()?.into_iter().find(|held| held.label == interface).map(|held| held.address))
    }

    fn message(&self, kind: AddressMessageKind, address: Ipv4Addr) -> AddressMessage {
        AddressMessage::of_machine(kind, LOOPBACK, address, &self.label)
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
    let answers = netlink_request(AddressMessage::all(), NLM_F_DUMP)?;
    let held = answers
        .into_iter()
        .filter_map(|one| Some(InterfaceAddress { address: one.address?, label: one.label }));
    Ok(held.collect())
}

/// Sends a message to the kernel and returns its response. The kernel responds immediately, so this does not block.
fn netlink_request(message: AddressMessage, flags: u16) -> io::Result<Vec<AddressMessage>> {
    let is_dump = flags == NLM_F_DUMP;
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags | if is_dump { 0 } else { NLM_F_ACK };
    let mut message = NetlinkMessage::new(header, NetlinkPayload::from(message));
    message.finalize();
    let mut request = vec![0; message.buffer_len()];
    message.serialize(&mut request);
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddrNetlink::new(0, 0))?;
    rustix::net::sendto(&socket, &request, SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let (mut answers, mut buffer) = (Vec::new(), vec![0; ANSWER]);
    loop {
        let (length, _) = rustix::net::recv(&socket, buffer.as_mut_slice(), RecvFlags::DONTWAIT)?;
        let mut rest = buffer.get(..length).unwrap_or_default();
        if rest.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while !rest.is_empty() {
            let answer = NetlinkMessage::<AddressMessage>::deserialize(rest).map_err(io::Error::other)?;
            // Parts are aligned to four bytes.
            let length = (answer.header.length as usize).next_multiple_of(4).max(4);
            rest = rest.get(length..).unwrap_or_default();
            match answer.payload {
                NetlinkPayload::Done(_) => return Ok(answers),
                NetlinkPayload::Error(error) if error.code.is_none() => return Ok(answers),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(answer) => answers.push(answer),
                _ => {}
            }
        }
    }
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
