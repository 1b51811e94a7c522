//! The load balancing policy of a service.
//!
//! Invariant: plain data. Changing the policy does not restart any instance.
//!
//! See `balance` in `agent/core` for how each node selects an instance for a request.

use std::{
    borrow::Cow,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::Protocol;
use crate::network::cidr::Cidr;

/// Consecutive failures after which an instance is ejected (Envoy's default).
pub const DEFAULT_EJECTION_FAILURES: u32 = 5;
/// Duration of the first ejection. The n-th one lasts n times as long.
pub const DEFAULT_EJECTION_TIME: Duration = Duration::from_secs(30);
/// Time until a new instance among others gets its full share of requests.
pub const DEFAULT_SLOW_START: Duration = Duration::from_secs(10);
/// Maximum number of requests in flight, or connections, from one node to one instance.
pub const DEFAULT_MAX_IN_FLIGHT: u32 = 10_000;
/// Maximum number of requests of one service that wait on one node while no instance can take them.
pub const DEFAULT_MAX_PENDING: u32 = 1_000;
/// Maximum number of client connections to the service's own ports on one node. It is below the capacity of one
/// balancer thread, so that no service can use all of it.
pub const DEFAULT_MAX_CONNECTIONS: u32 = 15_000;
/// Maximum number of retries of one request.
pub const DEFAULT_RETRIES: u32 = 2;
pub const MAX_RETRIES: u32 = 3;
/// Maximum number of address ranges that are trusted to report the client's address.
pub const MAX_TRUSTED: usize = 64;
/// Time until the first byte of the response. A stream can then take any time.
pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than one retransmission, because the first packet to a failed node is lost.
pub const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without data after which a connection is closed. The examples of HAProxy and nginx use 30 s to 75 s, but TCP
/// services keep connections for longer.
pub const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for requests in flight to finish when an instance should stop.
pub const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks of one instance by one node. Like the defaults of `fall` and `rise`, it follows HAProxy.
pub const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
pub const DEFAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
pub const DEFAULT_CHECK_FALL: u32 = 3;
pub const DEFAULT_CHECK_RISE: u32 = 2;
/// More frequent checks would cause noticeable load.
pub const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
pub const MAX_HOLD: Duration = Duration::from_secs(600);
pub const MAX_WEIGHTS: usize = 64;
/// Keeps sums of weights small.
pub const MAX_INSTANCE_WEIGHT: u32 = 1_000_000;
/// The node label that defines zones. Nodes with the same value are close to each other.
pub const DEFAULT_ZONE_LABEL: &str = "zone";
/// Weight of an instance when no rule sets one.
pub const DEFAULT_WEIGHT: u32 = 100;

/// The load balancing policy of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalancePolicy {
    pub mode: BalanceMode,
    pub algorithm: BalancingAlgorithm,
    pub ejection: EjectionPolicy,
    /// Zero = a new instance gets its full share immediately.
    pub slow_start: Duration,
    pub limits: BalanceLimits,
    /// Maximum number of retries, at most [`MAX_RETRIES`]. All retries together are limited to 20 % of the requests.
    pub retries: u32,
    pub timeouts: BalanceTimeouts,
    /// Unused in mode tcp.
    pub upstream: UpstreamProtocol,
    /// The container ports whose protocol differs from `mode` and `upstream`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortProtocol>,
    /// Each connection to an instance begins with the client's address (PROXY protocol, version 2). Only in mode tcp.
    pub send_proxy: bool,
    /// Whether connections in mode tcp and datagrams arrive from their client's address. `None` in a spec = they do,
    /// unless the service was created before version 0.6. Balancers receive the result, and treat `None` as false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_client_address: Option<bool>,
    /// Clients in these ranges are proxies. They must start each connection with their client's address (PROXY
    /// protocol, version 2), or the connection is closed. At most [`MAX_TRUSTED`].
    pub proxy_from: Vec<Cidr>,
    /// Trusted HTTP proxies. `X-Forwarded-Proto` and `X-Forwarded-Host` are forwarded only from these ranges. At most
    /// [`MAX_TRUSTED`].
    pub forwarded_from: Vec<Cidr>,
    /// The published ports on which nodes listen only at 127.0.0.1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loopback_ports: Vec<u16>,
    /// Exceptions to `loopback_ports`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub port_addresses: Vec<PortAddress>,
    /// Weights by the node of an instance. The first match applies, otherwise [`DEFAULT_WEIGHT`]. At most
    /// [`MAX_WEIGHTS`].
    pub weights: Vec<NodeWeight>,
    /// The share of all requests, in thousandths, that canaries get together while they wait for promotion; `None` =
    /// according to their weights.
    pub canary_permille: Option<u16>,
    /// Active health checks by the balancers; `None` = only readiness and failed requests count.
    pub check: Option<ActiveCheck>,
    /// A client returns to the same instance within this time. In mode http it is recognised by a cookie, in mode tcp
    /// and for UDP by its address.
    pub affinity: Option<Duration>,
    /// Nearby instances are preferred while they have capacity; `None` = location does not matter.
    pub prefer: Option<LocalityPreference>,
    /// Balancers log every request, connection or UDP session.
    pub access_log: bool,
}

