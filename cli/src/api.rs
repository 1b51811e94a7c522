//! Typed wrappers for the API calls that commands make, each with its retry policy.
//!
//! Invariant: each intended write has its own `request_id`, which every retry reuses. List calls fetch all pages.

use std::time::Duration;

use skein_proto::{
    MAX_MESSAGE_BYTES,
    convert::duration_to_wire,
    v1::{
        self, Consistency, Event, GetStatusResponse, Instance, Node, Service, ServiceSpec,
        access_service_client::AccessServiceClient, alert_service_client::AlertServiceClient,
        autoscale_service_client::AutoscaleServiceClient, backup_service_client::BackupServiceClient,
        balance_service_client::BalanceServiceClient, certificate_service_client::CertificateServiceClient,
        cluster_key_service_client::ClusterKeyServiceClient, cluster_service_client::ClusterServiceClient,
        config_service_client::ConfigServiceClient, event_service_client::EventServiceClient,
        instance_service_client::InstanceServiceClient, metrics_service_client::MetricsServiceClient,
        network_service_client::NetworkServiceClient, node_service_client::NodeServiceClient,
        operation_service_client::OperationServiceClient, owner_service_client::OwnerServiceClient,
        pool_service_client::PoolServiceClient, secret_service_client::SecretServiceClient,
        service_service_client::ServiceServiceClient, stack_service_client::StackServiceClient,
        usage_service_client::UsageServiceClient, volume_service_client::VolumeServiceClient,
    },
};

use crate::{
    connection::Connection,
    failure::Failure,
    masters::{FailoverClient, RetrySafety},
};

/// The largest page size that the API allows.
const PAGE: u32 = 1000;

pub struct ApiClient {
    pub masters: FailoverClient,
    consistency: i32,
}

macro_rules! clients {
    ($($function:ident $client:ident),*) => {
        $(pub fn $function(channel: Connection) -> $client<Connection> {
            $client::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
        })*
    };
}
clients!(
    access AccessServiceClient, cluster_key ClusterKeyServiceClient, secrets SecretServiceClient, services ServiceServiceClient, autoscale AutoscaleServiceClient, instances InstanceServiceClient, nodes NodeServiceClient,
    alerts AlertServiceClient, backups BackupServiceClient, balance BalanceServiceClient, cluster ClusterServiceClient, configs ConfigServiceClient, events EventServiceClient, metrics MetricsServiceClient, pools PoolServiceClient, usage UsageServiceClient,
    networks NetworkServiceClient, stacks StackServiceClient, operations OperationServiceClient,
    certificates CertificateServiceClient, owners OwnerServiceClient, volumes VolumeServiceClient
);

/// Builds the request for one intended write. Other fields have their defaults.
macro_rules! write_request {
    ($message:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        v1::$message { $($field $(: $value)?,)* request_id: request_id(), ..Default::default() }
    };
}

/// Makes one call, and returns its response or one required field of it. Every attempt sends the same request.
macro_rules! call {
    ($api:expr, $repeat:expr, $client:ident.$method:ident($request:expr), $field:ident) => {
        call!($api, $repeat, $client.$method($request))?.$field.ok_or_else(|| missing(stringify!($field)))
    };
    ($api:expr, $repeat:expr, $client:ident.$method:ident($request:expr)) => {{
        let request = $request;
        $api.masters
            .call($repeat, |channel| {
                let request = request.clone();
                async move { $client(channel).$method(request).await }
            })
            .await
    }};
}

/// Reads all pages of a list.
macro_rules! pages {
    ($api:expr, $client:ident.$method:ident($request:expr), $items:ident) => {{
        let mut request = $request;
        let mut found = Vec::new();
        loop {
            let page = call!($api, RetrySafety::Read, $client.$method(request.clone()))?;
            found.extend(page.$items);
            if page.next_page_token.is_empty() {
                break Ok(found);
            }
            request.page_token = page.next_page_token;
        }
    }};
}

mod backups;
mod certificates;
mod entry_point;
mod images;
mod keys;
mod machines;
mod maintenance;
mod networks;
mod operations;
mod owners;
mod runs;
mod secrets;
mod stacks;
mod users;
mod volumes;

/// Returns a new id for each intended write.
fn request_id() -> String {
    format!("skein-{:032x}", rand::random::<u128>())
}

fn missing(what: &str) -> Failure {
    Failure::Failed(format!("the master's response has no {what}"))
}

