//! An API client that behaves as clients should: it tries the masters in turn, and retries a write with the same
//! `request_id` until the outcome is known.
//!
//! Invariant: a write that returned `Ok` was acknowledged. Each intended write has one `request_id`, whichever masters
//! it is sent to and however often.
//! See `watch` for watches. Compose files are deployed with `skein`, through `process`.

pub mod reflection;
pub mod spec;
pub mod status;
pub mod watch;
pub mod writer;

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use skein_proto::v1::{
    self, Instance, Node, Service, ServiceSpec, cluster_service_client::ClusterServiceClient,
    event_service_client::EventServiceClient, instance_service_client::InstanceServiceClient,
    node_service_client::NodeServiceClient, service_service_client::ServiceServiceClient,
};
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};
use tonic_types::StatusExt as _;

/// Timeout of one call. A master that is stopped with SIGSTOP never responds.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a call is retried: one and a half elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(50);
const PAGE: u32 = 1000;

/// Runs `call` with a method of a generated client. Every retry sends the same request.
macro_rules! ask {
    ($client:ident, $stub:ident::$method:ident, $request:ident) => {
        $client
            .call(|channel| {
                let request = $request.clone();
                async move { $stub::new(channel).$method(request).await }
            })
            .await
    };
}

/// A client for all masters of one cluster.
#[derive(Debug)]
pub struct RetryingClient {
    masters: Vec<Channel>,
    /// Index of the master that responded last.
    current: AtomicUsize,
    retry_timeout: Duration,
    run: u64,
    requests: AtomicU64,
}

impl RetryingClient {
    /// Creates a client, which connects on first use.
    ///
    /// # Panics
    /// When an address is neither `host:port` nor `unix:/path`.
    #[must_use]
    pub fn new<A: AsRef<str>>(addresses: impl IntoIterator<Item = A>) -> Self {
        let masters: Vec<_> = addresses.into_iter().map(|address| channel(address.as_ref())).collect();
        assert!(!masters.is_empty(), "a client needs masters");
        Self {
            masters,
            current: AtomicUsize::new(0),
            retry_timeout: RETRY_TIMEOUT,
            run: rand::random(),
            requests: AtomicU64::new(0),
        }
    }

    /// Sets how long calls are retried. With zero, every master is tried at most once.
    #[must_use]
    pub fn with_retry_timeout(mut self, retry_timeout: Duration) -> Self {
        self.retry_timeout = retry_timeout;
        self
    }

    /// Returns the connection to one master, for tests that must send a request exactly once.
    #[must_use]
    pub fn master(&self, index: usize) -> Channel {
        self.masters[index].clone()
    }

    #[must_use]
    pub fn services(&self, master: usize) -> ServiceServiceClient<Channel> {
        ServiceServiceClient::new(self.master(master))
    }

    #[must_use]
    pub fn instances_of(&self, master: usize) -> InstanceServiceClient<Channel> {
        InstanceServiceClient::new(self.master(master))
    }

