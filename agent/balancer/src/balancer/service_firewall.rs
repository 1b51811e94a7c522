//! Makes sure that a service address leads only to its service.
//!
//! A service address is a local address, so by default it also leads to every program that listens on all addresses,
//! and to every port that Docker publishes.
//!
//! Invariant: the table lists a listener before its endpoints count as applied.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use skein_agent_network::DockerUserJump;
use skein_common::{endpoint::ServiceEndpoints, service::Protocol};

use super::{Balancer, served_port::key};
use crate::host::firewall_table::FirewallTable;

/// For each port of a service address, the port on which the balancer listens.
type ListeningPorts = BTreeMap<(Ipv4Addr, Protocol, u16), u16>;

impl Balancer {
    /// Protects service addresses with an nftables table, and published ports with `DOCKER-USER`. Only one balancer on
    /// a machine may do so.
    #[must_use]
    pub fn with_firewall(self) -> Self {
        Self { firewall: Some(FirewallTable::SERVICES), docker_user: Some(DockerUserJump::default()), ..self }
    }

    pub(super) async fn update_firewall(&mut self, services: &[Arc<ServiceEndpoints>]) {
        let (Some(table), Some(addresses)) = (&mut self.firewall, &self.virtual_addresses) else { return };
        let mut ports = ListeningPorts::new();
        // A service's own published ports and routes also work at its address.
        for service in services {
            let Some(address) = service.address else { continue };
            let published = service.ports.iter().filter_map(|port| {
                let served = if port.protocol == Protocol::Tcp { &self.served } else { &self.datagrams };
                served.get(&key(service, port))?.listening.as_ref()?;
                Some((port.protocol, port.published?))
            });
            let shared = self.shared.iter().filter(|(_, open)| open.is_ok() && !service.routes.is_empty());
            let all = published.chain(shared.map(|(port, _)| (Protocol::Tcp, *port)));
            ports.extend(all.map(|(protocol, port)| ((address, protocol, port), port)));
        }
        ports.extend(addresses.listening_ports());
        let listener = self.dormant.listening_address();
        let dormant =
            services.iter().filter(|one| self.dormant.services.contains(&one.service)).flat_map(|one| {
                one.ports
                    .iter()
                    .filter_map(move |port| Some(((one.address?, port.container_port), listener?)))
            });
        table
            .set(rules(services.iter().filter_map(|service| service.address), &ports, &dormant.collect()))
            .await;
    }
}

/// The translation comes after the one of routed networks (-105), and before Docker's (-100). Translating an address
/// to itself keeps later chains from translating it.
///
/// A container reaches a dormant port only while its service is moving to the proxy path. It retransmits its SYN.
fn rules(
    addresses: impl Iterator<Item = Ipv4Addr>,
    ports: &ListeningPorts,
    dormant: &BTreeMap<(Ipv4Addr, u16), SocketAddr>,
) -> String {
    let wake = dormant
        .values()
        .next()
        .map(|listener| format!("ip daddr . tcp dport @dormant dnat to {listener};"))
        .unwrap_or_default();
    let dormant = FirewallTable::elements(dormant.keys().map(|(at, port)| format!("{at} . {port}")));
    let addresses = FirewallTable::elements(addresses);
    let listeners = FirewallTable::elements(
        ports.iter().map(|((at, protocol, _), to)| format!("{at} . {protocol} . {to}")),
    );
    let moved = ports.iter().filter(|((_, _, port), to)| port != *to);
    let moved = FirewallTable::elements(
        moved.map(|((at, protocol, port), to)| format!("{at} . {protocol} . {port} : {at} . {to}")),
    );
    format!(
        "set addresses {{ type ipv4_addr; {addresses} }}
        set listeners {{ type ipv4_addr . inet_proto . inet_service; {listeners} }}
        map moved {{ type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service; {moved} }}
        set dormant {{ type ipv4_addr . inet_service; {dormant} }}
        chain translate {{
            meta l4proto {{ tcp, udp }} dnat ip addr . port to ip daddr . meta l4proto . th dport map @moved
            dnat to ip daddr
        }}
        chain check {{
            ip daddr . meta l4proto . th dport @listeners accept
            ip daddr . tcp dport @dormant counter drop
            meta l4proto tcp counter reject with tcp reset
            meta l4proto != icmp counter reject
        }}
        chain prerouting {{ type nat hook prerouting priority -102; ip daddr @addresses goto translate; }}
        chain output {{ type nat hook output priority -102; {wake} ip daddr @addresses goto translate; }}
        chain input {{ type filter hook input priority -2; ct state new ip daddr @addresses goto check; }}"
    )
}
