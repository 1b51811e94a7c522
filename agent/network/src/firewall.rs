//! Makes the node's other firewalls accept the packets that Skein's table has allowed. An accept in one table does not
//! override a drop in the tables of Docker, ufw or firewalld.
//!
//! Invariant: no firewall's saved configuration changes.

use std::{collections::BTreeSet, io};

use netlink_packet_netfilter::NetfilterProtoFamily;
use skein_common::routed::TUNNEL_PORT;

use crate::{
    command,
    family::IpFamily,
    links::{self, TUNNEL},
    nft::{self, TableFingerprint},
    table::ALLOWED,
};

#[derive(Debug, Default)]
pub(crate) struct OtherFirewalls {
    /// firewalld's table before it was last configured. A reload discards the configuration and changes the table.
    firewalld: Option<TableFingerprint>,
}

impl OtherFirewalls {
    pub(crate) fn open(&mut self, families: &[IpFamily]) -> io::Result<()> {
        for &family in families {
            for insertion in insertions(|chain| list(family, chain)) {
                iptables(family, &insertion)?;
            }
        }
        let firewalld = firewalld_table()?;
        if firewalld.is_some() && firewalld != self.firewalld {
            configure_firewalld("add")?;
        }
        self.firewalld = firewalld;
        Ok(())
    }

    pub(crate) fn close() -> io::Result<()> {
        close_iptables(IpFamily::V4)?;
        firewalld_table()?.map_or(Ok(()), |_| configure_firewalld("remove"))
    }
}

pub(crate) fn close_iptables(family: IpFamily) -> io::Result<()> {
    for (chain, rule) in rules() {
        if list(family, chain).is_some_and(|listing| missing_position(&listing, &rule).is_none()) {
            iptables(family, &format!("-D {chain} {rule}"))?;
        }
    }
    Ok(())
}

/// The bridges whose containers Docker protects with rules that Skein's accept rule would override. From version 28,
/// Docker drops such packets before that rule.
///
/// A `known` bridge stays while it exists, because a firewall's reload can remove Docker's rules.
pub(crate) fn docker_bridges(known: &BTreeSet<String>) -> BTreeSet<String> {
    let remaining = known.iter().filter(|name| !matches!(links::find(name), Ok(None)));
    remaining.cloned().chain(bridges_in(&list(IpFamily::V4, "FORWARD").unwrap_or_default())).collect()
}

fn bridges_in(listing: &str) -> BTreeSet<String> {
    let names =
        listing.lines().filter_map(|rule| rule.strip_prefix("-A FORWARD -o ")?.strip_suffix(" -j DOCKER"));
    let is_plain = |name: &&str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    names.filter(is_plain).map(str::to_owned).collect()
}

/// The rules and their chains. The balancer's connections to instances pass `OUTPUT`, and have no mark.
fn rules() -> [(&'static str, String); 4] {
    let marked = format!("-m mark --mark {ALLOWED:#x}/{ALLOWED:#x} -j ACCEPT");
    let output = |interface| ("OUTPUT", format!("-o {interface} -j ACCEPT"));
    [("INPUT", marked.clone()), ("FORWARD", marked), output("skv+"), output(TUNNEL)]
}

/// The arguments of the `iptables` commands that add the missing rules.
fn insertions(list: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let insertion = |(chain, rule): (&str, String)| {
        Some(format!("-I {chain} {} {rule}", missing_position(&list(chain)?, &rule)?))
    };
    rules().into_iter().filter_map(insertion).collect()
}

/// `None` = iptables is missing, or cannot read the chain, as when it has a native nftables rule. The probe then shows
/// whether the chain is a problem.
fn list(family: IpFamily, chain: &str) -> Option<String> {
    let listing = command::is_installed("iptables").then(|| iptables(family, &format!("-S {chain}")))?;
    listing.inspect_err(|error| tracing::debug!(chain, %error, "failed to read a firewall chain")).ok()
}

/// Returns where to insert the rule; `None` = the chain has it. It follows Docker's rules, as it does after Docker
/// restarts, so that `DOCKER-USER` also applies to instances.
fn missing_position(listing: &str, rule: &str) -> Option<usize> {
    let rules: Vec<_> = listing.lines().filter(|line| line.starts_with("-A ")).collect();
    let dockers = rules.iter().take_while(|line| line.contains("-j DOCKER")).count();
    (!rules.iter().any(|line| line.ends_with(rule))).then_some(dockers + 1)
}

fn iptables(family: IpFamily, arguments: &str) -> io::Result<String> {
    let program = family.choose("iptables", "ip6tables");
    command::run(program, &["-w", "5"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>(), "")
}

fn firewalld_table() -> io::Result<Option<TableFingerprint>> {
    nft::fingerprint(NetfilterProtoFamily::Inet, "firewalld")
}

fn configure_firewalld(verb: &str) -> io::Result<()> {
    // firewall-cmd would wait for an unresponsive daemon forever.
    let run =
        |arguments: &[&str]| command::run("timeout", &[&["20", "firewall-cmd"], arguments].concat(), "");
    run(&["--zone=trusted", &format!("--{verb}-interface=skv+"), &format!("--{verb}-interface={TUNNEL}")])?;
    let port = format!("--{verb}-port={TUNNEL_PORT}/udp");
    run(&[&port])?;
    // Zone names start a line, and their interfaces are indented.
    for zone in run(&["--get-active-zones"])?.lines().filter_map(|line| line.split(' ').next()) {
        if !["", "trusted", "docker", "drop", "block"].contains(&zone) {
            run(&["--zone", zone, &port])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_goes_after_docker_and_before_other_firewalls() {
        let listing = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j ufw-before-forward\n";
        let rule = "-m mark --mark 0x20000000/0x20000000 -j ACCEPT";
        assert_eq!(missing_position("-P INPUT DROP\n", rule), Some(1));
        assert_eq!(missing_position(listing, rule), Some(2));
        assert_eq!(missing_position(&format!("{listing}-A FORWARD {rule}\n"), rule), None);
    }

    #[test]
    fn an_unreadable_chain_does_not_keep_the_others_closed() {
        let expected = [
            "-I FORWARD 1 -m mark --mark 0x20000000/0x20000000 -j ACCEPT",
            "-I OUTPUT 1 -o skv+ -j ACCEPT",
            "-I OUTPUT 1 -o skein0 -j ACCEPT",
        ];
        assert_eq!(insertions(|chain| (chain != "INPUT").then(String::new)), expected);
    }

    #[test]
    fn a_bridge_without_dockers_rules_stays_closed_while_it_exists() {
        let bridges = docker_bridges(&["lo", "removed0"].map(str::to_owned).into());
        assert!(bridges.contains("lo") && !bridges.contains("removed0"), "{bridges:?}");
    }

    #[test]
    fn only_dockers_bridges_are_closed_and_names_stay_text() {
        let listing =
            "-A FORWARD -o shop0 -j DOCKER\n-A FORWARD -o br-lan -j ACCEPT\n-A FORWARD -o a\"} -j DOCKER";
        assert_eq!(Vec::from_iter(bridges_in(listing)), ["shop0"]);
    }
}
