//! Conversions of the network messages between the leader and agents.

use skein_common::{
    routed::{
        MemberState, NetworkEntry, NetworkKey, NetworkMember, NetworkNames, NetworkPeer, NetworkService,
        NetworkSettings, NetworkStatus, NetworkUpdate, NodeLocation, Shard, TunnelKey,
    },
    service::Protocol,
};

use super::{InParts, InvalidMessage, parse, port};
use crate::v1::{self, network_entry::Entry};

/// A status is written to the Raft log.
const MAX_ERROR_CHARS: usize = 400;

field!(TunnelKey, prost::bytes::Bytes, |key| key.0.into_iter().collect(), |name, wire| {
    <[u8; 32]>::try_from(&wire[..])
        .map(TunnelKey)
        .map_err(|_| InvalidMessage::invalid(name, "must be 32 bytes"))
});
field!(NetworkNames, Vec<String>, |names| names.to_vec(), |wire| wire.into_iter().collect());
mirror_enum!(MemberState <=> v1::MemberState { Serving, Fallback, Running, Unready, Stopping, Lost });
mirror_checked!(NetworkSettings <=> v1::NetworkSettings {
    encrypted, isolated, instance_addresses, service_addresses, gateway, mtu, relay as relay_node_id,
});
mirror_checked!(NodeLocation <=> v1::NodeLocation {
    node as node_id, host, source, is_down, is_withdrawn,
});
mirror_checked!(NetworkPeer <=> v1::NetworkPeer {
    node as node_id, key, host, port, address, blocks, is_down, replace_key, ipv6,
});

mirror_checked! {
    NetworkMember <=> v1::NetworkMember {
        address, instance as instance_id, service as service_id, node as node_id, slot, hostname, networks,
        internal, ipv6,
    }
    to_wire(member) { state: v1::MemberState::from(member.state).into() }
    from_wire(wire) { state: Option::<MemberState>::from(wire.state()).unwrap_or(MemberState::Unready) }
}

mirror_checked! {
    NetworkStatus <=> v1::NetworkStatus { key, port, behind_nat, ipv6 }
    to_wire(status) { mtu: status.mtu.into(), error: status.error.clone() }
    from_wire(wire) {
        mtu: u16::try_from(wire.mtu).unwrap_or(u16::MAX),
        error: wire.error.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect(),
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
            NetworkKey::Shard(shard) => Entry::RemovedShard(shard.0.into()),
        });
        let entries = removals.chain(update.entries.iter().map(entry_to_wire));
        let entries = entries.map(|entry| v1::NetworkEntry { entry: Some(entry) }).collect();
        Self { complete: update.complete, entries, more: false }
    }
}

fn entry_to_wire(entry: &NetworkEntry) -> Entry {
    match entry {
        NetworkEntry::Settings(settings) => Entry::Settings(settings.into()),
        NetworkEntry::Node(location) => Entry::Node(location.into()),
        NetworkEntry::Peer(peer) => Entry::Peer(peer.into()),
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
                skips_idle_connections: service.skips_idle_connections,
                reserved_names: service.reserved_names.clone(),
                proxied_tcp_ports: proxied(Protocol::Tcp).map(|port| port.1.into()).collect(),
                proxied_udp_ports: proxied(Protocol::Udp).map(|port| port.1.into()).collect(),
            })
        }
        NetworkEntry::Member(member) => Entry::Member(member.into()),
    }
}

impl TryFrom<v1::NetworkUpdate> for NetworkUpdate {
    type Error = InvalidMessage;

    fn try_from(wire: v1::NetworkUpdate) -> Result<Self, InvalidMessage> {
        let (mut entries, mut removals) = (Vec::new(), Vec::new());
        for entry in wire.entries.into_iter().filter_map(|entry| entry.entry) {
            match entry {
                Entry::Settings(wire) => entries.push(NetworkEntry::Settings(wire.try_into()?)),
                Entry::Node(wire) => entries.push(NetworkEntry::Node(wire.try_into()?)),
                Entry::Peer(wire) => entries.push(NetworkEntry::Peer(wire.try_into()?)),
                Entry::Service(wire) => entries.push(NetworkEntry::Service(service(wire)?)),
                Entry::Member(wire) => entries.push(NetworkEntry::Member(wire.try_into()?)),
                Entry::RemovedSettings(_) => removals.push(NetworkKey::Settings),
                Entry::RemovedNode(id) => removals.push(NetworkKey::Node(parse("removed_node", &id)?)),
                Entry::RemovedPeer(id) => removals.push(NetworkKey::Peer(parse("removed_peer", &id)?)),
                Entry::RemovedService(id) => {
                    removals.push(NetworkKey::Service(parse("removed_service", &id)?));
                }
                Entry::RemovedMember(at) => removals.push(NetworkKey::Member(parse("removed_member", &at)?)),
                Entry::RemovedShard(number) => {
                    removals.extend(number.try_into().map(Shard).map(NetworkKey::Shard));
                }
            }
        }
        Ok(Self { complete: wire.complete, entries, removals })
    }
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
        skips_idle_connections: wire.skips_idle_connections,
        reserved_names: wire.reserved_names,
        proxied: proxied.collect::<Result<_, _>>()?,
    })
}