impl ApiClient {
    pub fn new(masters: FailoverClient, stale: bool) -> Self {
        let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
        Self { masters, consistency: consistency.into() }
    }

    /// Replaces the spec, unless the service has changed since `etag`.
    pub async fn update(
        &self,
        service: &str,
        spec: ServiceSpec,
        etag: &str,
        accept_storage_change: bool,
    ) -> Result<Service, Failure> {
        let request = write_request!(UpdateServiceRequest {
            service: service.to_owned(),
            spec: Some(spec),
            etag: etag.to_owned(),
            accept_storage_change
        });
        call!(self, RetrySafety::Write, services.update_service(request), service)
    }

    /// `to` is the generation to roll back to; 0 means the previous one.
    pub async fn control_rollout(
        &self,
        service: &str,
        control: v1::RolloutControl,
        to: u64,
        accept_storage_change: bool,
    ) -> Result<Service, Failure> {
        let request = write_request!(ControlRolloutRequest {
            service: service.to_owned(),
            control: control.into(),
            to_generation: to,
            accept_storage_change
        });
        call!(self, RetrySafety::Write, services.control_rollout(request), service)
    }

    /// Starts a run of a job now, and returns the run.
    pub async fn run_job(&self, service: &str, accept_storage_change: bool) -> Result<Service, Failure> {
        let request = write_request!(RunJobRequest { service: service.to_owned(), accept_storage_change });
        call!(self, RetrySafety::Write, services.run_job(request), run)
    }

    pub async fn restart_instance(&self, instance: &v1::Instance) -> Result<v1::Service, Failure> {
        let request = write_request!(RestartInstanceRequest {
            service: instance.service_id.clone(),
            instance: instance.id.clone()
        });
        call!(self, RetrySafety::Write, services.restart_instance(request), service)
    }

    pub async fn control_schedule(
        &self,
        service: &str,
        control: v1::ScheduleControl,
    ) -> Result<Service, Failure> {
        let request =
            write_request!(ControlScheduleRequest { service: service.to_owned(), control: control.into() });
        call!(self, RetrySafety::Write, services.control_schedule(request), service)
    }

    /// Returns the runs that the schedule of this job created.
    pub async fn runs(&self, job: &str) -> Result<Vec<Service>, Failure> {
        let request = v1::ListServicesRequest {
            page_size: PAGE,
            consistency: self.consistency,
            runs_of: job.to_owned(),
            ..Default::default()
        };
        pages!(self, services.list_services(request), services)
    }

    /// Returns the generations of a service, the current one first.
    pub async fn generations(&self, service: &str) -> Result<Vec<v1::ServiceGeneration>, Failure> {
        let request =
            v1::ListServiceGenerationsRequest { service: service.to_owned(), consistency: self.consistency };
        Ok(call!(self, RetrySafety::Read, services.list_service_generations(request))?.generations)
    }

    pub async fn service(&self, service: &str) -> Result<Service, Failure> {
        let request = v1::GetServiceRequest { service: service.to_owned(), consistency: self.consistency };
        call!(self, RetrySafety::Read, services.get_service(request), service)
    }

    /// Returns the services that have all these labels. An empty value matches any value.
    pub async fn services(&self, labels: &[(&str, &str)]) -> Result<Vec<Service>, Failure> {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let request = v1::ListServicesRequest {
            page_size: PAGE,
            consistency: self.consistency,
            labels,
            ..Default::default()
        };
        pages!(self, services.list_services(request), services)
    }

    pub async fn scale(
        &self,
        service: &str,
        replicas: u32,
        accept_storage_change: bool,
    ) -> Result<Service, Failure> {
        let request = write_request!(ScaleServiceRequest {
            service: service.to_owned(),
            replicas: Some(replicas),
            accept_storage_change
        });
        call!(self, RetrySafety::Write, services.scale_service(request), service)
    }

    pub async fn delete_service(&self, service: &str) -> Result<Service, Failure> {
        let request = write_request!(DeleteServiceRequest { service: service.to_owned() });
        call!(self, RetrySafety::Write, services.delete_service(request), service)
    }

    pub async fn create_config(&self, spec: v1::ConfigSpec) -> Result<v1::Config, Failure> {
        let request = write_request!(CreateConfigRequest { spec: Some(spec) });
        call!(self, RetrySafety::Write, configs.create_config(request), config)
    }

