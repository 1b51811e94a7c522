//! The content of the nftables table. A packet passes `guard`, then `translate`, then `check`.
//!
//! Invariant: both nodes check every packet between two instances, with no exception for established connections. The
//! syntax works with nft 0.9.8.

use std::{collections::BTreeSet, net::IpAddr};

use ring::digest::{SHA256, digest};
use skein_common::{network::Ipv4Network, routed::TUNNEL_PORT};

use super::{ALLOWED, Chain, Element, Set, Table, requests};
use crate::{
    family::IpFamily,
    guests::{BASE, LINK_PREFIX},
    keys::hex,
    links::TUNNEL,
    plan::{LOOP_PORT, NodePlan},
};

pub(super) const RESET: &str = "reject with tcp reset";

/// Address ranges in nft's syntax.
struct Ranges {
    instances: String,
    services: Ipv4Network,
    /// Both of the above.
    cluster: String,
}

impl Table {
    /// `bridges` are the interfaces of the networks that Docker isolates.
    pub(crate) fn new(plan: &NodePlan, bridges: &BTreeSet<String>) -> Self {
        let services = plan.settings.service_addresses;
        let list =
            Vec::from_iter(plan.settings.instance_addresses.iter().map(ToString::to_string)).join(", ");
        let ranges = Ranges {
            instances: format!("{{ {list} }}"),
            cluster: format!("{{ {list}, {services} }}"),
            services,
        };
        let mut table = Self::shared(IpFamily::V4, plan, bridges);
        table.ipv6 = plan.has_ipv6().then(|| Box::new(Self::for_ipv6(plan, bridges)));
        table.guard(plan, &ranges);
        table.translate(plan, &ranges);
        table.check(plan, &ranges);
        table.guests(plan, &ranges);
        if plan.translates_clients {
            table.client_addresses();
        }
        table
    }

    /// The sets and chains that are the same for both families.
    pub(super) fn shared(family: IpFamily, plan: &NodePlan, bridges: &BTreeSet<String>) -> Self {
        let mut table = Self { family, ..Self::default() };
        let attached = || plan.local.keys().copied().chain([plan.probe]);
        table.set("links", "ifname . ADDRESS", attached().map(Element::Link));
        table.set("hairpins", "ADDRESS . ADDRESS", attached().map(Element::Hairpin));
        table.set("instances", "ADDRESS", plan.local.keys().copied().map(Element::Address));
        let internal = plan.local.values().filter(|member| member.internal);
        table.set("internal", "ADDRESS", internal.map(|member| Element::Address(member.address)));
        table.balance(plan);
        table.networks(plan);
        table.egress(bridges);
        table.fixed_chains();
        table
    }

    /// Drops forged addresses before connection tracking sees them.
    fn guard(&mut self, plan: &NodePlan, Ranges { instances, services, .. }: &Ranges) {
        self.set("service_addresses", "ADDRESS", plan.services.iter().copied().map(Element::Address));
        let mut rules = vec![
            format!("iifname \"{TUNNEL}\" accept"),
            "iifname \"lo\" accept".to_owned(),
            "iifname \"skv*\" iifname . ip saddr != @links jump guard_guest".to_owned(),
        ];
        if !plan.settings.encrypted {
            // VXLAN authenticates nothing, and a container's packets would leave with the address of its node.
            let endpoints = plan.peers.values().filter_map(|peer| match peer.endpoint?.ip() {
                IpAddr::V4(address) => Some(Element::Address(address)),
                IpAddr::V6(_) => None,
            });
            self.set("endpoints", "ADDRESS", endpoints);
            rules.push(format!(
                "udp dport {TUNNEL_PORT} ip daddr != {instances} ip saddr != @endpoints counter drop"
            ));
        }
        rules.push("iifname \"skv*\" ip daddr != 127.0.0.0/8 accept".to_owned());
        if !plan.settings.isolated {
            rules.push(format!("iifname \"docker0\" ip daddr {services} accept"));
        }
        rules.push(format!("ip saddr {instances} counter drop"));
        rules.push(format!("ip daddr {instances} counter drop"));
        rules.push("ip daddr @service_addresses counter drop".to_owned());
        self.hook("guard", "filter hook prerouting priority -300", rules.join("\n"));
    }

