//! Conversions of load balancing policies. Users write them, so every violation is reported.

use std::time::Duration;

use skein_common::{
    network::cidr::Cidr,
    service::{
        ActiveCheck, BalanceLimits, BalanceMode, BalancePolicy, BalanceTimeouts, BalancingAlgorithm,
        DEFAULT_ZONE_LABEL, EjectionPolicy, HashBy, LocalityPreference, MAX_HOLD, NodeWeight, PortAddress,
        PortProtocol, Protocol, UpstreamProtocol,
    },
};

use super::FieldReader;
use crate::{convert::duration_to_wire, v1};

mirror_enum!(BalanceMode <=> v1::BalanceMode { Tcp, Http });
mirror_enum!(UpstreamProtocol <=> v1::Upstream { Http1, H2c, Https, H2 });
mirror!(NodeWeight <=> v1::NodeWeight { label, value, weight });

pub(crate) fn balance_policy(reader: &mut FieldReader<'_>, wire: v1::BalancePolicy) -> BalancePolicy {
    let field = |leaf: &str| format!("spec.balance.{leaf}");
    let defaults = BalancePolicy::default();
    let mode = reader.variant(&field("mode"), wire.mode);
    let mut duration = |leaf: &str, wire, default| reader.duration(&field(leaf), wire).unwrap_or(default);
    let ejection = EjectionPolicy {
        failures: wire.ejection_failures.unwrap_or(defaults.ejection.failures),
        time: duration("ejection_time", wire.ejection_time, defaults.ejection.time),
    };
    let mut timeouts = BalanceTimeouts {
        connect: duration("connect_timeout", wire.connect_timeout, defaults.timeouts.connect),
        request: duration("request_timeout", wire.request_timeout, defaults.timeouts.request),
        idle: duration("idle_timeout", wire.idle_timeout, defaults.timeouts.idle),
        drain: duration("drain_timeout", wire.drain_timeout, defaults.timeouts.drain),
        explicit_idle: false,
        explicit_drain: false,
        hold: wire.hold_timeout.map(|hold| duration("hold_timeout", Some(hold), MAX_HOLD)),
    };
    // Responses fill in every default.
    let is_filled_in = wire.connect_timeout.and(wire.request_timeout).and(wire.idle_timeout).is_some();
    if wire.drain_timeout.is_some() && (wire.explicit_drain || !is_filled_in) {
        timeouts.set_drain(timeouts.drain);
    }
    if wire.idle_timeout.is_some() && (wire.explicit_idle || !is_filled_in) {
        timeouts.set_idle(timeouts.idle);
    }
    let affinity = wire.affinity.map(|time| duration("affinity", Some(time), Duration::ZERO));
    let check = wire.check.map(|wire| check(&mut duration, wire));
    BalancePolicy {
        mode: mode.unwrap_or(defaults.mode),
        slow_start: duration("slow_start", wire.slow_start, defaults.slow_start),
        algorithm: algorithm(reader, wire.algorithm, wire.hash_by),
        ejection,
        limits: BalanceLimits {
            in_flight: wire.max_in_flight.unwrap_or(defaults.limits.in_flight),
            pending: wire.max_pending.unwrap_or(defaults.limits.pending),
            connections: wire.max_connections.unwrap_or(defaults.limits.connections),
            body_bytes: wire.max_body_bytes,
        },
        retries: wire.retries.unwrap_or(defaults.retries),
        timeouts,
        upstream: reader.variant(&field("upstream"), wire.upstream).unwrap_or_default(),
        ports: wire.ports.into_iter().map(|wire| port_protocol(reader, wire)).collect(),
        send_proxy: wire.send_proxy,
        keep_client_address: wire.keep_client_address,
        proxy_from: reader.ranges(&field("proxy_from"), &wire.proxy_from),
        forwarded_from: reader.ranges(&field("forwarded_from"), &wire.forwarded_from),
        loopback_ports: wire
            .loopback_ports
            .iter()
            .map(|port| reader.port("spec.balance.loopback_ports", *port))
            .collect(),
        port_addresses: wire.port_addresses.iter().map(|wire| port_address(reader, wire)).collect(),
        weights: wire.weights.into_iter().map(Into::into).collect(),
        // A value that is too large is rejected when the spec is validated.
        canary_permille: wire.canary_permille.map(|permille| u16::try_from(permille).unwrap_or(u16::MAX)),
        check,
        affinity,
        prefer: prefer(reader, wire.prefer, wire.zone_label),
        access_log: wire.access_log,
    }
}

fn port_address(reader: &mut FieldReader<'_>, wire: &v1::PortAddress) -> PortAddress {
    let (field, address) = ("spec.balance.port_addresses", wire.address.parse().ok());
    if address.is_none() && !wire.address.is_empty() {
        reader.found.add(field, format!("{:?} is not an IP address", wire.address));
    }
    let protocol = if wire.udp { Protocol::Udp } else { Protocol::Tcp };
    PortAddress { protocol, port: reader.port(field, wire.port), address }
}

