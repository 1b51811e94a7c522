//! Conversions of the network messages between the leader and agents.

use std::{fmt::Display, str::FromStr};

use skein_common::{
    routed::{
        MemberState, NetworkEntry, NetworkKey, NetworkMember, NetworkPeer, NetworkService, NetworkSettings,
        NetworkStatus, NetworkUpdate, NodeLocation, TunnelKey,
    },
    service::Protocol,
};

use super::{InParts, InvalidMessage, port};
use crate::v1::{self, network_entry::Entry};

/// A status is written to the Raft log.
const MAX_ERROR_CHARS: usize = 400;

pub(super) fn parse<T: FromStr<Err: Display>>(field: &'static str, text: &str) -> Result<T, InvalidMessage> {
    text.parse().map_err(|error| InvalidMessage::invalid(field, error))
}

fn parse_all<T: FromStr<Err: Display>>(
    field: &'static str,
    texts: &[String],
) -> Result<Vec<T>, InvalidMessage> {
    texts.iter().map(|text| parse(field, text)).collect()
}

fn key(bytes: &[u8]) -> Result<TunnelKey, InvalidMessage> {
    bytes.try_into().map(TunnelKey).map_err(|_| InvalidMessage::invalid("key", "must be 32 bytes"))
}

impl From<&NetworkStatus> for v1::NetworkStatus {
    fn from(status: &NetworkStatus) -> Self {
        Self {
            key: status.key.0.into_iter().collect(),
            port: status.port.into(),
            behind_nat: status.behind_nat,
            mtu: status.mtu.into(),
            error: status.error.clone(),
        }
    }
}

impl TryFrom<v1::NetworkStatus> for NetworkStatus {
    type Error = InvalidMessage;

    fn try_from(wire: v1::NetworkStatus) -> Result<Self, InvalidMessage> {
        Ok(Self {
            key: key(&wire.key)?,
            port: port("port", wire.port)?,
            behind_nat: wire.behind_nat,
            mtu: u16::try_from(wire.mtu).unwrap_or(u16::MAX),
            error: wire.error.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect(),
        })
    }
}

impl InParts for v1::NetworkUpdate {
    type Entry = v1::NetworkEntry;

    fn entries(&mut self) -> &mut Vec<v1::NetworkEntry> {
        &mut self.entries
    }

    fn more(&mut self) -> &mut bool {
        &mut self.more
    }

    /// An update is abandoned only together with its session.
    fn generation(&self) -> u64 {
        0
    }
}

impl From<&NetworkUpdate> for v1::NetworkUpdate {
    fn from(update: &NetworkUpdate) -> Self {
        let removals = update.removals.iter().map(|key| match key {
            NetworkKey::Settings => Entry::RemovedSettings(true),
            NetworkKey::Node(node) => Entry::RemovedNode(node.to_string()),
            NetworkKey::Peer(node) => Entry::RemovedPeer(node.to_string()),
            NetworkKey::Service(service) => Entry::RemovedService(service.to_string()),
            NetworkKey::Member(address) => Entry::RemovedMember(address.to_string()),
        });
        let entries = removals.chain(update.entries.iter().map(entry_to_wire));
        let entries = entries.map(|entry| v1::NetworkEntry { entry: Some(entry) }).collect();
        Self { complete: update.complete, entries, more: false }
    }
}

fn entry_to_wire(entry: &NetworkEntry) -> Entry {
    match entry {
        NetworkEntry::Settings(settings) => Entry::Settings(v1::NetworkSettings {
            encrypted: settings.encrypted,
            isolated: settings.isolated,
            instance_addresses: settings.instance_addresses.iter().map(ToString::to_string).collect(),
            service_addresses: settings.service_addresses.to_string(),
            gateway: settings.gateway.to_string(),
            mtu: settings.mtu.into(),
            relay_node_id: settings.relay.map(|node| node.to_string()),
        }),
        NetworkEntry::Node(location) => Entry::Node(v1::NodeLocation {
            node_id: location.node.to_string(),
            host: location.host.clone(),
            source: location.source.map(|address| address.to_string()),
            is_down: location.is_down,
            is_withdrawn: location.is_withdrawn,
        }),
        NetworkEntry::Peer(peer) => Entry::Peer(v1::NetworkPeer {
            node_id: peer.node.to_string(),
            key: peer.key.0.into_iter().collect(),
            host: peer.host.clone(),
            port: peer.port.into(),
            address: peer.address.to_string(),
            blocks: peer.blocks.iter().map(ToString::to_string).collect(),
            is_down: peer.is_down,
            replace_key: peer.replace_key,
        }),
        NetworkEntry::Service(service) => {
            let proxied = |protocol| service.proxied.iter().filter(move |port| port.0 == protocol);
            let networks = service.networks.clone().into_iter();
            Entry::Service(v1::RoutedService {
                service_id: service.service.to_string(),
                name: service.name.clone(),
                stack: service.stack.clone(),
                address: service.address.map(|address| address.to_string()),
                networks: networks
                    .map(|(network, aliases)| v1::NetworkAliases { network, aliases })
                    .collect(),
                hostname: service.hostname.clone(),
                in_project: service.in_project,
                proxied_tcp_ports: proxied(Protocol::Tcp).map(|port| port.1.into()).collect(),
                proxied_udp_ports: proxied(Protocol::Udp).map(|port| port.1.into()).collect(),
            })
        }
        NetworkEntry::Member(member) => Entry::Member(v1::NetworkMember {
            address: member.address.to_string(),
            instance_id: member.instance.to_string(),
            service_id: member.service.to_string(),
            node_id: member.node.to_string(),
            slot: member.slot,
            hostname: member.hostname.clone(),
            networks: member.networks.iter().cloned().collect(),
            internal: member.internal,
            state: i32::from(match member.state {
                MemberState::Serving => v1::MemberState::Serving,
                MemberState::Fallback => v1::MemberState::Fallback,
                MemberState::Unready => v1::MemberState::Unready,
                MemberState::Stopping => v1::MemberState::Stopping,
                MemberState::Lost => v1::MemberState::Lost,
            }),
        }),
    }
}

