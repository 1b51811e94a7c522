//! Refuses clusters older than version 0.7, whose masters would silently ignore parts of a request.
//!
//! Invariant: a connection sends no write until its cluster is known to be supported. A read is sent immediately, and
//! its response is withheld if the cluster is too old. Masters after 0.7 identify themselves in every response, so a
//! command that starts with a read makes no additional call to them.

use std::{
    collections::HashMap,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use hyper::{Request, Response, header::HeaderValue};
use skein_master_state::FeatureLevel;
use skein_proto::{
    Method, VERSION_HEADER,
    v1::{
        Access, GetClusterConfigRequest, GetStatusRequest, GetStatusResponse,
        cluster_service_client::ClusterServiceClient,
    },
};
use tonic::{
    Code, Status, body::Body, codegen::Service, service::interceptor::InterceptedService, transport::Channel,
};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::BearerInterceptor;

/// The `ErrorInfo.reason` of the refusal.
pub const OLD_CLUSTER: &str = "OLD_CLUSTER";
const OLDEST: FeatureLevel = FeatureLevel::FLOOR;
/// What an admin needs to prepare the upgrade. A locked master does not report its version.
const UNCHECKED: [&str; 4] = [
    "/skein.v1.BackupService/SaveBackup",
    "/skein.v1.ClusterKeyService/UnlockMaster",
    "/skein.v1.ClusterService/GetMemberStatus",
    "/skein.v1.ClusterService/GetStatus",
];

/// When the cluster's version is checked for a call.
enum CheckTime {
    Never,
    BeforeRequest,
    AfterResponse,
}

fn check_time(path: &str) -> CheckTime {
    match Method::at(path).map(|method| method.access) {
        // A file of the console, or a caller without a token, who may not read the status.
        None | Some(Access::Public) => CheckTime::Never,
        _ if UNCHECKED.contains(&path) => CheckTime::Never,
        // Console sessions are all that a viewer can change.
        Some(Access::Viewer) if !path.starts_with("/skein.v1.ConsoleService/") => CheckTime::AfterResponse,
        Some(_) => CheckTime::BeforeRequest,
    }
}

/// A connection to one master. Its calls carry the user's token and the CLI's version.
#[derive(Clone)]
pub struct Connection {
    channel: InterceptedService<Channel, BearerInterceptor>,
    is_supported: Arc<AtomicBool>,
}

impl Connection {
    pub(super) fn new(channel: Channel, bearer: BearerInterceptor) -> Self {
        Self { channel: InterceptedService::new(channel, bearer), is_supported: Arc::default() }
    }

    fn is_supported(&self) -> bool {
        self.is_supported.load(Ordering::Relaxed)
    }

    async fn send(&mut self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        request.headers_mut().insert(VERSION_HEADER, HeaderValue::from_static(env!("CARGO_PKG_VERSION")));
        let response = async {
            poll_fn(|context| Service::<Request<Body>>::poll_ready(&mut self.channel, context)).await?;
            self.channel.call(request).await
        };
        let response = response.await.map_err(|error| Status::from_error(error.into()))?;
        if response.headers().contains_key(VERSION_HEADER) {
            self.is_supported.store(true, Ordering::Relaxed);
        }
        Ok(response.map(Body::new))
    }

    /// Returns the refusal if the cluster is too old.
    ///
    /// # Errors
    /// When the master cannot tell, for example without a leader.
    async fn refusal(&self) -> Result<Option<Status>, Status> {
        if self.is_supported() {
            return Ok(None);
        }
        let mut cluster = ClusterServiceClient::new(self.clone());
        let status = cluster.get_status(GetStatusRequest {}).await;
        if self.is_supported() {
            return Ok(None);
        }
        let mut status = status?.into_inner();
        if status.supported_level >= OLDEST.number() && status.level < OLDEST.number() {
            // A master that is forming a cluster or replaying its log has a low level until it has caught up, which a
            // linearizable read waits for.
            let request = GetClusterConfigRequest::default();
            ClusterServiceClient::new(self.unchecked()).get_cluster_config(request).await?;
            status = cluster.get_status(GetStatusRequest {}).await?.into_inner();
            if status.cluster_id.is_empty() {
                return Err(Status::unavailable("the cluster is still being formed"));
            }
        }
        let refusal = (status.level < OLDEST.number()).then(|| refuse(&status));
        self.is_supported.fetch_or(refusal.is_none(), Ordering::Relaxed);
        Ok(refusal)
    }

    fn unchecked(&self) -> Self {
        Self { channel: self.channel.clone(), is_supported: Arc::new(true.into()) }
    }

    async fn send_checked(mut self, request: Request<Body>) -> Result<Response<Body>, Status> {
        match check_time(request.uri().path()) {
            CheckTime::Never => self.send(request).await,
            CheckTime::BeforeRequest => match self.refusal().await? {
                Some(refusal) => Err(refusal),
                None => self.send(request).await,
            },
            CheckTime::AfterResponse => {
                let response = self.send(request).await?;
                // A stale read must work without a leader.
                self.refusal().await.ok().flatten().map_or(Ok(response), Err)
            }
        }
    }
}

fn refuse(status: &GetStatusResponse) -> Status {
    let (GetStatusResponse { name, version, upgrade_waits_for, .. }, oldest) = (status, OLDEST.version());
    let cause = if status.supported_level < OLDEST.number() {
        format!("{name} runs {version}")
    } else {
        format!("its upgrade is not complete ({upgrade_waits_for})")
    };
    let message = format!(
        "the cluster is older than version {oldest}: {cause}\n\
         next: upgrade all masters to {oldest} first, or stop them all and upgrade them together; until then, use \
         the cluster's own version of skein"
    );
    let details = ErrorDetails::with_error_info(OLD_CLUSTER, "skein.io", HashMap::new());
    Status::with_error_details(Code::FailedPrecondition, message, details)
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    /// Each call waits for its own clone of the channel.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send_checked(request))
    }
}
