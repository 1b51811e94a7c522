//! Client connections to masters, with or without TLS.
//!
//! Invariant: the caller chooses the [`ConnectionTrust`]. The peer can downgrade the connection to plaintext only if the caller
//! allows it.
//!
//! See `master` for the server side.

use std::{
    fmt,
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use arc_swap::ArcSwap;
use hyper_util::rt::TokioIo;
use rustls::CertificateError;
use skein_common::{Timestamp, access::Digest};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;
use tonic::{
    codegen::{Service, http::Uri},
    transport::{Channel, Endpoint, Error},
};

use crate::{
    issue_certificates,
    tls::{self, SuccessorPin, TlsClient},
};

/// Why the TLS handshake with a master failed, if a user can act on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeFault {
    #[error(
        "clock skew is too large: the local clock reads {here}, and the master's clock read {there} less than a day \
         ago. Correct whichever clock is wrong"
    )]
    ClockSkew { here: Timestamp, there: Timestamp },
    #[error("this master belongs to a different cluster from the one you logged in to")]
    OtherCluster,
    #[error("this master does not use TLS, but you logged in to a cluster that does")]
    Plaintext,
}

impl HandshakeFault {
    /// Searches an error and its causes.
    #[must_use]
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        // The source of an I/O error skips the error that it wraps.
        let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) else {
            return Self::of(error.source()?);
        };
        match inner.downcast_ref::<rustls::Error>() {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Some(Self::OtherCluster)
            }
            Some(rustls::Error::InvalidMessage(_)) => Some(Self::Plaintext),
            _ => inner.downcast_ref::<Self>().copied().or_else(|| Self::of(inner)),
        }
    }
}

/// How a client verifies the server and authenticates itself.
#[derive(Clone, Default)]
pub enum ConnectionTrust {
    /// Plain text, for clusters without a cluster key.
    #[default]
    Plain,
    Tls {
        /// Tried in this order. There are several only between masters, during a cluster key rotation.
        clients: TlsClients,
        /// While this is true, the connection falls back to plaintext: the cluster is migrating to TLS, and the peer
        /// may not have the cluster key yet.
        falls_back: Arc<AtomicBool>,
        successor: SuccessorPin,
    },
}

/// The TLS clients of a [`ConnectionTrust`]. Replacing them does not affect existing connections.
pub type TlsClients = Arc<ArcSwap<Vec<TlsClient>>>;

/// Identifies the keys that a [`ConnectionTrust`] uses. It changes when they are rotated.
#[derive(Debug, Clone)]
pub struct TrustVersion(Option<Arc<Vec<TlsClient>>>);

impl PartialEq for TrustVersion {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

impl ConnectionTrust {
    /// Between masters.
    #[must_use]
    pub fn masters(clients: TlsClients, falls_back: Arc<AtomicBool>) -> Self {
        Self::Tls { clients, falls_back, successor: SuccessorPin::default() }
    }

    fn pinned(pin: Digest, key: Option<&[u8]>) -> Result<Self, rustls::Error> {
        let successor = SuccessorPin::default();
        let config = Arc::new(tls::api_client(pin, key, successor.clone())?);
        let client = TlsClient { config, name: tls::server_name(key.is_some()) };
        Ok(Self::Tls {
            clients: Arc::new(ArcSwap::from_pointee(vec![client])),
            falls_back: Arc::default(),
            successor,
        })
    }

    /// For API clients, which verify the cluster by its pin.
    ///
    /// # Errors
    /// rustls rejects the settings.
    pub fn cluster(pin: Digest) -> Result<Self, rustls::Error> {
        Self::pinned(pin, None)
    }

    /// For agents, which also present their node's key.
    ///
    /// # Errors
    /// rustls rejects the key.
    pub fn node(pin: Digest, key: &[u8]) -> Result<Self, rustls::Error> {
        Self::pinned(pin, Some(key))
    }

    #[must_use]
    pub const fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    /// The cluster's new pin, if a master has proved that the cluster key was rotated.
    #[must_use]
    pub fn successor(&self) -> Option<Digest> {
        match self {
            Self::Plain => None,
            Self::Tls { successor, .. } => successor.get(),
        }
    }

