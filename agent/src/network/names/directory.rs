//! Identifies the client of a query, and finds the answer that this client may see.
//!
//! Invariant: a name is not reported as missing merely because the agent has not identified its containers yet.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use hickory_proto::op::ResponseCode;
use skein_agent_core::names::{DnsAnswer, RoutedZone, ServiceZone};
use skein_common::routed::{Ipv6Prefix, NetworkView};
use tokio::{sync::watch, time};

use super::{
    forward,
    wire::{self, DnsQuery},
};
use crate::network::{local_containers::LocalContainers, node_checks::NodeChecks};

/// A container may send a query before the engine has reported its address.
const NEW_CONTAINER_WITHIN: Duration = Duration::from_millis(500);
/// How much longer a query waits for the engine after a restart. Clients usually retry after five seconds.
const LISTED_WITHIN: Duration = Duration::from_secs(4);

/// All that the name server knows.
pub(crate) struct NameDirectory {
    flat: Arc<ArcSwap<ServiceZone>>,
    /// Rebuilt by the first query after the view has changed.
    routed: ArcSwap<RoutedZone>,
    pub(super) network: watch::Receiver<Arc<NetworkView>>,
    containers: watch::Receiver<Arc<LocalContainers>>,
    pub(super) checks: NodeChecks,
}

impl NameDirectory {
    pub(crate) fn new(
        flat: Arc<ArcSwap<ServiceZone>>,
        network: watch::Receiver<Arc<NetworkView>>,
        containers: watch::Receiver<Arc<LocalContainers>>,
        checks: NodeChecks,
    ) -> Self {
        Self { flat, routed: ArcSwap::default(), network, containers, checks }
    }

    /// Answers a query to the server at `own`; `None` = the client is unknown.
    pub(super) fn try_answer(&self, query: &DnsQuery, client: Ipv4Addr, own: Ipv4Addr) -> Option<DnsAnswer> {
        let (flat, routed) = (self.flat.load(), self.routed());
        if let Some(member) = routed.view().members.get(&client) {
            let answer = routed.answer(&flat, member, &query.name, query.kind);
            for service in routed.shared_network_uses(member, &answer) {
                self.checks.record_shared_network_use(member.service, service);
            }
            return Some(answer);
        }
        let service = self.containers.borrow().services.get(&client.into()).copied();
        let stack = service.and_then(|service| flat.stack_of(service));
        (service.is_some() || is_own(client, own)).then(|| flat.answer(stack, &query.name, query.kind))
    }

    /// Like [`Self::try_answer`], but waits for an unknown client to appear.
    pub(super) async fn answer(
        &self,
        query: &DnsQuery,
        client: Ipv4Addr,
        own: Ipv4Addr,
    ) -> Result<DnsAnswer, ResponseCode> {
        if let Some(answer) = self.try_answer(query, client, own) {
            return Ok(answer);
        }
        // The gateway serves only instances, which are in the view before they start.
        if self.network.borrow().settings.as_ref().is_some_and(|settings| settings.gateway == own) {
            return Err(ResponseCode::Refused);
        }
        let mut containers = self.containers.clone();
        let appears = containers.wait_for(|known| known.services.contains_key(&client.into()));
        drop(time::timeout(NEW_CONTAINER_WITHIN, appears).await);
        let without_stack = self.flat.load().answer(None, &query.name, query.kind);
        if without_stack != DnsAnswer::NotOurs {
            drop(time::timeout(LISTED_WITHIN, containers.wait_for(|known| known.is_listed)).await);
        }
        match self.try_answer(query, client, own) {
            Some(answer) => Ok(answer),
            None if without_stack == DnsAnswer::NoSuchName && !containers.borrow().is_listed => {
                Err(ResponseCode::ServFail)
            }
            None => Ok(without_stack),
        }
    }

    /// Returns the resolvers for the client's other queries; `None` = they are refused.
    pub(super) async fn resolvers(&self, client: Ipv4Addr, own: Ipv4Addr) -> Option<Vec<SocketAddr>> {
        let routed = self.routed();
        // If the query comes from one of this machine's resolvers, forwarding would send it back to that resolver.
        if is_own(client, own)
            || !(wire::is_private_source(client.into()) || routed.is_cluster_address(client))
        {
            return None;
        }
        let chosen =
            self.containers.borrow().resolvers.get(&client).map(|servers| forward::resolvers(servers, own));
        let Some(mut chosen) = chosen else { return Some(forward::node_resolvers(own).await) };
        // The agent reaches more than the instance does.
        chosen.retain(|server| match server.ip().to_canonical() {
            IpAddr::V4(address) if routed.is_cluster_address(address) => routed.reaches(client, address),
            IpAddr::V6(address) if Ipv6Prefix::extract(address).is_some() => false,
            address => !address.is_loopback() && !address.is_unspecified(),
        });
        Some(chosen)
    }

    pub(super) fn routed(&self) -> Arc<RoutedZone> {
        let view = Arc::clone(&self.network.borrow());
        if !Arc::ptr_eq(self.routed.load().view(), &view) {
            self.routed.store(Arc::new(RoutedZone::new(&view)));
        }
        self.routed.load_full()
    }
}

/// Whether a query comes from this machine, whose kernel uses the destination as the source address.
fn is_own(client: Ipv4Addr, own: Ipv4Addr) -> bool {
    client == Ipv4Addr::LOCALHOST || client == own
}
