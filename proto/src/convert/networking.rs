//! Conversions of the network settings of services and of the cluster.

use skein_common::{
    Violations,
    cluster::{NetworkMode, NetworkingConfig},
    service::{NetworkAttachment, ServiceNetworking, ServicePath},
};

use super::field_reader::{self, FieldReader};
use crate::v1;

mirror_enum!(NetworkMode <=> v1::NetworkMode { HostPorts, Prepared, Shared, Routed });
mirror_enum!(ServicePath <=> v1::ServicePath { Automatic as Unspecified, Kernel, Proxy });

pub(super) fn of_service(reader: &mut FieldReader<'_>, wire: v1::ServiceNetworking) -> ServiceNetworking {
    let path = reader.variant("spec.networking.path", wire.path).unwrap_or(ServicePath::Automatic);
    let attachment = |v1::NetworkAttachment { name, aliases, internal, external }| NetworkAttachment {
        name,
        aliases,
        internal: internal && !external,
        external,
    };
    let networks = wire.networks.into_iter().map(attachment).collect();
    incoming!(wire => ServiceNetworking { host, dnsrr, ipv6, needs_internet } with {
        networks, path, routed: false,
    })
}

/// Omits what the state machine has filled in, so that a stored spec equals the one that the user sent.
pub(super) fn service_to_wire(networking: &ServiceNetworking) -> Option<v1::ServiceNetworking> {
    let path = v1::ServicePath::from(networking.path);
    let attachment = |NetworkAttachment { name, aliases, internal, external }| v1::NetworkAttachment {
        name,
        aliases,
        internal: internal && !external,
        external,
    };
    let networks = networking.networks.iter().cloned().map(attachment).collect();
    let wire = v1::ServiceNetworking {
        networks,
        host: networking.host,
        dnsrr: networking.dnsrr,
        ipv6: networking.ipv6,
        needs_internet: networking.needs_internet,
        path: path.into(),
    };
    (wire != v1::ServiceNetworking::default()).then_some(wire)
}

pub(super) fn of_cluster(found: &mut Violations, wire: &v1::NetworkingConfig) -> NetworkingConfig {
    let mode = FieldReader { found }.variant("config.networking.mode", wire.mode);
    let mut range =
        |name: &str, text: &str| field_reader::read(found, &format!("config.networking.{name}"), text);
    let services = Some(&wire.service_addresses).filter(|text| !text.is_empty());
    NetworkingConfig {
        service_addresses: services.and_then(|text| range("service_addresses", text)),
        mode,
        encryption: wire.encryption,
        route_keys_on_disk: wire.route_keys_on_disk,
        mtu: wire.mtu.map(|mtu| mtu.try_into().unwrap_or(u16::MAX)),
        instance_addresses: wire
            .instance_addresses
            .iter()
            .filter_map(|text| range("instance_addresses", text))
            .collect(),
    }
}

outgoing! {
    NetworkingConfig => v1::NetworkingConfig { encryption, route_keys_on_disk, mtu }
    to_wire(config) {
        service_addresses: config.service_addresses.map(|range| range.to_string()).unwrap_or_default(),
        mode: config.mode.map_or(v1::NetworkMode::Unspecified, Into::into).into(),
        instance_addresses: config.instance_addresses.iter().map(ToString::to_string).collect(),
    }
}
