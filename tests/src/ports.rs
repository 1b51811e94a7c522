//! Reserves ports of this machine for servers that a test starts, stops and starts again.
//!
//! Invariant: while a [`ReservedPort`] exists, no other run of this harness gets the same number. The system never uses it for
//! an outgoing connection, because those ports are above [`RANGE`]. A killed master can therefore bind its port again.
//! Containers use ports 20000 to 32000, which the cluster assigns. This file must not depend on the rest of the crate,
//! because the agent's and the master's tests also include it.

use std::{
    fmt,
    mem::ManuallyDrop,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    sync::Arc,
};

use anyhow::{Result, anyhow};
use rand::RngExt as _;

/// Below Linux' ephemeral ports (from 32768) and below the ports of containers.
const RANGE: Range<u16> = 10_000..19_000;
const TRIES: usize = 500;

/// A reserved TCP port on 127.0.0.1, on which the owner can listen.
#[derive(Debug, Clone)]
pub struct ReservedPort {
    number: u16,
    /// Holds the UDP port with the same number. All other runs can see it, and it does not block the TCP port.
    _guard: Arc<UdpSocket>,
}

impl ReservedPort {
    /// # Errors
    /// When no port of the range is free.
    pub fn reserve() -> Result<Self> {
        let mut random = rand::rng();
        (0..TRIES)
            .find_map(|_| Self::try_reserve(random.random_range(RANGE)))
            .ok_or_else(|| anyhow!("no free port in {RANGE:?} after {TRIES} tries"))
    }

    fn try_reserve(number: u16) -> Option<Self> {
        let guard = UdpSocket::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, number)).ok()?;
        Some(Self { number, _guard: Arc::new(guard) })
    }

    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Keeps the reservation until this process ends, and returns the number.
    #[must_use]
    pub fn keep(self) -> u16 {
        ManuallyDrop::new(self).number
    }

    /// `127.0.0.1:<number>`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }
}

impl fmt::Display for ReservedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_exclusive_and_bindable() {
        let port = ReservedPort::reserve().expect("a free port");
        assert!(ReservedPort::try_reserve(port.number()).is_none());
        TcpListener::bind(port.address()).expect("free for its holder");
    }
}
