//! Routes to instance addresses, and the routing rules that close the network if the nftables table is missing.
//!
//! Invariant: only routes with Skein's protocol number are removed.

use std::{collections::BTreeSet, io, net::Ipv4Addr};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteType},
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use rustix::io::Errno;
use skein_common::{network::Ipv4Network, routed::NetworkSettings};

use crate::{
    netlink::{Netlink, unless},
    plan::NodePlan,
    table::ALLOWED,
};

/// Unassigned in iproute2's rt_protos.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(115);
const FALLBACK_METRIC: u32 = 1000;
const FIRST_RULE: u32 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    to: Ipv4Network,
    metric: u32,
    /// `None` = unreachable.
    link: Option<u32>,
    via: Option<Ipv4Addr>,
    source: Option<Ipv4Addr>,
}

/// Returns the routes for a plan. The driver adds the routes to local containers.
pub(crate) fn wanted(plan: &NodePlan, tunnel: Option<u32>) -> BTreeSet<Route> {
    let unreachable = |to: &Ipv4Network| Route { to: *to, metric: 0, link: None, via: None, source: None };
    let tunneled = |to: &Ipv4Network| Route { link: tunnel, source: Some(plan.address), ..unreachable(to) };
    let ranges = &plan.settings.instance_addresses;
    // Without the tunnel, packets must not follow the default route unencrypted.
    let fallbacks = ranges.iter().map(|range| Route { metric: FALLBACK_METRIC, ..unreachable(range) });
    let mut routes: BTreeSet<_> = fallbacks.chain(plan.blocks.iter().map(unreachable)).collect();
    if tunnel.is_some() && plan.settings.encrypted {
        routes.extend(ranges.iter().map(|range| Route { metric: 1, ..tunneled(range) }));
    } else if tunnel.is_some() {
        for peer in plan.peers.values() {
            routes
                .extend(peer.blocks.iter().map(|block| Route { via: Some(peer.address), ..tunneled(block) }));
        }
    }
    routes
}

pub(crate) fn replace_all(wanted: &BTreeSet<Route>) -> io::Result<()> {
    let netlink = Netlink::route()?;
    let current = list(|header, _| is_main(header) && header.protocol == PROTOCOL)?;
    for route in wanted.difference(&current) {
        netlink.change(Message::NewRoute(route.message()), NLM_F_CREATE | NLM_F_REPLACE)?;
    }
    for route in current.difference(wanted) {
        unless(Errno::SRCH, netlink.change(Message::DelRoute(route.message()), 0))?;
    }
    Ok(())
}

/// Adds one route of each kind, and returns whether any was missing. Routes disappear in bulk, when an interface goes
/// down or a network manager restarts, and listing them can be expensive.
pub(crate) fn restore_sample(routes: &BTreeSet<Route>) -> io::Result<bool> {
    let mut was_missing = false;
    for has_link in [false, true] {
        if let Some(route) = routes.iter().find(|route| route.link.is_some() == has_link) {
            let added =
                Netlink::route()?.change(Message::NewRoute(route.message()), NLM_F_CREATE | NLM_F_EXCL);
            was_missing |= unless(Errno::EXIST, added)?.is_some();
        }
    }
    Ok(was_missing)
}

/// Fails if an instance range would hide a network that this machine uses. A route into the `claimed` ranges came after
/// the instances, and must not keep them from restarting.
pub(crate) fn check_overlap(settings: &NetworkSettings, claimed: &[Ipv4Network]) -> io::Result<()> {
    for range in &settings.instance_addresses {
        let is_hidden = |header: &RouteHeader, route: &Route| {
            let is_foreign = header.protocol != PROTOCOL && route.source != Some(settings.gateway);
            // A wider route in a VPN's table may be how its clients reach this very cluster.
            let is_inside = header.kind == RouteType::Unicast && route.to.prefix() > range.prefix();
            is_foreign && route.conflicts(*range, claimed) && (is_main(header) || is_inside)
        };
        if let Some(route) = list(is_hidden)?.first() {
            return Err(io::Error::other(format!(
                "the range {range} overlaps this machine's route to {}; \
                 remove the route or change networking.instance_addresses",
                route.to
            )));
        }
    }
    Ok(())
}

const fn is_main(header: &RouteHeader) -> bool {
    header.table == RouteHeader::RT_TABLE_MAIN
}

/// Omits the kernel's cache of path MTUs and redirects, which the dump includes.
fn list(keep: impl Fn(&RouteHeader, &Route) -> bool) -> io::Result<BTreeSet<Route>> {
    let mut request = RouteMessage::default();
    request.header.address_family = AddressFamily::Inet;
    let mut routes = BTreeSet::new();
    Netlink::route()?.for_each(Message::GetRoute(request), NLM_F_DUMP, |response| {
        if let Message::NewRoute(found) = response
            && !found.header.flags.contains(RouteFlags::Cloned)
        {
            routes.extend(Some(Route::read(&found)).filter(|route| keep(&found.header, route)));
        }
    })?;
    Ok(routes)
}

/// The next hop of the default route.
pub(crate) fn default_gateway() -> Option<Ipv4Addr> {
    list(|header, route| is_main(header) && route.to.prefix() == 0).ok()?.first()?.via
}

/// Gives the probe's namespace its default route.
pub(crate) fn add_default(namespace: &Netlink, link: u32, gateway: Ipv4Addr) -> io::Result<()> {
    let route = Route {
        to: Ipv4Network::cut(gateway, 0),
        metric: 0,
        link: Some(link),
        via: Some(gateway),
        source: None,
    };
    namespace.change(Message::NewRoute(route.message()), NLM_F_CREATE)
}

