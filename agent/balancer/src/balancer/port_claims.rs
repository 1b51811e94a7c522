//! Lists the ports of the machine that services want, and prepares the firewall for them.
//!
//! Invariant: `DOCKER-USER` applies to a new port before it opens.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use skein_agent_network::DockerUserJump;
use skein_common::{
    endpoint::ServiceEndpoints,
    service::{HTTP_PORT, Protocol, Route},
};
use tokio::task;

use super::{Balancer, served_port::published_address};
use crate::{host::port_holders::PortClaims, shared_port::challenges};

impl Balancer {
    pub(super) async fn claim_ports(&mut self, services: &[Arc<ServiceEndpoints>]) {
        self.holders.begin_pass(claims(self.config.ingress, services));
        self.sync_docker_user(|_| false).await;
    }

    /// Updates the jump to `DOCKER-USER` if the ports have changed, or if it `is_due` anyway.
    pub(super) async fn sync_docker_user(&mut self, is_due: fn(&DockerUserJump) -> bool) {
        let Some(ports) = self.holders.own_ports() else { return };
        let Some(mut jump) = self.docker_user.take_if(|jump| !jump.covers(&ports) || is_due(jump)) else {
            return;
        };
        let synced = task::spawn_blocking(move || {
            jump.sync(ports);
            jump
        });
        self.docker_user = Some(synced.await.unwrap_or_default());
    }
}

/// The claim on a shared port changes with that of any of its services.
fn claims(ingress: IpAddr, services: &[Arc<ServiceEndpoints>]) -> PortClaims {
    let mut claims = PortClaims::new();
    for service in services {
        let (_, has_challenges) = challenges::thumbprints(std::slice::from_ref(service));
        let shared = service.routes.iter().flat_map(Route::claimed_keys).map(|(key, _)| key.listen);
        let shared = shared
            .chain(has_challenges.then_some(HTTP_PORT))
            .map(|port| (Protocol::Tcp, (ingress, port).into()));
        let published = service
            .ports
            .iter()
            .filter_map(|port| Some((port.protocol, published_address(ingress, service, port)?)));
        for port in BTreeSet::from_iter(published.chain(shared)) {
            let claim = claims.entry(port).or_default();
            *claim = claim.wrapping_add(service.port_claim);
        }
    }
    claims
}
