//! Makes the rules in `DOCKER-USER` and the bans in `FORWARD` apply to the balancer's ports, whose packets pass `INPUT`.
//!
//! Invariant: the machine's other ports are unaffected, and nothing is added before there is such a rule. Each change
//! is one transaction, and stays when the agent exits.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use skein_common::{
    network::{
        Ipv4Network,
        filter_table::{DOCKER_USER, FilterTable, JumpPosition},
    },
    service::Protocol,
};

use crate::{command, links::TUNNEL, machine_addresses, nft};

const CHAIN: &str = "SKEIN-PORTS";
/// Changes made with iptables-legacy do not show in the nftables generation.
const CHECK_EVERY: Duration = Duration::from_secs(10);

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
            tracing::warn!(%error, "DOCKER-USER may not protect published ports; run skein doctor");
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
        let (table, rules) = (FilterTable(&listing), port_rules(ports, is_ipv6));
        let is_wanted = is_wanted(table, &rules);
        if is_wanted
            && !table.has_chain(CHAIN)
            && !is_ipv6
            && let Some(rule) = blocking_rule(table, DOCKER_USER, &machine_addresses()?)
        {
            return Err(io::Error::other(format!("a rule would block this node's own address:{rule}")));
        }
        if let Some(script) = changes(table, &rules) {
            command::run(&format!("{program}-restore"), &["-w", "2", "--noflush"], &script)?;
            tracing::info!(program, chain = CHAIN, "updated the jump from published ports to DOCKER-USER");
        }
        if is_wanted && table.jump_position().is_none() {
            return Err(io::Error::other("an ACCEPT in it would override the policy of INPUT; use RETURN"));
        }
        Ok(())
    };
    family("iptables", false).and(family("ip6tables", true))
}

/// An existing jump stays while a firewall's reload has emptied the chain.
fn is_wanted(table: FilterTable<'_>, port_rules: &[String]) -> bool {
    let is_used = table.has_chain(CHAIN)
        || table.targets(DOCKER_USER).any(|(_, target)| target != "RETURN")
        || !ban_rules(table, port_rules).is_empty();
    is_used && table.has_chain(DOCKER_USER) && !port_rules.is_empty()
}

/// A rule such as `-d 10.0.0.0/8 -j DROP`, which keeps containers out of a network. In `INPUT`, it would instead close
/// every port of a node in that network.
fn blocking_rule<'a>(table: FilterTable<'a>, chain: &str, own: &[Ipv4Addr]) -> Option<&'a str> {
    let mut closing =
        table.targets(chain).filter(|(_, target)| !["RETURN", "ACCEPT", "LOG"].contains(target));
    closing.find_map(|(rule, target)| {
        // The value of an option, and whether it is negated.
        let option = |name: &str| {
            let (before, after) = rule.split_once(name)?;
            Some((after.split(' ').next()?, before.ends_with('!')))
        };
        let is_limited = [" -s ", " -o "].into_iter().any(|name| matches!(option(name), Some((_, false))))
            || matches!(option(" -i "), Some((name, false)) if inner_interfaces(table).contains(name));
        match option(" -d ") {
            _ if is_limited => None,
            Some((range, is_negated)) => {
                let range: Ipv4Network = range.parse().ok()?;
                own.iter().any(|address| range.contains(*address) != is_negated).then_some(rule)
            }
            None => blocking_rule(table, target, own),
        }
    })
}

