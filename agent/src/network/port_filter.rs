//! Lets only nodes reach the ports that the cluster uses internally: unpublished ports of instances, the probe port,
//! and service addresses.
//!
//! Invariant: the table only drops packets, so it never opens what another firewall closes. Nothing is filtered while
//! the nodes are unknown.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use skein_agent_balancer::{FirewallTable, HostNames, ServiceNames};
use skein_common::{network::Ipv4Network, routed::NetworkView, service::Protocol};
use tokio::{sync::watch, time};

use super::{local_containers::LocalContainers, node_checks::NodeChecks};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallConfig {
    /// Clients that are treated like nodes.
    pub trusted: Vec<Ipv4Network>,
}

pub(crate) struct PortFilter {
    pub(crate) config: FirewallConfig,
    pub(crate) network: watch::Receiver<Arc<NetworkView>>,
    pub(crate) containers: watch::Receiver<Arc<LocalContainers>>,
    pub(crate) names: Option<ServiceNames>,
    pub(crate) checks: NodeChecks,
}

impl PortFilter {
    /// Runs until it is canceled.
    pub(crate) async fn run(mut self) {
        let (mut table, mut hosts) = (FirewallTable::PORTS, HostNames::default());
        // A new leader knows the source address of a node only once that node has reconnected.
        let mut sources = BTreeMap::new();
        loop {
            let view = Arc::clone(&self.network.borrow_and_update());
            let containers = Arc::clone(&self.containers.borrow_and_update());
            // Until then, the table of the previous run knows more ports.
            if containers.is_listed {
                let names: Vec<_> = view.nodes.values().map(|node| node.host.as_str()).collect();
                hosts.refresh_due_hosts(names.into_iter()).await;
                sources.retain(|node, _| view.nodes.contains_key(node));
                sources.extend(view.nodes.values().filter_map(|node| Some((node.node, node.source?))));
                let nodes = view.nodes.values().filter_map(|node| hosts.address(&node.host));
                let nodes: BTreeSet<_> = nodes.chain(sources.values().copied()).filter_map(ipv4).collect();
                table
                    .set(if nodes.is_empty() { String::new() } else { self.rules(&nodes, &containers) })
                    .await;
            }
            drop(view);
            table.repair().await;
            tokio::select! {
                Ok(()) = self.network.changed() => {}
                Ok(()) = self.containers.changed() => {}
                () = hosts.changed() => {}
                () = time::sleep(FirewallTable::REPAIR_EVERY) => {}
            }
        }
    }

    /// The chain runs after connection tracking (-200), and before Docker translates the ports (-100). A neighbor can
    /// also route packets to the addresses of containers and services through this node.
    fn rules(&self, nodes: &BTreeSet<Ipv4Addr>, containers: &LocalContainers) -> String {
        let probes = self.checks.probe_port().map(|port| (Protocol::Tcp, port));
        let ports = containers.private_ports.iter().copied().chain(probes);
        let ports = FirewallTable::elements(ports.map(|(protocol, port)| format!("{protocol} . {port}")));
        let zone = self.names.as_ref().map(|names| names.zone.load_full());
        let services = FirewallTable::elements(zone.iter().flat_map(|zone| zone.addresses()));
        let containers = FirewallTable::elements(containers.services.keys().copied().filter_map(ipv4));
        let (nodes, trusted) =
            (FirewallTable::elements(nodes), FirewallTable::elements(&self.config.trusted));
        format!(
            r#"set nodes {{ type ipv4_addr; {nodes} }}
            set trusted {{ type ipv4_addr; flags interval; auto-merge; {trusted} }}
            set ports {{ type inet_proto . inet_service; {ports} }}
            set containers {{ type ipv4_addr; {containers} }}
            set services {{ type ipv4_addr; {services} }}
            chain prerouting {{
                type filter hook prerouting priority -140
                ct state established,related accept
                iifname {{ "lo", "docker0", "skein0" }} accept
                iifname "skv*" accept
                ip saddr @nodes accept
                ip saddr @trusted accept
                ip saddr @containers fib saddr . iif oif exists accept
                meta l4proto . th dport @ports fib daddr type local counter drop
                ip daddr @containers counter drop
                ip daddr @services counter drop
            }}"#
        )
    }
}

const fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address.to_canonical() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}
