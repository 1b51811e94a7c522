//! Applies the most frequent update, in which only instances come and go, without reading the other services.

use std::{net::IpAddr, sync::Arc};

use skein_agent_core::EndpointTable;
use skein_common::{endpoint::ServiceEndpoints, service::Protocol};

use super::{Balancer, served_port::key};

impl Balancer {
    pub(super) fn knows_hosts(&self, services: &[Arc<ServiceEndpoints>]) -> bool {
        services.iter().all(|service| self.addresses(service).all(|address| address.is_some()))
    }

    fn addresses(&self, service: &ServiceEndpoints) -> impl Iterator<Item = Option<IpAddr>> {
        service
            .ports
            .iter()
            .flat_map(|port| &port.endpoints)
            .map(|endpoint| self.hosts.address(&endpoint.host))
    }

    pub(super) async fn replace_instances(
        &mut self,
        changed: &[Arc<ServiceEndpoints>],
        before: &EndpointTable,
    ) {
        let mut concerns_down_nodes = false;
        for service in changed {
            for version in before.service(service.service).into_iter().chain([service]) {
                concerns_down_nodes |= self.addresses(version).flatten().any(|at| self.down.contains(&at));
            }
            for port in &service.ports {
                let all = if port.protocol == Protocol::Tcp { &self.served } else { &self.datagrams };
                let Some(served) = all.get(&key(service, port)).map(|one| &one.service_port) else {
                    continue;
                };
                let endpoints = self.resolve(&port.endpoints, service.policy.prefer.as_ref());
                self.leaving.extend(served.update(&served.state().policy, &endpoints));
            }
        }
        if concerns_down_nodes {
            self.abort_lost_connections().await;
        }
        if let Some(addresses) = &self.virtual_addresses {
            addresses.publish_instances(changed);
        }
    }
}
