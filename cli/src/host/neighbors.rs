//! Checks for other software and settings on the machine that conflict with a node.
//!
//! Invariant: a conflict fails only a machine that has not been a node yet, so that `init` and `join` stay repeatable.

use std::{
    fs,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, UdpSocket},
};

use serde_json::Value;
use skein_output::check::{
    CheckResult,
    CheckStatus::{self, Failed, Warning},
};

use super::unit::{Installation, execute};

const DOCKER_CONFIG: &str = "/etc/docker/daemon.json";
const DNS_PORT: u16 = 53;
/// Matches of iptables rules that concern only the containers' own connections, such as those to a metadata service.
const OUTGOING: [&str; 4] = [" -i docker", " -i br-", " -d 169.254.", " -o e"];
/// Matches that single out some clients or packets, as fail2ban does. The port stays public.
const SELECTIVE: [&str; 7] = [
    " -s ",
    " --src-",
    " --match-set ",
    " --ctstate INVALID",
    " -m recent",
    " -m hashlimit",
    " -m connlimit",
];
/// No resolver chooses this address, so only one that listens on all addresses has a port there.
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 83, 75, 1);

/// `filters_input` is whether a firewall drops packets for the machine's own ports.
pub fn checks(host: &Installation, filters_input: bool) -> Vec<CheckResult> {
    let (settings, is_new) = (&host.agent.settings, host.node_id().is_none());
    let list = |chain: &str| execute("iptables", &["-S", chain]).unwrap_or_default();
    let mut results =
        Vec::from_iter(docker_user(&list, if is_new && !filters_input { Failed } else { Warning }));
    if settings.get("ingress-address").is_none() {
        let config = fs::read_to_string(DOCKER_CONFIG).unwrap_or_default();
        results.extend(default_bind_address(&config, if is_new { Failed } else { Warning }));
    }
    // A node can publish the port itself, and reports a conflict as a condition.
    if is_new && settings.get("dns-address") != Some("off") {
        results.extend(dns_server(DNS_PORT));
    }
    results
}

/// Docker forwards the packets for its published ports, whereas the balancer receives them. `severity` applies to rules
/// that keep a port private. `list` returns the rules of a chain.
fn docker_user(list: &impl Fn(&str) -> String, severity: CheckStatus) -> Option<CheckResult> {
    let rules = list("DOCKER-USER");
    incoming_rules(&rules).next()?;
    let status = if closes_ports(&rules, list) { severity } else { Warning };
    Some(status.of(
        "firewall",
        "the rules in DOCKER-USER do not protect Skein's published ports and routes",
        "restrict those ports in the INPUT chain (docs/operate/production.md)",
    ))
}

/// Whether the rules reject clients by default. The kernel allows no cycle of chains.
fn closes_ports(rules: &str, list: &impl Fn(&str) -> String) -> bool {
    incoming_rules(rules)
        .filter(|(rule, _)| !has_match(rule, &SELECTIVE))
        .any(|(_, target)| ["DROP", "REJECT"].contains(&target) || closes_ports(&list(target), list))
}

/// The rules that may restrict incoming connections, with their targets.
fn incoming_rules(rules: &str) -> impl Iterator<Item = (&str, &str)> {
    rules.lines().filter(|rule| !has_match(rule, &OUTGOING)).filter_map(|rule| {
        let target = rule.split_once(" -j ")?.1.split(' ').next()?;
        (!["RETURN", "ACCEPT", "LOG"].contains(&target)).then_some((rule, target))
    })
}

/// Ignores negated matches.
fn has_match(rule: &str, matches: &[&str]) -> bool {
    matches.iter().any(|part| rule.match_indices(*part).any(|(at, _)| !rule[..at].ends_with('!')))
}

/// Administrators set Docker's `ip` to keep published ports private.
fn default_bind_address(docker_config: &str, severity: CheckStatus) -> Option<CheckResult> {
    let config: Value = serde_json::from_str(docker_config).ok()?;
    let address = config["ip"].as_str()?.parse::<IpAddr>().ok().filter(|at| !at.is_unspecified())?;
    Some(severity.of(
        "ports",
        format!("Docker publishes ports only at {address}, but Skein would publish them at all addresses"),
        format!(
            "set ingress-address in /etc/skein/agent.toml to {address}, or to :: for all addresses; \
             ports in host mode need a firewall (docs/operate/production.md)"
        ),
    ))
}

fn dns_server(port: u16) -> Option<CheckResult> {
    UdpSocket::bind((UNUSED_ADDRESS, port)).err().filter(|error| error.kind() == ErrorKind::AddrInUse)?;
    Some(Failed.of(
        "names",
        "another DNS server listens on all addresses, so containers could not resolve service names",
        "find it with ss -lnup 'sport = :53', and bind it to specific addresses",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_protect_only_dockers_ports_are_a_conflict() {
        for (rule, expected) in [
            ("-j RETURN", None),
            ("-j LOG --log-prefix docker", None),
            ("-d 169.254.169.254/32 -j DROP", None),
            ("-i docker0 -j REJECT --reject-with icmp-port-unreachable", None),
            ("-o eth0 -p tcp -m tcp --dport 25 -j DROP", None),
            ("-p tcp -j f2b-web", Some(Warning)),
            ("-m set --match-set banned src -j DROP", Some(Warning)),
            ("-m conntrack --ctstate INVALID -j DROP", Some(Warning)),
            ("-p tcp -j TCPMSS --clamp-mss-to-pmtu", Some(Warning)),
            ("! -i docker0 -j DROP", Some(Failed)),
            ("! -s 192.0.2.0/24 -i eth0 -j DROP", Some(Failed)),
            ("-m set ! --match-set office src -j DROP", Some(Failed)),
            ("-j office", Some(Failed)),
        ] {
            let list = |chain: &str| match chain {
                "DOCKER-USER" => format!("-N DOCKER-USER\n-A DOCKER-USER {rule}"),
                "f2b-web" => "-A f2b-web -s 192.0.2.1/32 -j REJECT\n-A f2b-web -j RETURN".to_owned(),
                "office" => "-A office -s 192.0.2.0/24 -j RETURN\n-A office -j DROP".to_owned(),
                _ => String::new(),
            };
            assert_eq!(docker_user(&list, Failed).map(|result| result.status), expected, "{rule}");
        }
    }

    #[test]
    fn a_default_address_for_dockers_ports_is_reported() {
        for (config, is_reported) in
            [("", false), ("{}", false), (r#"{"ip": "0.0.0.0"}"#, false), (r#"{"ip": "127.0.0.1"}"#, true)]
        {
            assert_eq!(default_bind_address(config, Failed).is_some(), is_reported, "{config}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_a_dns_server_on_all_addresses_is_a_conflict() {
        for (address, is_conflict) in [("0.0.0.0", true), ("127.0.0.53", false)] {
            let server = UdpSocket::bind((address, 0)).unwrap();
            assert_eq!(dns_server(server.local_addr().unwrap().port()).is_some(), is_conflict, "{address}");
        }
    }
}
