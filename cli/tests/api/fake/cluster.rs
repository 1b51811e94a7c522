//! Nodes, events, members and settings of the fake masters' cluster.

use skein_proto::VERSION_HEADER;
use skein_proto::v1::{
    self, cluster_service_server::ClusterService, event_service_server::EventService,
    node_service_server::NodeService,
};
use tonic::{Request, Response, Status, metadata::MetadataValue};

use super::{FakeMasterServer, FakeResult, ScriptedStream, not_found, scripted_stream};

#[tonic::async_trait]
impl NodeService for FakeMasterServer {
    type WatchNodesStream = ScriptedStream<v1::WatchNodesResponse>;

    async fn get_node(&self, request: Request<v1::GetNodeRequest>) -> FakeResult<v1::GetNodeResponse> {
        let wanted = request.into_inner().node;
        let world = self.call("get_node", &wanted)?;
        let name = |node: &v1::Node| node.description.clone().unwrap_or_default().name;
        let node = world.nodes.iter().find(|node| node.id == wanted || name(node) == wanted).cloned();
        let node = node.ok_or_else(|| not_found("node", &wanted))?;
        Ok(Response::new(v1::GetNodeResponse { node: Some(node) }))
    }

    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> FakeResult<v1::ListNodesResponse> {
        let mut world = self.call("list_nodes", request.get_ref().consistency)?;
        let version = request.metadata().get(VERSION_HEADER).and_then(|value| value.to_str().ok());
        world.client_version = version.map(str::to_owned);
        let mut response =
            Response::new(v1::ListNodesResponse { nodes: world.nodes.clone(), ..Default::default() });
        if world.sends_version {
            response.metadata_mut().insert(VERSION_HEADER, MetadataValue::from_static("0.8.0"));
        }
        Ok(response)
    }

    async fn list_node_conditions(
        &self,
        _: Request<v1::ListNodeConditionsRequest>,
    ) -> FakeResult<v1::ListNodeConditionsResponse> {
        Err(Status::unimplemented("list_node_conditions"))
    }

    async fn leave_traffic(
        &self,
        request: Request<v1::LeaveTrafficRequest>,
    ) -> FakeResult<v1::LeaveTrafficResponse> {
        drop(self.call("leave_traffic", request.into_inner().node)?);
        Ok(Response::new(v1::LeaveTrafficResponse {}))
    }

    async fn reboot_nodes(
        &self,
        request: Request<v1::RebootNodesRequest>,
    ) -> FakeResult<v1::RebootNodesResponse> {
        let world = self.call("reboot_nodes", request.into_inner().validate_only)?;
        let reboots = world.nodes.iter().map(|node| v1::PlannedReboot {
            node_id: node.id.clone(),
            node_name: node.description.clone().unwrap_or_default().name,
            ..Default::default()
        });
        Ok(Response::new(v1::RebootNodesResponse { reboots: reboots.collect() }))
    }

    async fn cancel_reboots(
        &self,
        request: Request<v1::CancelRebootsRequest>,
    ) -> FakeResult<v1::CancelRebootsResponse> {
        Ok(Response::new(v1::CancelRebootsResponse { node_names: request.into_inner().nodes }))
    }

    async fn update_node(&self, _: Request<v1::UpdateNodeRequest>) -> FakeResult<v1::UpdateNodeResponse> {
        Err(Status::unimplemented("update_node"))
    }

    async fn delete_node(
        &self,
        request: Request<v1::DeleteNodeRequest>,
    ) -> FakeResult<v1::DeleteNodeResponse> {
        let request = request.into_inner();
        drop(self.call("delete_node", format!("{} force {}", request.node, request.force))?);
        Ok(Response::new(v1::DeleteNodeResponse::default()))
    }

    async fn watch_nodes(&self, _: Request<v1::WatchNodesRequest>) -> FakeResult<Self::WatchNodesStream> {
        Err(Status::unimplemented("watch_nodes"))
    }
}

#[tonic::async_trait]
impl EventService for FakeMasterServer {
    type WatchEventsStream = ScriptedStream<v1::WatchEventsResponse>;

    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> FakeResult<v1::ListEventsResponse> {
        let world = self.call("list_events", request.into_inner().subject)?;
        let events = world.events.iter().rev().cloned().collect();
        Ok(Response::new(v1::ListEventsResponse { events, ..Default::default() }))
    }

