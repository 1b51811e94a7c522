//! Serves a master's API port, cluster port and local socket.
//!
//! Invariant: every API call goes through the access check, regardless of which of the three it arrives on.
//!
//! See `api_services.rs` for the list of services and `listener.rs` for handshakes.

use std::{
    fs, io, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::Path, pin::pin, sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture},
};
use hyper::{Request, body, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use skein_gateway::serve_http1;
use skein_master_consensus::store::{RaftServer, Store};
use skein_master_state::access::AccessState;
use skein_proto::v1::metric_block_service_server::MetricBlockServiceServer;
use tokio::{
    net::{TcpListener, UnixListener},
    runtime::Handle,
    sync::watch,
    task::JoinHandle,
    time::timeout,
};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use tonic::{Status, body::Body};

use super::{
    StartError,
    access_check::{self, AccessCheck},
    audit::AuditLog,
    console,
    routes::{Handler, Routes},
    status_codes,
};
use crate::{
    leadership::LeaderHandle,
    listener::{
        self, AcceptedConnection, Incoming, PortKind, anonymous::ConnectionAccount,
        coalescing_stream::WriteCoalescingStream,
    },
    measurements::stored::{StoredMetrics, replication::BlockServer},
    security::Security,
};

/// A peer that does not respond to pings within the sum of these two is disconnected.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent calls and streams of one connection.
const STREAMS_PER_CONNECTION: u32 = 1024;
/// Calls that may be canceled before a busy master has accepted them. With the default of 20, an overloaded master
/// would close the connection, failing all other calls on it.
const PENDING_RESETS: usize = 256;
/// HTTP/2 flow control windows, per stream and per connection.
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = 1024 * 1024;
/// Maximum size of a request's headers. A larger request receives status 431, but only if its headers arrive in about
/// as many frames as this size requires. Beyond that, HTTP/2 closes the connection, failing every other call on it.
const HEADER_BYTES: u32 = 1024 * 1024;
/// Frame size on the API port. It also applies to header frames.
pub(super) const API_FRAME_BYTES: u32 = 16 * 1024;
/// Frame size between masters. A batch of entries takes a few frames, each with one or two system calls, instead of
/// dozens.
const CLUSTER_FRAME_BYTES: u32 = 64 * 1024;
/// Frames that wait for a slow reader, per stream. The default of 400 kB adds up to gigabytes for thousands of agents.
const BUFFERED_FRAMES: usize = 4;
/// How long open calls may continue when stopping.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);

/// The services, dependencies and shutdown signal that all ports share.
pub(super) struct ServerContext {
    pub(super) routes: Routes,
    pub(super) store: Store,
    pub(super) security: Security,
    pub(super) audit: AuditLog,
    /// The access state that all access checks watch.
    pub(super) access: watch::Sender<Arc<AccessState>>,
    pub(super) leader: LeaderHandle,
    pub(super) tracker: TaskTracker,
    pub(super) stop: CancellationToken,
}

impl ServerContext {
    /// Starts the tasks that follow the cluster's access state.
    pub(super) fn follow_access(&self, data_dir: &Path) {
        let until_stop = |task: BoxFuture<'static, ()>| self.stop.clone().run_until_cancelled_owned(task);
        // On Raft's threads, so that a write wakes no other thread of a follower.
        let following = access_check::follow(self.store.clone(), self.access.clone());
        self.tracker.spawn_on(until_stop(following.boxed()), self.store.runtime());
        let (security, access) = (self.security.clone(), self.access.subscribe());
        let ending = access_check::end_plain_text(security.clone(), access.clone(), data_dir.to_owned());
        self.tracker.spawn(until_stop(ending.boxed()));
        self.tracker.spawn(until_stop(access_check::follow_key(security, access).boxed()));
    }

    fn checked(&self, routes: Routes) -> Handler {
        let (store, security, access) = (self.store.clone(), self.security.clone(), self.access.subscribe());
        let check = AccessCheck::new(store, security, access, self.audit.clone(), self.leader.clone());
        super::version_header::added(check.wrap_handler(status_codes::corrected(routes.into_handler())))
    }

    /// Serves agents, users, API clients and browsers.
    pub(super) fn open_api(&self, listener: TcpListener) -> JoinHandle<()> {
        let incoming = listener::accept(listener, PortKind::Api, self.security.clone());
        let service = console::in_front_of(self.checked(self.routes.clone()));
        serve(incoming, service, API_FRAME_BYTES, self.stop.clone())
    }

    /// Serves root on this machine.
    pub(super) fn open_socket(&self, path: &Path) -> Result<(), StartError> {
        let incoming = listener::accept_local(own_socket(path)?);
        let service = console::in_front_of(self.checked(self.routes.clone()));
        let served = serve(incoming, service, API_FRAME_BYTES, self.stop.clone());
        let (stopped, path) = (self.stop.clone(), path.to_owned());
        let cleanup = async move {
            stopped.cancelled().await;
            drain(served).await;
            // Otherwise clients would find a stale socket.
            let _is_gone = fs::remove_file(path);
        };
        self.tracker.spawn(cleanup.boxed());
        Ok(())
    }

    /// Serves the other masters, on Raft's threads.
    pub(super) fn open_cluster(
        &self,
        listener: TcpListener,
        address: SocketAddr,
        metrics: Arc<StoredMetrics>,
        stop: CancellationToken,
    ) -> Result<JoinHandle<()>, StartError> {
        let api_runtime = Handle::current();
        let _entered = self.store.runtime().enter();
        // A socket is polled by the runtime in which it was created.
        let listener = listener.into_std().and_then(TcpListener::from_std);
        let listener = listener.map_err(|source| StartError::Listen { address, source })?;
        let blocks = MetricBlockServiceServer::new(BlockServer(metrics));
        if !self.security.has_key() {
            return Ok(serve_plain(Routes::default().with(blocks), self.store.clone(), listener, stop));
        }
        let incoming = listener::accept(listener, PortKind::Cluster, self.security.clone());
        // Masters forward their users' calls over this port, where the forwarded identity is trusted.
        let routes = self.routes.clone().with(blocks).with(RaftServer::service(self.store.clone()));
        let service = with_api_calls_on(api_runtime, self.checked(routes));
        Ok(serve(incoming, service, CLUSTER_FRAME_BYTES, stop))
    }
}

/// Keeps forwarded calls, which may scan the whole state, off Raft's threads.
fn with_api_calls_on(runtime: Handle, service: Handler) -> Handler {
    Handler::new(move |request| {
        if request.uri().path().starts_with("/skein.v1.RaftService/") {
            return service.handle_request(request);
        }
        let call = AbortOnDropHandle::new(runtime.spawn(service.handle_request(request)));
        Box::pin(async move {
            call.await.unwrap_or_else(|error| Ok(Status::unknown(error.to_string()).into_http()))
        })
    })
}

/// Serves the cluster port of a master without a cluster key: only Raft, in plaintext. After `stop`, the task finishes
/// once the open calls have completed.
pub fn serve_raft(store: Store, listener: TcpListener, stop: CancellationToken) -> JoinHandle<()> {
    serve_plain(Routes::default(), store, listener, stop)
}

fn serve_plain(
    routes: Routes,
    store: Store,
    listener: TcpListener,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let incoming = listener::accept(listener, PortKind::Cluster, Security::default());
    let routes = routes.with(RaftServer::service(store));
    serve(incoming, status_codes::corrected(routes.into_handler()), CLUSTER_FRAME_BYTES, stop)
}

/// Binds this master's local socket, which only the master's user and root can use.
pub(super) fn own_socket(path: &Path) -> Result<UnixListener, StartError> {
    let open = || {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // Any existing socket was left over from an earlier run.
            _ => {}
        }
        let socket = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        Ok(socket)
    };
    open().map_err(|source| StartError::File { path: path.to_owned(), source })
}

