//! Checks for other software and settings on the machine that conflict with a node.
//!
//! Invariant: a conflict fails only a machine that has not been a node yet, so that `init` and `join` stay repeatable.

mod docker_user_chain;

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
/// No resolver chooses this address, so only one that listens on all addresses has a port there.
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 83, 75, 1);

/// `filters_input` is whether a firewall drops packets for the machine's own ports.
pub fn checks(host: &Installation, filters_input: bool) -> Vec<CheckResult> {
    let (settings, is_new) = (&host.agent.settings, host.node_id().is_none());
    // iptables cannot list a table that has native nftables rules, but it can list the other chains.
    let listing = execute("iptables", &["-S"]).or_else(|_| execute("iptables", &["-S", "DOCKER-USER"]));
    let mut results = Vec::from_iter(docker_user_chain::check(
        &listing.unwrap_or_default(),
        if is_new && !filters_input { Failed } else { Warning },
    ));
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
