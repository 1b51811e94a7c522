//! Computes where requests to a service may be routed: the endpoints that the leader sends to every balancer.
//!
//! Invariant: the endpoints are a function of the state. An endpoint is an instance that should run, is ready, and is
//! on a node that is not down. An instance that should stop is no longer an endpoint, so balancers stop using it before
//! it is stopped. An instance that has yet to restore its data from a backup is not an endpoint either, because clients
//! would see an empty database. Each instance receives traffic on the port of its own generation. The only
//! endpoints that are not ready are [fallbacks](ClusterState::is_fallback), on ports that only other services reach,
//! and the unhealthy replicas of a service that has no ready one.
//!
//! See `balance` in `agent/core` for how an endpoint is selected for a request.

mod book;
mod certificates;
mod client_addresses;
mod exposure;
mod port_claim;
mod weights;

use std::{collections::BTreeSet, time::Duration};

use skein_common::{
    InstanceId, ServiceId,
    endpoint::{BalancedPort, Endpoint, EndpointPlace, ServiceEndpoints},
    instance::{Instance, InstancePhase, Slot},
    service::{LocalityPreference, PortPublishing, PortSpec, Protocol, Route},
};

pub use self::book::{EndpointBook, SentEndpoints, touched};
use crate::{
    state::{ClusterState, Service},
    workloads::handovers::{self, Frontend},
};

impl ClusterState {
    /// The service as balancers and name servers see it. Services of a stack are always included, because containers of
    /// the stack look up their names.
    #[must_use]
    pub fn endpoints_of(&self, id: ServiceId) -> Option<ServiceEndpoints> {
        if id == certificates::console_entry() {
            return self.console_endpoints();
        }
        let is_known = |service: &Service| {
            !service.spec.ports.is_empty() || service.address.is_some() || !service.spec.stack().is_empty()
        };
        let service = self.service(id).filter(|service| !self.is_retired(service) && is_known(service))?;
        let is_serving = |instance: &&Instance| {
            self.is_serving(instance) && !self.volumes().lacks_data(instance.service, instance.slot)
        };
        let mut serving: Vec<&Instance> =
            self.instances_of(id).map(AsRef::as_ref).filter(is_serving).collect();
        if serving.is_empty() {
            let all = self.instances_of(id).map(AsRef::as_ref);
            serving.extend(all.filter(|one| one.observed.is_last_resort() && self.is_fallback(one)));
        }
        let weights = weights::of(self, service, &serving);
        let prefer = service.spec.balance.prefer.as_ref();
        let (ports, mut routes) = self.served_by(service);
        let earlier = self.earlier_specs(service);
        for spec in &earlier {
            self.keep_access_rules(spec, &mut routes);
        }
        for route in &mut routes {
            self.exclude_containers(&mut route.rules.allow_from);
        }
        // On a routed network, the kernel delivers to fallbacks instead.
        let needs_fallbacks =
            serving.is_empty() && !service.spec.networking.routed && !service.spec.is_proxied();
        let fallbacks =
            needs_fallbacks.then(|| self.instances_of(id).map(AsRef::as_ref)).into_iter().flatten();
        let fallbacks: Vec<&Instance> = fallbacks.filter(|one| self.is_fallback(one)).collect();
        let balanced = |port: PortSpec| {
            let is_private = !service.spec.has_fixed_number(&port)
                && routes.iter().all(|route| route.port != port.container_port);
            if is_private && !fallbacks.is_empty() {
                self.balanced(service, port, &routes, &fallbacks, &weights::of(self, service, &fallbacks))
            } else {
                self.balanced(service, port, &routes, &serving, &weights)
            }
        };
        let mut ports: Vec<BalancedPort> = ports.into_iter().map(balanced).collect();
        // The balancer must not listen on a port that a process in the node's network namespace needs.
        let uses_host = service.spec.networking.uses_host();
        for port in ports.iter_mut().filter(|port| uses_host && port.published == Some(port.container_port)) {
            port.published = None;
        }
        if let Some(prefer) = prefer {
            ports.iter_mut().flat_map(|port| &mut port.endpoints).for_each(|endpoint| {
                endpoint.place = self.place(endpoint.instance, prefer);
            });
        }
        let mut policy = self.policy_of(service, &earlier, &ports);
        // No instance is going to start, so ports refuse connections as in Docker, and routes fail immediately.
        if service.has_closed_ports() {
            ports.iter_mut().for_each(|port| port.published = None);
            policy.timeouts.hold = Some(Duration::ZERO);
        }
        Some(ServiceEndpoints {
            service: id,
            name: service.spec.name.clone(),
            stack: service.spec.stack().to_owned(),
            aliases: service.spec.aliases.clone(),
            address: service.address.filter(|_| !uses_host),
            policy,
            route_keys_on_disk: !routes.is_empty() && self.settings.config.networking.route_keys_on_disk(),
            port_claim: self.port_claim(service, &ports, &routes),
            ports,
            routes: self.with_certificates(self.with_plain_routes(&service.spec, routes)),
        })
    }