/// Where nodes listen on one published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortAddress {
    pub protocol: Protocol,
    pub port: u16,
    /// `None` = all addresses.
    pub address: Option<IpAddr>,
}

/// The protocol of one container port. `None` = as in the service's policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortProtocol {
    pub port: u16,
    pub mode: Option<BalanceMode>,
    pub upstream: Option<UpstreamProtocol>,
}

/// Which instances are nearby.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LocalityPreference {
    /// Those on the balancer's own node.
    LocalNode,
    /// Those on nodes with the same value of this label.
    SameZone { label: String },
}

/// The weight of all instances on nodes with a certain label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeWeight {
    /// Name of the node label.
    pub label: String,
    pub value: String,
    /// Zero = no new requests.
    pub weight: u32,
}

/// The balancer of each node regularly checks each instance. At most half of the instances can be ejected at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActiveCheck {
    /// A GET request for this path must return a status below 400; `None` = opening a connection is enough.
    pub path: Option<String>,
    pub interval: Duration,
    pub timeout: Duration,
    /// Consecutive failed checks that eject an instance.
    pub fall: u32,
    /// Consecutive successful checks that bring it back.
    pub rise: u32,
}

/// The protocol that the balancer handles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BalanceMode {
    /// Balances connections, whatever protocol they carry.
    Tcp,
    /// Balances individual requests: HTTP/1.1, HTTP/2, gRPC, WebSocket.
    Http,
}

/// The protocol of the instances in mode http.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum UpstreamProtocol {
    #[default]
    Http1,
    /// HTTP/2 without TLS and with prior knowledge, as gRPC uses it.
    H2c,
    /// HTTP/1.1 over TLS. The instance's certificate is not verified.
    Https,
    /// HTTP/2 over TLS, also without verification.
    H2,
}

impl UpstreamProtocol {
    #[must_use]
    pub const fn is_http2(self) -> bool {
        matches!(self, Self::H2c | Self::H2)
    }

    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::H2)
    }
}

/// How an instance is chosen for a request (in mode tcp: for a connection).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancingAlgorithm {
    /// In turn, by weight and evenly interleaved (nginx' smooth weighted round robin).
    RoundRobin,
    /// At random, by weight.
    Random,
    /// Draws two by weight and takes the one with fewer requests in flight per weight (Mitzenmacher, The Power of Two
    /// Choices).
    LeastRequests,
    /// Draws three by weight and takes the fastest of those that are not overloaded, or else the least loaded one (the
    /// hot/cold rule of Prequal, NSDI'24).
    Adaptive,
    /// Requests with the same key go to the same instance while it has capacity (consistent hashing with bounded loads,
    /// Mirrokni et al.).
    ConsistentHash { by: HashBy },
}

