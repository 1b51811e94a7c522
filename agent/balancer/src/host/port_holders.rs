//! Keeps the balancer off the ports of other processes.
//!
//! The threads listen with `SO_REUSEPORT`, so their bind also succeeds next to a process of the same user that has this
//! option, and the kernel then splits the traffic. The kernel's socket tables show such a process.
//!
//! Invariant: a socket of the balancer is never a conflict, even while a thread or a forked child still holds it after
//! its port was closed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use skein_common::service::Protocol;
use skein_os::durable_file;
use tokio::{task, time::Instant};

/// A process that has kept a wanted port for this long is not just shutting down.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(60);
/// How long such a process keeps its port after it was last seen there, so that it can restart.
const RESTART_GRACE: Duration = Duration::from_secs(14);
/// Lists the ports of such processes, because they may start after the agent at the next boot.
const FILE: &str = "port-holders";
/// The states in the kernel's tables: `TCP_LISTEN`, and `TCP_CLOSE` for a UDP socket without a peer.
const LISTENING: &str = "0A";
const UNCONNECTED: &str = "07";

/// The inodes of the sockets that balancers in this process have bound or inherited.
static OWN_SOCKETS: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

pub(crate) fn record_own(socket: &impl AsFd) {
    OWN_SOCKETS.lock().extend(rustix::fs::fstat(socket).ok().map(|stat| stat.st_ino));
}

/// Shared by a balancer and its handles.
#[derive(Debug, Default)]
pub(crate) struct PortConflicts {
    /// The published ports and the ports of routes that other processes have.
    pub(crate) taken: Mutex<BTreeSet<u16>>,
    /// A process that stops now has not given up its port.
    pub(crate) is_shutting_down: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct PortHolders {
    /// Where other processes listen. Each protocol is read at most once per pass.
    listeners: BTreeMap<Protocol, BTreeSet<SocketAddr>>,
    /// When another process was first and last seen at a wanted address.
    contested: BTreeMap<(Protocol, SocketAddr), (Instant, Instant)>,
    /// The directory of [`FILE`], and the file's content.
    saved: Option<(PathBuf, String)>,
}

impl PortHolders {
    /// Gives the holders that the previous run knew a minute to return.
    pub(crate) fn load(directory: &Path) -> Self {
        let (text, now) = (fs::read_to_string(directory.join(FILE)).unwrap_or_default(), Instant::now());
        let ports = text.lines().filter_map(|line| {
            let (protocol, address) = line.split_once(' ')?;
            let protocol =
                [Protocol::Tcp, Protocol::Udp].into_iter().find(|one| one.to_string() == protocol)?;
            Some(((protocol, address.parse().ok()?), (now, now + ESTABLISHED_AFTER)))
        });
        let contested = ports.collect();
        Self { listeners: BTreeMap::new(), contested, saved: Some((directory.to_owned(), text)) }
    }

