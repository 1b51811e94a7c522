//! Finds firewall rules in the `DOCKER-USER` chain, which protect Docker's published ports but not Skein's.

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

/// Docker forwards the packets for its published ports, whereas the balancer receives them. `severity` applies to rules
/// that keep a port private. `list` returns the rules of a chain.
pub(super) fn check(list: &impl Fn(&str) -> String, severity: CheckStatus) -> Option<CheckResult> {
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

#[cfg(test)]
mod tests {
    use skein_output::check::CheckStatus::Failed;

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
            assert_eq!(check(&list, Failed).map(|result| result.status), expected, "{rule}");
        }
    }
}
