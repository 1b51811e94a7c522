//! Forwards DNS queries for all other names to the machine's resolvers.
//!
//! Invariant: each query has its own id and source port, and only a matching response is accepted. The number of
//! queries and their duration are bounded. The name server never forwards to itself. As in the C library, the next
//! resolver is tried if one fails or refuses the query, but not if it reports that the name does not exist.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV6},
    time::Duration,
};

use nix::net::if_::if_nametoindex;
use rand::RngExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time,
};

use super::wire;
use crate::host::resolver_settings::ResolverSettings;

/// The same limit as in the C library.
const RESOLVERS_MAX: usize = 3;
pub(super) const PORT: u16 = 53;
/// The timeout per resolver. Clients usually wait five seconds.
const RESOLVER_TIMEOUT: Duration = Duration::from_millis(1500);
const LONGEST: usize = 65_535;

/// Returns the resolvers that Docker would give a container. The files are read for each query, because they are small
/// and the network configuration can change.
pub(super) async fn node_resolvers(own: Ipv4Addr) -> Vec<SocketAddr> {
    let of_docker = resolvers(&ResolverSettings::of_docker().await.servers, own);
    if of_docker.is_empty() {
        machine_resolvers(ResolverSettings::of_machine().await, own)
    } else {
        of_docker
    }
}

/// Returns the response of one of the resolvers; `None` = none of them responded. If all fail, the first response is
/// returned.
pub(super) async fn forward_to_resolvers(
    resolvers: &[SocketAddr],
    packet: &[u8],
    by_tcp: bool,
) -> Option<Vec<u8>> {
    let (mut question, mut failure) = (packet.to_vec(), None);
    for (position, resolver) in resolvers.iter().enumerate() {
        let number: [u8; 2] = rand::rng().random();
        question.get_mut(..2)?.copy_from_slice(&number);
        let asked = async {
            if by_tcp { over_tcp(*resolver, &question).await } else { over_udp(*resolver, &question).await }
        };
        let Ok(Ok(mut answer)) = time::timeout(timeout_of(position, resolvers.len()), asked).await else {
            continue;
        };
        answer.get_mut(..2)?.copy_from_slice(packet.get(..2)?);
        if !wire::is_failure(&answer) {
            return Some(answer);
        }
        failure = failure.or(Some(answer));
    }
    failure
}

/// The last resolver also gets the time of those that are not configured.
fn timeout_of(position: usize, count: usize) -> Duration {
    let shares = if position + 1 == count { RESOLVERS_MAX.saturating_sub(position).max(1) } else { 1 };
    RESOLVER_TIMEOUT * u32::try_from(shares).unwrap_or(1)
}

/// Returns the machine's resolvers. If none is configured, the default is localhost, as resolv.conf(5) specifies.
fn machine_resolvers(mut settings: ResolverSettings, own: Ipv4Addr) -> Vec<SocketAddr> {
    if !settings.servers.iter().any(|server| resolver(server).is_some()) {
        settings.servers.push(Ipv4Addr::LOCALHOST.to_string());
    }
    resolvers(&settings.servers, own)
}

pub(super) fn resolvers(servers: &[String], own: Ipv4Addr) -> Vec<SocketAddr> {
    let servers = servers.iter().filter_map(|server| resolver(server));
    servers.filter(|server| server.ip() != own).take(RESOLVERS_MAX).collect()
}

/// Parses a resolver address. A link-local address includes its interface, as in `fe80::1%eth0`.
fn resolver(address: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = address.split_once('%') else {
        return Some(SocketAddr::new(address.parse().ok()?, PORT));
    };
    let number = interface.parse().ok().or_else(|| if_nametoindex(interface).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, number).into())
}

async fn over_udp(resolver: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind(if resolver.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(resolver).await?;
    socket.send(question).await?;
    let mut buffer = vec![0; LONGEST];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let answer = buffer.get(..length).unwrap_or_default();
        if wire::is_answer(question, answer) {
            return Ok(answer.to_vec());
        }
    }
}

async fn over_tcp(resolver: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(resolver).await?;
    write(&mut stream, question).await?;
    let answer = read(&mut stream).await?;
    if wire::is_answer(question, &answer) { Ok(answer) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Reads one packet from a stream.
pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut packet = vec![0; length.into()];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

pub(super) async fn write(stream: &mut TcpStream, packet: &[u8]) -> io::Result<()> {
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    let whole = [&length.to_be_bytes(), packet].concat();
    stream.write_all(&whole).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_parsed_without_the_own_address() {
        let text = "# by hand\nsearch example.org\nnameserver 10.254.0.1\nnameserver 192.0.2.1\n\
                    nameserver  fd00::1 # six\nnameserver nonsense\noptions ndots:1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\n";
        let found = machine_resolvers(ResolverSettings::parse(text), Ipv4Addr::new(10, 254, 0, 1));
        assert_eq!(
            found.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["192.0.2.1:53", "[fd00::1]:53", "192.0.2.2:53"]
        );
        for (text, expected) in [
            ("", &["127.0.0.1:53"][..]),
            ("nameserver 10.254.0.1", &[]),
            (
                "nameserver fe80::1%lo\nnameserver fe80::1%7\nnameserver fe80::1%none",
                &["[fe80::1%1]:53", "[fe80::1%7]:53"],
            ),
        ] {
            let found = machine_resolvers(ResolverSettings::parse(text), Ipv4Addr::new(10, 254, 0, 1));
            assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), expected, "{text}");
        }
    }

    #[test]
    fn the_resolvers_together_get_the_same_time() {
        for count in 1..=RESOLVERS_MAX {
            assert_eq!(
                (0..count).map(|position| timeout_of(position, count)).sum::<Duration>(),
                RESOLVER_TIMEOUT * 3
            );
        }
    }
}
