//! The only code that writes objects and indexes: `put_*` inserts or replaces, `drop_*` removes.
//!
//! Invariant: after each call, every index matches the objects (`invariant::check` recomputes them all). The caller
//! (`apply`) decides whether a change is allowed.

use std::sync::Arc;

use imbl::OrdSet;
use skein_common::{
    ConfigId, InstanceId, NodeId, Resources, ServiceId, Timestamp,
    config::Config,
    event::Event,
    instance::{DesiredState, Instance, PortBinding},
    node::Node,
    service::{AutoscaleMetric, Generation, PortPublishing, Protocol, Route, ServiceSpec},
};

use super::{
    ClusterState, DemandHistory, NodeOccupancy, RecordedRequest, Service, StateIndexes,
    tunnel_facts::tunnel_facts,
};
use crate::scaling::sizing::{ReplicaLoad, ServiceSizing};

/// The data of an instance that the indexes depend on.
#[derive(PartialEq)]
struct IndexedFields<'a> {
    node: Option<NodeId>,
    occupies: Option<NodeId>,
    pending: bool,
    stopping: bool,
    ports: &'a [PortBinding],
    resized: Option<Resources>,
}

fn footprint(instance: &Instance) -> IndexedFields<'_> {
    IndexedFields {
        node: instance.node,
        occupies: instance.occupies(),
        pending: instance.node.is_none() && instance.desired == DesiredState::Run,
        stopping: instance.desired > DesiredState::Run && instance.occupies().is_some(),
        ports: &instance.ports,
        resized: instance.resized,
    }
}

fn ingress_ports(spec: &ServiceSpec) -> impl Iterator<Item = (Protocol, u16)> {
    spec.ports.iter().filter_map(|port| match port.publish {
        PortPublishing::Ingress { port: published } => published.map(|number| (port.protocol, number)),
        PortPublishing::Host { .. } => None,
    })
}

/// Names of the services to which this one has an anti-affinity.
fn repelled(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let away = spec.placement.affinities.iter().filter(|affinity| affinity.is_required_away());
    away.map(|affinity| affinity.service.as_str())
}

/// Whether everything in the two versions of a service that the indexes depend on is equal.
fn has_same_index(before: &Service, after: &Service) -> bool {
    let own = |service: &Service| {
        (service.address, service.owner, service.is_waiting(), service.pruned, service.is_stopping())
    };
    let (old, new) = (&before.spec, &after.spec);
    own(before) == own(after)
        && old.name == new.name
        && old.stack() == new.stack()
        && old.ports == new.ports
        && old.routes == new.routes
        && old.balance.proxy_from == new.balance.proxy_from
        && old.depends_on == new.depends_on
        && old.placement.affinities == new.placement.affinities
}

impl ClusterState {
    pub(crate) fn put_service(&mut self, service: Arc<Service>) {
        let before = self.services.get(&service.id).cloned();
        // Most changes concern nothing that is indexed, and each change of an index copies a part of it.
        if !before.as_ref().is_some_and(|before| has_same_index(before, &service)) {
            if let Some(before) = &before {
                self.unindex_service(before);
            }
            self.index_service(&service);
        }
        self.specs.insert((service.id, service.generation), service.spec.clone());
        if let Some(before) = self.services.insert(service.id, service.clone()) {
            before.stored_generations().for_each(|generation| self.drop_unused_spec(service.id, generation));
        }
    }

    fn index_service(&mut self, service: &Service) {
        self.index.services_by_name.insert(service.spec.name.clone(), service.id);
        self.index.services_by_stack.insert((service.spec.stack().to_owned(), service.id));
        self.index.stopping_services.extend(service.is_stopping().then_some(service.id));
        if let Some(address) = service.address {
            self.index.addresses.insert(address, service.id);
        }
        self.index_frontends(service);
        for name in repelled(&service.spec) {
            self.index.repelling.entry(name.to_owned()).or_default().insert(service.id);
        }
        if let Some(owner) = service.owner {
            self.index.runs.insert((owner, service.id));
        }
        for dependency in service.spec.depends_on.iter().filter(|_| service.is_waiting()) {
            self.index.waiting.insert((dependency.service.clone(), service.id));
        }
    }

