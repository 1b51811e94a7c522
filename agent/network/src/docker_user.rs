//! Makes the rules in `DOCKER-USER` apply to the balancer's ports, whose packets pass `INPUT` instead of `FORWARD`.
//!
//! Invariant: the machine's other ports are unaffected, and nothing is added before that chain has a rule. Each change
//! is one transaction, and stays when the agent exits.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use skein_common::{
    network::filter_table::{DOCKER_USER, FilterTable, JumpPosition},
    service::Protocol,
};

use crate::{command, links::TUNNEL, nft};

const CHAIN: &str = "SKEIN-PORTS";
/// Changes made with iptables-legacy do not show in the nftables generation.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// As in Docker, the node itself and its containers are no outside clients.
const INNER_INTERFACES: [&str; 4] = ["lo", "skv+", TUNNEL, "docker0"];

/// Where the balancer listens. `::` includes IPv4.
type Ports = BTreeSet<(Protocol, SocketAddr)>;

#[derive(Debug, Default)]
pub struct DockerUserJump {
    /// The ports, the nftables generation and the time of the last attempt.
    synced: Option<(Ports, Option<u32>, Instant)>,
    is_failing: bool,
}

impl DockerUserJump {
    /// Whether the last call of [`Self::sync`] was for these ports.
    #[must_use]
    pub fn covers(&self, ports: &Ports) -> bool {
        self.synced.as_ref().is_some_and(|(known, ..)| known == ports)
    }

    /// Whether the firewall may have changed since then.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.synced.as_ref().is_some_and(|(ports, generation, at)| {
            (self.is_failing || !ports.is_empty())
                && (at.elapsed() >= CHECK_EVERY || nft::generation().ok().flatten() != *generation)
        })
    }

    /// Blocks. A failure is logged once.
    pub fn sync(&mut self, ports: Ports) {
        let (generation, result) = (nft::generation().ok().flatten(), apply(&ports));
        if let (Err(error), false) = (&result, self.is_failing) {
            tracing::warn!(%error, "failed to apply DOCKER-USER to published ports; retrying");
        }
        *self = Self { synced: Some((ports, generation, Instant::now())), is_failing: result.is_err() };
    }

    /// # Errors
    /// iptables rejects the change.
    pub fn remove() -> io::Result<()> {
        apply(&Ports::new())
    }
}

fn apply(ports: &Ports) -> io::Result<()> {
    let family = |program: &str, is_ipv6| {
        // `skein doctor` reports rules in a table that cannot be listed.
        let Ok(listing) = command::run(program, &["-w", "2", "-S"], "") else { return Ok(()) };
        let Some(script) = changes(FilterTable(&listing), &port_rules(ports, is_ipv6)) else { return Ok(()) };
        command::run(&format!("{program}-restore"), &["-w", "2", "--noflush"], &script).map(drop)
    };
    family("iptables", false).and(family("ip6tables", true))
}

/// One rule for each range of ports, spelled as iptables lists it.
fn port_rules(ports: &Ports, is_ipv6: bool) -> Vec<String> {
    let ports = Vec::from_iter(ports.iter().map(|(protocol, at)| ((*protocol, at.ip()), at.port())));
    let ranges = ports.chunk_by(|one, next| one.0 == next.0 && next.1 - one.1 == 1);
    let rules = ranges.filter_map(|range| {
        let (((protocol, address), first), (_, last)) = (range.first()?, range.last()?);
        let destination = match address {
            IpAddr::V6(all) if all.is_unspecified() => String::new(),
            _ if address.is_ipv6() != is_ipv6 || address.is_loopback() => return None,
            _ if address.is_unspecified() => String::new(),
            IpAddr::V4(_) => format!(" -d {address}/32"),
            IpAddr::V6(_) => format!(" -d {address}/128"),
        };
        let numbers = if first == last { first.to_string() } else { format!("{first}:{last}") };
        Some(format!("{destination} -p {protocol} -m {protocol} --dport {numbers} -j {DOCKER_USER}"))
    });
    rules.collect()
}

/// The input for `iptables-restore`; `None` = the table is correct.
fn changes(table: FilterTable<'_>, port_rules: &[String]) -> Option<String> {
    let (jump, exists) = (format!(" -j {CHAIN}"), table.has_chain(CHAIN));
    // An existing jump stays while a firewall's reload has emptied the chain.
    let is_used = exists || table.targets(DOCKER_USER).any(|(_, target)| target != "RETURN");
    let is_wanted = is_used && table.has_chain(DOCKER_USER) && !port_rules.is_empty();
    let input = Vec::from_iter(table.rules("INPUT"));
    let deletions = format!("-D INPUT{jump}\n").repeat(input.iter().filter(|rule| **rule == jump).count());
    // Declaring a chain creates or flushes it.
    let script = |rest: &str| format!("*filter\n:{CHAIN} - [0:0]\n{deletions}{rest}\nCOMMIT\n");
    let (found, command) = match table.jump_position().filter(|_| is_wanted) {
        Some(JumpPosition::First) => (input.first(), "-I"),
        Some(JumpPosition::Last) => (input.last(), "-A"),
        None => return exists.then(|| script(&format!("-X {CHAIN}"))),
    };
    let rules = [&INNER_INTERFACES.map(|name| format!(" -i {name} -j RETURN"))[..], port_rules].concat();
    let is_correct = found == Some(&jump.as_str()) && table.rules(CHAIN).eq(rules.iter().map(String::as_str));
    let additions = Vec::from_iter(rules.iter().map(|rule| format!("-A {CHAIN}{rule}"))).join("\n");
    (!is_correct).then(|| script(&format!("{additions}\n{command} INPUT{jump}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_cover_only_the_addresses_and_ports_of_the_balancer() {
        let ports = ["[::]:80", "[::]:81", "[::]:83", "10.0.0.1:22", "127.0.0.1:5432"];
        let ports = ports.map(|at| (Protocol::Tcp, at.parse().unwrap())).into();
        let expected = [
            " -d 10.0.0.1/32 -p tcp -m tcp --dport 22 -j DOCKER-USER",
            " -p tcp -m tcp --dport 80:81 -j DOCKER-USER",
            " -p tcp -m tcp --dport 83 -j DOCKER-USER",
        ];
        assert_eq!(port_rules(&ports, false), expected);
        assert_eq!(port_rules(&ports, true), expected[1..]);
    }

    #[test]
    fn the_jump_is_added_once_and_removed_when_it_could_open_a_port() {
        let after = |rules: &str| {
            let listing = format!("-P INPUT DROP\n-N DOCKER-USER\n{rules}");
            changes(FilterTable(&listing), &[" -j DOCKER-USER".to_owned()])
        };
        assert_eq!(after("-A DOCKER-USER -j RETURN"), None);
        let added = after("-A DOCKER-USER -j DROP").unwrap().replace("-I", "-A") + "-N SKEIN-PORTS\n";
        assert_eq!(after(&added), None);
        assert!(after(&format!("-A INPUT -j ACCEPT\n{added}")).unwrap().contains("-I INPUT"));
        assert!(after(&format!("{added}-A DOCKER-USER -j ACCEPT")).unwrap().contains("-X SKEIN-PORTS"));
    }
}
