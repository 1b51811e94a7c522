//! Handovers: a route or published port has moved to another service, and the old one serves it until the new one is
//! ready.
//!
//! Invariant: a frontend belongs to its new service from the start. Only its endpoints are those of the old service.
//!
//! See `apply/handover.rs` for when a handover starts and ends.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_common::{
    ServiceId,
    service::{Generation, PortPublishing, Protocol, Route, RouteKey, RouteRules, ServiceSpec},
};

/// Where the clients of a service connect, on every node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Frontend {
    Route(RouteKey),
    Port(Protocol, u16),
}

/// The service that still serves a frontend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    pub from: ServiceId,
    pub to: ServiceId,
    /// The container port of the old service.
    pub port: u16,
    /// The old service is neither updated nor scaled down in the meantime. That is impossible if the new one waits for it.
    pub holds: bool,
    /// The rules that the route had in the old service. `None` = it is a port, or the feature level was below 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<Arc<RouteRules>>,
}

/// What a service ran when a handover began to hold it. It continues to run that, also after a drain or a node failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldVersion {
    pub generation: Generation,
    /// 0 for a global service.
    pub replicas: u32,
}

/// The service is ready for its frontends. Skipped when it has another generation by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverStep {
    pub service: ServiceId,
    pub generation: Generation,
}

impl Frontend {
    #[must_use]
    pub fn of_route(route: &Route) -> Self {
        Self::Route(RouteKey { listen: route.listen, host: route.host.clone(), path: route.path.clone() })
    }

    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        match self {
            Self::Route(_) => Protocol::Tcp,
            Self::Port(protocol, _) => *protocol,
        }
    }
}

/// The frontends of a spec, each with the container port that it leads to.
pub fn frontends(spec: &ServiceSpec) -> impl Iterator<Item = (Frontend, u16)> {
    let ports = spec.ports.iter().filter_map(|port| match port.publish {
        PortPublishing::Ingress { port: published } => {
            Some((Frontend::Port(port.protocol, published?), port.container_port))
        }
        PortPublishing::Host { .. } => None,
    });
    ports.chain(spec.routes.iter().map(|route| (Frontend::of_route(route), route.port)))
}

/// The container port to which this spec sends the clients of a frontend.
#[must_use]
pub fn container_port(spec: &ServiceSpec, frontend: &Frontend) -> Option<u16> {
    frontends(spec).find(|(own, _)| own == frontend).map(|(_, port)| port)
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Route(key) => write!(f, "route {key}"),
            Self::Port(protocol, port) => write!(f, "port {port}/{protocol}"),
        }
    }
}