/// As in Docker, the node itself and its containers are no outside clients.
fn inner_interfaces(table: FilterTable<'_>) -> BTreeSet<&str> {
    let rules = table.rules("FORWARD").chain(table.rules("DOCKER-BRIDGE"));
    let bridges = rules.filter_map(|rule| rule.strip_prefix(" -o ")?.strip_suffix(" -j DOCKER"));
    bridges.filter(|name| !name.contains([' ', '"'])).chain(["lo", "skv+", TUNNEL]).collect()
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

/// Repeats for each port the bans of single addresses that are in `FORWARD` or in a chain that it calls. A jump to such a
/// chain would keep its owner, such as fail2ban, from deleting it.
fn ban_rules(table: FilterTable<'_>, port_rules: &[String]) -> Vec<String> {
    let calls = table.rules("FORWARD").filter_map(|rule| {
        let (conditions, chain) = rule.split_once(" -j ").filter(|(_, chain)| *chain != DOCKER_USER)?;
        match Vec::from_iter(conditions.split_whitespace())[..] {
            [] => Some(("", chain)),
            // These are a container's ports, which are unknown here, so the ban covers all.
            ["-p", protocol] | ["-p", protocol, "-m", _, "--dport" | "--dports", _] => {
                Some((protocol, chain))
            }
            _ => None,
        }
    });
    let mut found = Vec::new();
    for (protocol, chain) in calls.chain([("", "FORWARD")]) {
        for (source, target) in
            table.rules(chain).filter_map(|rule| rule.strip_prefix(" -s ")?.split_once(" -j "))
        {
            let is_single =
                !source.contains(' ') && source.ends_with(if source.contains(':') { "/128" } else { "/32" });
            if is_single && (target == "DROP" || target.starts_with("REJECT ")) {
                let ports = port_rules.iter().filter(|rule| rule.contains(&format!(" -p {protocol}")));
                found.extend(ports.map(|rule| format!(" -s {source}{}", rule.replace(DOCKER_USER, target))));
            }
        }
    }
    found
}

/// The input for `iptables-restore`; `None` = the table is correct.
fn changes(table: FilterTable<'_>, port_rules: &[String]) -> Option<String> {
    let (jump, exists) = (format!(" -j {CHAIN}"), table.has_chain(CHAIN));
    let input = Vec::from_iter(table.rules("INPUT"));
    let deletions = format!("-D INPUT{jump}\n").repeat(input.iter().filter(|rule| **rule == jump).count());
    // Declaring a chain creates or flushes it.
    let script = |rest: &str| format!("*filter\n:{CHAIN} - [0:0]\n{deletions}{rest}\nCOMMIT\n");
    let (found, command) = match table.jump_position().filter(|_| is_wanted(table, port_rules)) {
        Some(JumpPosition::First) => (input.first(), "-I"),
        Some(JumpPosition::Last) => (input.last(), "-A"),
        None => return exists.then(|| script(&format!("-X {CHAIN}"))),
    };
    let exemptions = inner_interfaces(table).into_iter().map(|name| format!(" -i {name} -j RETURN"));
    let rules =
        Vec::from_iter(exemptions.chain(ban_rules(table, port_rules)).chain(port_rules.iter().cloned()));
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
    fn a_rule_that_keeps_containers_out_of_the_nodes_network_is_recognized() {
        for (rule, blocks) in [
            ("-d 10.0.0.0/8 -j DROP", true),
            ("! -d 172.16.0.0/12 -j DROP", true),
            ("-j egress", true),
            ("-i shop0 -j egress", false),
            ("-s 172.17.0.0/16 -j egress", false),
            ("-d 192.0.2.1/32 -j DROP", false),
            ("-i eth0 -j DROP", false),
        ] {
            let listing = format!(
                "-A FORWARD -o shop0 -j DOCKER\n-A DOCKER-USER {rule}\n-A egress -d 10.0.0.0/8 -j DROP"
            );
            let found = blocking_rule(FilterTable(&listing), DOCKER_USER, &[[10, 0, 0, 1].into()]);
            assert_eq!(found.is_some(), blocks, "{rule}");
        }
    }

    #[test]
    fn a_ban_in_forward_applies_to_published_ports_while_it_lasts() {
        let ports =
            [Protocol::Tcp, Protocol::Udp].map(|protocol| (protocol, "[::]:80".parse().unwrap())).into();
        let after = |rules: &str| {
            let listing = format!(
                "-P INPUT ACCEPT\n-N DOCKER-USER\n-A FORWARD -p tcp -m multiport --dports 80,443 -j jail\n{rules}"
            );
            changes(FilterTable(&listing), &port_rules(&ports, false))
        };
        for rule in
            ["-s 10.0.0.0/8 -j DROP", "-s 192.0.2.1/32 -d 10.0.0.9/32 -j DROP", "-s 192.0.2.1/32 -j ACCEPT"]
        {
            assert_eq!(after(&format!("-A jail {rule}")), None);
        }
        let added =
            after("-A jail -s 192.0.2.1/32 -j DROP").unwrap().replace("-I", "-A") + "-N SKEIN-PORTS\n";
        let bans = Vec::from_iter(added.lines().filter(|line| line.contains("DROP")));
        assert_eq!(bans, ["-A SKEIN-PORTS -s 192.0.2.1/32 -p tcp -m tcp --dport 80 -j DROP"]);
        assert!(!after(&added).unwrap().contains("DROP"));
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
