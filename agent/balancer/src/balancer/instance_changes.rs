//! Applies the most frequent update, in which only instances come and go, without reading the other services.

use std::sync::Arc;

use skein_common::{endpoint::ServiceEndpoints, service::Protocol};

use super::{Balancer, served_port::key};

impl Balancer {
    pub(super) fn knows_hosts(&self, services: &[Arc<ServiceEndpoints>]) -> bool {
        let mut endpoints = services.iter().flat_map(|one| &one.ports).flat_map(|port| &port.endpoints);
        endpoints.all(|endpoint| self.hosts.address(&endpoint.host).is_some())
    }

    pub(super) async fn replace_instances(&mut self, changed: &[Arc<ServiceEndpoints>]) {
        for service in changed {
            for port in &service.ports {
                let all = if port.protocol == Protocol::Tcp { &self.served } else { &self.datagrams };
                let Some(served) = all.get(&key(service, port)).map(|one| &one.service_port) else {
                    continue;
                };
                let endpoints = self.resolve(&port.endpoints, service.policy.prefer.as_ref());
                self.leaving.extend(served.update(&served.state().policy, &endpoints));
            }
        }
        if self.has_down_nodes {
            self.abort_lost_connections().await;
        }
        if let Some(addresses) = &self.virtual_addresses {
            addresses.publish_instances(changed);
        }
    }
}