    /// Returns a config with its content.
    pub async fn config(&self, config: &str) -> Result<v1::Config, Failure> {
        let request = v1::GetConfigRequest { config: config.to_owned(), consistency: self.consistency };
        call!(self, RetrySafety::Read, configs.get_config(request), config)
    }

    /// Returns all configs, without their content.
    pub async fn configs(&self) -> Result<Vec<v1::Config>, Failure> {
        let request =
            v1::ListConfigsRequest { page_size: PAGE, consistency: self.consistency, ..Default::default() };
        pages!(self, configs.list_configs(request), configs)
    }

    pub async fn delete_config(&self, config: &str) -> Result<(), Failure> {
        let request = write_request!(DeleteConfigRequest { config: config.to_owned() });
        call!(self, RetrySafety::Write, configs.delete_config(request)).map(drop)
    }

    pub async fn apply_pool(
        &self,
        spec: v1::PoolSpec,
        validate_only: bool,
    ) -> Result<v1::ApplyPoolResponse, Failure> {
        let request = write_request!(ApplyPoolRequest { spec: Some(spec), validate_only });
        call!(self, RetrySafety::Write, pools.apply_pool(request))
    }

    pub async fn pools(&self) -> Result<v1::ListPoolsResponse, Failure> {
        call!(self, RetrySafety::Read, pools.list_pools(v1::ListPoolsRequest {}))
    }

    pub async fn pool(&self, pool: &str) -> Result<v1::Pool, Failure> {
        let request = v1::GetPoolRequest { pool: pool.to_owned() };
        call!(self, RetrySafety::Read, pools.get_pool(request), pool)
    }

    /// Fixes the pool at this number of nodes; `None` removes the override.
    pub async fn scale_pool(
        &self,
        pool: &str,
        nodes: Option<u32>,
        hold: Duration,
    ) -> Result<v1::Pool, Failure> {
        let request = write_request!(ScalePoolRequest {
            pool: pool.to_owned(),
            nodes,
            hold: Some(duration_to_wire(hold))
        });
        call!(self, RetrySafety::Write, pools.scale_pool(request), pool)
    }

    pub async fn replace_pool_nodes(
        &self,
        pool: &str,
        cancel: bool,
    ) -> Result<v1::ReplacePoolNodesResponse, Failure> {
        let request = write_request!(ReplacePoolNodesRequest { pool: pool.to_owned(), cancel });
        call!(self, RetrySafety::Write, pools.replace_pool_nodes(request))
    }

    /// Returns the name of the machine that is tried.
    pub async fn check_pool(&self, pool: &str) -> Result<String, Failure> {
        let request = write_request!(CheckPoolRequest { pool: pool.to_owned() });
        Ok(call!(self, RetrySafety::Write, pools.check_pool(request))?.node)
    }

    /// Returns the pool's actions, latest first.
    pub async fn pool_history(&self, pool: &str, limit: u32) -> Result<Vec<v1::PoolAction>, Failure> {
        let request = v1::ListPoolHistoryRequest { pool: pool.to_owned(), limit };
        Ok(call!(self, RetrySafety::Read, pools.list_pool_history(request))?.actions)
    }

    pub async fn simulate_pools(
        &self,
        specs: Vec<v1::PoolSpec>,
        replicas: std::collections::HashMap<String, u32>,
    ) -> Result<v1::SimulatePoolsResponse, Failure> {
        let request = v1::SimulatePoolsRequest { pools: specs, replicas };
        call!(self, RetrySafety::Read, pools.simulate_pools(request))
    }

    pub async fn delete_pool(&self, pool: &str, force: bool) -> Result<(), Failure> {
        let request = write_request!(DeletePoolRequest { pool: pool.to_owned(), force });
        call!(self, RetrySafety::Write, pools.delete_pool(request)).map(drop)
    }

    pub async fn instance(&self, instance: &str) -> Result<Instance, Failure> {
        let request = v1::GetInstanceRequest { instance: instance.to_owned(), consistency: self.consistency };
        call!(self, RetrySafety::Read, instances.get_instance(request), instance)
    }

    /// Returns the history of an instance, oldest first.
    pub async fn instance_events(&self, instance: &str) -> Result<Vec<v1::InstanceEvent>, Failure> {
        let request =
            v1::ListInstanceEventsRequest { instance: instance.to_owned(), consistency: self.consistency };
        Ok(call!(self, RetrySafety::Read, instances.list_instance_events(request))?.events)
    }