    #[must_use]
    pub fn cluster(&self, master: usize) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.master(master))
    }

    /// Returns an id that no other write uses, in this run or another.
    #[must_use]
    pub fn request_id(&self) -> String {
        format!("test-{:016x}-{}", self.run, self.requests.fetch_add(1, Ordering::Relaxed))
    }

    /// Retries `call` on the masters in turn while a later response may be different.
    ///
    /// # Errors
    /// The first non-retryable error, or the last error when the retry timeout expires.
    pub async fn call<T, F>(&self, mut call: impl FnMut(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = GrpcCallResult<T>> + Send,
    {
        let start = Instant::now();
        let mut tried = 0;
        loop {
            let index = self.current.load(Ordering::Relaxed) % self.masters.len();
            match call(self.master(index)).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if !is_retryable_status(&status) => return Err(status),
                Err(status) => {
                    tried += 1;
                    self.current.store(index + 1, Ordering::Relaxed);
                    if tried >= self.masters.len() && start.elapsed() >= self.retry_timeout {
                        return Err(status);
                    }
                    tokio::time::sleep(PAUSE).await; // polls: the masters, until one responds
                }
            }
        }
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn apply(&self, spec: impl Into<ServiceSpec>) -> Result<Service, Status> {
        // Boxed, because the spec is large and most futures of the tests contain this call.
        Box::pin(self.apply_spec(spec.into())).await
    }

    async fn apply_spec(&self, spec: ServiceSpec) -> Result<Service, Status> {
        let request = v1::ApplyServiceRequest {
            spec: Some(spec),
            request_id: self.request_id(),
            ..v1::ApplyServiceRequest::default()
        };
        let answer = ask!(self, ServiceServiceClient::apply_service, request)?;
        answer.service.ok_or_else(|| missing_field_error("service"))
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn scale(&self, service: &str, replicas: u32) -> Result<Service, Status> {
        let request = v1::ScaleServiceRequest {
            service: service.to_owned(),
            replicas: Some(replicas),
            request_id: self.request_id(),
            ..v1::ScaleServiceRequest::default()
        };
        let answer = ask!(self, ServiceServiceClient::scale_service, request)?;
        answer.service.ok_or_else(|| missing_field_error("service"))
    }

    /// Controls the rollout of a service, as a user would.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn control(&self, service: &str, control: v1::RolloutControl) -> Result<Service, Status> {
        let request = v1::ControlRolloutRequest {
            service: service.to_owned(),
            control: control.into(),
            request_id: self.request_id(),
            ..Default::default()
        };
        let answer = ask!(self, ServiceServiceClient::control_rollout, request)?;
        answer.service.ok_or_else(|| missing_field_error("service"))
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn delete(&self, service: &str) -> Result<(), Status> {
        let request = v1::DeleteServiceRequest {
            service: service.to_owned(),
            request_id: self.request_id(),
            ..v1::DeleteServiceRequest::default()
        };
        ask!(self, ServiceServiceClient::delete_service, request).map(drop)
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn service(&self, service: &str) -> Result<Service, Status> {
        let request =
            v1::GetServiceRequest { service: service.to_owned(), ..v1::GetServiceRequest::default() };
        let answer = ask!(self, ServiceServiceClient::get_service, request)?;
        answer.service.ok_or_else(|| missing_field_error("service"))
    }

    /// Returns the retained runs of a scheduled job, ordered by due time.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn runs(&self, job: &str) -> Result<Vec<Service>, Status> {
        let request =
            v1::ListServicesRequest { page_size: PAGE, runs_of: job.to_owned(), ..Default::default() };
        let mut runs = ask!(self, ServiceServiceClient::list_services, request)?.services;
        runs.sort_by_key(|run| run.scheduled_for.map(|at| (at.seconds, at.nanos)));
        Ok(runs)
    }

    /// Returns all instances of a service, including those that have terminated.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn instances(&self, service: &str) -> Result<Vec<Instance>, Status> {
        let mut request = v1::ListInstancesRequest {
            service: service.to_owned(),
            page_size: PAGE,
            ..v1::ListInstancesRequest::default()
        };
        let mut all = Vec::new();
        loop {
            let page = ask!(self, InstanceServiceClient::list_instances, request)?;
            all.extend(page.instances);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn nodes(&self) -> Result<Vec<Node>, Status> {
        let request = v1::ListNodesRequest { page_size: PAGE, ..v1::ListNodesRequest::default() };
        let answer = ask!(self, NodeServiceClient::list_nodes, request)?;
        Ok(answer.nodes)
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn set_availability(&self, node: &str, availability: v1::Availability) -> Result<Node, Status> {
        let request = v1::UpdateNodeRequest {
            node: node.to_owned(),
            availability: availability.into(),
            request_id: self.request_id(),
            ..v1::UpdateNodeRequest::default()
        };
        let answer = ask!(self, NodeServiceClient::update_node, request)?;
        answer.node.ok_or_else(|| missing_field_error("node"))
    }

    /// Returns what applying these specs would do.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn plan(
        &self,
        specs: Vec<ServiceSpec>,
        plan_etag: &str,
    ) -> Result<v1::PlanServicesResponse, Status> {
        let plan_etag = plan_etag.to_owned();
        let request = v1::PlanServicesRequest { specs, plan_etag, ..v1::PlanServicesRequest::default() };
        ask!(self, ServiceServiceClient::plan_services, request)
    }

    /// Starts rebalancing all services, or only returns the planned moves.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn rebalance(&self, dry_run: bool) -> Result<v1::RebalanceResponse, Status> {
        let request = v1::RebalanceRequest {
            dry_run,
            request_id: self.request_id(),
            ..v1::RebalanceRequest::default()
        };
        ask!(self, ClusterServiceClient::rebalance, request)
    }

    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn cluster_config(&self) -> Result<v1::GetClusterConfigResponse, Status> {
        let request = v1::GetClusterConfigRequest::default();
        ask!(self, ClusterServiceClient::get_cluster_config, request)
    }

    /// Replaces the settings.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn configure(
        &self,
        config: v1::ClusterConfig,
        etag: &str,
    ) -> Result<v1::UpdateClusterConfigResponse, Status> {
        let request = v1::UpdateClusterConfigRequest {
            config: Some(config),
            etag: etag.to_owned(),
            request_id: self.request_id(),
            ..v1::UpdateClusterConfigRequest::default()
        };
        ask!(self, ClusterServiceClient::update_cluster_config, request)
    }

    /// Returns the latest events, newest first, for failure messages.
    ///
    /// # Errors
    /// As [`RetryingClient::call`].
    pub async fn events(&self) -> Result<Vec<v1::Event>, Status> {
        let request = v1::ListEventsRequest { page_size: PAGE, ..v1::ListEventsRequest::default() };
        let answer = ask!(self, EventServiceClient::list_events, request)?;
        Ok(answer.events)
    }

    /// Returns the status of the control plane as one master reports it.
    ///
    /// # Errors
    /// When it does not respond.
    pub async fn status(&self, master: usize) -> Result<v1::GetStatusResponse, Status> {
        Ok(self.cluster(master).get_status(v1::GetStatusRequest {}).await?.into_inner())
    }
}

/// The result of a call of a generated client.
pub type GrpcCallResult<T> = Result<Response<T>, Status>;

fn channel(address: &str) -> Channel {
    let is_socket = address.starts_with("unix:");
    let uri = if is_socket { address.to_owned() } else { format!("http://{address}") };
    #[allow(clippy::expect_used)] // the harness chose the address
    Endpoint::from_shared(uri)
        .expect("an address")
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(CALL_TIMEOUT)
        .http2_keep_alive_interval(CALL_TIMEOUT)
        .keep_alive_timeout(CALL_TIMEOUT)
        .connect_lazy()
}

fn missing_field_error(field: &str) -> Status {
    Status::internal(format!("the answer has no {field}"))
}

/// Returns the stable reason of an error, such as `NO_LEADER`.
#[must_use]
pub fn reason(status: &Status) -> Option<String> {
    status.get_details_error_info().map(|info| info.reason)
}

/// Returns whether a retry, possibly on another master, may succeed.
#[must_use]
pub fn is_retryable_status(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => true,
        // Either the outcome is unknown, or the connection broke during the call.
        Code::Unknown => true,
        Code::Internal => status.message().contains("h2 ") || status.message().contains("transport"),
        _ => false,
    }
}
