//! A model of the nftables table, and the script that turns one version of it into another.
//!
//! Invariant: pure. A script is one transaction, and its size depends only on what has changed.
//!
//! See `rules` for the content.

mod client_addresses;
mod ipv6_rules;
mod requests;
mod rules;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
};

use skein_common::service::Protocol;

use crate::{family::IpFamily, links::instance_link, plan::difference};

pub(crate) const NAME: &str = "skein";
/// The packet mark bit that routing rules and other firewalls accept.
pub(crate) const ALLOWED: u32 = 0x2000_0000;
/// The connection mark bit that is set while the client of a service is known not to wait for a response.
pub(crate) const ANSWERED: u32 = 0x1000_0000;
/// Declaring a table first makes its deletion succeed even if it does not exist.
pub(crate) const DELETE: &str =
    "table ip skein\ndelete table ip skein\ntable ip6 skein\ndelete table ip6 skein\n";
const CREATE: &str = "table ip skein\ntable ip6 skein\n";
/// An instance without an IPv6 address could give itself one.
const CLOSE_IPV6: &str = "table ip6 skein {
    chain guard { type filter hook prerouting priority -300; iifname \"skv*\" drop; }; }\n";

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) family: IpFamily,
    /// The table of the same name for IPv6; `None` = no local instance has such an address.
    ipv6: Option<Box<Self>>,
    sets: BTreeMap<String, Set>,
    chains: BTreeMap<String, Chain>,
}

/// A set or a map.
#[derive(Debug)]
struct Set {
    data_type: String,
    /// Sorted.
    elements: Vec<Element>,
}

#[derive(Debug, PartialEq, Eq)]
struct Chain {
    hook: Option<&'static str>,
    /// One per line.
    rules: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Element {
    Address(Ipv4Addr),
    Link(Ipv4Addr),
    Hairpin(Ipv4Addr),
    Sender(Ipv4Addr),
    Receiver(Ipv4Addr),
    Port(Ipv4Addr, Protocol, u16),
    Service { address: Ipv4Addr, backends: usize },
    Backend { service: Ipv4Addr, index: usize, address: Ipv4Addr },
    HostPort(Protocol, u16, SocketAddrV4),
}

impl Element {
    fn key(&self, family: IpFamily) -> String {
        match *self {
            Self::Address(address) | Self::Sender(address) | Self::Receiver(address) => {
                family.instance(address).to_string()
            }
            Self::Service { address, .. } => family.service(address).to_string(),
            Self::Link(address) => format!("\"{}\" . {}", instance_link(address), family.instance(address)),
            Self::Hairpin(address) => format!("{0} . {0}", family.instance(address)),
            Self::Port(address, protocol, port) => {
                format!("{} . {protocol} . {port}", family.service(address))
            }
            Self::Backend { service, index, .. } => format!("{} . {index}", family.service(service)),
            Self::HostPort(protocol, port, _) => format!("{protocol} . {port}"),
        }
    }

    fn entry(&self, family: IpFamily) -> String {
        let key = self.key(family);
        match self {
            Self::Address(_) | Self::Link(_) | Self::Hairpin(_) | Self::Port(..) => key,
            Self::Sender(address) => format!("{key} : goto from_{address}"),
            Self::Receiver(address) => format!("{key} : goto to_{address}"),
            Self::Service { backends, .. } => format!("{key} : goto pick_{backends}"),
            Self::Backend { address, .. } => format!("{key} : {}", family.instance(*address)),
            Self::HostPort(_, _, target) => format!("{key} : {} . {}", target.ip(), target.port()),
        }
    }
}

impl Table {
    /// The table of each family.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.ipv6.as_deref())
    }

    pub(crate) fn rule_count(&self) -> usize {
        self.chains.values().map(|chain| chain.rules.lines().count()).sum()
    }

    /// The script that replaces whatever the kernel has.
    pub(crate) fn replacement(&self) -> String {
        let content: String = self.parts().map(|part| part.own_changes_since(&Self::default())).collect();
        let has_ipv6 = self.parts().any(|part| part.family == IpFamily::V6);
        [DELETE, CREATE, if has_ipv6 { "" } else { CLOSE_IPV6 }, &content].concat()
    }

