//! Connections to masters, and the address of the current leader.
//!
//! The session discovers the leader. Everything else that needs the leader (logs, exec, files) reads its address from
//! here and opens its own connection.

pub(crate) mod leader_streams;

use std::time::Duration;

use skein_security::ConnectionTrust;
use tonic::transport::{Channel, Endpoint};

/// The connect timeout. A machine that is down never responds.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// The connect timeout with TLS. After a failover, thousands of agents connect concurrently.
const CONNECT_SECURELY_LIMIT: Duration = Duration::from_secs(3);
/// Interval of HTTP/2 pings, for calls without heartbeats of their own, such as those that push logs.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// The leader that the agent has a session with.
#[derive(Debug, Clone, Default)]
pub struct LeaderSessionStatus {
    /// API address of the leader; `None` while there is no session.
    pub leader: Option<String>,
    pub term: u64,
    /// Number of sessions since the agent started.
    pub sessions: u64,
    /// The credentials that the session was opened with.
    pub(crate) trust: ConnectionTrust,
}

/// A master's address and the credentials for mutual authentication with it.
#[derive(Debug, Clone)]
pub(crate) struct MasterTarget {
    /// `host:port` of its API.
    pub(crate) address: String,
    pub(crate) trust: ConnectionTrust,
}

/// # Errors
/// The address is invalid, or no master is reachable there.
pub(crate) async fn connect(master: &MasterTarget) -> Result<Channel, tonic::transport::Error> {
    let limit = if master.trust.is_plain() { CONNECT_LIMIT } else { CONNECT_SECURELY_LIMIT };
    let endpoint = Endpoint::from_shared(format!("http://{}", master.address))?
        .connect_timeout(limit)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true);
    master.trust.connect(&endpoint).await
}
