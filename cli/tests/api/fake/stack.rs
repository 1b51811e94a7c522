//! The stacks of the fake masters. Deployments are tested against real ones, in `tests/tests/integration/compose`.

use skein_proto::v1::{self, stack_service_server::StackService};
use tonic::{Request, Response, Status};

use super::{FakeMasterServer, FakeResult};

#[tonic::async_trait]
impl StackService for FakeMasterServer {
    async fn restart_stack(
        &self,
        request: Request<v1::RestartStackRequest>,
    ) -> FakeResult<v1::RestartStackResponse> {
        let request = request.into_inner();
        let world = self.call("restart_stack", &request.stack)?;
        let services = request.services.iter().map(|name| world.service(name)).collect::<Result<_, _>>()?;
        Ok(Response::new(v1::RestartStackResponse { services }))
    }

    async fn deploy_stack(&self, _: Request<v1::DeployStackRequest>) -> FakeResult<v1::DeployStackResponse> {
        Err(Status::unimplemented("deploy_stack"))
    }

    async fn roll_back_stack(
        &self,
        _: Request<v1::RollBackStackRequest>,
    ) -> FakeResult<v1::RollBackStackResponse> {
        Err(Status::unimplemented("roll_back_stack"))
    }

    async fn stop_stack(&self, _: Request<v1::StopStackRequest>) -> FakeResult<v1::StopStackResponse> {
        Err(Status::unimplemented("stop_stack"))
    }

    async fn create_containers(
        &self,
        _: Request<v1::CreateContainersRequest>,
    ) -> FakeResult<v1::CreateContainersResponse> {
        Err(Status::unimplemented("create_containers"))
    }

    async fn start_stack(&self, _: Request<v1::StartStackRequest>) -> FakeResult<v1::StartStackResponse> {
        Err(Status::unimplemented("start_stack"))
    }

    async fn remove_stack(&self, _: Request<v1::RemoveStackRequest>) -> FakeResult<v1::RemoveStackResponse> {
        Err(Status::unimplemented("remove_stack"))
    }

    async fn list_stacks(&self, _: Request<v1::ListStacksRequest>) -> FakeResult<v1::ListStacksResponse> {
        Err(Status::unimplemented("list_stacks"))
    }

    async fn get_stack_progress(
        &self,
        _: Request<v1::GetStackProgressRequest>,
    ) -> FakeResult<v1::GetStackProgressResponse> {
        Err(Status::unimplemented("get_stack_progress"))
    }

    async fn explain_availability(
        &self,
        _: Request<v1::ExplainAvailabilityRequest>,
    ) -> FakeResult<v1::ExplainAvailabilityResponse> {
        Err(Status::unimplemented("explain_availability"))
    }

    async fn get_deployment(
        &self,
        _: Request<v1::GetDeploymentRequest>,
    ) -> FakeResult<v1::GetDeploymentResponse> {
        Err(Status::unimplemented("get_deployment"))
    }

    async fn list_deployments(
        &self,
        _: Request<v1::ListDeploymentsRequest>,
    ) -> FakeResult<v1::ListDeploymentsResponse> {
        Err(Status::unimplemented("list_deployments"))
    }
}