    /// Covers the families that both versions have.
    pub(crate) fn changes_since(&self, old: &Self) -> String {
        self.parts().zip(old.parts()).map(|(new, old)| new.own_changes_since(old)).collect()
    }

    /// Objects are added before anything refers to them, and deleted when nothing does anymore.
    fn own_changes_since(&self, old: &Self) -> String {
        let mut script = String::new();
        let mut emit = |command: &str, name: &str, rest: &str| {
            script.extend([command, " ", self.family.keyword(), " ", NAME, " ", name, " ", rest, "\n"]);
        };
        for (name, set) in only_in(&self.sets, &old.sets) {
            let command = if set.data_type.contains(':') { "add map" } else { "add set" };
            emit(command, name, &format!("{{ type {}; }}", set.data_type));
        }
        for (name, chain) in only_in(&self.chains, &old.chains) {
            let hook = chain.hook.map(|hook| format!("{{ type {hook}; }}"));
            emit("add chain", name, &hook.unwrap_or_default());
        }
        for (name, _) in changed(&old.chains, &self.chains) {
            emit("flush chain", name, "");
        }
        for (name, chain) in changed(&self.chains, &old.chains) {
            chain.rules.lines().for_each(|rule| emit("add rule", name, rule.trim()));
        }
        for (name, set) in &self.sets {
            let before = old.sets.get(name).map_or(&[][..], |set| &set.elements);
            if before == set.elements {
                continue;
            }
            let deleted: Vec<_> = difference(before, &set.elements).map(|one| one.key(self.family)).collect();
            let added: Vec<_> = difference(&set.elements, before).map(|one| one.entry(self.family)).collect();
            for (command, elements) in [("delete element", deleted), ("add element", added)] {
                if !elements.is_empty() {
                    emit(command, name, &format!("{{ {} }}", elements.join(", ")));
                }
            }
        }
        only_in(&old.chains, &self.chains).for_each(|(name, _)| emit("delete chain", name, ""));
        only_in(&old.sets, &self.sets).for_each(|(name, _)| emit("delete set", name, ""));
        script
    }
}

fn only_in<'a, T>(
    these: &'a BTreeMap<String, T>,
    others: &BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    these.iter().filter(|(name, _)| !others.contains_key(*name))
}

fn changed<'a>(
    these: &'a BTreeMap<String, Chain>,
    others: &BTreeMap<String, Chain>,
) -> impl Iterator<Item = (&'a String, &'a Chain)> {
    these.iter().filter(|(name, chain)| others.get(*name) != Some(*chain))
}

#[cfg(test)]
mod tests {
    use skein_common::routed::MemberState;

    use super::*;
    use crate::fixtures::{add_member, address, plan, view};

    #[test]
    fn removing_one_of_10000_backends_changes_a_few_elements() {
        let mut view = view();
        for place in (1..=100).flat_map(|node| (2..102).map(move |host| (node, host))) {
            add_member(&mut view, place, 1, "front");
        }
        let before = plan(&view);
        view.members.get_mut(&address(1, 3)).unwrap().state = MemberState::Unready;
        let mut after = plan(&view);
        after.keep_backend_order(&before);
        let script = Table::new(&after, &[].into()).changes_since(&Table::new(&before, &[].into()));
        assert_eq!(
            Vec::from_iter(script.lines().filter(|line| line.contains(" element "))),
            [
                "delete element ip skein backends { 10.254.0.1 . 1, 10.254.0.1 . 9999 }",
                "add element ip skein backends { 10.254.0.1 . 1 : 10.248.100.101 }",
                "delete element ip skein services { 10.254.0.1 }",
                "add element ip skein services { 10.254.0.1 : goto pick_9999 }",
            ]
        );
        assert_eq!(Table::new(&after, &[].into()).changes_since(&Table::new(&after, &[].into())), "");
    }

    #[test]
    fn network_names_neither_collide_nor_become_commands() {
        let mut view = view();
        for (host, name) in (2..).zip(["a-b", "a_b", "a; flush ruleset"]) {
            add_member(&mut view, (1, host), host, name);
        }
        let script = Table::new(&plan(&view), &[].into()).replacement();
        assert_eq!(script.matches("add set ip skein net_").count(), 3);
        assert!(!script.contains("flush ruleset"));
    }
}