    /// Address translation, which sees only the first packet of a connection. It precedes Docker's.
    fn translate(&mut self, plan: &NodePlan, Ranges { instances, services, cluster }: &Ranges) {
        let ports =
            plan.host_ports.iter().map(|((protocol, port), to)| Element::HostPort(*protocol, *port, *to));
        self.set("host_ports", "inet_proto . inet_service : ADDRESS . inet_service", ports);
        let host_ports = format!(
            "ip daddr != {cluster} fib daddr type local meta l4proto {{ tcp, udp }} \
             dnat ip addr . port to meta l4proto . th dport map @host_ports"
        );
        let (gateway, probe) = (plan.settings.gateway, plan.probe);
        let rules = format!(
            "iifname \"skv*\" ip daddr {services} goto balance
             iifname \"{LINK_PREFIX}*\" ip daddr != {cluster} meta l4proto {{ tcp, udp }} th dport 53 dnat to {gateway}
             ip saddr {probe} ip daddr {gateway} udp dport {LOOP_PORT} dnat to {probe}
             {host_ports}"
        );
        self.hook("translate", "nat hook prerouting priority -105", rules);
        // Other loopback addresses belong to local daemons, such as systemd-resolved.
        let rules = format!("ip daddr 127.0.0.2-127.255.255.255 accept\n{host_ports}");
        self.hook("translate_own", "nat hook output priority -105", rules);
        let rules = format!(
            "ip saddr . ip daddr @hairpins snat to {gateway}
             iifname \"{LINK_PREFIX}*\" goto guest_leaves
             ip saddr 127.0.0.0/8 ip daddr {instances} snat to {gateway}
             ip saddr {instances} ip daddr != {cluster} masquerade"
        );
        self.hook("leave", "nat hook postrouting priority 95", rules);
    }

    /// The kernel path. There is one chain for each number of backends, because thousands of chains load slowly.
    fn balance(&mut self, plan: &NodePlan) {
        let ip = self.family.keyword();
        let proxied =
            plan.proxied.iter().map(|(address, protocol, port)| Element::Port(*address, *protocol, *port));
        self.set("proxied", "ADDRESS . inet_proto . inet_service", proxied);
        let services =
            plan.backends.iter().map(|(&address, all)| Element::Service { address, backends: all.len() });
        self.set("services", "ADDRESS : verdict", services);
        let backends = plan.backends.iter().flat_map(|(&service, all)| {
            all.iter().enumerate().map(move |(index, &address)| Element::Backend { service, index, address })
        });
        self.set("backends", "ADDRESS . mark : ADDRESS", backends);
        for count in plan.backends.values().map(Vec::len).collect::<BTreeSet<_>>() {
            // nft 0.9.8 rejects numgen in a key, so the mark carries the index.
            let rule = format!(
                "meta mark set numgen random mod {count} dnat to {ip} daddr . meta mark map @backends"
            );
            self.chain(&format!("pick_{count}"), rule);
        }
        // A service address is local, so an untranslated packet could reach a process of the node.
        let rules = format!(
            "{ip} daddr . meta l4proto . th dport @proxied accept
             {ip} daddr vmap @services
             meta l4proto tcp {RESET}
             reject"
        );
        self.chain("balance", rules);
    }

    /// Marks the packets that may pass. An invalid packet is not translated, and would make its receiver reset a
    /// working connection. See `tcp_reset` for the replies to service addresses, and for the reset in `deny`.
    fn check(&mut self, plan: &NodePlan, Ranges { instances, services, cluster }: &Ranges) {
        let (gateway, own, probe) = (plan.settings.gateway, plan.address, plan.probe);
        self.set("probes", "ADDRESS", plan.probes.iter().copied().map(Element::Address));
        self.set("nodes", "ADDRESS", plan.nodes.iter().copied().chain([gateway]).map(Element::Address));
        let rules = format!(
            "meta l4proto tcp ct status dnat ct original ip daddr {services} jump note_sender
             ip daddr {BASE}/24 fib daddr oifname \"{LINK_PREFIX}*\" goto to_guest
             iifname \"{LINK_PREFIX}*\" goto from_guest
             iifname \"skv*\" goto from_instance
             iifname \"{TUNNEL}\" goto from_tunnel
             udp dport {TUNNEL_PORT} fib daddr type local goto allow
             ip daddr {instances} ct status snat,dnat goto allow"
        );
        self.hook("check", "filter hook prerouting priority -95", rules);
        let rules = format!(
            "ct state invalid counter drop
             meta mark set 0
             ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 goto allow
             ct direction reply ip daddr @nodes goto allow
             ct direction reply ip daddr {services} goto deny
             ct status dnat ct original ip daddr != {services} ct direction reply goto allow
             ct status dnat ct original ip daddr != {services} ip saddr != @internal goto allow
             ip daddr {cluster} ip saddr vmap @senders
             ip saddr {probe} ip daddr @probes goto allow
             ip saddr @internal ct direction original goto deny
             ct direction reply goto allow
             fib daddr type != local goto egress"
        );
        self.chain("from_instance", rules);
        // The last allowance makes this node a relay. The receiving node checks those packets.
        let rules = format!(
            "ip daddr != {instances} drop
             ip saddr @nodes goto allow
             ip daddr {own} ct direction reply goto allow
             ct state invalid ip daddr @instances counter drop
             ip daddr vmap @receivers
             ip daddr {probe} ip saddr @probes goto allow
             fib daddr oifname \"{TUNNEL}\" goto allow
             counter drop"
        );
        self.chain("from_tunnel", rules);
    }