outgoing! {
    PortAddress => v1::PortAddress { port }
    to_wire(own) {
        udp: own.protocol == Protocol::Udp,
        address: own.address.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn port_protocol(reader: &mut FieldReader<'_>, wire: v1::PortProtocol) -> PortProtocol {
    let field = "spec.balance.ports";
    PortProtocol {
        port: reader.port(field, wire.port),
        mode: reader.variant(field, wire.mode),
        upstream: reader.variant(field, wire.upstream),
    }
}

impl From<PortProtocol> for v1::PortProtocol {
    fn from(own: PortProtocol) -> Self {
        Self {
            port: own.port.into(),
            mode: own.mode.map(v1::BalanceMode::from).unwrap_or_default().into(),
            upstream: own.upstream.map(v1::Upstream::from).unwrap_or_default().into(),
        }
    }
}

fn prefer(reader: &mut FieldReader<'_>, number: i32, label: String) -> Option<LocalityPreference> {
    match reader.known("spec.balance.prefer", number, v1::Prefer::try_from(number))? {
        v1::Prefer::Unspecified => None,
        v1::Prefer::LocalNode => Some(LocalityPreference::LocalNode),
        v1::Prefer::SameZone if label.is_empty() => {
            Some(LocalityPreference::SameZone { label: DEFAULT_ZONE_LABEL.to_owned() })
        }
        v1::Prefer::SameZone => Some(LocalityPreference::SameZone { label }),
    }
}

fn check(
    duration: &mut impl FnMut(&str, Option<prost_types::Duration>, Duration) -> Duration,
    wire: v1::ActiveCheck,
) -> ActiveCheck {
    let defaults = ActiveCheck::default();
    ActiveCheck {
        path: Some(wire.path).filter(|path| !path.is_empty()),
        interval: duration("check.interval", wire.interval, defaults.interval),
        timeout: duration("check.timeout", wire.timeout, defaults.timeout),
        fall: wire.fall.unwrap_or(defaults.fall),
        rise: wire.rise.unwrap_or(defaults.rise),
    }
}

outgoing!(ActiveCheck => v1::ActiveCheck { path, interval, timeout, fall, rise });

fn algorithm(reader: &mut FieldReader<'_>, number: i32, hash_by: Option<v1::HashBy>) -> BalancingAlgorithm {
    use v1::BalanceAlgorithm as Wire;
    match reader.known("spec.balance.algorithm", number, Wire::try_from(number)) {
        Some(Wire::RoundRobin) => BalancingAlgorithm::RoundRobin,
        Some(Wire::Random) => BalancingAlgorithm::Random,
        Some(Wire::Adaptive) => BalancingAlgorithm::Adaptive,
        Some(Wire::ConsistentHash) => BalancingAlgorithm::ConsistentHash {
            by: match hash_by.and_then(|wire| wire.by) {
                Some(v1::hash_by::By::Header(name)) => HashBy::Header(name),
                Some(v1::hash_by::By::Cookie(name)) => HashBy::Cookie(name),
                Some(v1::hash_by::By::Path(_)) => HashBy::Path,
                Some(v1::hash_by::By::Source(_)) | None => HashBy::Source,
            },
        },
        Some(Wire::LeastRequests | Wire::Unspecified) | None => BalancingAlgorithm::LeastRequests,
    }
}

outgoing! {
    BalancePolicy => v1::BalancePolicy {
        access_log, mode, slow_start, retries, weights, canary_permille, affinity, upstream, send_proxy,
        keep_client_address, loopback_ports,
    }
    to_wire(policy) {
        prefer: i32::from(match policy.prefer {
            None => v1::Prefer::Unspecified,
            Some(LocalityPreference::LocalNode) => v1::Prefer::LocalNode,
            Some(LocalityPreference::SameZone { .. }) => v1::Prefer::SameZone,
        }),
        zone_label: match &policy.prefer {
            Some(LocalityPreference::SameZone { label }) => label.clone(),
            _ => String::new(),
        },
        algorithm: i32::from(match policy.algorithm {
            BalancingAlgorithm::RoundRobin => v1::BalanceAlgorithm::RoundRobin,
            BalancingAlgorithm::Random => v1::BalanceAlgorithm::Random,
            BalancingAlgorithm::LeastRequests => v1::BalanceAlgorithm::LeastRequests,
            BalancingAlgorithm::Adaptive => v1::BalanceAlgorithm::Adaptive,
            BalancingAlgorithm::ConsistentHash { .. } => v1::BalanceAlgorithm::ConsistentHash,
        }),
        hash_by: hash_by(&policy.algorithm),
        ejection_failures: Some(policy.ejection.failures),
        ejection_time: Some(duration_to_wire(policy.ejection.time)),
        max_in_flight: Some(policy.limits.in_flight),
        max_pending: Some(policy.limits.pending),
        max_connections: Some(policy.limits.connections),
        max_body_bytes: policy.limits.body_bytes,
        connect_timeout: Some(duration_to_wire(policy.timeouts.connect)),
        request_timeout: Some(duration_to_wire(policy.timeouts.request)),
        idle_timeout: Some(duration_to_wire(policy.timeouts.idle)),
        drain_timeout: Some(duration_to_wire(policy.timeouts.drain)),
        explicit_idle: policy.timeouts.explicit_idle,
        explicit_drain: policy.timeouts.explicit_drain,
        hold_timeout: policy.timeouts.hold.map(duration_to_wire),
        check: policy.check.as_ref().map(v1::ActiveCheck::from),
        ports: policy.ports.iter().copied().map(Into::into).collect(),
        proxy_from: policy.proxy_from.iter().map(Cidr::to_string).collect(),
        forwarded_from: policy.forwarded_from.iter().map(Cidr::to_string).collect(),
        port_addresses: policy.port_addresses.iter().map(Into::into).collect(),
    }
}

fn hash_by(algorithm: &BalancingAlgorithm) -> Option<v1::HashBy> {
    let BalancingAlgorithm::ConsistentHash { by } = algorithm else { return None };
    let by = match by {
        HashBy::Source => v1::hash_by::By::Source(true),
        HashBy::Header(name) => v1::hash_by::By::Header(name.clone()),
        HashBy::Cookie(name) => v1::hash_by::By::Cookie(name.clone()),
        HashBy::Path => v1::hash_by::By::Path(true),
    };
    Some(v1::HashBy { by: Some(by) })
}
