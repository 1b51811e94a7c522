//! Routed networks: which ones exist, the addresses of their instances, and what nodes are told about them.
//!
//! Invariant: a network is only a name. It exists while a spec lists it, or while it has a [`CreatedNetwork`] record.
//!
//! See `apply/cluster/network_mode.rs` for the switch, and `docs/design/network-state.md` for why stale views are safe.

pub(crate) mod addresses;
mod book;
mod entries;

use std::{collections::BTreeMap, sync::Arc};

use skein_common::cluster::NetworkMode;

pub use self::book::{NetworkBook, NetworkSnapshot};
use crate::{ClusterState, state::Service};
pub use crate::{command::NetworkCommand, state::CreatedNetwork};

/// A network with the services whose current specs list it.
#[derive(Debug, Clone, Default)]
pub struct NetworkUsers<'a> {
    pub internal: bool,
    pub created: bool,
    pub services: Vec<&'a Arc<Service>>,
}

impl ClusterState {
    #[must_use]
    pub fn network_mode(&self) -> NetworkMode {
        self.settings.config.networking.mode()
    }

    pub(crate) fn routes_new_specs(&self) -> bool {
        self.network_mode() >= NetworkMode::Shared
    }

    /// All networks by name. This reads all services.
    #[must_use]
    pub fn networks(&self) -> BTreeMap<String, NetworkUsers<'_>> {
        let mut all: BTreeMap<String, NetworkUsers<'_>> = BTreeMap::new();
        for service in self.services().filter(|_| self.network_mode() != NetworkMode::HostPorts) {
            for name in service.spec.networks().into_keys() {
                all.entry(name).or_default().services.push(service);
            }
        }
        for name in self.created_networks.keys() {
            all.entry(name.clone()).or_default().created = true;
        }
        for (name, network) in &mut all {
            network.internal = self.is_internal(name, &network.services);
        }
        all
    }

    /// One network; `None` = it does not exist. This reads all services.
    #[must_use]
    pub fn network(&self, name: &str) -> Option<NetworkUsers<'_>> {
        let is_member = |service: &&Arc<Service>| {
            service.spec.networking.networks.iter().any(|network| network.name == name)
                || service.spec.default_network().is_some_and(|default| default == name)
        };
        let services = self.services().filter(|_| self.network_mode() != NetworkMode::HostPorts);
        let services: Vec<_> = services.filter(is_member).collect();
        let (internal, created) =
            (self.is_internal(name, &services), self.created_networks.contains_key(name));
        (created || !services.is_empty()).then_some(NetworkUsers { internal, created, services })
    }

    /// The record decides, then the services that define the network, then those that joined it.
    fn is_internal(&self, name: &str, members: &[&Arc<Service>]) -> bool {
        if let Some(created) = self.created_networks.get(name) {
            return created.internal;
        }
        let listed = members
            .iter()
            .map(|service| service.spec.networking.networks.iter().find(|one| one.name == name));
        let votes = listed.map(|listed| listed.map_or((true, false), |one| (!one.external, one.internal)));
        votes.max().is_some_and(|(_, internal)| internal)
    }
}

#[cfg(test)]
mod tests;