/// The key of a request. In mode tcp only `Source` is available.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HashBy {
    /// The client's address.
    Source,
    /// The value of a request header. Requests without it are distributed at random.
    Header(String),
    /// The value of a cookie. Requests without it are distributed at random.
    Cookie(String),
    /// The path, without the query.
    Path,
}

/// Outlier ejection: an instance that keeps failing temporarily receives no requests. At most half of the instances can
/// be ejected at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EjectionPolicy {
    /// Consecutive failures; zero = never eject.
    pub failures: u32,
    /// Duration of the first ejection. The n-th one lasts n times as long.
    pub time: Duration,
}

/// Limits of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceLimits {
    /// Requests in flight (in mode tcp: connections) to one instance.
    pub in_flight: u32,
    /// Requests that are waiting for an instance. Further requests are rejected immediately.
    pub pending: u32,
    /// Client connections to the service's own ports. Further connections are closed immediately.
    pub connections: u32,
    /// Size of a request body, in mode http and for routes; `None` = unlimited.
    pub body_bytes: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceTimeouts {
    pub connect: Duration,
    /// Time until the head of the response.
    pub request: Duration,
    /// Time without data on a connection.
    pub idle: Duration,
    /// A user has chosen `idle`, although it equals the default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub explicit_idle: bool,
    /// Time for requests in flight to finish when an instance should stop.
    pub drain: Duration,
    /// A user has chosen `drain`, although it equals the default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub explicit_drain: bool,
    /// How long a request waits while the service has no instance at all; `None` = as long as `connect`.
    pub hold: Option<Duration>,
}

impl PortAddress {
    #[must_use]
    pub fn is_ipv6_loopback(&self) -> bool {
        self.address.is_some_and(|address| address.is_ipv6() && address.is_loopback())
    }
}

impl BalancePolicy {
    /// The only address at which nodes listen on a published port; `None` = all addresses. `::1` includes
    /// 127.0.0.1, and takes precedence over other entries.
    #[must_use]
    pub fn address_of(&self, protocol: Protocol, port: u16) -> Option<IpAddr> {
        if !self.loopback_ports.contains(&port) {
            return None;
        }
        let exceptions =
            self.port_addresses.iter().filter(|one| (one.protocol, one.port) == (protocol, port));
        let exception = exceptions.min_by_key(|one| !one.is_ipv6_loopback());
        exception.map_or(Some(Ipv4Addr::LOCALHOST.into()), |one| one.address)
    }

    /// Sets the result of [`Self::address_of`]. `ports` must list all published ports.
    pub fn set_addresses(&mut self, mut ports: Vec<PortAddress>) {
        let limited: BTreeSet<_> =
            ports.iter().filter(|one| one.address.is_some()).map(|one| one.port).collect();
        ports.retain(|one| limited.contains(&one.port) && one.address != Some(Ipv4Addr::LOCALHOST.into()));
        self.loopback_ports = limited.into_iter().collect();
        self.port_addresses = ports;
    }

    /// Limits the published ports to the same addresses as `other` does.
    pub fn copy_addresses(&mut self, other: &Self) {
        self.loopback_ports.clone_from(&other.loopback_ports);
        self.port_addresses.clone_from(&other.port_addresses);
    }

    /// The policy of one container port.
    #[must_use]
    pub fn for_port(&self, port: u16) -> Cow<'_, Self> {
        let Some(own) = self.ports.iter().find(|own| own.port == port) else { return Cow::Borrowed(self) };
        let (mode, upstream) = (own.mode.unwrap_or(self.mode), own.upstream.unwrap_or(self.upstream));
        let mut policy = Self { mode, upstream, ..self.clone() };
        policy.send_proxy &= mode == BalanceMode::Tcp;
        // A check with a path speaks HTTP/1.1, and would eject healthy instances from this port.
        if let Some(check) = &mut policy.check {
            check.path.take_if(|_| own.mode == Some(BalanceMode::Tcp) || upstream.is_http2());
        }
        Cow::Owned(policy)
    }
}