    /// Whether other services reach this instance while its service has no ready one. Under Docker Compose, a health
    /// check hides nothing, so a project's services may need each other to become healthy. A readiness probe opts out.
    pub(crate) fn is_fallback(&self, instance: &Instance) -> bool {
        let is_starting = instance.observed.progress.phase == InstancePhase::Running
            && self
                .spec_of(instance)
                .is_some_and(|spec| spec.is_in_project() && spec.container.probes.readiness.is_none());
        instance.is_live()
            && (is_starting || instance.observed.is_last_resort())
            && !self.is_out_of_reach(instance)
            && !self.volumes().lacks_data(instance.service, instance.slot)
    }

    /// The ports and routes whose traffic the service receives. During a handover, they differ from those in its spec.
    fn served_by(&self, service: &Service) -> (Vec<PortSpec>, Vec<Route>) {
        let is_served = |frontend| !service.pruned && !self.handovers.contains_key(&frontend);
        let mut routes = service.spec.routes.clone();
        routes.retain(|route| is_served(Frontend::of_route(route)));
        let mut ports = [service.spec.ports.clone(), self.exposed_by(service)].concat();
        for port in &mut ports {
            if let PortPublishing::Ingress { port: published } = &mut port.publish {
                published.take_if(|number| {
                    !is_served(Frontend::Port(port.protocol, *number))
                        || self
                            .ingress_owner(port.protocol, *number)
                            .is_some_and(|owner| owner != service.id && !service.has_closed_ports())
                });
            }
        }
        for (frontend, handover) in self.handovers_from(service.id) {
            let new_routes = self.service(handover.to).into_iter().flat_map(|owner| &owner.spec.routes);
            let moved = new_routes.filter(|route| Frontend::of_route(route) == *frontend);
            routes.extend(moved.map(|route| self.handed_over(route, handover)));
            let published = if let Frontend::Port(_, number) = frontend { Some(*number) } else { None };
            let publish = PortPublishing::Ingress { port: published };
            let port = PortSpec { container_port: handover.port, protocol: frontend.protocol(), publish };
            if !ports.contains(&port) {
                ports.push(port);
            }
        }
        // Balancers prefer an unpublished port for routes and names, which must reach all replicas.
        for port in service.spec.ports.iter().filter(|port| service.spec.replica_range(port).is_some()) {
            let shared = PortSpec { publish: PortPublishing::Ingress { port: None }, ..*port };
            if !ports.contains(&shared) {
                ports.push(shared);
            }
        }
        (ports, routes)
    }

