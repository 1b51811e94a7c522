//! Derives the entries of the nodes' network view from the state.

use std::collections::BTreeSet;

use skein_common::{
    NodeId, Timestamp,
    cluster::{NetworkMode, NetworkingConfig},
    instance::{DesiredState, Instance, InstancePhase, Slot},
    node::{Liveness, Node},
    placeholder,
    routed::{MemberState, NetworkMember, NetworkPeer, NetworkService, NetworkSettings, SHARED_NETWORK},
};

use super::addresses::held_address;
use crate::{
    ClusterState,
    state::{Service, tunnel_facts::TunnelFact},
};

/// WireGuard over IPv6, which is more than VXLAN needs.
const TUNNEL_OVERHEAD: u16 = 80;

impl ClusterState {
    /// `None` = the cluster uses host ports.
    #[must_use]
    pub fn network_settings(&self) -> Option<NetworkSettings> {
        let config = Some(&self.settings.config.networking)
            .filter(|config| config.mode() != NetworkMode::HostPorts)?;
        // One node's report must not make the network unusable for all.
        let mtu = match self.tunnel_fact_from(TunnelFact::Mtu(*NetworkingConfig::MTUS.start())) {
            Some((TunnelFact::Mtu(lowest), _)) => lowest.min(config.mtu()),
            _ => config.mtu(),
        };
        let best = TunnelFact::CanRelay {
            is_unready: false,
            is_withdrawn: false,
            since: Timestamp::from_unix_ms(0),
        };
        let relay =
            self.tunnel_fact_from(best).filter(|(fact, _)| matches!(fact, TunnelFact::CanRelay { .. }));
        Some(NetworkSettings {
            encrypted: config.encryption(),
            isolated: config.mode() == NetworkMode::Routed,
            instance_addresses: config.instance_addresses().to_vec(),
            service_addresses: config.service_addresses(),
            gateway: config.instance_addresses().first()?.host(0),
            mtu: mtu - TUNNEL_OVERHEAD,
            relay: self.first_node_with(TunnelFact::BehindNat).and(relay).map(|(_, node)| node),
        })
    }

    /// The node whose turn it is to replace its tunnel key, which pauses its traffic briefly.
    pub(super) fn rotating_node(&self) -> Option<NodeId> {
        self.first_node_with(TunnelFact::CanReplaceOldKey)
    }

    /// `None` = no container can look the service up.
    #[must_use]
    pub fn network_service(&self, service: &Service) -> Option<NetworkService> {
        let spec = &service.spec;
        if self.is_retired(service) || spec.networking.uses_host() {
            return None;
        }
        // Until the switch is complete, only the balancer reaches both kinds of instances.
        let is_switching = self.network_mode() != NetworkMode::Routed;
        let mut networks = spec.networks();
        networks.extend(is_switching.then(|| (SHARED_NETWORK.to_owned(), Vec::new())));
        let mut proxied = BTreeSet::new();
        if is_switching || spec.is_proxied() {
            let ports = spec.ports.iter().copied().chain(self.exposed_by(service));
            proxied.extend(ports.map(|port| (port.protocol, port.container_port)));
        }
        let reserved = spec.known_labels().reserved_names();
        Some(NetworkService {
            service: service.id,
            name: spec.name.clone(),
            stack: spec.stack().to_owned(),
            address: service.address.filter(|_| is_switching || !spec.networking.dnsrr),
            networks,
            hostname: placeholder::pattern(spec, &spec.container.hostname),
            in_project: spec.is_in_project(),
            skips_idle_connections: spec.balance.timeouts.skips_idle_connections(),
            reserved_names: reserved.map(str::to_owned).collect(),
            proxied,
        })
    }

    /// `None` = the instance holds no address.
    #[must_use]
    pub fn network_member(&self, instance: &Instance) -> Option<NetworkMember> {
        let (address, names) = (held_address(instance)?, self.names_of(instance)?);
        let is_switching = self.network_mode() != NetworkMode::Routed;
        let state = if self.is_out_of_reach(instance) {
            MemberState::Lost
        } else if instance.desired != DesiredState::Run
            || instance.observed.progress.phase == InstancePhase::Draining
        {
            MemberState::Stopping
        } else if instance.is_ready() && !self.volumes().lacks_data(instance.service, instance.slot) {
            MemberState::Serving
        } else if self.is_fallback(instance) {
            MemberState::Fallback
        } else if names.spec.is_in_project()
            && matches!(instance.observed.progress.phase, InstancePhase::Running | InstancePhase::Ready)
            && !self.volumes().lacks_data(instance.service, instance.slot)
        {
            MemberState::Running
        } else {
            MemberState::Unready
        };
        // Such a run also receives the clients that have cached the service's address. It is none of the replicas.
        let joined = self
            .service(instance.service)
            .and_then(|run| run.owner.filter(|_| run.spec.known_labels().uses_aliases()));
        Some(NetworkMember {
            address,
            instance: instance.id,
            service: joined.unwrap_or(instance.service),
            node: names.node.id,
            slot: match instance.slot {
                Slot::Number(number) if joined.is_none() => number,
                _ => 0,
            },
            hostname: names.fill(&names.spec.container.hostname),
            networks: names
                .spec
                .networks()
                .into_keys()
                .chain(is_switching.then(|| SHARED_NETWORK.to_owned()))
                .collect(),
            internal: !is_switching && names.spec.networking.is_internal(),
            state,
            ipv6: names.spec.wants_ipv6(),
        })
    }
}

pub(super) fn peer(node: &Node, rotating: Option<NodeId>) -> Option<NetworkPeer> {
    let status = node.network.status.as_ref()?;
    Some(NetworkPeer {
        node: node.id,
        key: status.key,
        host: (!status.behind_nat).then(|| node.description.address.clone()),
        port: status.port,
        address: node.network.address()?,
        blocks: node.network.blocks.clone(),
        is_down: node.liveness == Liveness::Down,
        replace_key: rotating == Some(node.id),
        ipv6: status.ipv6,
    })
}
