//! Decides whether the containers of a service see the addresses of outside clients.
//!
//! Invariant: no upgrade changes the result for a service. Only its spec does.

use skein_common::service::{BalanceMode, PortPublishing, PortSpec, Protocol};

use crate::state::Service;

impl Service {
    /// Whether balancers are asked to pass on the addresses of clients.
    #[must_use]
    pub fn keeps_client_address(&self) -> bool {
        self.spec.balance.keep_client_address.unwrap_or(self.sees_clients_by_default)
    }

    /// Whether balancers forward outside traffic for which no header names the client.
    #[must_use]
    pub fn needs_client_address(&self) -> bool {
        let (spec, policy) = (&self.spec, &self.spec.balance);
        let is_relayed = |port: &PortSpec| {
            let PortPublishing::Ingress { port: Some(published) } = port.publish else { return false };
            let is_plain_tcp =
                policy.for_port(port.container_port).mode == BalanceMode::Tcp && !policy.send_proxy;
            let is_direct = spec.networking.uses_host() && published == port.container_port;
            let is_local = policy.address_of(port.protocol, published).is_some_and(|at| at.is_loopback());
            (port.protocol == Protocol::Udp || is_plain_tcp) && !is_direct && !is_local
        };
        spec.ports.iter().any(is_relayed)
            || !policy.send_proxy && spec.routes.iter().any(|route| route.rules.tls_passthrough)
    }

    /// Why all clients appear as a node although the spec has not asked for that, followed by the remedy.
    #[must_use]
    pub fn client_address_warning(&self) -> Option<&'static str> {
        if self.spec.balance.keep_client_address == Some(false) || !self.needs_client_address() {
            None
        } else if !self.spec.networking.routed {
            Some("the cluster uses host ports: run skein network switch, or publish with mode: host")
        } else if self.spec.networking.uses_host() {
            Some("the containers use their node's network: connect to the container port instead")
        } else if !self.keeps_client_address() {
            Some("that was the default before version 0.6: set x-skein.balance.keep_client_address to true")
        } else {
            None
        }
    }
}
