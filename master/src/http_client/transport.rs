//! Sends one request and reads its response: with reqwest, or with hyper over an agent's tunnel, because reqwest cannot
//! use an existing connection.

use std::{
    error::Error,
    pin::pin,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::{Request, Response, StatusCode, Uri, body::Body as _, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use reqwest::{Body, Client, Proxy, Url, redirect, retry};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName},
};
use tokio::io::DuplexStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::error::{HttpError, RootCause};

/// The parts of a URL that are needed to connect.
pub(super) struct ParsedUrl {
    pub is_tls: bool,
    pub host: String,
    pub port: u16,
    pub authority: String,
    pub uri: Uri,
}

pub(super) struct Exchange {
    pub request: Request<Bytes>,
    pub target: ParsedUrl,
    /// `None` = the authorities that this machine trusts.
    pub trust: Option<Arc<ClientConfig>>,
    pub body_bytes: usize,
}

impl Exchange {
    pub async fn over_network(self, url: Url, proxy: Option<String>) -> Result<Response<Bytes>, HttpError> {
        let route = if proxy.is_some() { " through the proxy" } else { "" };
        let peer = format!("{}{route}", self.target.authority);
        let failed = |error: reqwest::Error| {
            let (is_connected, peer) = (!error.is_connect() && !error.is_builder(), peer.clone());
            match RootCause::of(&error.without_url()) {
                source if source.is_tls => HttpError::Tls { peer, source },
                source if is_connected => HttpError::Exchange { peer, source },
                source => HttpError::Connect { peer, source },
            }
        };
        let mut client = Client::builder()
            .tls_backend_preconfigured(ClientConfig::clone(&*self.tls()?))
            .redirect(redirect::Policy::none())
            .retry(retry::never())
            // reqwest's own lookup also reads `ALL_PROXY`, and does not exempt loopback addresses.
            .no_proxy();
        if let Some(proxy) = proxy {
            client = client.proxy(Proxy::all(proxy).map_err(failed)?);
        }
        let (head, body) = self.request.into_parts();
        let request =
            client.build().map_err(failed)?.request(head.method, url).headers(head.headers).body(body);
        let response = request.send().await.map_err(failed)?;
        read(response.into(), self.body_bytes, peer).await
    }

    pub async fn over_tunnel(self, tunnel: DuplexStream) -> Result<Response<Bytes>, HttpError> {
        let peer = &self.target.authority;
        let stream = if self.target.is_tls {
            let failed = |error: &(dyn Error + 'static)| HttpError::Tls {
                peer: peer.clone(),
                source: RootCause::of(error),
            };
            let name = ServerName::try_from(self.target.host.clone()).map_err(|error| failed(&error))?;
            let handshake = TlsConnector::from(self.tls()?).connect(name, tunnel);
            Either::Left(handshake.await.map_err(|error| failed(&error))?)
        } else {
            Either::Right(tunnel)
        };
        let mut request = self.request.map(Body::from);
        *request.uri_mut() = self.target.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let failed =
            |error: hyper::Error| HttpError::Exchange { peer: peer.clone(), source: RootCause::of(&error) };
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
        let mut response = pin!(async {
            let response = sender.send_request(request).await.map_err(failed)?;
            read(response.map(Body::wrap), self.body_bytes, peer.clone()).await
        });
        tokio::select! {
            response = &mut response => response,
            // The response still has to consume the data that the connection has read. It also reports its errors.
            _ = connection => response.await,
        }
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, HttpError> {
        /// Respects `SSL_CERT_FILE` and `SSL_CERT_DIR`.
        static MACHINE: LazyLock<Option<Arc<ClientConfig>>> =
            LazyLock::new(|| trust_in(rustls_native_certs::load_native_certs().certs));
        // reqwest needs a configuration even for plain HTTP, which must work on a machine without CA certificates.
        let trust_nothing = || tls_config(RootCertStore::empty()).filter(|_| !self.target.is_tls);
        self.trust.clone().or_else(|| MACHINE.clone()).or_else(trust_nothing).ok_or(HttpError::NoRoots)
    }
}

async fn read(response: Response<Body>, limit: usize, peer: String) -> Result<Response<Bytes>, HttpError> {
    let (head, body) = response.into_parts();
    if head.status.is_redirection() && head.status != StatusCode::NOT_MODIFIED {
        let to = head.headers.get(header::LOCATION).and_then(|value| value.to_str().ok());
        return Err(HttpError::Redirect { status: head.status.as_u16(), to: to.map(str::to_owned) });
    }
    let body = collect(body, limit, peer).await;
    // For an error response, the status is sufficient; an unreadable body is ignored.
    let body = if head.status.is_success() { body? } else { body.unwrap_or_default() };
    Ok(Response::from_parts(head, body))
}

async fn collect(body: Body, limit: usize, peer: String) -> Result<Bytes, HttpError> {
    // Reject a body whose declared length is too large without reading it.
    if body.size_hint().lower() > limit as u64 {
        return Err(HttpError::TooLong { peer, limit });
    }
    match Limited::new(body, limit).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(HttpError::TooLong { peer, limit }),
        Err(error) => Err(HttpError::BrokenOff { peer, source: RootCause::of(&*error) }),
    }
}

/// `None` = none of the certificates is usable.
pub(super) fn trust_in(authorities: Vec<CertificateDer<'static>>) -> Option<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    if roots.is_empty() { None } else { tls_config(roots) }
}

fn tls_config(roots: RootCertStore) -> Option<Arc<ClientConfig>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().ok()?;
    Some(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}
