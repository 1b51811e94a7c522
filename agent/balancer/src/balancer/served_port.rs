//! One TCP or UDP port of a service, and the address at which it listens.

use std::{
    error::Error,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use skein_common::{
    endpoint::{BalancedPort, ServiceEndpoints},
    routed::NetworkView,
};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::{
    port_key::PortKey,
    port_listeners::OpenPort,
    service_port::{PortSignals, ServicePort, client_filter::ClientFilter},
};

/// One port of a service.
pub(super) struct ServedPort {
    pub(super) service_port: Arc<ServicePort>,
    pub(super) listening: Option<OpenPort>,
    address: Option<SocketAddr>,
    /// Stops the health checks when it is dropped.
    pub(super) checking: Option<DropGuard>,
    /// Why the port could not be opened; logged once.
    pub(super) trouble: Option<io::Error>,
}

impl ServedPort {
    pub(super) fn new(
        service: &ServiceEndpoints,
        key: PortKey,
        signals: &PortSignals,
        network: Option<watch::Receiver<Arc<NetworkView>>>,
    ) -> Self {
        let (name, policy) = (service.name.clone(), service.policy.clone());
        let mut port = ServicePort::new(name, policy, signals.clone());
        port.key = Some(key);
        port.filter = network.map(|network| ClientFilter { service: service.service, network });
        Self { service_port: Arc::new(port), listening: None, address: None, checking: None, trouble: None }
    }

    /// Where to listen, unless the port is already open there. Closes it if it is open elsewhere.
    pub(super) fn address_to_open(
        &mut self,
        ingress: IpAddr,
        service: &ServiceEndpoints,
        port: &BalancedPort,
    ) -> Option<SocketAddr> {
        let address = published_address(ingress, service, port)?;
        if self.address.replace(address) != Some(address) {
            self.listening = None;
        }
        self.listening.is_none().then_some(address)
    }

    /// Records whether its published port could be opened, and logs a change. Returns false if it must be retried.
    pub(super) fn record_listen_result(
        &mut self,
        opened: io::Result<OpenPort>,
        name: &str,
        port: &BalancedPort,
        at: IpAddr,
    ) -> bool {
        let (number, protocol) = (port.published, port.protocol);
        match opened {
            Ok(listening) => {
                tracing::info!(service = name, port = number, %protocol, address = %at, "serving published port");
                self.trouble = None;
                self.listening = Some(listening);
                true
            }
            Err(error) => {
                if self.trouble.as_ref().map(ToString::to_string) != Some(error.to_string()) {
                    let error = &error as &dyn Error;
                    tracing::warn!(service = name, port = number, %protocol, address = %at, error, "failed to listen on a published port; retrying");
                }
                self.trouble = Some(error);
                false
            }
        }
    }
}

pub(super) fn published_address(
    ingress: IpAddr,
    service: &ServiceEndpoints,
    port: &BalancedPort,
) -> Option<SocketAddr> {
    let limited = service.policy.address_of(port.protocol, port.published?);
    Some(SocketAddr::new(listen_address(ingress, limited), port.published?))
}

/// A service cannot open a port at an address that the agent's `ingress` address excludes, except on loopback.
fn listen_address(ingress: IpAddr, limited: Option<IpAddr>) -> IpAddr {
    match limited {
        Some(address) if ingress.is_unspecified() && (ingress.is_ipv6() || address.is_ipv4()) => address,
        Some(address) if address != ingress && !ingress.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        _ => ingress,
    }
}

pub(super) fn key(service: &ServiceEndpoints, port: &BalancedPort) -> PortKey {
    (service.service, port.container_port, port.published)
}
