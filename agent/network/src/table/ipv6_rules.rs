//! The content of the table for IPv6: that of `rules` without guests, probes, relays, host ports and the balancer.
//!
//! Invariant: it allows a packet between two instances only if the table for IPv4 would.

use std::collections::BTreeSet;

use skein_common::routed::Ipv6Prefix;

use super::{Table, rules::RESET};
use crate::{family::IpFamily::V6, links::TUNNEL, plan::NodePlan};

impl Table {
    pub(crate) fn for_ipv6(plan: &NodePlan, bridges: &BTreeSet<String>) -> Self {
        let mut table = Self::shared(V6, &plan.ipv6_part(), bridges);
        let (instances, services) = (Ipv6Prefix::INSTANCES, Ipv6Prefix::SERVICES);
        let (cluster, gateway) =
            (format!("{{ {instances}, {services} }}"), V6.instance(plan.settings.gateway));
        // The counterpart of ARP. The node needs no response itself, because its neighbor entries are permanent.
        let seeks_gateway =
            format!("icmpv6 type nd-neighbor-solicit ip6 daddr {{ ff02::1:ff00:0/104, {gateway} }}");
        let rules = format!(
            "iifname {{ \"{TUNNEL}\", \"lo\" }} accept
             iifname \"skv*\" {seeks_gateway} accept
             iifname . ip6 saddr @links ip6 daddr != {{ fe80::/10, ff00::/8 }} accept
             iifname \"skv*\" counter drop
             ip6 saddr {cluster} counter drop
             ip6 daddr {cluster} counter drop"
        );
        table.hook("guard", "filter hook prerouting priority -300", rules);
        let rule = format!("iifname \"skv*\" ip6 daddr {services} goto balance");
        table.hook("translate", "nat hook prerouting priority -105", rule);
        let rules = format!(
            "ip6 saddr . ip6 daddr @hairpins snat to {gateway}
             ip6 saddr {instances} ip6 daddr != {cluster} masquerade"
        );
        table.hook("leave", "nat hook postrouting priority 95", rules);
        let rules = format!(
            "meta l4proto tcp ct status dnat ct original ip6 daddr {services} jump note_sender
             iifname \"skv*\" goto from_instance
             iifname \"{TUNNEL}\" goto from_tunnel
             ip6 daddr {instances} ct status snat,dnat goto allow"
        );
        table.hook("check", "filter hook prerouting priority -95", rules);
        // On a node without a route to the outside, the reset makes a client try IPv4 immediately.
        let rules = format!(
            "{seeks_gateway} goto allow
             ct state invalid counter drop
             meta mark set 0
             ct direction reply ip6 daddr {gateway} goto allow
             ip6 daddr {cluster} ip6 saddr vmap @senders
             ct direction reply goto allow
             ip6 saddr @internal goto deny
             ct status dnat goto allow
             fib daddr type {{ local, anycast }} accept
             meta l4proto tcp fib daddr oif missing {RESET}
             goto egress"
        );
        table.chain("from_instance", rules);
        table.chain(
            "from_tunnel",
            "ct state invalid counter drop\nip6 daddr vmap @receivers\ncounter drop".to_owned(),
        );
        table
    }
}

#[cfg(test)]
mod tests {
    use skein_common::routed::NetworkView;

    use super::*;
    use crate::fixtures::{add_member, address, node, plan, service_address, view};

    /// Both nodes have an instance with IPv6 and one without.
    fn mixed() -> NetworkView {
        let mut view = view();
        for place in [(1, 2), (1, 3), (2, 2), (2, 3)] {
            add_member(&mut view, place, 1, "front").ipv6 = place.1 == 2;
        }
        view
    }

    #[test]
    fn a_node_has_rules_for_ipv6_only_while_a_local_instance_can_use_it() {
        let has_rules = |change: fn(&mut NetworkView)| {
            let mut view = mixed();
            change(&mut view);
            Table::new(&plan(&view), &[].into()).replacement().contains("add rule ip6")
        };
        assert!(has_rules(|_| {}));
        assert!(!has_rules(|view| view.members[&address(1, 2)].ipv6 = false));
        assert!(!has_rules(|view| view.peers.get_mut(&node(1)).unwrap().ipv6 = false));
        assert!(!has_rules(|view| view.settings.as_mut().unwrap().mtu = 1279));
    }

    #[test]
    fn backends_exclude_instances_that_ipv6_does_not_reach() {
        let backends = |view: &NetworkView| plan(view).ipv6_part().backends[&service_address(1)].clone();
        assert_eq!(backends(&mixed()), [address(1, 2), address(2, 2)]);
        let (mut disabled, mut relayed) = (mixed(), mixed());
        disabled.peers.get_mut(&node(2)).unwrap().ipv6 = false;
        relayed.settings.as_mut().unwrap().relay = Some(node(3));
        for number in [1, 2] {
            relayed.peers.get_mut(&node(number)).unwrap().host = None;
        }
        assert_eq!([backends(&disabled), backends(&relayed)], [[address(1, 2)]; 2]);
    }
}