    async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> FakeResult<Self::WatchEventsStream> {
        let mut world = self.call("watch_events", request.into_inner().after_revision)?;
        Ok(Response::new(scripted_stream(world.event_watches.pop_front().unwrap_or_default())))
    }
}

#[tonic::async_trait]
impl ClusterService for FakeMasterServer {
    async fn get_member_status(
        &self,
        request: Request<v1::GetMemberStatusRequest>,
    ) -> FakeResult<v1::GetMemberStatusResponse> {
        let name = request.into_inner().name;
        let world = self.call("get_member_status", &name)?;
        let status = Some(v1::GetStatusResponse { name, ..world.status.clone() });
        Ok(Response::new(v1::GetMemberStatusResponse { status, problem: String::new() }))
    }

    async fn get_status(&self, _: Request<v1::GetStatusRequest>) -> FakeResult<v1::GetStatusResponse> {
        // Not recorded, because every command asks for the status while the host is slow.
        let world = self.world.lock().expect("no test panicked with the lock");
        Ok(Response::new(v1::GetStatusResponse { name: self.name.clone(), ..world.status.clone() }))
    }

    async fn diagnose(&self, _: Request<v1::DiagnoseRequest>) -> FakeResult<v1::DiagnoseResponse> {
        Err(Status::unimplemented("diagnose"))
    }

    async fn get_entry_point(
        &self,
        _: Request<v1::GetEntryPointRequest>,
    ) -> FakeResult<v1::GetEntryPointResponse> {
        Err(Status::unimplemented("get_entry_point"))
    }

    async fn test_entry_point(
        &self,
        _: Request<v1::TestEntryPointRequest>,
    ) -> FakeResult<v1::TestEntryPointResponse> {
        Err(Status::unimplemented("test_entry_point"))
    }

    async fn add_master(&self, request: Request<v1::AddMasterRequest>) -> FakeResult<v1::AddMasterResponse> {
        drop(self.call("add_master", request.into_inner().name)?);
        Ok(Response::new(v1::AddMasterResponse::default()))
    }

    async fn remove_master(
        &self,
        _: Request<v1::RemoveMasterRequest>,
    ) -> FakeResult<v1::RemoveMasterResponse> {
        Err(Status::unimplemented("remove_master"))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> FakeResult<v1::TransferLeadershipResponse> {
        let leader = request.into_inner().to;
        drop(self.call("transfer_leadership", leader.clone())?);
        Ok(Response::new(v1::TransferLeadershipResponse { leader }))
    }

    async fn get_cluster_config(
        &self,
        request: Request<v1::GetClusterConfigRequest>,
    ) -> FakeResult<v1::GetClusterConfigResponse> {
        let mut world = self.call("get_cluster_config", request.into_inner().consistency)?;
        if let Some(status) = world.caught_up_status.take() {
            world.status = status;
        }
        Ok(Response::new(world.config.clone()))
    }

    async fn update_cluster_config(
        &self,
        request: Request<v1::UpdateClusterConfigRequest>,
    ) -> FakeResult<v1::UpdateClusterConfigResponse> {
        let request = request.into_inner();
        let mut world = self.call("update_cluster_config", &request.etag)?;
        let config = request.config;
        world.config.config.clone_from(&config);
        Ok(Response::new(v1::UpdateClusterConfigResponse {
            effective: config.clone(),
            config,
            etag: "2".to_owned(),
        }))
    }

    async fn rebalance(&self, request: Request<v1::RebalanceRequest>) -> FakeResult<v1::RebalanceResponse> {
        let request = request.into_inner();
        let world = self.call("rebalance", format!("{} {}", request.dry_run, request.service))?;
        Ok(Response::new(world.rebalance.clone()))
    }

    async fn stop_rebalance(
        &self,
        request: Request<v1::StopRebalanceRequest>,
    ) -> FakeResult<v1::StopRebalanceResponse> {
        drop(self.call("stop_rebalance", request.into_inner().request_id)?);
        Ok(Response::new(v1::StopRebalanceResponse { stopped: true }))
    }
}