impl Route {
    /// Catch-all routes, such as the default route or a VPN's 10.0.0.0/8, do not show which addresses are in use.
    fn overlaps(&self, range: Ipv4Network) -> bool {
        self.to.prefix() > 8 && (range.contains(self.to.base()) || self.to.contains(range.base()))
    }

    fn conflicts(&self, range: Ipv4Network, claimed: &[Ipv4Network]) -> bool {
        self.overlaps(range) && !claimed.iter().any(|own| self.overlaps(*own))
    }

    fn read(message: &RouteMessage) -> Self {
        let network = |base| Ipv4Network::cut(base, message.header.destination_prefix_length);
        let mut route =
            Self { to: network(Ipv4Addr::UNSPECIFIED), metric: 0, link: None, via: None, source: None };
        for attribute in &message.attributes {
            match *attribute {
                RouteAttribute::Destination(RouteAddress::Inet(base)) => route.to = network(base),
                RouteAttribute::Gateway(RouteAddress::Inet(via)) => route.via = Some(via),
                RouteAttribute::PrefSource(RouteAddress::Inet(source)) => route.source = Some(source),
                RouteAttribute::Oif(link) => route.link = Some(link),
                RouteAttribute::Priority(metric) => route.metric = metric,
                _ => {}
            }
        }
        route
    }

    fn message(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        let (header, attributes) = (&mut message.header, &mut message.attributes);
        header.address_family = AddressFamily::Inet;
        header.destination_prefix_length = self.to.prefix();
        header.table = RouteHeader::RT_TABLE_MAIN;
        header.protocol = PROTOCOL;
        header.kind = if self.link.is_some() { RouteType::Unicast } else { RouteType::Unreachable };
        header.flags.set(RouteFlags::Onlink, self.via.is_some());
        attributes.push(RouteAttribute::Destination(RouteAddress::Inet(self.to.base())));
        attributes.push(RouteAttribute::Priority(self.metric));
        attributes.extend(self.link.map(RouteAttribute::Oif));
        attributes.extend(self.via.map(|via| RouteAttribute::Gateway(RouteAddress::Inet(via))));
        attributes.extend(self.source.map(|source| RouteAttribute::PrefSource(RouteAddress::Inet(source))));
        message
    }
}

pub(crate) fn add_rules(range: Ipv4Network) -> io::Result<()> {
    let netlink = Netlink::route()?;
    for rule in rules(range) {
        unless(Errno::EXIST, netlink.change(Message::NewRule(rule), NLM_F_CREATE | NLM_F_EXCL))?;
    }
    Ok(())
}

pub(crate) fn remove_rules(range: Ipv4Network) -> io::Result<()> {
    let netlink = Netlink::route()?;
    rules(range)
        .try_for_each(|rule| unless(Errno::NOENT, netlink.change(Message::DelRule(rule), 0)).map(drop))
}

/// Removes the rules of an earlier run that claimed a larger or smaller part of these ranges.
pub(crate) fn remove_rules_around(claimed: &[Ipv4Network]) -> io::Result<()> {
    let parts =
        claimed.iter().flat_map(|range| (8..=24).filter_map(|prefix| Ipv4Network::new(range.base(), prefix)));
    parts.filter(|part| !claimed.contains(part)).try_for_each(remove_rules)
}

/// Only the node's own packets and those that the table has marked are routed to instances.
fn rules(range: Ipv4Network) -> impl Iterator<Item = RuleMessage> {
    let main = || RuleAttribute::Table(RouteHeader::RT_TABLE_MAIN.into());
    let rules = [
        (RuleAction::ToTable, vec![RuleAttribute::Iifname("lo".to_owned()), main()]),
        (RuleAction::ToTable, vec![RuleAttribute::FwMark(ALLOWED), RuleAttribute::FwMask(ALLOWED), main()]),
        (RuleAction::Blackhole, Vec::new()),
    ];
    rules.into_iter().zip(FIRST_RULE..).map(move |((action, attributes), priority)| {
        let mut rule = RuleMessage::default();
        rule.header.family = AddressFamily::Inet;
        rule.header.dst_len = range.prefix();
        rule.header.action = action;
        rule.attributes = attributes;
        rule.attributes.extend([
            RuleAttribute::Priority(priority),
            RuleAttribute::Destination(range.base().into()),
            // systemd-networkd removes rules of any other origin when it starts.
            RuleAttribute::Protocol(RouteProtocol::Kernel),
        ]);
        rule
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_route_into_a_claimed_range_is_no_conflict() {
        let (range, claimed) = ("10.248.0.0/19".parse().unwrap(), ["10.248.0.0/20".parse().unwrap()]);
        for (to, expected) in [("10.248.15.0/24", false), ("10.248.16.0/24", true)] {
            let route = Route { to: to.parse().unwrap(), metric: 0, link: Some(2), via: None, source: None };
            assert_eq!(
                (route.conflicts(range, &[]), route.conflicts(range, &claimed)),
                (true, expected),
                "{to}"
            );
        }
    }

    #[test]
    fn only_specific_routes_overlap_a_range() {
        for (to, expected) in [
            ("0.0.0.0/0", false),
            ("10.0.0.0/8", false),
            ("10.252.0.0/24", false),
            ("10.240.0.0/12", true),
            ("10.251.3.0/24", true),
        ] {
            let route = Route { to: to.parse().unwrap(), metric: 0, link: Some(2), via: None, source: None };
            assert_eq!(route.overlaps("10.248.0.0/14".parse().unwrap()), expected, "{to}");
        }
    }
}
