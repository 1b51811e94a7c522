//! Keeps the balancer from sharing a port with another process.
//!
//! The threads listen with `SO_REUSEPORT`, so their bind also succeeds next to a process of the same user that has this
//! option, and the kernel then splits the connections. A bind without the option detects that process.
//!
//! Invariant: a port is not probed while this agent may have a socket on it, because that would also fail the probe.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
};

use skein_common::service::Protocol;
use tokio::time::Instant;

use super::{Balancer, TRY_AGAIN};

impl Balancer {
    /// Call this before ports are closed. The threads drop their sockets a moment later.
    pub(super) fn renew_claims(&mut self) {
        let now = Instant::now();
        self.claims.retain(|_, at| now - *at < TRY_AGAIN);
        for (served, protocol) in [(&self.served, Protocol::Tcp), (&self.datagrams, Protocol::Udp)] {
            let open = served.iter().filter(|(_, served)| served.listening.is_some());
            self.claims.extend(open.filter_map(|((_, _, port), _)| Some(((protocol, (*port)?), now))));
        }
        let shared = self.shared.iter().filter(|(_, open)| open.is_ok());
        self.claims.extend(shared.map(|(port, _)| ((Protocol::Tcp, *port), now)));
    }

    /// # Errors
    /// Another process has the port.
    pub(super) fn claim(&self, protocol: Protocol, mut address: SocketAddr) -> io::Result<()> {
        // The wildcard address would also find this agent's listeners on the addresses of services.
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        if self.claims.contains_key(&(protocol, address.port())) || self.sockets.covers(protocol, address) {
            return Ok(());
        }
        let probed = match protocol {
            Protocol::Tcp => TcpListener::bind(address).map(drop),
            Protocol::Udp => UdpSocket::bind(address).map(drop),
        };
        // The real bind reports any other problem.
        probed.or_else(|error| if error.kind() == io::ErrorKind::AddrInUse { Err(error) } else { Ok(()) })
    }
}