    pub(crate) fn index_frontends(&mut self, service: &Service) {
        if service.pruned {
            return;
        }
        for port in ingress_ports(&service.spec) {
            self.index.ingress_ports.insert((port, service.id));
        }
        if !service.spec.balance.proxy_from.is_empty() {
            self.index.behind_proxies.insert(service.id);
        }
        for (key, has_tls) in service.spec.routes.iter().flat_map(Route::claimed_keys) {
            self.index.routes_by_tls.remove(&(!has_tls, key.clone()));
            self.index.routes_by_tls.insert((has_tls, key.clone()), service.id);
            self.index.routes.insert(key, (service.id, has_tls));
        }
    }

    pub(crate) fn drop_service(&mut self, id: ServiceId) -> Option<Arc<Service>> {
        // Lost instances outlive their service, and must no longer count with its load.
        self.put_load(id, &ReplicaLoad::default());
        let service = self.services.remove(&id)?;
        self.detach_volumes(&service);
        self.forget_demand(id, |_| true);
        self.sizes.remove(&id);
        self.unindex_service(&service);
        self.release_data_of(&service);
        self.remember_image(&service);
        service.stored_generations().for_each(|generation| self.drop_unused_spec(id, generation));
        Some(service)
    }

    pub(crate) fn forget_demand(&mut self, id: ServiceId, gone: impl Fn(&DemandHistory) -> bool) {
        // The first metric in the order of keys.
        let own = self.demand.range((id, AutoscaleMetric::Cpu)..).take_while(|((owner, _), _)| *owner == id);
        let lost: Vec<_> = own.filter(|(_, history)| gone(history)).map(|(key, _)| key.clone()).collect();
        for key in lost {
            self.demand.remove(&key);
        }
    }

    fn unindex_service(&mut self, service: &Service) {
        self.index.services_by_name.remove(&service.spec.name);
        self.index.services_by_stack.remove(&(service.spec.stack().to_owned(), service.id));
        self.index.stopping_services.remove(&service.id);
        if let Some(address) = service.address {
            self.index.addresses.remove(&address);
        }
        if let Some(owner) = service.owner {
            self.index.runs.remove(&(owner, service.id));
        }
        for dependency in service.spec.depends_on.iter().filter(|_| service.is_waiting()) {
            self.index.waiting.remove(&(dependency.service.clone(), service.id));
        }
        for name in repelled(&service.spec) {
            self.index.stop_repelling(name, service.id);
        }
        self.unindex_frontends(service);
    }

    /// A deployment releases the ports and routes of all its services first, and indexes them again one by one.
    pub(crate) fn unindex_frontends(&mut self, service: &Service) {
        for port in ingress_ports(&service.spec) {
            self.index.ingress_ports.remove(&(port, service.id));
        }
        self.index.behind_proxies.remove(&service.id);
        for (key, _) in service.spec.routes.iter().flat_map(Route::claimed_keys) {
            if let Some(&(owner, has_tls)) = self.index.routes.get(&key)
                && owner == service.id
            {
                self.index.routes.remove(&key);
                self.index.routes_by_tls.remove(&(has_tls, key));
            }
        }
    }

    fn drop_unused_spec(&mut self, service: ServiceId, generation: Generation) {
        let held = self
            .services
            .get(&service)
            .is_some_and(|service| service.stored_generations().any(|g| g == generation));
        if !held && !self.index.spec_users.contains_key(&(service, generation)) {
            self.specs.remove(&(service, generation));
        }
    }

    pub(crate) fn put_node(&mut self, node: Arc<Node>) {
        let before = self.nodes.get(&node.id).cloned();
        if let Some(before) = &before {
            self.index.remove_node(before);
        }
        self.index.add_node(&node);
        if let Some(before) = before.filter(|b| b.description.address != node.description.address) {
            self.move_ports(node.id, &before.description.address, &node.description.address);
        }
        self.nodes.insert(node.id, node);
    }

    fn move_ports(&mut self, node: NodeId, from: &str, to: &str) {
        let there: Vec<_> = self.instances_on(node).filter(|i| i.occupies().is_some()).cloned().collect();
        for instance in there {
            self.index.release_ports(from, instance.id, &instance.ports);
            self.index.take_ports(to, instance.id, &instance.ports);
        }
    }

