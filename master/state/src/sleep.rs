//! Decides whether a service with `autoscale.min: 0` may stop its last instance.
//!
//! Invariant: a service that relies on requests to wake it sleeps only if no known way to it bypasses the balancers. A
//! client on such a way would neither keep it awake nor wake it.

use std::fmt;

use skein_common::service::{MetricSource, PortPublishing, PortSpec, Protocol, ServiceSpec};

use crate::state::{ClusterState, Service};

/// Why a service keeps an instance although its minimum is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SleepObstacle {
    UndeclaredPort(u16),
    DnsRoundRobin,
    Hostname,
    /// Only the service's own instances provide the metrics that could wake it.
    OwnMetric,
}

impl fmt::Display for SleepObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UndeclaredPort(port) => {
                write!(f, "it listens on port {port}, whose clients could not wake it; add the port to expose")
            }
            Self::DnsRoundRobin => {
                f.write_str("clients that use its name could not wake it; remove endpoint_mode: dnsrr")
            }
            Self::Hostname => f.write_str(
                "clients that use its hostname could not wake it; remove the hostname, or also add it as a network alias",
            ),
            Self::OwnMetric => {
                f.write_str("it provides the metric that should wake it; read that from another service")
            }
        }
    }
}

fn allows_zero(spec: &ServiceSpec) -> bool {
    spec.has_active_policy() && spec.autoscale.as_ref().is_some_and(|policy| policy.min == 0)
}

pub(crate) fn wakes_on_request(spec: &ServiceSpec) -> bool {
    allows_zero(spec) && spec.is_load_balanced()
}

/// `None` = the service may sleep, or its policy never lets it.
#[must_use]
pub fn obstacle(state: &ClusterState, service: &Service) -> Option<SleepObstacle> {
    let spec = &service.spec;
    let declared = declared_obstacle(spec);
    // In the node's network, the listeners of other processes are visible.
    if declared.is_some() || !wakes_on_request(spec) || spec.networking.uses_host() {
        return declared;
    }
    let is_balanced = |number: u16| {
        let leads_there = |port: &PortSpec| {
            (port.container_port, port.protocol) == (number, Protocol::Tcp)
                && matches!(port.publish, PortPublishing::Ingress { .. })
        };
        spec.ports.iter().any(leads_there) || spec.routes.iter().any(|route| route.port == number)
    };
    let live = state.instances_of(service.id).filter(|one| one.is_live());
    let mut listening = live.filter_map(|one| one.observed.listened.as_ref()).flatten().copied();
    listening.find(|port| !is_balanced(*port)).map(SleepObstacle::UndeclaredPort)
}

/// The obstacle that the spec alone shows.
#[must_use]
pub fn declared_obstacle(spec: &ServiceSpec) -> Option<SleepObstacle> {
    let policy = spec.autoscale.as_ref().filter(|_| allows_zero(spec))?;
    if !spec.is_load_balanced() {
        return (policy.floors.is_empty() && provides_own_metrics(spec)).then_some(SleepObstacle::OwnMetric);
    }
    let hostname = &spec.container.hostname;
    if !spec.networking.routed {
        None
    } else if spec.networking.dnsrr {
        Some(SleepObstacle::DnsRoundRobin)
    } else {
        (!hostname.is_empty() && !has_name(spec, hostname)).then_some(SleepObstacle::Hostname)
    }
}

/// Whether the service has external metrics, and is the source of all of them.
#[must_use]
pub fn provides_own_metrics(spec: &ServiceSpec) -> bool {
    spec.autoscale.as_ref().is_some_and(|policy| {
        !policy.sources.is_empty() && policy.sources.values().all(|source| has_name(spec, host(source)))
    })
}

/// Whether this is the service's name, with or without its stack, or an alias.
#[must_use]
pub fn has_name(spec: &ServiceSpec, host: &str) -> bool {
    let short = spec.name.strip_prefix(spec.stack()).and_then(|rest| rest.strip_prefix('_'));
    let aliases = spec.networking.networks.iter().flat_map(|network| &network.aliases).chain(&spec.aliases);
    aliases.chain([&spec.name]).map(String::as_str).chain(short).any(|name| name.eq_ignore_ascii_case(host))
}

fn host(source: &MetricSource) -> &str {
    let (MetricSource::Prometheus { url: address, .. }
    | MetricSource::Json { url: address, .. }
    | MetricSource::Grpc { address, .. }) = source;
    let rest = address.split_once("://").map_or(address.as_str(), |(_, rest)| rest);
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    authority.rsplit('@').next().and_then(|host| host.split(':').next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use skein_common::service::AutoscalePolicy;

    use super::*;
    use crate::testing::{publishing, replicated};

    fn sleeper(policy: AutoscalePolicy) -> ServiceSpec {
        ServiceSpec {
            autoscale: Some(Box::new(AutoscalePolicy { min: 0, ..policy })),
            ..replicated("api", 1)
        }
    }

    #[test]
    fn names_that_bypass_the_balancers_keep_a_service_awake() {
        for (hostname, dnsrr, expected) in [
            ("", false, None),
            ("api", false, None),
            ("backend", false, Some(SleepObstacle::Hostname)),
            ("", true, Some(SleepObstacle::DnsRoundRobin)),
        ] {
            let mut spec =
                publishing(sleeper(AutoscalePolicy::new(2)), 80, PortPublishing::Ingress { port: None });
            (spec.networking.routed, spec.networking.dnsrr) = (true, dnsrr);
            hostname.clone_into(&mut spec.container.hostname);
            assert_eq!(declared_obstacle(&spec), expected, "{hostname}");
        }
    }

    #[test]
    fn a_worker_cannot_wake_itself() {
        for (url, expected) in
            [("http://api:80/queue", Some(SleepObstacle::OwnMetric)), ("http://broker/api", None)]
        {
            let source = MetricSource::Json { url: url.to_owned(), pointer: String::new() };
            let policy =
                AutoscalePolicy { sources: [("queue".to_owned(), source)].into(), ..AutoscalePolicy::new(2) };
            assert_eq!(declared_obstacle(&sleeper(policy)), expected, "{url}");
        }
    }
}
