//! Finds the rules in the `DOCKER-USER` chain that protect Docker's published ports but cannot protect Skein's.

use skein_common::network::filter_table::{DOCKER_USER, FilterTable, JumpPosition};
use skein_output::check::{
    CheckResult,
    CheckStatus::{self, Warning},
};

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

/// Docker translates the destination before the chain, so these match a container's address, bridge and port. For
/// Skein's ports, the chain sees the node's address and the published port.
const DESTINATION: [&str; 5] = [" -d ", " --dst-range ", " -o ", " --dport", " DNAT"];

/// `severity` applies to rules that keep a port private. `listing` is the output of `iptables -S`.
pub(super) fn check(listing: &str, severity: CheckStatus) -> Option<CheckResult> {
    let table = FilterTable(listing);
    incoming_rules(table, DOCKER_USER).find(|(_, target)| !["RETURN", "ACCEPT"].contains(target))?;
    let status = |closes| if closes { severity } else { Warning };
    if !listing.contains("-P INPUT ") {
        return Some(severity.of(
            "firewall",
            "DOCKER-USER does not apply to published ports and routes, because iptables -S cannot list the table",
            "move native nftables rules out of the table filter, or restrict those ports in an input chain",
        ));
    }
    if table.jump_position().is_none_or(|at| at == JumpPosition::Last && accepts_clients(table, "INPUT")) {
        return Some(status(incoming_rules(table, DOCKER_USER).any(|rule| closes_ports(table, rule))).of(
            "firewall",
            "DOCKER-USER does not apply to published ports and routes, because it could override the INPUT chain",
            "use RETURN instead of ACCEPT, or restrict those ports in INPUT (docs/operate/production.md)",
        ));
    }
    let rule =
        with_destination(table, DOCKER_USER).into_iter().max_by_key(|rule| closes_ports(table, *rule))?;
    Some(status(closes_ports(table, rule)).of(
        "firewall",
        format!("a rule under DOCKER-USER may block or miss published ports, because it matches a container's port or address:{}", rule.0),
        "match the published port with -m conntrack --ctorigdstport PORT, or containers with -i BRIDGE (docs/operate/production.md)",
    ))
}

/// Whether a new outside client can be accepted before the end of the chain.
fn accepts_clients(table: FilterTable<'_>, chain: &str) -> bool {
    let others = [" -i lo ", " --mark 0x20000000/", "state RELATED,ESTABLISHED ", " -p icmp "];
    let mut rules = table.targets(chain).filter(|(rule, _)| !has_match(rule, &others));
    rules.any(|(_, target)| match target {
        "ACCEPT" => true,
        "DROP" | "REJECT" | DOCKER_USER => false,
        next => accepts_clients(table, next),
    })
}

/// Includes the chains that `chain` jumps to. The kernel allows no cycle of chains.
fn with_destination<'a>(table: FilterTable<'a>, chain: &str) -> Vec<(&'a str, &'a str)> {
    let found = incoming_rules(table, chain).flat_map(|(rule, target)| match target {
        _ if DESTINATION.iter().any(|part| rule.contains(part)) => vec![(rule, target)],
        "DROP" | "REJECT" => Vec::new(),
        _ => with_destination(table, target),
    });
    found.collect()
}

/// Whether the rule rejects clients by default.
fn closes_ports(table: FilterTable<'_>, (rule, target): (&str, &str)) -> bool {
    !has_match(rule, &SELECTIVE)
        && (["DROP", "REJECT"].contains(&target)
            || incoming_rules(table, target).any(|next| closes_ports(table, next)))
}

/// The rules that may decide about incoming connections, with their targets.
fn incoming_rules<'a>(table: FilterTable<'a>, chain: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    table.targets(chain).filter(|(rule, target)| *target != "LOG" && !has_match(rule, &OUTGOING))
}

/// Ignores negated matches.
fn has_match(rule: &str, matches: &[&str]) -> bool {
    matches.iter().any(|part| rule.match_indices(*part).any(|(at, _)| !rule[..at].ends_with('!')))
}

#[cfg(test)]
mod tests {
    use skein_output::check::CheckStatus::Failed;

    use super::*;

    #[test]
    fn a_jump_that_clients_would_not_reach_is_a_conflict() {
        for (input, expected) in [
            ("-P INPUT ACCEPT\n-A INPUT -i lo -j ACCEPT", None),
            ("-P INPUT ACCEPT\n-A INPUT -p tcp --dport 443 -j ACCEPT", Some(Failed)),
            ("", Some(Failed)),
        ] {
            let listing = format!("{input}\n-A DOCKER-USER -i eth1 -j ACCEPT\n-A DOCKER-USER -j DROP");
            assert_eq!(check(&listing, Failed).map(|result| result.status), expected, "{input}");
        }
    }

    #[test]
    fn rules_that_protect_only_dockers_ports_are_a_conflict() {
        for (rule, expected) in [
            ("-j RETURN", None),
            ("-j LOG --log-prefix docker", None),
            ("-d 169.254.169.254/32 -j DROP", None),
            ("-i docker0 -j REJECT --reject-with icmp-port-unreachable", None),
            ("-o eth0 -p tcp -m tcp --dport 25 -j DROP", None),
            ("-p tcp -j f2b-web", None),
            ("! -s 192.0.2.0/24 -i eth0 -j DROP", None),
            ("-p tcp -m conntrack --ctorigdstport 8080 -j office", None),
            ("-p tcp -m multiport --dports 80,443 -j f2b-web", Some(Warning)),
            ("-p tcp -m tcp --dport 80 -j RETURN\n-A DOCKER-USER -j DROP", Some(Warning)),
            ("-p tcp -m tcp --dport 80 -j office", Some(Failed)),
            ("-o docker0 -j DROP", Some(Failed)),
            ("-j database", Some(Failed)),
            ("-i eth1 -j ACCEPT\n-A DOCKER-USER -j DROP", Some(Failed)),
        ] {
            let listing = format!(
                "-P INPUT DROP\n-A DOCKER-USER {rule}\n-A f2b-web -s 192.0.2.1/32 -j REJECT\n\
                 -A office -s 192.0.2.0/24 -j RETURN\n-A office -j DROP\n-A database -d 172.18.0.2/32 -j DROP"
            );
            assert_eq!(check(&listing, Failed).map(|result| result.status), expected, "{rule}");
        }
    }
}