    /// Ports that the spec does not declare, but the images expose or an earlier generation declares. While no current
    /// instance has run yet, the ports of earlier instances are used, so that requests during a restart wait instead of
    /// failing.
    pub(crate) fn exposed_by(&self, service: &Service) -> Vec<PortSpec> {
        if service.address.is_none() {
            return Vec::new();
        }
        let exposed = |is_asked: fn(&Instance) -> bool| -> BTreeSet<(u16, Protocol)> {
            let instances = || self.instances_of(service.id).filter(|instance| is_asked(instance));
            let earlier = instances().filter(|one| one.is_live() && one.generation != service.generation);
            let declared = earlier.filter_map(|one| self.spec_of(one)).flat_map(|spec| &spec.ports);
            let declared = declared.map(|port| (port.container_port, port.protocol));
            let ports = instances().flat_map(|instance| &instance.observed.exposed);
            ports.map(|port| (port.container_port, port.protocol)).chain(declared).collect()
        };
        let runs = |instance: &std::sync::Arc<Instance>| {
            instance.is_live() && instance.observed.progress.phase.is_running()
        };
        let has_run = self.instances_of(service.id).any(runs);
        let found = if has_run { exposed(Instance::is_live) } else { exposed(|_| true) };
        let declared = &service.spec.ports;
        let is_new = |(port, protocol): &(u16, Protocol)| {
            !declared.iter().any(|known| (known.container_port, known.protocol) == (*port, *protocol))
        };
        let publish = PortPublishing::Ingress { port: None };
        let spec = |(container_port, protocol)| PortSpec { container_port, protocol, publish };
        found.into_iter().filter(is_new).map(spec).collect()
    }

    fn balanced(
        &self,
        service: &Service,
        port: PortSpec,
        routes: &[Route],
        serving: &[&Instance],
        weights: &[u32],
    ) -> BalancedPort {
        let PortSpec { container_port, protocol, publish } = port;
        let published = match publish {
            PortPublishing::Ingress { port } => port,
            // The engine publishes the port on the instance's own node.
            PortPublishing::Host { .. } => None,
        };
        // An earlier generation may have another container port behind the same published port or route.
        let own_port = |instance: &Instance| {
            let spec = self.spec_of(instance).filter(|_| instance.generation != service.generation)?;
            let routes =
                routes.iter().filter(|route| (route.port, Protocol::Tcp) == (container_port, protocol));
            let published = published.map(|number| Frontend::Port(protocol, number));
            let mut frontends = published.into_iter().chain(routes.map(Frontend::of_route));
            frontends.find_map(|frontend| handovers::container_port(spec, &frontend))
        };
        // A scale-down can leave a gap in the numbers.
        let exists =
            |slot: &Slot| self.instances_of(service.id).any(|one| one.slot == *slot && one.is_live());
        let slot = service.spec.replica_behind(&port).map(Slot::Number).filter(exists);
        let behind = serving.iter().zip(weights).filter(|(one, _)| slot.is_none_or(|slot| one.slot == slot));
        let endpoints = behind.filter_map(|(instance, weight)| {
            let container_port = own_port(instance).unwrap_or(container_port);
            self.endpoint(PortSpec { container_port, ..port }, instance, *weight)
        });
        BalancedPort { container_port, protocol, published, endpoints: endpoints.collect() }
    }

    fn endpoint(&self, port: PortSpec, instance: &Instance, weight: u32) -> Option<Endpoint> {
        let (node, spec) = (self.node(instance.node?)?, self.spec_of(instance)?);
        let wanted = (port.container_port, port.protocol);
        // A port can be declared in one version of the spec and only exposed by the image in another.
        let mut bindings = instance.ports.iter().chain(&instance.observed.exposed);
        let binding = bindings.find(|binding| (binding.container_port, binding.protocol) == wanted);
        let is_declared = || spec.ports.iter().any(|own| (own.container_port, own.protocol) == wanted);
        let routed = if spec.networking.uses_host() { node.network.address() } else { instance.address };
        let (host, port) = match routed {
            Some(address) if binding.is_some() || is_declared() => (address.to_string(), port.container_port),
            _ => (node.description.address.clone(), binding?.host_port),
        };
        Some(Endpoint { instance: instance.id, host, port, weight, place: None })
    }

    fn place(&self, instance: InstanceId, prefer: &LocalityPreference) -> Option<EndpointPlace> {
        let node = self.node(self.instance(instance)?.node?)?;
        let zone = match prefer {
            LocalityPreference::LocalNode => "",
            LocalityPreference::SameZone { label } => node.label(label).unwrap_or_default(),
        };
        Some(EndpointPlace { node: node.id, zone: zone.to_owned() })
    }
}

#[cfg(test)]
mod tests;