    pub(crate) fn put_config(&mut self, config: Arc<Config>) {
        self.index.configs_by_name.insert(config.spec.name.clone(), config.id);
        self.configs.insert(config.id, config);
    }

    pub(crate) fn drop_config(&mut self, id: ConfigId) {
        if let Some(config) = self.configs.remove(&id) {
            self.index.configs_by_name.remove(&config.spec.name);
        }
    }

    /// The node's instances must have been deleted before.
    pub(crate) fn drop_node(&mut self, id: NodeId) -> Option<Arc<Node>> {
        let node = self.nodes.remove(&id)?;
        self.pressures.remove(&id);
        self.saved_revisions.remove(&id);
        self.forget_volumes_on(id);
        self.index.remove_node(&node);
        Some(node)
    }

    pub(crate) fn put_instance(&mut self, instance: Arc<Instance>) {
        let before = self.instances.insert(instance.id, instance.clone());
        let unchanged = before.as_ref().is_some_and(|before| footprint(before) == footprint(&instance));
        if unchanged {
            return;
        }
        // The new instance is counted before the old one is removed, so that a spec that both use is not deleted in
        // between.
        *self.index.spec_users.entry((instance.service, instance.generation)).or_default() += 1;
        if let Some(before) = before {
            self.unindex_instance(&before);
        }
        self.index_instance(&instance);
    }

    pub(crate) fn drop_instance(&mut self, id: InstanceId) -> Option<Arc<Instance>> {
        let instance = self.instances.remove(&id)?;
        self.unindex_instance(&instance);
        Some(instance)
    }

    fn index_instance(&mut self, instance: &Instance) {
        self.index.slots.insert((instance.service, instance.slot, instance.id));
        let print = footprint(instance);
        if print.pending {
            self.index.pending.insert(instance.id);
        }
        if let Some(node) = print.node {
            self.index.on_node.insert((node, instance.id));
        }
        if let Some(node) = print.occupies {
            if print.stopping {
                self.index.stopping.insert((node, instance.id));
            }
            let before = self.occupancy(node);
            let reserved = before.reserved.saturating_add(self.reservation(instance));
            let expected = before.expected.saturating_add(self.expected_size(instance));
            let instances = before.instances.saturating_add(1);
            let pids = before.pids.saturating_add(self.pids(instance));
            self.index.set_occupancy(node, NodeOccupancy { reserved, expected, instances, pids });
            if let Some(node) = self.nodes.get(&node) {
                self.index.take_ports(&node.description.address, instance.id, &instance.ports);
            }
        }
    }

    fn unindex_instance(&mut self, instance: &Instance) {
        self.index.slots.remove(&(instance.service, instance.slot, instance.id));
        let print = footprint(instance);
        if print.pending {
            self.index.pending.remove(&instance.id);
        }
        if let Some(node) = print.node {
            self.index.on_node.remove(&(node, instance.id));
        }
        if let Some(node) = print.occupies {
            if print.stopping {
                self.index.stopping.remove(&(node, instance.id));
            }
            let before = self.occupancy(node);
            let reserved = before.reserved.saturating_sub(self.reservation(instance));
            let expected = before.expected.saturating_sub(self.expected_size(instance));
            let instances = before.instances.saturating_sub(1);
            let pids = before.pids.saturating_sub(self.pids(instance));
            self.index.set_occupancy(node, NodeOccupancy { reserved, expected, instances, pids });
            if let Some(node) = self.nodes.get(&node) {
                self.index.release_ports(&node.description.address, instance.id, &instance.ports);
            }
        }
        self.release_spec(instance.service, instance.generation);
    }

    /// Use [`Self::put_load`] to change the load, which is indexed.
    pub(crate) fn change_sizing(&mut self, service: ServiceId, change: impl FnOnce(&mut ServiceSizing)) {
        if self.services.contains_key(&service) {
            change(Arc::make_mut(self.sizes.entry(service).or_default()));
        }
    }

    pub(crate) fn put_load(&mut self, service: ServiceId, load: &ReplicaLoad) {
        let sizes = |state: &Self| -> Vec<_> {
            let all = state.instances_of(service);
            all.filter_map(|one| Some((one.occupies()?, state.expected_size(one)))).collect()
        };
        let before = sizes(self);
        self.change_sizing(service, |sizing| sizing.load = load.clone());
        for ((node, before), (_, after)) in before.into_iter().zip(sizes(self)) {
            let occupancy = self.occupancy(node);
            let expected = occupancy.expected.saturating_sub(before).saturating_add(after);
            self.index.set_occupancy(node, NodeOccupancy { expected, ..occupancy });
        }
    }