    /// Explains the placement of an instance (by ID or name), with at most `nodes` of the best nodes.
    pub async fn explain(&self, instance: &str, nodes: u32) -> Result<v1::ExplainResponse, Failure> {
        let request =
            v1::ExplainRequest { instance: instance.to_owned(), nodes, consistency: self.consistency };
        Ok(call!(self, RetrySafety::Read, instances.explain(request))?)
    }

    /// Returns instances, filtered by service and by node (each an ID or name). An empty filter matches all.
    pub async fn instances(&self, service: &str, node: &str) -> Result<Vec<Instance>, Failure> {
        let request = v1::ListInstancesRequest {
            service: service.to_owned(),
            node: node.to_owned(),
            page_size: PAGE,
            consistency: self.consistency,
            ..Default::default()
        };
        pages!(self, instances.list_instances(request), instances)
    }

    pub async fn node(&self, node: &str) -> Result<Node, Failure> {
        let request = v1::GetNodeRequest { node: node.to_owned(), consistency: self.consistency };
        call!(self, RetrySafety::Read, nodes.get_node(request), node)
    }

    pub async fn nodes(&self) -> Result<Vec<Node>, Failure> {
        let request =
            v1::ListNodesRequest { page_size: PAGE, consistency: self.consistency, ..Default::default() };
        pages!(self, nodes.list_nodes(request), nodes)
    }

    pub async fn set_availability(
        &self,
        node: &str,
        availability: v1::Availability,
        drain_within: Option<Duration>,
    ) -> Result<Node, Failure> {
        let request = write_request!(UpdateNodeRequest {
            node: node.to_owned(),
            availability: availability.into(),
            drain_within: drain_within.map(duration_to_wire)
        });
        call!(self, RetrySafety::Write, nodes.update_node(request), node)
    }

    /// Replaces all labels set through the API, unless the node has changed since `etag`.
    pub async fn set_labels(
        &self,
        node: &Node,
        labels: std::collections::HashMap<String, String>,
    ) -> Result<Node, Failure> {
        let request = write_request!(UpdateNodeRequest {
            node: node.id.clone(),
            labels: Some(v1::NodeLabels { labels }),
            etag: node.etag.clone()
        });
        call!(self, RetrySafety::Write, nodes.update_node(request), node)
    }

    pub async fn delete_node(&self, node: &str, force: bool) -> Result<(), Failure> {
        let request = write_request!(DeleteNodeRequest { node: node.to_owned(), force });
        call!(self, RetrySafety::Write, nodes.delete_node(request)).map(|_| ())
    }

