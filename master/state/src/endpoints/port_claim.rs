//! Tells nodes when a service may take a port that they have reserved for another process.

use skein_common::{
    endpoint::BalancedPort,
    service::{PortPublishing, Route, ServiceSpec},
};

use crate::state::{ClusterState, Service};

impl ClusterState {
    /// A number that changes when a user deploys or changes the service. It also changes when an earlier instance that
    /// listens on its node ends, because that may have been the other process.
    pub(super) fn port_claim(&self, service: &Service, ports: &[BalancedPort], routes: &[Route]) -> u64 {
        if routes.is_empty() && ports.iter().all(|port| port.published.is_none()) {
            return 0;
        }
        let deployed = self.deployments(service.spec.stack()).last().map(|one| one.revision);
        let revision = deployed.unwrap_or(service.created_revision).max(service.user_revision);
        let earlier = self.instances_of(service.id).filter(|one| one.generation != service.generation);
        let specs = earlier.filter(|one| one.occupies().is_some()).filter_map(|one| self.spec_of(one));
        (revision.0 << 16) + specs.filter(|spec| listens_on_node(spec)).count() as u64
    }
}

fn listens_on_node(spec: &ServiceSpec) -> bool {
    spec.networking.uses_host()
        || spec.ports.iter().any(|port| matches!(port.publish, PortPublishing::Host { .. }))
}
