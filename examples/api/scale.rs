//! A long-lived client that keeps calling and watching when a master fails: `scale MASTERS SERVICE`.
//!
//! Scales SERVICE to each replica count on standard input, and prints its replica count after every change by any
//! client. Exits at the end of the input. MASTERS are the API addresses of all masters, separated by commas. `SKEIN_CA`
//! is a file that contains the output of `skein cluster ca`, and `SKEIN_TOKEN` comes from `skein token create`.
//!
//! See `docs/deploy/api.md` for the dependencies.

use std::{
    env, io,
    sync::Arc,
    task::{Context, Poll},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use hyper_util::rt::TokioIo;
use skein_proto::v1::{
    ScaleServiceRequest, Service, WatchServicesRequest, service_service_client::ServiceServiceClient,
    service_spec::Mode, watch_services_response::Message,
};
use tokio::{
    net::TcpStream,
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    },
};
use tonic::{
    Code, Request, Status,
    codegen::BoxFuture,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint, Uri},
};

/// Long enough for keepalive to close a dead connection, and for the retry on another master.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [addresses, service] = arguments.as_slice() else { bail!("usage: scale MASTERS SERVICE") };
    let masters = Masters::connect(addresses)?;
    tokio::select! {
        result = Box::pin(watch(masters.clone(), service)) => result,
        result = Box::pin(scale_from_input(masters, service)) => result,
    }
}

async fn scale_from_input(mut masters: Masters, service: &str) -> Result<()> {
    let (sender, mut lines) = mpsc::channel(1);
    thread::spawn(move || io::stdin().lines().try_for_each(|line| sender.blocking_send(line)));
    while let Some(line) = lines.recv().await {
        let request = ScaleServiceRequest {
            service: service.to_owned(),
            replicas: Some(line?.trim().parse::<u32>().context("invalid replica count")?),
            request_id: format!("{:032x}", rand::random::<u128>()),
            ..Default::default()
        };
        timeout(CALL_TIMEOUT, scale(&mut masters, &request)).await.context("no master has responded")??;
    }
    Ok(())
}

/// Every retry has the same request ID, so the change takes effect only once.
async fn scale(masters: &mut Masters, request: &ScaleServiceRequest) -> Result<()> {
    loop {
        let failure = masters.services().scale_service(masters.authorize(request.clone())).await.err();
        let Some(status) = failure else { return Ok(()) };
        masters.fail_over(status).await?;
    }
}

/// Shows each change once. A watch that closes is resumed after the last revision, on the next master.
async fn watch(mut masters: Masters, service: &str) -> Result<()> {
    let mut request = WatchServicesRequest { service: service.to_owned(), ..Default::default() };
    loop {
        let result = watch_until_closed(&masters, &mut request).await;
        match result {
            Err(status) if status.code() == Code::OutOfRange => request.after_revision = 0,
            Err(status) => masters.fail_over(status).await?,
            Ok(()) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn watch_until_closed(masters: &Masters, request: &mut WatchServicesRequest) -> Result<(), Status> {
    let mut stream =
        masters.services().watch_services(masters.authorize(request.clone())).await?.into_inner();
    while let Some(response) = stream.message().await? {
        match response.message {
            Some(Message::Snapshot(service)) => show(&service),
            Some(Message::Changes(batch)) => {
                batch.changes.iter().filter_map(|change| change.service.as_ref()).for_each(show);
                request.after_revision = batch.revision;
            }
            Some(Message::Synced(synced)) => request.after_revision = synced.revision,
            Some(Message::Bookmark(bookmark)) => request.after_revision = bookmark.revision,
            _ => {}
        }
    }
    Ok(())
}

fn show(service: &Service) {
    if let Some(spec) = &service.spec
        && let Some(Mode::Replicated(mode)) = &spec.mode
    {
        println!("{} {}", spec.name, mode.replicas());
    }
}

/// A channel to each master. tonic does not retry calls, so the client uses the first one until it fails.
#[derive(Clone)]
struct Masters {
    channels: Vec<Channel>,
    authorization: AsciiMetadataValue,
}

impl Masters {
    fn connect(addresses: &str) -> Result<Self> {
        let connector = MasterConnector::new(&env::var("SKEIN_CA").context("SKEIN_CA")?)?;
        let token = env::var("SKEIN_TOKEN").context("SKEIN_TOKEN")?;
        let mut channels = Vec::new();
        for address in addresses.split(',') {
            // A master that loses power does not close its connections. Only an unacknowledged ping reveals it.
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?
                .connect_timeout(Duration::from_secs(5))
                .http2_keep_alive_interval(Duration::from_secs(10))
                .keep_alive_timeout(Duration::from_secs(5))
                .keep_alive_while_idle(true);
            channels.push(endpoint.connect_with_connector_lazy(connector.clone()));
        }
        Ok(Self { channels, authorization: format!("Bearer {token}").parse()? })
    }

    fn services(&self) -> ServiceServiceClient<Channel> {
        ServiceServiceClient::new(self.channels[0].clone())
    }

    fn authorize<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.authorization.clone());
        request
    }

    /// Switches to the next master, or returns the error if a retry cannot help.
    async fn fail_over(&mut self, status: Status) -> Result<()> {
        // Only transport errors have a source. Their codes vary.
        let is_transport = std::error::Error::source(&status).is_some();
        if !is_transport && !matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Aborted) {
            return Err(status.into());
        }
        eprintln!("trying the next master: {}", status.message());
        self.channels.rotate_left(1);
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

/// Opens TLS connections. With tonic's feature `tls-ring`, you can delete this type, and use an `https://` endpoint:
///
/// ```text
/// let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)).domain_name("api.skein");
/// endpoint.tls_config(tls)?.connect_lazy()
/// ```
#[derive(Clone)]
struct MasterConnector(TlsConnector);

impl MasterConnector {
    fn new(ca_file: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca_file).with_context(|| format!("read {ca_file}"))?)?;
        let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }
}

impl tonic::codegen::Service<Uri> for MasterConnector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = self.0.clone();
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            // Every master has this name in its certificate.
            let name = ServerName::try_from("api.skein").map_err(io::Error::other)?;
            tls.connect(name, stream).await.map(TokioIo::new)
        })
    }
}