    #[must_use]
    pub fn version(&self) -> TrustVersion {
        TrustVersion(match self {
            Self::Plain => None,
            Self::Tls { clients, .. } => Some(clients.load_full()),
        })
    }

    /// Connects at the first call.
    #[must_use]
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        match self {
            Self::Plain => endpoint.connect_lazy(),
            Self::Tls { clients, falls_back, .. } => {
                endpoint.connect_with_connector_lazy(MasterConnector::new(clients, falls_back))
            }
        }
    }

    /// Connects immediately.
    ///
    /// # Errors
    /// The endpoint is unreachable, or is not a master of the expected cluster.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        match self {
            Self::Plain => endpoint.connect().await,
            Self::Tls { clients, falls_back, .. } => {
                endpoint.connect_with_connector(MasterConnector::new(clients, falls_back)).await
            }
        }
    }
}

impl fmt::Debug for ConnectionTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_plain() { "Plain" } else { "Tls" })
    }
}

/// Opens a TCP connection with TLS to the host and port of a URI.
#[derive(Clone)]
struct MasterConnector {
    clients: TlsClients,
    falls_back: Arc<AtomicBool>,
}

impl MasterConnector {
    fn new(clients: &TlsClients, falls_back: &Arc<AtomicBool>) -> Self {
        Self { clients: clients.clone(), falls_back: falls_back.clone() }
    }
}

impl Service<Uri> for MasterConnector {
    type Response = TokioIo<MasterStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { clients, falls_back } = self.clone();
        Box::pin(async move {
            let invalid = || {
                io::Error::new(io::ErrorKind::InvalidInput, format!("{uri} must include a host and a port"))
            };
            let (host, port) = uri.host().zip(uri.port_u16()).ok_or_else(invalid)?;
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let connect = async || {
                let stream = TcpStream::connect((host, port)).await?;
                stream.set_nodelay(true)?;
                io::Result::Ok(stream)
            };
            let mut refused = io::Error::other("no TLS credentials are available for this connection");
            for TlsClient { config, name } in clients.load_full().iter() {
                match TlsConnector::from(config.clone()).connect(name.clone(), connect().await?).await {
                    Ok(stream) => return Ok(TokioIo::new(Either::Right(Box::new(stream)))),
                    Err(error) => refused = error,
                }
            }
            if falls_back.load(Ordering::Relaxed) {
                return Ok(TokioIo::new(Either::Left(connect().await?)));
            }
            Err(explain_certificate_error(refused))
        })
    }
}

/// Adds instructions for the user to a certificate error.
fn explain_certificate_error(refused: io::Error) -> io::Error {
    let cause = refused.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(error)) = cause else { return refused };
    // Only masters require one specific key.
    if *error == CertificateError::ApplicationVerificationFailure {
        return io::Error::other(
            "the other master has a different cluster key: if the key was rotated while one master was \
             down, copy cluster.key to it from an up-to-date master",
        );
    }
    match issue_certificates::differing_clocks(error) {
        Some((here, there)) => io::Error::other(HandshakeFault::ClockSkew { here, there }),
        None => refused,
    }
}

/// A connection to a master. Both sides write vectored, or HTTP/2 would send the header of a frame and its content
/// separately.
type MasterStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

#[cfg(test)]
mod tests {
    use rustls::pki_types::UnixTime;

    use super::*;

    #[test]
    fn faults_are_recognized_by_type_and_not_by_wording() {
        let fault = |error| HandshakeFault::of(&io::Error::other(explain_certificate_error(error)));
        let tls = |error: CertificateError| fault(io::Error::other(rustls::Error::from(error)));
        assert_eq!(tls(CertificateError::UnknownIssuer), Some(HandshakeFault::OtherCluster));
        let (time, not_before) = (UnixTime::now(), UnixTime::now());
        let early = tls(CertificateError::NotValidYetContext { time, not_before });
        assert!(matches!(early, Some(HandshakeFault::ClockSkew { .. })), "{early:?}");
        assert_eq!(fault(io::Error::other("UnknownIssuer: clock skew is too large")), None);
    }
}
