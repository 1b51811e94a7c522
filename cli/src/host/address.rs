//! Finds the address at which other machines reach this one.
//!
//! Invariant: if several addresses are possible, the user chooses. A guess could put unencrypted traffic on a public
//! network.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, ToSocketAddrs as _, UdpSocket},
};

use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags};

use crate::{failure::Result, terminal::Terminal};

/// The IPv4 addresses of the interfaces that are up. Instance ports are bound only to IPv4.
pub fn interfaces() -> Vec<(String, Ipv4Addr)> {
    let up = getifaddrs().into_iter().flatten().filter(|found| found.flags.contains(InterfaceFlags::IFF_UP));
    up.filter_map(|found| Some((found.interface_name, found.address?.as_sockaddr_in()?.ip()))).collect()
}

/// Excludes the loopback interface, which also holds service addresses, and the bridges of containers and VMs.
fn is_candidate(interface: &str, address: Ipv4Addr) -> bool {
    let is_network = interface
        .strip_prefix("br-")
        .is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let is_internal = ["lo:", "skv", "skein0", "docker", "virbr", "lxcbr", "lxdbr", "cni", "podman"]
        .iter()
        .any(|prefix| interface.starts_with(prefix));
    !(interface == "lo" || is_network || is_internal || address.is_link_local())
}

/// A private address next to a public one, such as the anchor of a reserved IP, usually reaches no other machine.
fn is_anchor(interface: &str, address: Ipv4Addr, all: &[(String, Ipv4Addr)]) -> bool {
    address.is_private() && all.iter().any(|(name, other)| name == interface && !other.is_private())
}

fn candidates() -> Vec<(String, Ipv4Addr)> {
    interfaces().into_iter().filter(|(interface, address)| is_candidate(interface, *address)).collect()
}

/// The addresses at which other machines may reach this one.
pub fn usable() -> Vec<Ipv4Addr> {
    let found = candidates();
    found
        .iter()
        .filter(|(name, address)| !is_anchor(name, *address, &found))
        .map(|(_, address)| *address)
        .collect()
}

/// Returns the only candidate, or prompts for one.
pub fn choose(terminal: &Terminal) -> Result<String> {
    let found = candidates();
    let list: String = (1..)
        .zip(&found)
        .map(|(number, (name, address))| {
            let note = if is_anchor(name, *address, &found) {
                " (public interface; probably not your private network)"
            } else {
                ""
            };
            format!("\n  {number}) {address} on {name}{note}")
        })
        .collect();
    let problem = match &found[..] {
        [(_, only)] => return Ok(only.to_string()),
        [] => "this machine has no IPv4 address; a single-machine cluster can use 127.0.0.1".to_owned(),
        _ => format!("this machine has several addresses; prefer one on a private network:{list}"),
    };
    while !found.is_empty() && terminal.can_prompt() {
        terminal.print_stderr_raw(&format!("{problem}\nWhich one should other machines use? "));
        let Some(Ok(typed)) = io::stdin().lines().next() else { break };
        for (number, (_, address)) in (1..).zip(&found) {
            if [number.to_string(), address.to_string()].contains(&typed.trim().to_owned()) {
                return Ok(address.to_string());
            }
        }
    }
    Err(usage!("{problem}\nnext: repeat the command with --address ADDRESS"))
}

/// The source address of the route to `HOST:PORT`. No packet is sent.
pub fn toward(peer: &str) -> Option<String> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip().to_string())
}

/// Does not test with `bind`, which accepts any address where `ip_nonlocal_bind` is set, as is common with keepalived.
pub fn is_local(host: &str) -> bool {
    let own = getifaddrs().into_iter().flatten().filter_map(|found| found.address);
    let own = own.filter_map(|at| {
        at.as_sockaddr_in().map(|at| at.ip().into()).or(at.as_sockaddr_in6().map(|at| at.ip().into()))
    });
    let own: Vec<IpAddr> = own.collect();
    (host, 0)
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .any(|at| at.ip().is_loopback() || own.contains(&at.ip()))
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Parses `--address`: an IP address, or the name of an interface.
pub fn parse(text: &str) -> Result<String, &'static str> {
    let interface =
        || interfaces().into_iter().find(|(name, _)| name == text).map(|(_, address)| address.into());
    let found: Option<IpAddr> = text.parse().ok().or_else(interface);
    let usable = found.filter(|address| !address.is_unspecified() && !address.is_multicast());
    usable
        .map(|address| address.to_string())
        .ok_or("expected one of this machine's IP addresses, without a port, or an interface name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_that_other_machines_cannot_reach_are_not_offered() {
        let names =
            ["lo", "lo:1a2b", "docker0", "docker_gwbridge", "br-0123456789ab", "br-lan", "eth0", "wg0"];
        let offered: Vec<_> =
            names.into_iter().filter(|name| is_candidate(name, [10, 0, 0, 1].into())).collect();
        assert_eq!(offered, ["br-lan", "eth0", "wg0"]);
        assert!(!is_candidate("eth0", [169, 254, 0, 1].into()));
        assert!(parse("0.0.0.0").is_err());
    }

    #[test]
    fn a_private_address_on_the_public_interface_is_marked() {
        let all = [("eth0", [203, 0, 113, 7]), ("eth0", [10, 19, 0, 5]), ("eth1", [10, 114, 0, 2])]
            .map(|(name, address)| (name.to_owned(), Ipv4Addr::from(address)));
        assert_eq!(
            all.each_ref().map(|(name, address)| is_anchor(name, *address, &all)),
            [false, true, false]
        );
    }
}
