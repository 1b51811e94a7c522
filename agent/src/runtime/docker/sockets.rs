//! Reads the TCP ports on which a container listens from `/proc`. Unlike a connection attempt, this also finds
//! undeclared ports, and leaves no trace in the application's log.
//!
//! Invariant: no result is no evidence. The engine still lists a container as running for a while after its exit.

use std::{collections::BTreeSet, fs, io::ErrorKind, net::IpAddr, time::Duration};

use bollard::models::ContainerInspectResponse;
use futures_util::future::join_all;
use tokio::{net::TcpStream, task, time::timeout};

use super::{super::ContainerPorts, usage::cgroup};

/// `TCP_LISTEN` in the kernel's `tcp_states.h`.
const LISTEN: &str = "0A";
/// Parts of the names of runtimes that have their own network stack.
const SANDBOXES: [&str; 2] = ["runsc", "kata"];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds the connections to a container that declares a range of ports.
const MAX_CONNECTIONS: usize = 16;

/// `None` = its processes are gone or invisible, or its sockets are not in the node's kernel.
pub(super) async fn read(container: &ContainerInspectResponse) -> Option<ContainerPorts> {
    let runtime =
        container.host_config.as_ref().and_then(|config| config.runtime.as_deref()).unwrap_or_default();
    let id = container.id.clone().filter(|_| !SANDBOXES.iter().any(|name| runtime.contains(name)))?;
    let main = container.state.as_ref().and_then(|state| state.pid);
    let listening = task::spawn_blocking(move || {
        // With `cgroup_parent`, the group can be anywhere. The engine's pid may be of another namespace, or reused.
        let is_member = |pid: &i64| {
            fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|text| text.contains(&id))
        };
        let members = || cgroup::processes(&id).into_iter().map(i64::from).find_map(ports_of);
        main.filter(is_member).and_then(ports_of).or_else(members)
    });
    let listening = listening.await.ok()??;
    Some(ContainerPorts { exposed: exposed(container), listening })
}

/// The ports in the network namespace of this process.
fn ports_of(pid: i64) -> Option<BTreeSet<u16>> {
    let table = |name| fs::read_to_string(format!("/proc/{pid}/net/{name}"));
    let tables = table("tcp").ok()? + &table("tcp6").unwrap_or_default();
    Some(tables.lines().filter_map(listening_port).collect())
}

pub(super) fn exposed(container: &ContainerInspectResponse) -> BTreeSet<u16> {
    let keys = container.config.iter().flat_map(|config| config.exposed_ports.iter().flatten());
    keys.filter_map(|port| port.strip_suffix("/tcp")?.parse().ok()).collect()
}

/// Tries the `awaited` ports, or else the `exposed` ones. `None` = no connection was accepted or refused.
pub(super) async fn connect(
    address: IpAddr,
    awaited: &[u16],
    exposed: BTreeSet<u16>,
) -> Option<ContainerPorts> {
    let tried: Vec<u16> =
        if awaited.is_empty() { exposed.iter().copied().collect() } else { awaited.to_vec() };
    let attempts: Vec<_> =
        tried.into_iter().take(MAX_CONNECTIONS).map(|port| is_open(address, port)).collect();
    let results: Vec<_> = join_all(attempts).await.into_iter().flatten().collect();
    let listening = results.iter().filter(|(_, is_open)| *is_open).map(|(port, _)| *port).collect();
    (!results.is_empty()).then_some(ContainerPorts { exposed, listening })
}

async fn is_open(address: IpAddr, port: u16) -> Option<(u16, bool)> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await.ok()? {
        Ok(_) => Some((port, true)),
        Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some((port, false)),
    }
}

/// Parses a line such as `0: 00000000:1F90 00000000:0000 0A`. Addresses are 32-bit words in native byte order.
fn listening_port(line: &str) -> Option<u16> {
    let mut fields = line.split_ascii_whitespace();
    let (address, port) = fields.nth(1)?.split_once(':')?;
    fields.nth(1).filter(|state| *state == LISTEN)?;
    let word = |at: usize| Some(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let address = match address.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].concat()).ok()?),
    };
    u16::from_str_radix(port, 16).ok().filter(|_| !address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use bollard::models::ContainerState;
    use skein_common::random::SplitMix64;

    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_listeners_that_others_can_reach_count() {
        for (line, port) in [
            ("  sl  local_address rem_address   st", None),
            ("0: 00000000:1F90 00000000:0000 0A", Some(8080)),
            ("0: 0200000A:1F90 0300000A:9000 01", None),
            // Docker's embedded name server.
            ("0: 0B00007F:A001 00000000:0000 0A", None),
            ("0: 00000000000000000000000000000000:0050 0:0 0A", Some(80)),
            ("0: 00000000000000000000000001000000:0050 0:0 0A", None),
            ("0: 0000000000000000FFFF00000100007F:0050 0:0 0A", None),
        ] {
            assert_eq!(listening_port(line), port, "{line}");
        }
    }

    #[tokio::test]
    async fn a_process_outside_the_container_is_no_evidence() {
        let state = ContainerState { pid: Some(std::process::id().into()), ..ContainerState::default() };
        let container =
            ContainerInspectResponse { id: Some("a".repeat(64)), state: Some(state), ..Default::default() };
        assert_eq!(read(&container).await, None);
    }

    #[tokio::test]
    async fn only_an_accepted_connection_shows_a_listener() -> std::io::Result<()> {
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        let at = socket.local_addr()?;
        let find = async |awaited: &[u16]| Some(connect(at.ip(), awaited, BTreeSet::new()).await?.listening);
        assert_eq!((find(&[]).await, find(&[at.port()]).await), (None, Some(BTreeSet::new())));
        let _listener = socket.listen(1)?;
        assert_eq!(find(&[at.port()]).await, Some([at.port()].into()));
        Ok(())
    }

    #[test]
    fn random_lines_round_trip_unless_truncated() {
        let mut random = SplitMix64::new(1);
        for _ in 0..1_000 {
            let [a, b, c, d, high, low, cut, _] = random.next_u64().to_be_bytes();
            let (address, port) = (u32::from_ne_bytes([a, b, c, d]), u16::from_be_bytes([high, low]));
            let line = format!("7: {address:08X}:{port:04X} 00000000:0000 0A");
            assert_eq!(listening_port(&line), (a != 127).then_some(port), "{line}");
            assert_eq!(listening_port(&line[..usize::from(cut) % line.len()]), None, "{line}");
        }
    }
}
