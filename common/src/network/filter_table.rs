//! Reads the output of `iptables -S`, and decides how `DOCKER-USER` can apply to ports on which a node listens.
//!
//! Invariant: a jump to that chain never opens a port that the machine's own firewall has closed.

/// The chain in which Docker's documentation has administrators restrict published ports.
pub const DOCKER_USER: &str = "DOCKER-USER";

/// The listing of the table `filter`.
#[derive(Debug, Clone, Copy)]
pub struct FilterTable<'a>(pub &'a str);

/// Where a rule goes in `INPUT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JumpPosition {
    First,
    Last,
}

impl<'a> FilterTable<'a> {
    #[must_use]
    pub fn has_chain(self, chain: &str) -> bool {
        self.0.lines().any(|line| line.strip_prefix("-N ") == Some(chain))
    }

    /// The rules of a chain, without `-A CHAIN`. Each starts with a space.
    pub fn rules(self, chain: &str) -> impl Iterator<Item = &'a str> {
        let rests = self.0.lines().filter_map(move |line| line.strip_prefix("-A ")?.strip_prefix(chain));
        rests.filter(|rest| rest.starts_with(' '))
    }

    /// The rules of a chain with their targets.
    pub fn targets(self, chain: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.rules(chain).filter_map(|rule| {
            // Comments and log prefixes are quoted.
            let mut words = rule.split('"').step_by(2).flat_map(str::split_whitespace);
            words.find(|word| ["-j", "-g"].contains(word))?;
            Some((rule, words.next()?))
        })
    }

    /// An `ACCEPT` in `DOCKER-USER` skips the rest of `INPUT` and its policy. `None` = no position is safe.
    #[must_use]
    pub fn jump_position(self) -> Option<JumpPosition> {
        let policy = self.0.lines().find_map(|line| line.strip_prefix("-P INPUT "))?;
        if self.admits_clients(DOCKER_USER) {
            (policy == "ACCEPT").then_some(JumpPosition::Last)
        } else {
            Some(JumpPosition::First)
        }
    }

    /// The kernel allows no cycle of chains.
    fn admits_clients(self, chain: &str) -> bool {
        self.targets(chain).any(|(rule, target)| match target {
            "ACCEPT" | "NFQUEUE" => rule.contains('!') || !rule.contains("state RELATED,ESTABLISHED "),
            "DROP" | "REJECT" | "RETURN" => false,
            other => self.admits_clients(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{JumpPosition::*, *};

    #[test]
    fn a_chain_that_accepts_clients_never_overrides_the_machines_firewall() {
        for (rule, policy, expected) in [
            ("-j DROP", "DROP", Some(First)),
            ("-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", "DROP", Some(First)),
            ("-m comment --comment \"no -j ACCEPT here\" -j DROP", "DROP", Some(First)),
            ("-m conntrack --ctstate NEW,RELATED,ESTABLISHED -j ACCEPT", "DROP", None),
            ("-g office", "DROP", None),
            ("-j office", "ACCEPT", Some(Last)),
            ("-j off", "DROP", Some(First)),
        ] {
            let listing = format!("-P INPUT {policy}\n-A DOCKER-USER {rule}\n-A office -i eth1 -j ACCEPT");
            assert_eq!(FilterTable(&listing).jump_position(), expected, "{rule}");
        }
    }
}
