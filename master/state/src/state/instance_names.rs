//! Resolves a reference to an instance: its ID or name, or the ID or name of its container.
//!
//! Invariant: users choose the names of containers, so one that could also mean anything else finds nothing. Otherwise a
//! project could capture the commands for another.

use std::sync::Arc;

use skein_common::instance::{Instance, Slot};

use super::{ClusterState, Service};

/// The length to which Docker abbreviates the ID of a container.
const SHORT_CONTAINER_ID: usize = 12;

/// Whether a reference is this container ID, or abbreviates it. A shorter prefix is a name that matches by chance.
#[must_use]
pub fn means_container_id(reference: &str, container_id: &str) -> bool {
    reference.len() >= SHORT_CONTAINER_ID && container_id.starts_with(reference)
}

impl ClusterState {
    /// The instances that a reference can mean, oldest first. Successive instances share a name, and in a project also a
    /// container.
    #[must_use]
    pub fn resolve_instances(&self, reference: &str) -> Vec<&Arc<Instance>> {
        if let Some(instance) = reference.parse().ok().and_then(|id| self.instance(id)) {
            return vec![instance];
        }
        let mut found = self.instances_named(reference);
        if found.is_empty() && !self.may_mean_service(reference) {
            found = self.instances_in_container(reference);
        }
        found.sort_by_key(|one| one.created_revision);
        found
    }

    /// The names of both services and nodes can contain dots.
    fn instances_named(&self, name: &str) -> Vec<&Arc<Instance>> {
        let services = name.match_indices('.').filter_map(|(dot, _)| self.service_by_name(name.get(..dot)?));
        let instances = services.flat_map(|service| self.instances_of(service.id));
        instances.filter(|one| self.instance_name(one) == name).collect()
    }

    /// Includes the replicas that a service does not have yet.
    fn may_mean_service(&self, reference: &str) -> bool {
        let prefix = reference.rsplit_once('.').map_or(reference, |(service, _)| service);
        reference.parse().is_ok_and(|id| self.service(id).is_some())
            || [reference, prefix].iter().any(|name| self.service_by_name(name).is_some())
    }

    fn instances_in_container(&self, reference: &str) -> Vec<&Arc<Instance>> {
        let has_id = |one: &&Arc<Instance>| means_container_id(reference, &one.observed.container_id);
        let mut found: Vec<_> = self.instances().filter(has_id).collect();
        if found.is_empty() {
            for service in self.services().filter(|one| one.has_container_name()) {
                found.extend(
                    self.instances_of(service.id).filter(|one| container_name(service, one) == reference),
                );
            }
        }
        let is_unique = found.windows(2).all(|pair| pair[0].service == pair[1].service);
        if is_unique { found } else { Vec::new() }
    }
}

fn container_name(service: &Service, instance: &Instance) -> String {
    service.spec.container_name(if let Slot::Number(number) = instance.slot { number } else { 0 })
}