    /// Returns the latest `limit` events for a subject, or for all subjects if it is empty, in chronological order.
    pub async fn events(&self, subject: &str, limit: usize) -> Result<Vec<Event>, Failure> {
        let mut request = v1::ListEventsRequest {
            subject: subject.to_owned(),
            page_size: u32::try_from(limit).unwrap_or(PAGE).clamp(1, PAGE),
            consistency: self.consistency,
            ..Default::default()
        };
        let mut found = Vec::new();
        while found.len() < limit {
            let page = call!(self, RetrySafety::Read, events.list_events(request.clone()))?;
            found.extend(page.events);
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        found.truncate(limit);
        found.reverse();
        Ok(found)
    }

    pub async fn alerts(&self, matchers: Vec<String>) -> Result<Vec<v1::Alert>, Failure> {
        let request = v1::ListAlertsRequest { matchers, consistency: self.consistency };
        Ok(call!(self, RetrySafety::Read, alerts.list_alerts(request))?.alerts)
    }

    pub async fn alert_rules(&self) -> Result<v1::ListRulesResponse, Failure> {
        call!(self, RetrySafety::Read, alerts.list_rules(v1::ListRulesRequest {}))
    }

    /// Returns the alert configuration and its etag.
    pub async fn alert_config(&self) -> Result<(v1::AlertConfig, String), Failure> {
        let request = v1::GetAlertConfigRequest { consistency: self.consistency };
        let got = call!(self, RetrySafety::Read, alerts.get_alert_config(request))?;
        Ok((got.config.unwrap_or_default(), got.etag))
    }

    /// Replaces the alert configuration, and returns its new etag.
    pub async fn set_alert_config(
        &self,
        config: v1::AlertConfig,
        etag: String,
        validate_only: bool,
    ) -> Result<String, Failure> {
        let (config, request_id) = (Some(config), request_id());
        let request = v1::SetAlertConfigRequest { config, etag, request_id, validate_only };
        Ok(call!(self, RetrySafety::Write, alerts.set_alert_config(request))?.etag)
    }

    pub async fn create_silence(
        &self,
        silence: v1::Silence,
        lasts: prost_types::Duration,
    ) -> Result<v1::Silence, Failure> {
        let request =
            v1::CreateSilenceRequest { silence: Some(silence), lasts: Some(lasts), request_id: request_id() };
        call!(self, RetrySafety::Write, alerts.create_silence(request), silence)
    }

    pub async fn silences(&self) -> Result<Vec<v1::Silence>, Failure> {
        let request = v1::ListSilencesRequest { consistency: self.consistency };
        Ok(call!(self, RetrySafety::Read, alerts.list_silences(request))?.silences)
    }

    pub async fn expire_silence(&self, id: &str) -> Result<(), Failure> {
        let request = v1::ExpireSilenceRequest { id: id.to_owned(), request_id: request_id() };
        call!(self, RetrySafety::Write, alerts.expire_silence(request)).map(drop)
    }

    /// Sends a test alert and returns the delivery error, or an empty string on success. The call is never retried,
    /// because that could notify the receiver twice.
    pub async fn test_receiver(&self, receiver: &str) -> Result<String, Failure> {
        let request = v1::TestReceiverRequest { receiver: receiver.to_owned() };
        Ok(call!(self, RetrySafety::WhenNotDone, alerts.test_receiver(request))?.problem)
    }

    pub async fn node_usage(&self) -> Result<Vec<v1::NodeUsage>, Failure> {
        let request = v1::ListNodeUsageRequest {};
        Ok(call!(self, RetrySafety::Read, usage.list_node_usage(request))?.nodes)
    }

    pub async fn service_usage(&self) -> Result<Vec<v1::ServiceUsage>, Failure> {
        let request = v1::ListServiceUsageRequest {};
        Ok(call!(self, RetrySafety::Read, usage.list_service_usage(request))?.services)
    }

    pub async fn recommendations(&self, stack: &str) -> Result<v1::ListRecommendationsResponse, Failure> {
        let request = v1::ListRecommendationsRequest { stack: stack.to_owned() };
        call!(self, RetrySafety::Read, usage.list_recommendations(request))
    }

    pub async fn instance_usage(&self, service: &str) -> Result<Vec<v1::InstanceUsage>, Failure> {
        let request = v1::ListInstanceUsageRequest { service: service.to_owned() };
        Ok(call!(self, RetrySafety::Read, usage.list_instance_usage(request))?.instances)
    }

    /// Evaluates an expression over a time range. Without `step`, the master uses its default number of points.
    pub async fn query_metrics(
        &self,
        expression: &str,
        range: Duration,
        step: Option<Duration>,
    ) -> Result<v1::QueryMetricsResponse, Failure> {
        let (range, step) = (Some(duration_to_wire(range)), step.map(duration_to_wire));
        let request =
            v1::QueryMetricsRequest { expression: expression.to_owned(), range, step, ..Default::default() };
        self.query_metric_range(request).await
    }

    pub async fn query_metric_range(
        &self,
        request: v1::QueryMetricsRequest,
    ) -> Result<v1::QueryMetricsResponse, Failure> {
        call!(self, RetrySafety::Read, metrics.query_metrics(request))
    }

    pub async fn metric_names(&self) -> Result<Vec<v1::MetricName>, Failure> {
        Ok(call!(self, RetrySafety::Read, metrics.list_metrics(v1::ListMetricsRequest {}))?.metrics)
    }

    pub async fn balance(
        &self,
        service: &str,
        window: Duration,
        by_node: bool,
    ) -> Result<Vec<v1::PortBalance>, Failure> {
        let window = Some(duration_to_wire(window));
        let request = v1::GetBalanceRequest { service: service.to_owned(), window, by_node };
        Ok(call!(self, RetrySafety::Read, balance.get_balance(request))?.ports)
    }

    /// Returns the autoscaling status of one service, or of all services with a policy if `service` is empty.
    pub async fn autoscale_status(&self, service: &str) -> Result<Vec<v1::AutoscaleStatus>, Failure> {
        let request = v1::AutoscaleStatusRequest { service: service.to_owned() };
        Ok(call!(self, RetrySafety::Read, autoscale.status(request))?.services)
    }

    pub async fn autoscale_decisions(&self, service: &str) -> Result<v1::ListDecisionsResponse, Failure> {
        let request = v1::ListDecisionsRequest { service: service.to_owned(), consistency: self.consistency };
        call!(self, RetrySafety::Read, autoscale.list_decisions(request))
    }

    pub async fn explain_autoscale(
        &self,
        service: &str,
        last_change: bool,
    ) -> Result<v1::ExplainAutoscaleResponse, Failure> {
        let request = v1::ExplainAutoscaleRequest { service: service.to_owned(), last_change };
        call!(self, RetrySafety::Read, autoscale.explain(request))
    }

    pub async fn status(&self) -> Result<GetStatusResponse, Failure> {
        call!(self, RetrySafety::Read, cluster.get_status(v1::GetStatusRequest {}))
    }

    /// The status of the first member that knows a leader, if there is one. A master that was removed keeps responding,
    /// but only for itself. Later calls go to the master whose status this returns.
    pub async fn cluster_status(&self) -> Result<GetStatusResponse, Failure> {
        let mut status = self.status().await?;
        let first = status.name.clone();
        for _ in 1..self.masters.addresses().len() {
            let is_member = |name: &str| status.members.iter().any(|member| member.name == name);
            if is_member(&status.name) && is_member(&status.leader) {
                break;
            }
            self.masters.fail_over();
            status = self.status().await?;
            // The others are unreachable.
            if status.name == first {
                break;
            }
        }
        Ok(status)
    }

    pub async fn diagnose(&self) -> Result<Vec<v1::Finding>, Failure> {
        let request = v1::DiagnoseRequest { consistency: self.consistency };
        Ok(call!(self, RetrySafety::Read, cluster.diagnose(request))?.findings)
    }

    /// Queries another master through the connected one.
    pub async fn member_status(&self, name: &str) -> Result<v1::GetMemberStatusResponse, Failure> {
        let request = v1::GetMemberStatusRequest { name: name.to_owned() };
        call!(self, RetrySafety::Read, cluster.get_member_status(request))
    }

    pub async fn cluster_config(&self) -> Result<v1::GetClusterConfigResponse, Failure> {
        let request = v1::GetClusterConfigRequest { consistency: self.consistency };
        call!(self, RetrySafety::Read, cluster.get_cluster_config(request))
    }

    /// Replaces all settings, unless they have changed since `etag`.
    pub async fn set_cluster_config(
        &self,
        config: v1::ClusterConfig,
        etag: &str,
    ) -> Result<v1::UpdateClusterConfigResponse, Failure> {
        let request =
            write_request!(UpdateClusterConfigRequest { config: Some(config), etag: etag.to_owned() });
        call!(self, RetrySafety::Write, cluster.update_cluster_config(request))
    }

    /// Rebalances one service, given by ID or name, or all services if `service` is empty.
    pub async fn rebalance(
        &self,
        service: &str,
        goal: v1::RebalanceGoal,
        dry_run: bool,
    ) -> Result<v1::RebalanceResponse, Failure> {
        let request = v1::RebalanceRequest {
            dry_run,
            service: service.to_owned(),
            goal: goal.into(),
            request_id: request_id(),
        };
        call!(self, RetrySafety::Write, cluster.rebalance(request))
    }

    /// Stops the rebalance and returns whether one was in progress.
    pub async fn stop_rebalance(&self) -> Result<bool, Failure> {
        let request = v1::StopRebalanceRequest { request_id: request_id() };
        Ok(call!(self, RetrySafety::Write, cluster.stop_rebalance(request))?.stopped)
    }

    pub async fn add_master(&self, request: v1::AddMasterRequest) -> Result<Vec<v1::Member>, Failure> {
        Ok(call!(self, RetrySafety::Resumable, cluster.add_master(request))?.members)
    }

    pub async fn remove_master(&self, name: &str) -> Result<v1::RemoveMasterResponse, Failure> {
        let request = v1::RemoveMasterRequest { name: name.to_owned() };
        call!(self, RetrySafety::Resumable, cluster.remove_master(request))
    }

    pub async fn transfer_leadership(&self, to: &str) -> Result<String, Failure> {
        let request = v1::TransferLeadershipRequest { to: to.to_owned() };
        Ok(call!(self, RetrySafety::WhenNotDone, cluster.transfer_leadership(request))?.leader)
    }
}