    fn pids(&self, instance: &Instance) -> u64 {
        self.spec_of(instance).and_then(|spec| spec.resources.pids).map_or(0, u64::from)
    }

    fn release_spec(&mut self, service: ServiceId, generation: Generation) {
        let key = (service, generation);
        let left = self.index.spec_users.get(&key).map_or(0, |users| users.saturating_sub(1));
        if left == 0 {
            self.index.spec_users.remove(&key);
            self.drop_unused_spec(service, generation);
        } else {
            self.index.spec_users.insert(key, left);
        }
    }

    pub(crate) fn put_event(&mut self, event: Arc<Event>, keep: usize) {
        self.last_event = event.sequence;
        self.events.insert(event.sequence, event);
        while self.events.len() > keep {
            let Some(oldest) = self.events.get_min().map(|(sequence, _)| *sequence) else { return };
            self.events.remove(&oldest);
        }
    }

    pub(crate) fn put_request(&mut self, id: String, request: RecordedRequest) {
        self.index.requests_by_time.insert((request.at, id.clone()));
        self.requests.insert(id, request);
    }

    pub(super) fn limit_request_times(&mut self, latest: Timestamp) {
        self.index.requests_by_time.clear();
        for (id, request) in self.requests.clone() {
            self.put_request(id, RecordedRequest { at: request.at.min(latest), ..request });
        }
    }

    pub(crate) fn drop_oldest_request(&mut self) {
        if let Some((_, id)) = self.index.requests_by_time.remove_min() {
            self.requests.remove(&id);
            self.written.remove(&id);
        }
    }
}

impl StateIndexes {
    fn add_node(&mut self, node: &Node) {
        self.nodes_by_name.insert(node.description.name.clone(), node.id);
        self.blocks.extend(node.network.blocks.iter().copied());
        self.update_gaps(node);
        self.tunnel_facts.extend(tunnel_facts(node));
        self.balancers.extend(node.has_live_balancer().then_some(node.id));
    }

    fn remove_node(&mut self, node: &Node) {
        self.nodes_by_name.remove(&node.description.name);
        node.network.blocks.iter().for_each(|block| _ = self.blocks.remove(block));
        self.update_gaps(node);
        tunnel_facts(node).for_each(|fact| _ = self.tunnel_facts.remove(&fact));
        self.balancers.remove(&node.id);
    }

    fn update_gaps(&mut self, node: &Node) {
        for block in node.network.blocks.iter().flat_map(|block| [block.neighbor(-1), *block]) {
            if self.blocks.contains(&block) && !self.blocks.contains(&block.neighbor(1)) {
                self.blocks_before_gaps.insert(block);
            } else {
                self.blocks_before_gaps.remove(&block);
            }
        }
    }

    fn stop_repelling(&mut self, name: &str, service: ServiceId) {
        let Some(services) = self.repelling.get_mut(name) else { return };
        services.remove(&service);
        if OrdSet::is_empty(services) {
            self.repelling.remove(name);
        }
    }

    fn set_occupancy(&mut self, node: NodeId, occupancy: NodeOccupancy) {
        if occupancy == NodeOccupancy::default() {
            self.occupancy.remove(&node);
        } else {
            self.occupancy.insert(node, occupancy);
        }
    }

    fn take_ports(&mut self, address: &str, instance: InstanceId, ports: &[PortBinding]) {
        if ports.is_empty() {
            return;
        }
        let used = self.host_ports.entry(address.to_owned()).or_default();
        used.extend(ports.iter().map(|port| (port.protocol, port.host_port, instance)));
    }

    fn release_ports(&mut self, address: &str, instance: InstanceId, ports: &[PortBinding]) {
        let Some(used) = self.host_ports.get_mut(address) else { return };
        for port in ports {
            used.remove(&(port.protocol, port.host_port, instance));
        }
        if OrdSet::is_empty(used) {
            self.host_ports.remove(address);
        }
    }
}
