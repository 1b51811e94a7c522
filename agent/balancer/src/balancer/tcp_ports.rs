//! Reconciles TCP ports with the endpoints from the leader: the ports of services, and those that routes share.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io,
    net::SocketAddr,
    sync::Arc,
};

use skein_agent_core::balance;
use skein_common::{
    endpoint::{BalancedPort, ServiceEndpoints},
    service::{BalancePolicy, Protocol},
};
use tokio::time::Instant;

use super::{
    Balancer, CLOSED_PORT_GRACE, TRY_AGAIN, health_checks,
    served_port::{ServedPort, key},
};
use crate::{
    port_key::PortKey, port_listeners::OpenPort, service_port::ServicePort, shared_port::PortOwner,
    tcp::ResumedSession,
};

impl Balancer {
    /// Makes the ports of services match the endpoints.
    pub(super) async fn serve_tcp_ports(&mut self, services: &[Arc<ServiceEndpoints>]) {
        let wanted: BTreeSet<PortKey> = services.iter().flat_map(|service| keys(service)).collect();
        // Before new ports are opened, so that a port can move from one service to another.
        let (kept, gone) =
            std::mem::take(&mut self.served).into_iter().partition(|(key, _)| wanted.contains(key));
        self.served = kept;
        let until = Instant::now() + CLOSED_PORT_GRACE;
        self.closed.extend(gone.into_values().map(|served| (until, served.service_port)));
        for service in services {
            for port in tcp_ports(service) {
                let endpoints = self.resolve(&port.endpoints, service.policy.prefer.as_ref());
                self.serve_port(service, port, endpoints).await;
            }
        }
    }

    /// Continues the sessions of the previous process. Call it before the first report of applied endpoints, so that
    /// their instances do not appear drained.
    pub(super) async fn resume_sessions(&mut self) {
        let mut resumed = Vec::new();
        for session in self.sockets.take_sessions() {
            let state = &session.state;
            // A session outlives its port.
            let port = match state.port.and_then(|key| self.served.get(&key)) {
                Some(served) => Arc::clone(&served.service_port),
                None => {
                    Arc::new(ServicePort::new(String::new(), BalancePolicy::default(), self.signals.clone()))
                }
            };
            let Some(held) = port.resume_lease(state.instance, state.endpoint) else { continue };
            if held.load().is_closed() {
                self.leaving.push((state.instance, Arc::clone(held.load())));
            }
            resumed.push(ResumedSession { session, port, held });
        }
        if !resumed.is_empty()
            && let Ok(threads) = self.threads()
        {
            tracing::info!(
                sessions = resumed.len(),
                "took over the TCP sessions of the previous agent process"
            );
            threads.resume(resumed).await;
        }
    }

    async fn serve_port(
        &mut self,
        service: &ServiceEndpoints,
        port: &BalancedPort,
        endpoints: Vec<balance::ResolvedEndpoint>,
    ) {
        let new = || ServedPort::new(service, key(service, port), &self.signals, self.network.clone());
        let served = self.served.entry(key(service, port)).or_insert_with(new);
        self.leaving
            .extend(served.service_port.update(&service.policy.for_port(port.container_port), &endpoints));
        match (&service.policy.check, &served.checking) {
            (Some(_), None) => {
                let checking = self.stop.child_token();
                tokio::spawn(health_checks::run(Arc::clone(&served.service_port), checking.clone()));
                served.checking = Some(checking.drop_guard());
            }
            (None, Some(_)) => {
                served.checking = None;
                served.service_port.end_checks();
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
        let Some(address) = served.address_to_open(self.config.ingress, service, port) else { return };
        let owner = PortOwner::Service(Arc::clone(&served.service_port));
        let listened = self.listen(address, &owner).await;
        let Some(served) = self.served.get_mut(&key(service, port)) else { return };
        if !served.record_listen_result(listened, &service.name, port, address.ip()) {
            self.retry_at = Some(Instant::now() + TRY_AGAIN);
        }
    }

    /// Makes shared ports match the routes.
    pub(super) async fn serve_routes(&mut self, services: &[Arc<ServiceEndpoints>]) {
        let served = &self.served;
        self.shared_ports.update(services, |service, port| {
            let first = (service, port, None);
            let mut service_ports =
                served.range(first..).take_while(|(key, _)| (key.0, key.1) == (service, port));
            service_ports.next().map(|(_, served)| Arc::clone(&served.service_port))
        });
        let shared_ports: BTreeMap<u16, PortOwner> = self
            .shared_ports
            .all()
            .map(|(port, shared_port)| (port, PortOwner::Shared(Arc::clone(shared_port))))
            .collect();
        self.shared.retain(|port, _| shared_ports.contains_key(port));
        for (port, owner) in shared_ports {
            if matches!(self.shared.get(&port), Some(Ok(_))) {
                continue;
            }
            let listened = self.listen((self.config.ingress, port).into(), &owner).await;
            if let Err(error) = &listened {
                self.retry_at = Some(Instant::now() + TRY_AGAIN);
                if !matches!(self.shared.get(&port), Some(Err(known)) if known.kind() == error.kind()) {
                    let error = error as &dyn Error;
                    tracing::warn!(port, address = %self.config.ingress, error, "failed to listen on a route port; retrying");
                }
            }
            self.shared.insert(port, listened);
        }
        // Routes come last in a pass.
        self.holders.end_pass();
        let served = self
            .shared_ports
            .served(services, |port| self.shared.get(&port)?.as_ref().err().map(ToString::to_string));
        self.certificates.send_if_modified(|known| std::mem::replace(known, served) != *known);
    }

    async fn listen(&mut self, address: SocketAddr, owner: &PortOwner) -> io::Result<OpenPort> {
        self.holders.check(Protocol::Tcp, address).await?;
        let opened = self.threads()?.listen(address, owner).await;
        self.holders.record_bind(Protocol::Tcp, address, opened)
    }
}

fn tcp_ports(service: &ServiceEndpoints) -> impl Iterator<Item = &BalancedPort> {
    service.ports.iter().filter(|port| port.protocol == Protocol::Tcp)
}

fn keys(service: &ServiceEndpoints) -> impl Iterator<Item = PortKey> {
    tcp_ports(service).map(|port| key(service, port))
}