impl Default for BalancePolicy {
    fn default() -> Self {
        Self {
            mode: BalanceMode::Tcp,
            algorithm: BalancingAlgorithm::LeastRequests,
            ejection: EjectionPolicy::default(),
            slow_start: DEFAULT_SLOW_START,
            limits: BalanceLimits::default(),
            retries: DEFAULT_RETRIES,
            timeouts: BalanceTimeouts::default(),
            upstream: UpstreamProtocol::default(),
            ports: Vec::new(),
            send_proxy: false,
            keep_client_address: None,
            proxy_from: Vec::new(),
            forwarded_from: Vec::new(),
            loopback_ports: Vec::new(),
            port_addresses: Vec::new(),
            weights: Vec::new(),
            canary_permille: None,
            check: None,
            affinity: None,
            prefer: None,
            access_log: false,
        }
    }
}

impl Default for ActiveCheck {
    fn default() -> Self {
        Self {
            path: None,
            interval: DEFAULT_CHECK_INTERVAL,
            timeout: DEFAULT_CHECK_TIMEOUT,
            fall: DEFAULT_CHECK_FALL,
            rise: DEFAULT_CHECK_RISE,
        }
    }
}

impl Default for EjectionPolicy {
    fn default() -> Self {
        Self { failures: DEFAULT_EJECTION_FAILURES, time: DEFAULT_EJECTION_TIME }
    }
}

impl Default for BalanceLimits {
    fn default() -> Self {
        Self {
            in_flight: DEFAULT_MAX_IN_FLIGHT,
            pending: DEFAULT_MAX_PENDING,
            connections: DEFAULT_MAX_CONNECTIONS,
            body_bytes: None,
        }
    }
}

impl BalanceTimeouts {
    /// Sets the idle timeout that a user has chosen.
    pub fn set_idle(&mut self, idle: Duration) {
        (self.idle, self.explicit_idle) = (idle, idle == DEFAULT_IDLE_TIMEOUT);
    }

    /// Whether no user has chosen the idle timeout.
    #[must_use]
    pub fn has_default_idle(&self) -> bool {
        self.idle == DEFAULT_IDLE_TIMEOUT && !self.explicit_idle
    }

    /// Sets the drain timeout that a user has chosen.
    pub fn set_drain(&mut self, drain: Duration) {
        (self.drain, self.explicit_drain) = (drain, drain == DEFAULT_DRAIN_TIMEOUT);
    }

    /// By default, idle connections do not delay the stop of an instance while no other one serves, because new
    /// connections are refused in the meantime.
    #[must_use]
    pub fn skips_idle_connections(&self) -> bool {
        self.drain == DEFAULT_DRAIN_TIMEOUT && !self.explicit_drain
    }
}

impl Default for BalanceTimeouts {
    fn default() -> Self {
        Self {
            connect: DEFAULT_CONNECT_TIMEOUT,
            request: DEFAULT_REQUEST_TIMEOUT,
            idle: DEFAULT_IDLE_TIMEOUT,
            explicit_idle: false,
            drain: DEFAULT_DRAIN_TIMEOUT,
            explicit_drain: false,
            hold: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        BalanceMode::{Http, Tcp},
        UpstreamProtocol::{H2c, Https},
        *,
    };

    #[test]
    fn a_port_overrides_only_what_it_sets() {
        let ports = vec![
            PortProtocol { port: 22, mode: Some(Tcp), upstream: None },
            PortProtocol { port: 9000, mode: None, upstream: Some(H2c) },
        ];
        let check = Some(ActiveCheck { path: Some("/up".to_owned()), ..ActiveCheck::default() });
        let policy = BalancePolicy { mode: Http, upstream: Https, ports, check, ..BalancePolicy::default() };
        for (port, expected) in
            [(443, (Http, Https, true)), (22, (Tcp, Https, false)), (9000, (Http, H2c, false))]
        {
            let own = policy.for_port(port).into_owned();
            assert_eq!((own.mode, own.upstream, own.check.unwrap().path.is_some()), expected, "{port}");
        }
    }
}
