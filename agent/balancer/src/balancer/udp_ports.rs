//! Reconciles UDP ports with the endpoints from the leader.
//!
//! The same port number can be served for both TCP and UDP.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    endpoint::{BalancedPort, ServiceEndpoints},
    service::Protocol,
};
use tokio::time::Instant;

use super::{
    Balancer, PortKey, TRY_AGAIN,
    served_port::{ServedPort, key},
};

fn ports(service: &ServiceEndpoints) -> impl Iterator<Item = &BalancedPort> {
    service.ports.iter().filter(|port| port.protocol == Protocol::Udp)
}

impl Balancer {
    /// Makes ports and sockets match the endpoints.
    pub(super) async fn serve_datagrams(&mut self, services: &[Arc<ServiceEndpoints>]) {
        let all = services.iter().flat_map(|service| ports(service).map(|port| key(service, port)));
        let wanted: BTreeSet<PortKey> = all.collect();
        let (kept, gone) =
            std::mem::take(&mut self.datagrams).into_iter().partition(|(key, _)| wanted.contains(key));
        self.datagrams = kept;
        for served in gone.into_values() {
            self.leaving.extend(served.service_port.remove_all_endpoints());
        }
        for service in services {
            for port in ports(service) {
                let endpoints = self.resolve(&port.endpoints, service.policy.prefer.as_ref());
                let new =
                    || ServedPort::new(service, key(service, port), &self.signals, self.network.clone());
                let served = self.datagrams.entry(key(service, port)).or_insert_with(new);
                self.leaving.extend(served.service_port.update(&service.policy, &endpoints));
                self.open_udp_port(service, port).await;
            }
        }
    }

    /// Opens the published port if it is not open yet.
    async fn open_udp_port(&mut self, service: &ServiceEndpoints, port: &BalancedPort) {
        let key = key(service, port);
        let Some(served) = self.datagrams.get_mut(&key) else { return };
        let Some(address) = served.address_to_open(self.config.ingress, service, port) else { return };
        let service_port = Arc::clone(&served.service_port);
        let opened = match self.holders.check(Protocol::Udp, address).await.and_then(|()| self.threads()) {
            Ok(threads) => {
                let opened = threads.receive(address, &service_port).await;
                self.holders.record_bind(Protocol::Udp, address, opened)
            }
            Err(error) => Err(error),
        };
        let Some(served) = self.datagrams.get_mut(&key) else { return };
        if !served.record_listen_result(opened, &service.name, port, address.ip()) {
            self.retry_at = Some(Instant::now() + TRY_AGAIN);
        }
    }
}
