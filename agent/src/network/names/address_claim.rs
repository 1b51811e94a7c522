//! Opens the sockets of the name server.
//!
//! They have `SO_REUSEPORT`, so that the balancer can publish port 53 on the wildcard address. The kernel still
//! delivers to the socket with the exact address.
//!
//! Invariant: two agents never share an address, which that option would allow. Each knows only its own containers.

use std::{
    io,
    net::SocketAddr,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{self, UnixDatagram},
    },
};

use skein_agent_balancer::{ListeningPart, SocketKey, SocketStore};
use skein_common::service::Protocol;
use socket2::{Domain, Socket, Type};

const BACKLOG: i32 = 128;

/// The exclusive use of an address, until this is dropped.
pub(super) struct AddressClaim {
    /// Like an IP address, an abstract socket name belongs to the network namespace.
    _lock: UnixDatagram,
    store: SocketStore,
    keys: Vec<SocketKey>,
}

impl AddressClaim {
    pub(super) fn new(address: SocketAddr, store: &SocketStore) -> io::Result<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("skein-names-{address}"))?;
        Ok(Self { _lock: UnixDatagram::bind_addr(&name)?, store: store.clone(), keys: Vec::new() })
    }

    /// Returns a socket inherited from the previous run, or binds a new one.
    pub(super) fn open(&mut self, protocol: Protocol, address: SocketAddr) -> io::Result<Socket> {
        let key = SocketKey { part: ListeningPart::NameServer, protocol, address };
        let sockets = self.store.open(key, 1, |address| bind(protocol, address))?;
        self.keys.push(key);
        let socket = sockets.into_iter().next().ok_or(io::ErrorKind::NotFound)?;
        // The sockets of 0.2 lack the option.
        socket.set_reuse_port(true)?;
        Ok(socket)
    }
}

impl Drop for AddressClaim {
    fn drop(&mut self) {
        self.keys.iter().for_each(|key| self.store.release(*key));
    }
}

fn bind(protocol: Protocol, address: SocketAddr) -> io::Result<Socket> {
    let is_tcp = protocol == Protocol::Tcp;
    let socket = Socket::new(Domain::IPV4, if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    socket.set_reuse_address(is_tcp)?;
    socket.set_reuse_port(true)?;
    // After a reboot, the saved view names the gateway before the machine has that address.
    socket.set_freebind_v4(true)?;
    socket.bind(&address.into())?;
    if is_tcp {
        socket.listen(BACKLOG)?;
    }
    Ok(socket)
}
