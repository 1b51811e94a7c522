//! Endpoints: where a node's balancer can send the requests for a service.
//!
//! Invariant: endpoints are derived only from the replicated state, so every leader computes the same endpoints for a
//! given revision.
//!
//! See `balance` in `agent/core` for how an endpoint is selected for a request.

use std::{collections::BTreeMap, net::Ipv4Addr};

use crate::{
    InstanceId, NodeId, ServiceId,
    service::{BalancePolicy, Protocol, Route},
};

/// A service as the balancers see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEndpoints {
    pub service: ServiceId,
    pub name: String,
    /// The Compose project of the service; empty = none. Within its project the service also has a shorter name.
    pub stack: String,
    /// Additional names within the stack.
    pub aliases: Vec<String>,
    /// The virtual address at which containers reach the service, on its container ports; `None` = not assigned.
    pub address: Option<Ipv4Addr>,
    pub policy: BalancePolicy,
    pub ports: Vec<BalancedPort>,
    /// The service's routes on shared ports.
    pub routes: Vec<Route>,
    /// Nodes may store the keys and password hashes of these routes on disk.
    pub route_keys_on_disk: bool,
    /// When this number changes, the service takes the ports that nodes have reserved for another process, if they are
    /// free. 0 = unknown.
    pub port_claim: u64,
}

/// A port of a service and its endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalancedPort {
    pub container_port: u16,
    pub protocol: Protocol,
    /// The port on which every node listens; `None` = the service is reachable by name only.
    pub published: Option<u16>,
    /// The ready instances that are not being stopped, ordered by instance.
    pub endpoints: Vec<Endpoint>,
}

/// A ready instance of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub instance: InstanceId,
    /// Address or host name of the node.
    pub host: String,
    pub port: u16,
    /// Share = weight / sum of weights; zero = no new requests.
    pub weight: u32,
    /// Location of the endpoint. Set only for services that prefer nearby instances.
    pub place: Option<EndpointPlace>,
}

/// The location of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointPlace {
    pub node: NodeId,
    /// The node's value of the label that the service uses as its zone; empty = the node has no such label.
    pub zone: String,
}

/// A service whose endpoints this version cannot use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedEndpoints {
    pub service: ServiceId,
    pub name: String,
    pub reason: String,
}

/// A message from the leader to a node's balancer: all endpoints, or only the changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointsUpdate {
    pub term: u64,
    /// Counts the messages of a session.
    pub generation: u64,
    /// The generation that this message changes. `None` = the message is complete: services that are not in it are
    /// gone.
    pub from: Option<u64>,
    /// New and changed services, each complete.
    pub services: Vec<ServiceEndpoints>,
    /// Services whose new data could not be used. Their previous endpoints stay in use.
    pub refused: Vec<RefusedEndpoints>,
    pub removals: Vec<ServiceId>,
    /// The receiving node's labels, as the masters know them; `None` = unchanged.
    pub labels: Option<BTreeMap<String, String>>,
}
