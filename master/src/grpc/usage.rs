//! UsageService: samples are in the leader's memory, so followers forward the calls for them.

mod recommendations;

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    InstanceId,
    metric::{
        load::{LoadSums, ServiceLoad},
        usage::InstanceUsage,
    },
};
use skein_master_state::{ClusterState, state::Service};
use skein_proto::{
    convert::duration_to_wire,
    v1::{self, usage_service_client::UsageServiceClient, usage_service_server::UsageService},
};
use tonic::Response;

use super::{
    Api, Call, RpcResult,
    request::{forward_to_leader::on_leader, read},
    response::view,
};
use crate::{blocking, measurements::Measurements, status::CallError};

/// The window over which requests are counted: a few heartbeats of every agent.
const LATELY: Duration = Duration::from_secs(15);

#[tonic::async_trait]
impl UsageService for Api {
    async fn list_node_usage(
        &self,
        request: Call<v1::ListNodeUsageRequest>,
    ) -> RpcResult<v1::ListNodeUsageResponse> {
        let leader = on_leader!(self, UsageServiceClient::list_node_usage(&request));
        Ok(Response::new(v1::ListNodeUsageResponse {
            nodes: leader.measurements.usage.nodes(&read::snapshot(&self.store)),
        }))
    }

    async fn list_instance_usage(
        &self,
        request: Call<v1::ListInstanceUsageRequest>,
    ) -> RpcResult<v1::ListInstanceUsageResponse> {
        let leader = on_leader!(self, UsageServiceClient::list_instance_usage(&request));
        let state = read::snapshot(&self.store);
        let service = read::filter(&request.into_inner().service, |name| read::service(&state, name));
        let service = service.map_err(CallError::from)?.map(|service| service.id);
        let instances = leader.measurements.usage.instances(&state, service);
        Ok(Response::new(v1::ListInstanceUsageResponse { instances }))
    }

    async fn list_recommendations(
        &self,
        request: Call<v1::ListRecommendationsRequest>,
    ) -> RpcResult<v1::ListRecommendationsResponse> {
        let (state, stack) = (read::snapshot(&self.store), request.into_inner().stack);
        Ok(Response::new(blocking::run(move || recommendations::list(&state, &stack)).await))
    }

    async fn list_service_usage(
        &self,
        request: Call<v1::ListServiceUsageRequest>,
    ) -> RpcResult<v1::ListServiceUsageResponse> {
        let leader = on_leader!(self, UsageServiceClient::list_service_usage(&request));
        let state = read::snapshot(&self.store);
        let services = blocking::run(move || services(&state, &leader.measurements)).await;
        Ok(Response::new(v1::ListServiceUsageResponse { services }))
    }
}

fn services(state: &ClusterState, measurements: &Measurements) -> Vec<v1::ServiceUsage> {
    let usage = measurements.usage.containers();
    let recent = measurements.load.recent(LATELY);
    let load = LoadSums::of(recent.iter().map(|(node, reports)| (*node, reports.iter().map(AsRef::as_ref))));
    let runs = |service: &Service| {
        state.instances_of(service.id).any(|instance| instance.observed.progress.phase.is_running())
    };
    let wanted = state.services().filter(|service| service.owner.is_none() || runs(service));
    let shown = wanted.map(|service| of_service(state, service, &usage, load.service(service.id)));
    let mut shown: Vec<_> = shown.collect();
    shown.sort_by(|one, next| one.service_name.cmp(&next.service_name));
    shown
}

fn of_service(
    state: &ClusterState,
    service: &Service,
    usage: &BTreeMap<InstanceId, InstanceUsage>,
    load: &ServiceLoad,
) -> v1::ServiceUsage {
    let running = state.instances_of(service.id).filter(|one| one.observed.progress.phase.is_running());
    let measured: Vec<&InstanceUsage> = running.filter_map(|one| usage.get(&one.id)).collect();
    let has_ports = !service.spec.ports.is_empty() || !service.spec.routes.is_empty();
    v1::ServiceUsage {
        service_id: service.id.to_string(),
        service_name: service.spec.name.clone(),
        status: Some(view::status(state, service)),
        cpu_millis: measured.iter().map(|usage| usage.cpu_millis).sum(),
        memory_bytes: measured.iter().map(|usage| usage.memory_bytes).sum(),
        traffic: (has_ports && load.nodes > 0).then(|| traffic(load)),
    }
}

fn traffic(load: &ServiceLoad) -> v1::ServiceTraffic {
    let counts = load.counts();
    let latency = |part| counts.latencies.quantile(part).map(duration_to_wire);
    v1::ServiceTraffic {
        request_rate: load.rate(),
        error_ratio: load.error_ratio().unwrap_or_default(),
        in_flight: load.in_flight(),
        waiting: load.front.waiting,
        p50: latency(0.5),
        p95: latency(0.95),
    }
}
