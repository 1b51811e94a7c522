//! Routes to instance addresses, and the routing rules that close the network if the nftables table is missing.
//!
//! Invariant: only routes with Skein's protocol number are removed.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteType},
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use rustix::io::Errno;
use skein_common::{
    network::Ipv4Network,
    routed::{Ipv6Prefix, NetworkSettings},
};

use crate::{
    family::{
        IpFamily::{self, V4},
        in_plan,
    },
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

/// A node has no IPv6 address in the tunnel, and the kernel would turn the metric 0 into 1024.
pub(crate) fn for_ipv6(routes: &BTreeSet<Route>) -> BTreeSet<Route> {
    routes.iter().map(|route| Route { metric: route.metric.max(1), source: None, ..*route }).collect()
}

pub(crate) fn own(family: IpFamily) -> io::Result<BTreeSet<Route>> {
    list(family, |header, _| is_main(header) && header.protocol == PROTOCOL)
}

pub(crate) fn replace_all(family: IpFamily, wanted: &BTreeSet<Route>) -> io::Result<()> {
    let netlink = Netlink::route()?;
    let current = own(family)?;
    for route in wanted.difference(&current) {
        netlink.change(Message::NewRoute(route.message(family)), NLM_F_CREATE | NLM_F_REPLACE)?;
    }
    for route in current.difference(wanted) {
        unless(Errno::SRCH, netlink.change(Message::DelRoute(route.message(family)), 0))?;
    }
    Ok(())
}

/// Adds one route of each kind, and returns whether any was missing. Routes disappear in bulk, when an interface goes
/// down or a network manager restarts, and listing them can be expensive.
pub(crate) fn restore_sample(family: IpFamily, routes: &BTreeSet<Route>) -> io::Result<bool> {
    let mut was_missing = false;
    for has_link in [false, true] {
        if let Some(route) = routes.iter().find(|route| route.link.is_some() == has_link) {
            let added =
                Netlink::route()?.change(Message::NewRoute(route.message(family)), NLM_F_CREATE | NLM_F_EXCL);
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
        if let Some(route) = list(V4, is_hidden)?.first() {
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
fn list(family: IpFamily, keep: impl Fn(&RouteHeader, &Route) -> bool) -> io::Result<BTreeSet<Route>> {
    let mut request = RouteMessage::default();
    let wanted = family.choose(AddressFamily::Inet, AddressFamily::Inet6);
    request.header.address_family = wanted;
    let mut routes = BTreeSet::new();
    Netlink::route()?.for_each(Message::GetRoute(request), NLM_F_DUMP, |response| {
        // A kernel without IPv6 responds with the routes of all families.
        if let Message::NewRoute(found) = response
            && found.header.address_family == wanted
            && !found.header.flags.contains(RouteFlags::Cloned)
        {
            routes.extend(Some(Route::read(&found)).filter(|route| keep(&found.header, route)));
        }
    })?;
    Ok(routes)
}

/// The next hop of the default route.
pub(crate) fn default_gateway() -> Option<Ipv4Addr> {
    list(V4, |header, route| is_main(header) && route.to.prefix() == 0).ok()?.first()?.via
}

/// Gives the probe's namespace its default route.
pub(crate) fn add_default(namespace: &Netlink, link: u32, gateway: Ipv4Addr) -> io::Result<()> {
    let to = Ipv4Network::cut(gateway, 0);
    let route = Route { to, metric: 0, link: Some(link), via: Some(gateway), source: None };
    namespace.change(Message::NewRoute(route.message(V4)), NLM_F_CREATE)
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
        let header = &message.header;
        let shared = if header.address_family == AddressFamily::Inet6 { Ipv6Prefix::LENGTH } else { 0 };
        let network = |base| Ipv4Network::cut(base, header.destination_prefix_length.saturating_sub(shared));
        let mut route =
            Self { to: network(Ipv4Addr::UNSPECIFIED), metric: 0, link: None, via: None, source: None };
        for attribute in &message.attributes {
            match *attribute {
                RouteAttribute::Destination(RouteAddress::Inet(base)) => route.to = network(base),
                RouteAttribute::Gateway(RouteAddress::Inet(via)) => route.via = Some(via),
                RouteAttribute::PrefSource(RouteAddress::Inet(source)) => route.source = Some(source),
                RouteAttribute::Destination(RouteAddress::Inet6(base)) => {
                    route.to = network(in_plan(base.into()));
                }
                RouteAttribute::Gateway(RouteAddress::Inet6(via)) => route.via = Some(in_plan(via.into())),
                RouteAttribute::Oif(link) if header.kind != RouteType::Unreachable => route.link = Some(link),
                RouteAttribute::Priority(metric) => route.metric = metric,
                _ => {}
            }
        }
        route
    }

    fn message(&self, family: IpFamily) -> RouteMessage {
        let mut message = RouteMessage::default();
        let (header, attributes) = (&mut message.header, &mut message.attributes);
        let (base, prefix) = family.range(self.to);
        header.address_family = base.into();
        header.destination_prefix_length = prefix;
        header.table = RouteHeader::RT_TABLE_MAIN;
        header.protocol = PROTOCOL;
        header.kind = if self.link.is_some() { RouteType::Unicast } else { RouteType::Unreachable };
        header.flags.set(RouteFlags::Onlink, self.via.is_some());
        attributes.push(RouteAttribute::Destination(base.into()));
        attributes.push(RouteAttribute::Priority(self.metric));
        attributes.extend(self.link.map(RouteAttribute::Oif));
        attributes.extend(self.via.map(|via| RouteAttribute::Gateway(family.instance(via).into())));
        attributes.extend(self.source.map(|source| RouteAttribute::PrefSource(RouteAddress::Inet(source))));
        message
    }
}

pub(crate) fn add_rules(range: Ipv4Network) -> io::Result<()> {
    insert_rules(rules(V4.range(range)))
}

pub(crate) fn remove_rules(range: Ipv4Network) -> io::Result<()> {
    delete_rules(rules(V4.range(range)))
}

pub(crate) fn insert_rules(mut rules: impl Iterator<Item = RuleMessage>) -> io::Result<()> {
    let netlink = Netlink::route()?;
    rules.try_for_each(|rule| netlink.add(Message::NewRule(rule)))
}

pub(crate) fn delete_rules(mut rules: impl Iterator<Item = RuleMessage>) -> io::Result<()> {
    let netlink = Netlink::route()?;
    rules.try_for_each(|rule| unless(Errno::NOENT, netlink.change(Message::DelRule(rule), 0)).map(drop))
}

/// Removes the rules of an earlier run that claimed a larger or smaller part of these ranges.
pub(crate) fn remove_rules_around(claimed: &[Ipv4Network]) -> io::Result<()> {
    let parts =
        claimed.iter().flat_map(|range| (8..=24).filter_map(|prefix| Ipv4Network::new(range.base(), prefix)));
    parts.filter(|part| !claimed.contains(part)).try_for_each(remove_rules)
}

/// Only the node's own packets and those that the table has marked are routed to instances.
pub(crate) fn rules((base, prefix): (IpAddr, u8)) -> impl Iterator<Item = RuleMessage> {
    let main = || RuleAttribute::Table(RouteHeader::RT_TABLE_MAIN.into());
    let rules = [
        (RuleAction::ToTable, vec![RuleAttribute::Iifname("lo".to_owned()), main()]),
        (RuleAction::ToTable, vec![RuleAttribute::FwMark(ALLOWED), RuleAttribute::FwMask(ALLOWED), main()]),
        (RuleAction::Blackhole, Vec::new()),
    ];
    rules.into_iter().zip(FIRST_RULE..).map(move |((action, attributes), priority)| {
        let mut rule = rule(base.into(), priority, action, attributes);
        rule.header.dst_len = prefix;
        rule.attributes.push(RuleAttribute::Destination(base));
        rule
    })
}

pub(crate) fn rule(
    family: AddressFamily,
    priority: u32,
    action: RuleAction,
    attributes: Vec<RuleAttribute>,
) -> RuleMessage {
    let mut rule = RuleMessage::default();
    (rule.header.family, rule.header.action, rule.attributes) = (family, action, attributes);
    // systemd-networkd removes rules of any other origin when it starts.
    rule.attributes
        .extend([RuleAttribute::Priority(priority), RuleAttribute::Protocol(RouteProtocol::Kernel)]);
    rule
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