    /// The chains that do not depend on the plan.
    fn fixed_chains(&mut self) {
        let ip = self.family.keyword();
        self.chain("note_sender", requests::note_sender());
        self.chain("note_protocol", requests::note_protocol());
        // Clients of a container that has exited must fail fast, and the kernel rate-limits its ICMP errors.
        let rules = format!(
            "tcp flags & (syn | ack) == syn {ip} daddr @instances fib daddr oif missing {RESET}
             meta mark set meta mark | {ALLOWED:#x} accept"
        );
        self.chain("allow", rules);
        // A SYN is dropped so that it is retransmitted: the update that allows it may be about to arrive.
        self.chain("deny", format!("tcp flags & (syn | ack) == ack {RESET}\ncounter drop"));
    }

    /// The mark would also open the unpublished ports of Docker's other containers. Published ones were allowed before.
    fn egress(&mut self, bridges: &BTreeSet<String>) {
        let names = Vec::from_iter(bridges.iter().map(|name| format!("\"{name}\""))).join(", ");
        let closed = (!bridges.is_empty()).then(|| format!("fib daddr oifname {{ {names} }} goto deny\n"));
        self.chain("egress", closed.unwrap_or_default() + "goto allow");
    }

    fn networks(&mut self, plan: &NodePlan) {
        let ip = self.family.keyword();
        for (name, addresses) in &plan.networks {
            self.set(&set_name(name), "ADDRESS", addresses.iter().copied().map(Element::Address));
        }
        self.set("senders", "ADDRESS : verdict", plan.local.keys().copied().map(Element::Sender));
        self.set("receivers", "ADDRESS : verdict", plan.local.keys().copied().map(Element::Receiver));
        for (address, member) in &plan.local {
            let sets: Vec<_> = member.networks.iter().map(|name| set_name(name)).collect();
            for (direction, other) in [("from", "daddr"), ("to", "saddr")] {
                let allowed: String =
                    sets.iter().map(|set| format!("{ip} {other} @{set} goto allow\n")).collect();
                self.chain(&format!("{direction}_{address}"), allowed + "counter goto deny");
            }
        }
    }

    /// A guest opens connections within its network, with its sponsor's address, and receives only their replies.
    fn guests(&mut self, plan: &NodePlan, Ranges { services, cluster, .. }: &Ranges) {
        let (gateway, is_guest) = (plan.settings.gateway, format!("iifname \"{LINK_PREFIX}*\""));
        self.chain("guard_guest", format!("{is_guest} fib saddr . iif oif exists return\ncounter drop"));
        let mut checks = vec!["ct state invalid counter drop\nmeta mark set 0".to_owned()];
        let mut sources = Vec::new();
        for (group, network) in &plan.guests {
            let (set, sponsor) = (set_name(&network.name), network.sponsor);
            let outside = if network.internal {
                "goto deny".to_owned()
            } else {
                format!(
                    "ct status dnat ct original ip daddr != {services} goto allow
                     ip daddr {cluster} goto deny
                     fib daddr type != local goto egress"
                )
            };
            // The first rule ends the connections of a former sponsor, whose address can pass to another network.
            let rules = format!(
                "ct reply ip daddr {cluster} ct reply ip daddr != {gateway} ct reply ip daddr != @{set} goto deny
                 ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 goto allow
                 ip daddr @{set} goto allow
                 {outside}"
            );
            self.chain(&format!("guest_{group}"), rules);
            checks.push(format!("iifgroup {group} goto guest_{group}"));
            sources.push(format!("iifgroup {group} ip daddr {sponsor} snat to {gateway}"));
            sources.push(format!("iifgroup {group} snat to {sponsor}"));
        }
        self.chain("from_guest", checks.join("\n") + "\ngoto deny");
        let rules = format!(
            "ct direction reply iifname != \"{TUNNEL}\" goto allow
             ct direction reply ct reply ip daddr vmap @receivers
             counter drop"
        );
        self.chain("to_guest", rules);
        self.chain("guest_source", sources.join("\n"));
        self.chain("guest_leaves", format!("ip daddr {cluster} goto guest_source\nmasquerade"));
        self.hook("guest_arrives", "nat hook input priority 95", format!("{is_guest} goto guest_source"));
    }

    /// `ADDRESS` in the type stands for an address of the table's family.
    fn set(&mut self, name: &str, data_type: &str, elements: impl Iterator<Item = Element>) {
        let mut elements: Vec<_> = elements.collect();
        // The stable sort is linear for the few sorted runs that the input consists of.
        elements.sort();
        elements.dedup();
        let data_type = data_type.replace("ADDRESS", self.family.choose("ipv4_addr", "ipv6_addr"));
        self.sets.insert(name.to_owned(), Set { data_type, elements });
    }

    pub(super) fn chain(&mut self, name: &str, rules: String) {
        self.chains.insert(name.to_owned(), Chain { hook: None, rules });
    }

    pub(super) fn hook(&mut self, name: &str, hook: &'static str, rules: String) {
        self.chains.insert(name.to_owned(), Chain { hook: Some(hook), rules });
    }
}

/// Users choose network names. The readable part is for operators, and the hash keeps different names apart.
fn set_name(network: &str) -> String {
    let readable: String =
        network.chars().take(40).map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    format!("net_{readable}_{}", hex(&digest(&SHA256, network.as_bytes()).as_ref()[..12]))
}