/// Serves until `stop`. When the task has finished, its port is closed.
pub(super) fn serve(
    mut incoming: Incoming,
    service: Handler,
    frame_bytes: u32,
    stop: CancellationToken,
) -> JoinHandle<()> {
    // tonic's server would wrap each call in layers that are not used here.
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(KEEPALIVE_EVERY)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_pending_accept_reset_streams(PENDING_RESETS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(frame_bytes)
        .max_send_buf_size(frame_bytes as usize * BUFFERED_FRAMES)
        .max_header_list_size(HEADER_BYTES);
    tokio::spawn(async move {
        let connections = TaskTracker::new();
        while let Some(link) = stop.run_until_cancelled(incoming.next()).await {
            connections
                .spawn(serve_connection(http.clone(), link, service.clone(), stop.child_token()).boxed());
        }
        drop(incoming);
        connections.close();
        connections.wait().await;
    })
}

/// After `stop`, accepts no new calls and completes the calls in flight. So does a connection that stays anonymous.
async fn serve_connection(
    http: http2::Builder<TokioExecutor>,
    link: AcceptedConnection,
    service: Handler,
    stop: CancellationToken,
) {
    let account = link.peer.account.clone();
    let peer = link.peer.clone();
    let service = Handler::new(move |mut request| {
        request.extensions_mut().insert(peer.clone());
        service.handle_request(request)
    });
    let closing = async {
        tokio::select! {
            () = stop.cancelled() => {}
            Some(()) = OptionFuture::from(account.as_deref().map(ConnectionAccount::retired)) => {}
        }
    };
    let served = async {
        if link.is_http1 {
            return serve_http1(link, service, closing).boxed().await;
        }
        let service = service_fn(move |request: Request<body::Incoming>| {
            service.handle_request(request.map(Body::new))
        });
        let mut connection =
            pin!(http.serve_connection(TokioIo::new(WriteCoalescingStream::new(link)), service));
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = closing => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    let ended = tokio::select! {
        ended = served => ended,
        Some(()) = OptionFuture::from(account.as_deref().map(ConnectionAccount::expired)) => return,
    };
    if let Err(error) = ended {
        tracing::debug!(error = &error as &dyn std::error::Error, "connection failed");
    }
}

/// Waits for the open calls of a stopping server, for at most [`DRAIN_WITHIN`].
pub(super) async fn drain(mut server: JoinHandle<()>) {
    if timeout(DRAIN_WITHIN, &mut server).await.is_err() {
        server.abort();
    }
}
