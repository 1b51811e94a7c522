//! `Diagnose`: collects the facts that the caller may read. See `master/diagnosis` for the rules.
//!
//! Invariant: the master that receives the call serves it, so it works without a leader and with an older one.

use std::{sync::Arc, time::Duration};

use skein_common::{access::Role, alert::AlertConfig};
use skein_master_diagnosis::{ClusterFacts, diagnose};
use skein_master_state::ClusterState;
use skein_proto::v1::{
    self, cluster_service_server::ClusterService as _, node_service_server::NodeService as _,
    volume_service_server::VolumeService as _,
};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use crate::{
    blocking, current_call,
    grpc::{Api, request::read, response::view, route_hosts},
    status::CallError,
};

/// A node that hangs must not prevent the diagnosis, and `skein doctor` waits five seconds for it.
const FACTS_WITHIN: Duration = Duration::from_secs(4);

pub(super) async fn findings(api: &Api, consistency: i32) -> Result<Vec<v1::Finding>, Status> {
    let deadline = Instant::now() + FACTS_WITHIN;
    let facts = match read::state(&api.store, consistency).await {
        Ok(state) => Ok(collect_facts(api, state, deadline).await),
        Err(CallError::Read(error)) => {
            Err(format!("cannot read the state: {error}\nnext: skein cluster status"))
        }
        Err(error) => return Err(error.into()),
    };
    let status = api.get_status(Request::new(v1::GetStatusRequest {})).await?.into_inner();
    let now = api.store.now();
    let results = blocking::run(move || diagnose(&status, facts, now)).await;
    Ok(results.into_iter().map(v1::Finding::from).collect())
}

async fn collect_facts(api: &Api, state: Arc<ClusterState>, deadline: Instant) -> ClusterFacts {
    let (hosts, volumes, conditions) = tokio::join!(
        route_hosts::on_single_nodes(&state, None),
        timeout_at(deadline, api.list_volumes(Request::new(v1::ListVolumesRequest { omit_sizes: true }))),
        timeout_at(deadline, api.list_node_conditions(Request::new(v1::ListNodeConditionsRequest {}))),
    );
    let alerts: &AlertConfig = state.alerts().config();
    let (scope, is_admin) = (current_call::scope(), current_call::caller().is(Role::Admin));
    let alerts = (!scope.is_restricted()).then(|| v1::AlertConfig::from(alerts));
    blocking::run(move || ClusterFacts {
        nodes: state.nodes().map(|node| view::node_with_volumes(&state, node)).collect(),
        services: state.services().map(|service| view::service(&state, &scope, service)).collect(),
        users: state.access().users.values().filter(|_| is_admin).map(|user| user.as_ref().into()).collect(),
        alerts,
        entry_point: super::entry_point::status(&state),
        single_node_hosts: hosts.into_iter().map(|(host, node)| (host, state.node_name(node))).collect(),
        volumes: volumes.ok().and_then(Result::ok).map(Response::into_inner),
        conditions: conditions.ok().and_then(Result::ok).map(Response::into_inner),
    })
    .await
}
