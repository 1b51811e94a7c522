//! Opens connections to masters over TLS, in plaintext, through SSH, or through a master's local socket.
//!
//! Invariant: a token is sent only over an encrypted connection to a master that has proved that it belongs to the
//! cluster. See `target` for choosing the masters and credentials, and `masters` for failover.

mod version_check;

use std::{fmt, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use skein_common::access::Digest;
use skein_security::{ConnectionTrust, HandshakeFault, TokenText};
use tokio::{net::lookup_host, time::timeout};
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::Interceptor,
    transport::{Channel, Endpoint, Uri},
};

pub use self::version_check::{Connection, OLD_CLUSTER};
use crate::ssh_tunnel::{self, SshTunnel};

/// Longer than a master on the same continent needs to respond to a SYN.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The resolver asks its second name server after five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// A dead connection is detected within twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The kernel closes a local socket when its master exits, so silence there usually means that the machine is busy.
const SOCKET_SILENCE: Duration = Duration::from_secs(30);
/// The prefix of local socket addresses.
const SOCKET: &str = "unix:/";

/// Why a master cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MasterProblem {
    Handshake(HandshakeFault),
    /// Root can use only the local master's socket without logging in.
    NeedsLogin,
    Other(String),
}

impl From<String> for MasterProblem {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

impl fmt::Display for MasterProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handshake(fault) => fault.fmt(f),
            Self::NeedsLogin => f.write_str("authentication required: run skein login"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

impl MasterProblem {
    pub const OTHER_CLUSTER: Self = Self::Handshake(HandshakeFault::OtherCluster);
}

/// Adds the token to each call.
#[derive(Clone, Default)]
struct BearerInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for BearerInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// The credentials that a command uses to authenticate its user and verify the cluster.
#[derive(Clone, Default)]
pub struct ClientCredentials {
    pin: Option<Digest>,
    trust: ConnectionTrust,
    bearer: BearerInterceptor,
}

impl ClientCredentials {
    /// Uses encrypted connections to the cluster with this pin. Without a token, only public calls succeed.
    ///
    /// # Errors
    /// When the TLS library rejects the settings.
    pub fn encrypted(pin: Digest, token: Option<&TokenText>) -> Result<Self, String> {
        let trust = ConnectionTrust::cluster(pin).map_err(|error| error.to_string())?;
        let header = token.map(|token| MetadataValue::try_from(format!("Bearer {token}")));
        let mut header = header.transpose().map_err(|error| error.to_string())?;
        if let Some(header) = &mut header {
            header.set_sensitive(true);
        }
        Ok(Self { pin: Some(pin), trust, bearer: BearerInterceptor(header) })
    }

    /// Whether calls over the network carry a token.
    #[cfg(test)]
    pub const fn has_token(&self) -> bool {
        self.bearer.0.is_some()
    }

    /// The cluster's pin, or `None` if connections are not encrypted.
    pub const fn pin(&self) -> Option<Digest> {
        self.pin
    }

    /// The cluster's new pin, if a master has proved that the cluster key was rotated.
    pub fn successor(&self) -> Option<Digest> {
        self.trust.successor()
    }

    /// Whether a connection to this address sends plaintext over the network.
    pub fn is_plain(&self, address: &str) -> bool {
        self.trust.is_plain() && !is_socket(address)
    }

    /// Connects to `HOST:PORT`, `ssh://DESTINATION/HOST:PORT` or `unix:PATH`.
    ///
    /// # Errors
    /// Why this master cannot be used.
    pub async fn connect(&self, address: &str) -> Result<Connection, MasterProblem> {
        // A master treats anyone who can open its socket as root.
        if is_socket(address) {
            let channel = open(&ConnectionTrust::Plain, address.to_owned(), None, CONNECT_TIMEOUT).await?;
            return Ok(Connection::new(channel, BearerInterceptor::default()));
        }
        let channel = open_first(&self.trust, address).await?;
        Ok(Connection::new(channel, self.bearer.clone()))
    }
}

/// Returns a URI for each IP address of `HOST:PORT`.
async fn resolve(address: &str) -> Result<Vec<String>, String> {
    match timeout(LOOKUP_TIMEOUT, lookup_host(address)).await {
        Ok(Ok(found)) => Ok(found.map(|socket| format!("http://{socket}")).collect()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the name was not resolved within {} s", LOOKUP_TIMEOUT.as_secs())),
    }
}

/// Tries all IP addresses of a name concurrently, because some of them may silently drop packets.
async fn open_first(trust: &ConnectionTrust, address: &str) -> Result<Channel, MasterProblem> {
    if let Some((destination, api)) = ssh_tunnel::split(address) {
        return Box::pin(open_through_ssh(trust, destination, api)).await;
    }
    // A proxy in front of the masters may route by the name.
    let origin = format!("http://{address}").parse::<Uri>().ok();
    let mut attempts: FuturesUnordered<_> = resolve(address)
        .await?
        .into_iter()
        .map(|uri| open(trust, uri, origin.clone(), CONNECT_TIMEOUT))
        .collect();
    let mut reason = MasterProblem::Other("the name has no address".to_owned());
    while let Some(result) = attempts.next().await {
        match result {
            Ok(channel) => return Ok(channel),
            Err(error) if reason != MasterProblem::OTHER_CLUSTER => reason = error,
            Err(_) => {}
        }
    }
    Err(reason)
}

async fn open_through_ssh(
    trust: &ConnectionTrust,
    destination: &str,
    api: &str,
) -> Result<Channel, MasterProblem> {
    let tunnel =
        SshTunnel::open(destination, api).await.map_err(|error| format!("cannot run ssh: {error}"))?;
    let (uri, origin) = (format!("http://{}", tunnel.entrance), format!("http://{api}").parse().ok());
    match open(trust, uri, origin, ssh_tunnel::CONNECT_TIMEOUT).await {
        Err(problem) => Err(tunnel.failure().await.map_or(problem, MasterProblem::Other)),
        opened => opened,
    }
}

async fn open(
    trust: &ConnectionTrust,
    uri: String,
    origin: Option<Uri>,
    limit: Duration,
) -> Result<Channel, MasterProblem> {
    let silence = if is_socket(&uri) { SOCKET_SILENCE } else { KEEP_ALIVE };
    let mut endpoint = Endpoint::from_shared(uri)
        .map_err(|error| last_source(&error))?
        .connect_timeout(limit)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(silence)
        .keep_alive_while_idle(true);
    if let Some(origin) = origin {
        endpoint = endpoint.origin(origin);
    }
    match timeout(limit, trust.connect(&endpoint)).await {
        Ok(result) => result.map_err(|error| {
            HandshakeFault::of(&error).map_or_else(|| last_source(&error).into(), MasterProblem::Handshake)
        }),
        Err(_) => Err(format!("no connection within {} s", limit.as_secs()).into()),
    }
}

/// Whether the address is a socket on this machine.
pub fn is_socket(address: &str) -> bool {
    address.starts_with(SOCKET)
}

/// Whether the master at this address accepts only encrypted connections.
pub async fn expects_encryption(address: &str) -> bool {
    // No cluster has this pin, so a TLS port presents a certificate that is then rejected.
    let Ok(trust) = ConnectionTrust::cluster(Digest([0; 32])) else { return false };
    open_first(&trust, address).await.is_err_and(|reason| reason == MasterProblem::OTHER_CLUSTER)
}

/// Returns the innermost cause: `Connection refused` instead of `transport error`.
pub fn last_source(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}