impl TryFrom<v1::NetworkUpdate> for NetworkUpdate {
    type Error = InvalidMessage;

    fn try_from(wire: v1::NetworkUpdate) -> Result<Self, InvalidMessage> {
        let (mut entries, mut removals) = (Vec::new(), Vec::new());
        for entry in wire.entries.into_iter().filter_map(|entry| entry.entry) {
            match entry {
                Entry::Settings(wire) => entries.push(NetworkEntry::Settings(settings(wire)?)),
                Entry::Node(wire) => entries.push(NetworkEntry::Node(location(wire)?)),
                Entry::Peer(wire) => entries.push(NetworkEntry::Peer(peer(wire)?)),
                Entry::Service(wire) => entries.push(NetworkEntry::Service(service(wire)?)),
                Entry::Member(wire) => entries.push(NetworkEntry::Member(member(wire)?)),
                Entry::RemovedSettings(_) => removals.push(NetworkKey::Settings),
                Entry::RemovedNode(id) => removals.push(NetworkKey::Node(parse("removed_node", &id)?)),
                Entry::RemovedPeer(id) => removals.push(NetworkKey::Peer(parse("removed_peer", &id)?)),
                Entry::RemovedService(id) => {
                    removals.push(NetworkKey::Service(parse("removed_service", &id)?));
                }
                Entry::RemovedMember(at) => removals.push(NetworkKey::Member(parse("removed_member", &at)?)),
            }
        }
        Ok(Self { complete: wire.complete, entries, removals })
    }
}

fn settings(wire: v1::NetworkSettings) -> Result<NetworkSettings, InvalidMessage> {
    Ok(NetworkSettings {
        encrypted: wire.encrypted,
        isolated: wire.isolated,
        instance_addresses: parse_all("instance_addresses", &wire.instance_addresses)?,
        service_addresses: parse("service_addresses", &wire.service_addresses)?,
        gateway: parse("gateway", &wire.gateway)?,
        mtu: port("mtu", wire.mtu)?,
        relay: wire.relay_node_id.map(|id| parse("relay_node_id", &id)).transpose()?,
    })
}

fn location(wire: v1::NodeLocation) -> Result<NodeLocation, InvalidMessage> {
    Ok(NodeLocation {
        node: parse("node_id", &wire.node_id)?,
        host: wire.host,
        source: wire.source.map(|text| parse("source", &text)).transpose()?,
        is_down: wire.is_down,
        is_withdrawn: wire.is_withdrawn,
    })
}

fn peer(wire: v1::NetworkPeer) -> Result<NetworkPeer, InvalidMessage> {
    Ok(NetworkPeer {
        node: parse("node_id", &wire.node_id)?,
        key: key(&wire.key)?,
        host: wire.host,
        port: port("port", wire.port)?,
        address: parse("address", &wire.address)?,
        blocks: parse_all("blocks", &wire.blocks)?,
        is_down: wire.is_down,
        replace_key: wire.replace_key,
    })
}

fn service(wire: v1::RoutedService) -> Result<NetworkService, InvalidMessage> {
    let ports = |protocol, numbers: Vec<u32>| {
        numbers.into_iter().map(move |number| port("proxied_ports", number).map(|port| (protocol, port)))
    };
    let proxied =
        ports(Protocol::Tcp, wire.proxied_tcp_ports).chain(ports(Protocol::Udp, wire.proxied_udp_ports));
    Ok(NetworkService {
        service: parse("service_id", &wire.service_id)?,
        name: wire.name,
        stack: wire.stack,
        address: wire.address.map(|text| parse("address", &text)).transpose()?,
        networks: wire.networks.into_iter().map(|one| (one.network, one.aliases)).collect(),
        hostname: wire.hostname,
        in_project: wire.in_project,
        proxied: proxied.collect::<Result<_, _>>()?,
    })
}

fn member(wire: v1::NetworkMember) -> Result<NetworkMember, InvalidMessage> {
    Ok(NetworkMember {
        state: match wire.state() {
            v1::MemberState::Serving => MemberState::Serving,
            v1::MemberState::Fallback => MemberState::Fallback,
            v1::MemberState::Unready | v1::MemberState::Unspecified => MemberState::Unready,
            v1::MemberState::Stopping => MemberState::Stopping,
            v1::MemberState::Lost => MemberState::Lost,
        },
        address: parse("address", &wire.address)?,
        instance: parse("instance_id", &wire.instance_id)?,
        service: parse("service_id", &wire.service_id)?,
        node: parse("node_id", &wire.node_id)?,
        slot: wire.slot,
        hostname: wire.hostname,
        networks: wire.networks.into_iter().collect(),
        internal: wire.internal,
    })
}
