//! Serves `/ready` to load balancers.
//!
//! Invariant: a connection carries one request and lasts a few seconds at most, so idle clients cannot block a check.
//! The socket stays open while the agent restarts, so an upgrade refuses no check.

use std::{convert::Infallible, future::ready, io, net::SocketAddr, sync::Arc, time::Duration};

use hyper::{
    Method, Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use skein_agent_balancer::{ListeningPart, SocketKey, SocketStore};
use skein_common::service::Protocol;
use skein_os::scrape;
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

const CONNECTIONS: usize = 256;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Returns why the node is not ready.
type FindProblem = Arc<dyn Fn() -> Option<String> + Send + Sync>;

pub(super) async fn serve(
    address: Option<SocketAddr>,
    problem: FindProblem,
    sockets: SocketStore,
    stop: CancellationToken,
) {
    let mut is_logged = false;
    let listener = loop {
        let listener = address.map(|address| listen(address, &sockets));
        // The previous run may have had another address.
        sockets.close_unused(ListeningPart::Readiness);
        match listener {
            None => return,
            Some(Ok(listener)) => break listener,
            Some(Err(error)) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(%error, "failed to listen on health-address; retrying");
            }
            Some(Err(_)) => sleep(RETRY_AFTER).await,
        }
    };
    scrape::accept(listener, CONNECTIONS, stop, |stream| serve_connection(stream, Arc::clone(&problem)))
        .await;
}

fn listen(address: SocketAddr, sockets: &SocketStore) -> io::Result<TcpListener> {
    let key = SocketKey { part: ListeningPart::Readiness, protocol: Protocol::Tcp, address };
    let mut opened = sockets.open(key, 1, |address| std::net::TcpListener::bind(address).map(Into::into))?;
    TcpListener::from_std(opened.pop().ok_or(io::ErrorKind::NotFound)?.into())
}

async fn serve_connection(stream: TcpStream, problem: FindProblem) {
    let service = service_fn(|request| ready(Ok::<_, Infallible>(respond(&request, problem()))));
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(16 << 10)
        .serve_connection(TokioIo::new(stream), service);
    // An error only means that the client has gone.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}

fn respond(request: &Request<Incoming>, problem: Option<String>) -> Response<String> {
    // HAProxy sends OPTIONS by default.
    let is_check = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    let (status, text) = match problem {
        _ if request.uri().path() != "/ready" => {
            (StatusCode::NOT_FOUND, "not found; the health check is at /ready".into())
        }
        _ if !is_check => (StatusCode::METHOD_NOT_ALLOWED, "use GET, HEAD or OPTIONS".into()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem),
        None => (StatusCode::OK, "ready".into()),
    };
    let mut response = Response::new(text + "\n");
    *response.status_mut() = status;
    response
}
