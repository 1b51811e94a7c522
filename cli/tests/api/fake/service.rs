//! The services of the fake masters.

use skein_proto::v1::{self, service_service_server::ServiceService};
use tonic::{Request, Response, Status};

use super::{FakeMasterServer, FakeResult, ScriptedStream};

#[tonic::async_trait]
impl ServiceService for FakeMasterServer {
    type WatchServicesStream = ScriptedStream<v1::WatchServicesResponse>;

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> FakeResult<v1::GetServiceResponse> {
        let request = request.into_inner();
        let service = self.call("get_service", &request.service)?.service(&request.service)?;
        let read_time = self.world.lock().expect("no test panicked with the lock").read_time;
        tokio::time::sleep(read_time).await; // polls: nothing, the time itself is the fault
        Ok(Response::new(v1::GetServiceResponse { service: Some(service) }))
    }

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> FakeResult<v1::ListServicesResponse> {
        let request = request.into_inner();
        let world = self.call("list_services", &request.page_token)?;
        let matches = |service: &&v1::Service| {
            let labels = service.spec.clone().unwrap_or_default().labels;
            request.labels.iter().all(|(k, v)| labels.get(k).is_some_and(|value| v.is_empty() || value == v))
        };
        let mut services: Vec<v1::Service> = world.services.values().filter(matches).cloned().collect();
        services.sort_by(|a, b| a.id.cmp(&b.id));
        // One item per page, so that every test of a list also tests paging.
        let page: usize = request.page_token.parse().unwrap_or(0);
        let next_page_token = if page + 1 < services.len() { (page + 1).to_string() } else { String::new() };
        let services = services.into_iter().skip(page).take(1).collect();
        Ok(Response::new(v1::ListServicesResponse { services, next_page_token, revision: 1 }))
    }

    async fn plan_services(
        &self,
        _: Request<v1::PlanServicesRequest>,
    ) -> FakeResult<v1::PlanServicesResponse> {
        Err(Status::unimplemented("plan_services"))
    }

    async fn apply_service(
        &self,
        _: Request<v1::ApplyServiceRequest>,
    ) -> FakeResult<v1::ApplyServiceResponse> {
        Err(Status::unimplemented("apply_service"))
    }

    async fn scale_service(
        &self,
        request: Request<v1::ScaleServiceRequest>,
    ) -> FakeResult<v1::ScaleServiceResponse> {
        let request = request.into_inner();
        let world = self.call("scale_service", &request.request_id)?;
        let service = world.service(&request.service)?;
        Ok(Response::new(v1::ScaleServiceResponse { service: Some(service) }))
    }

    async fn delete_service(
        &self,
        request: Request<v1::DeleteServiceRequest>,
    ) -> FakeResult<v1::DeleteServiceResponse> {
        let request = request.into_inner();
        let mut world = self.call("delete_service", &request.service)?;
        let service = world.service(&request.service)?;
        let name = service.spec.clone().unwrap_or_default().name;
        world.services.remove(&name);
        Ok(Response::new(v1::DeleteServiceResponse { service: Some(service) }))
    }

    async fn control_rollout(
        &self,
        _: Request<v1::ControlRolloutRequest>,
    ) -> FakeResult<v1::ControlRolloutResponse> {
        Err(Status::unimplemented("control_rollout"))
    }

    async fn run_job(&self, _: Request<v1::RunJobRequest>) -> FakeResult<v1::RunJobResponse> {
        Err(Status::unimplemented("run_job"))
    }

    async fn run_one_off(&self, _: Request<v1::RunOneOffRequest>) -> FakeResult<v1::RunOneOffResponse> {
        Err(Status::unimplemented("run_one_off"))
    }

    async fn restart_instance(
        &self,
        _: Request<v1::RestartInstanceRequest>,
    ) -> FakeResult<v1::RestartInstanceResponse> {
        Err(Status::unimplemented("restart_instance"))
    }

    async fn control_schedule(
        &self,
        _: Request<v1::ControlScheduleRequest>,
    ) -> FakeResult<v1::ControlScheduleResponse> {
        Err(Status::unimplemented("control_schedule"))
    }

    async fn list_service_generations(
        &self,
        _: Request<v1::ListServiceGenerationsRequest>,
    ) -> FakeResult<v1::ListServiceGenerationsResponse> {
        Err(Status::unimplemented("list_service_generations"))
    }

    async fn create_service(
        &self,
        _: Request<v1::CreateServiceRequest>,
    ) -> FakeResult<v1::CreateServiceResponse> {
        Err(Status::unimplemented("create_service"))
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> FakeResult<v1::UpdateServiceResponse> {
        let request = request.into_inner();
        let mut world = self.call("update_service", format!("{} etag {}", request.service, request.etag))?;
        let mut service = world.service(&request.service)?;
        let name = service.spec.clone().unwrap_or_default().name;
        service.spec = request.spec;
        world.services.insert(name, service.clone());
        Ok(Response::new(v1::UpdateServiceResponse { service: Some(service), warnings: Vec::new() }))
    }

    async fn watch_services(
        &self,
        _: Request<v1::WatchServicesRequest>,
    ) -> FakeResult<Self::WatchServicesStream> {
        Err(Status::unimplemented("watch_services"))
    }
}
