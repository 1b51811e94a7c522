//! Routed networks in the test cluster.

use std::sync::Arc;

use skein_common::{
    NodeId,
    cluster::{NetworkMode, NetworkingConfig},
    routed::{NetworkStatus, TUNNEL_PORT, TunnelKey},
    service::{NetworkAttachment, ServiceSpec},
};

use super::Cluster;
use crate::{CommandKind, Rejection, networks::NetworkCommand};

#[must_use]
pub fn in_networks(mut spec: ServiceSpec, names: &[&str]) -> ServiceSpec {
    let attachment =
        |name: &&str| NetworkAttachment { name: (*name).to_owned(), ..NetworkAttachment::default() };
    spec.networking.networks = names.iter().map(attachment).collect();
    spec
}

/// The status of a working node, with a key that is derived from `seed`.
#[must_use]
pub fn tunnel(seed: u64) -> NetworkStatus {
    let key = TunnelKey(std::array::from_fn(|index| seed.to_le_bytes()[index % 8]));
    NetworkStatus { key, port: TUNNEL_PORT, behind_nat: false, mtu: 1_500, error: String::new(), ipv6: false }
}

impl Cluster {
    /// Like [`Cluster::new`], with routed networks.
    ///
    /// # Panics
    /// The mode is rejected.
    #[must_use]
    pub fn routed(count: usize) -> Self {
        let mut cluster = Self::new(count);
        assert_eq!(cluster.configure_network(|config| config.mode = Some(NetworkMode::Routed)), Ok(()));
        cluster.start_tunnels();
        cluster
    }

    /// # Errors
    /// The settings are rejected.
    pub fn configure_network(&mut self, change: impl FnOnce(&mut NetworkingConfig)) -> Result<(), Rejection> {
        let mut config = self.state.settings.config.clone();
        change(&mut Arc::make_mut(&mut config).networking);
        self.apply(CommandKind::ConfigureCluster { expected: None, config }).outcome.map(drop)
    }

    pub fn start_tunnels(&mut self) {
        for node in self.state.nodes.clone().keys() {
            self.report_tunnel(*node, tunnel(node.get()));
        }
    }

    pub fn report_tunnel(&mut self, node: NodeId, status: NetworkStatus) {
        self.accept(CommandKind::Network(NetworkCommand::Report {
            node,
            incarnation: 1,
            status: Some(status),
        }));
    }
}