    /// # Errors
    /// Another process has the port, or may be restarting.
    pub(crate) async fn check(&mut self, protocol: Protocol, address: SocketAddr) -> io::Result<()> {
        let listeners = match self.listeners.remove(&protocol) {
            Some(known) => known,
            None => task::spawn_blocking(move || foreign_listeners(protocol)).await.unwrap_or_default(),
        };
        let is_held =
            rivals(address.ip()).iter().any(|ip| listeners.contains(&SocketAddr::new(*ip, address.port())));
        self.listeners.insert(protocol, listeners);
        if self.must_wait((protocol, address), is_held, Instant::now()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        Ok(())
    }

    /// Call this after all ports have been tried.
    pub(crate) fn end_pass(&mut self, conflicts: &PortConflicts) {
        self.listeners.clear();
        if conflicts.is_shutting_down.load(Relaxed) {
            return;
        }
        self.contested.retain(|_, (_, last)| last.elapsed() < RESTART_GRACE);
        let Some((directory, saved)) = &mut self.saved else { return };
        let established =
            self.contested.iter().filter(|(_, (first, last))| *last - *first >= ESTABLISHED_AFTER);
        let text =
            Vec::from_iter(established.map(|((protocol, at), _)| format!("{protocol} {at}"))).join("\n");
        // This blocks, but it happens only when another process gains or loses a port.
        if text != *saved && durable_file::replace(directory, FILE, text.as_bytes()).is_ok() {
            *saved = text;
        }
    }

    fn must_wait(&mut self, key: (Protocol, SocketAddr), is_held: bool, now: Instant) -> bool {
        if is_held {
            self.contested.entry(key).or_insert((now, now)).1 = now;
            return true;
        }
        let seen = self.contested.get(&key);
        seen.is_some_and(|&(first, last)| last - first >= ESTABLISHED_AFTER && now - last < RESTART_GRACE)
    }
}

/// The addresses whose listeners would lose traffic to one at `address`. A more specific listener keeps its traffic.
fn rivals(address: IpAddr) -> [IpAddr; 2] {
    let includes_ipv4 = address.is_ipv4() || address.is_unspecified();
    [address, if includes_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }]
}

/// An unreadable table counts as empty. The bind then still finds a process without `SO_REUSEPORT`.
fn foreign_listeners(protocol: Protocol) -> BTreeSet<SocketAddr> {
    let mut found = Vec::new();
    for family in ["", "6"] {
        let Ok(table) = File::open(format!("/proc/self/net/{protocol}{family}")) else { continue };
        let rows = BufReader::new(table).lines().skip(1).map_while(Result::ok);
        match protocol {
            // Listeners come first, so the connections need not be read.
            Protocol::Tcp => found.extend(rows.map_while(|row| parse_row(&row, LISTENING))),
            Protocol::Udp => found.extend(rows.filter_map(|row| parse_row(&row, UNCONNECTED))),
        }
    }
    let own = OWN_SOCKETS.lock();
    // A socket that is being closed has no inode.
    found.into_iter().filter(|(_, inode)| *inode != 0 && !own.contains(inode)).map(|(at, _)| at).collect()
}

/// Returns the local address and the inode of a socket in this state.
fn parse_row(row: &str, state: &str) -> Option<(SocketAddr, u64)> {
    let fields: Vec<_> = row.split_whitespace().collect();
    let (address, port) = fields.get(1).filter(|_| fields.get(3) == Some(&state))?.split_once(':')?;
    // The address is printed as 32-bit words in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    Some((SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?), fields.get(9)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn only_sockets_of_others_are_listed() {
        let (tcp, udp) = (TcpListener::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        for (protocol, address, socket) in [
            (Protocol::Tcp, tcp.local_addr().unwrap(), tcp.as_fd()),
            (Protocol::Udp, udp.local_addr().unwrap(), udp.as_fd()),
        ] {
            // The kernel can skip a row while other tests close sockets.
            assert!((0..10).any(|_| foreign_listeners(protocol).contains(&address)), "{protocol}");
            record_own(&socket);
            assert!(!foreign_listeners(protocol).contains(&address), "{protocol}");
        }
    }

    #[test]
    fn an_established_holder_keeps_its_port_during_a_boot() {
        let directory = tempfile::tempdir().unwrap();
        let key = |port: u16| (Protocol::Tcp, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)));
        let (mut holders, start) = (PortHolders::load(directory.path()), Instant::now());
        for (port, at) in [(80, start), (80, start + ESTABLISHED_AFTER), (81, start)] {
            holders.must_wait(key(port), true, at);
        }
        let conflicts = PortConflicts::default();
        holders.end_pass(&conflicts);
        // The process stops long before the agent does.
        conflicts.is_shutting_down.store(true, Relaxed);
        holders.contested.clear();
        holders.end_pass(&conflicts);
        let (mut holders, boot) = (PortHolders::load(directory.path()), Instant::now());
        for (port, seconds, waits) in [(80, 50, true), (80, 80, false), (81, 0, false)] {
            assert_eq!(holders.must_wait(key(port), false, boot + Duration::from_secs(seconds)), waits);
        }
    }

    #[test]
    fn an_established_holder_keeps_its_port_during_a_restart() {
        let (key, start) = ((Protocol::Tcp, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 80))), Instant::now());
        for (held_for, free_for, waits) in [(5, 5, false), (60, 10, true), (60, 15, false)] {
            let (mut holders, at) = (PortHolders::default(), |seconds| start + Duration::from_secs(seconds));
            assert!(holders.must_wait(key, true, start) && holders.must_wait(key, true, at(held_for)));
            assert_eq!(holders.must_wait(key, false, at(held_for + free_for)), waits);
        }
    }
}
