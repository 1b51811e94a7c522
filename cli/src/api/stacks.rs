//! API calls that deploy, stop, start and remove stacks.

use std::time::Duration;

use skein_compose::STACK_LABEL;
use skein_proto::{convert::duration_to_wire, v1};

use super::{ApiClient, missing, request_id, stacks};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    fn deployments(stack: &str) -> v1::ListDeploymentsResponse =
        Read stacks.list_deployments(ListDeploymentsRequest { consistency });
}

forwarders! {
    fn deploy_stack(DeployStackRequest { request_id }) -> v1::DeployStackResponse = Write stacks.deploy_stack;
    fn roll_back_stack(RollBackStackRequest { request_id }) -> v1::Deployment =
        Write stacks.roll_back_stack.deployment;
    fn stop_stack(StopStackRequest { request_id }) -> Vec<v1::Service> = Write stacks.stop_stack.services;
    fn start_stack(StartStackRequest { request_id }) -> Vec<v1::Service> = Write stacks.start_stack.services;
    fn restart_stack(RestartStackRequest { request_id }) -> Vec<v1::Service> =
        Write stacks.restart_stack.services;
    fn remove_stack(RemoveStackRequest { request_id }) -> Vec<v1::Service> =
        Write stacks.remove_stack.services;
}

impl ApiClient {
    /// Returns the services of a stack with their runs, or those of all stacks if `stack` is empty.
    pub async fn stack_services(&self, stack: &str) -> Result<Vec<v1::Service>> {
        self.services(&[(STACK_LABEL, stack)]).await
    }

    pub async fn explain_availability(
        &self,
        stack: &str,
        node: Option<&str>,
    ) -> Result<v1::ExplainAvailabilityResponse> {
        let (stack, node) = (stack.to_owned(), node.unwrap_or_default().to_owned());
        let request = v1::ExplainAvailabilityRequest { stack, node, ..Default::default() };
        call!(self, RetrySafety::Read, stacks.explain_availability(request))
    }

    pub async fn create_containers(&self, stack: &str, service: &str) -> Result<()> {
        let (stack, services) = (stack.to_owned(), vec![service.to_owned()]);
        let request =
            v1::CreateContainersRequest { stack, services, request_id: request_id(), validate_only: false };
        call!(self, RetrySafety::Write, stacks.create_containers(request)).map(drop)
    }

    pub async fn stack_removal(&self, stack: &str, wait: Duration) -> Result<Option<v1::StackRemoval>> {
        let request =
            v1::GetStackProgressRequest { stack: stack.to_owned(), wait: Some(duration_to_wire(wait)) };
        Ok(call!(self, RetrySafety::Read, stacks.get_stack_progress(request))?.removal)
    }

    /// Returns a deployment once it has an outcome, with `until_ready` once its services are ready, or after `wait`.
    pub async fn deployment(
        &self,
        stack: &str,
        number: u64,
        wait: Duration,
        until_ready: bool,
    ) -> Result<v1::Deployment> {
        let (stack, wait) = (stack.to_owned(), Some(duration_to_wire(wait)));
        let request = v1::GetDeploymentRequest { stack, number, wait, until_ready, ..Default::default() };
        call!(self, RetrySafety::Read, stacks.get_deployment(request), deployment)
    }

    /// Returns a deployment with its specs, and the services that were added since. Number 0 is the latest.
    pub async fn deployed_definition(
        &self,
        stack: &str,
        number: u64,
    ) -> Result<(v1::Deployment, Vec<v1::ServiceSpec>)> {
        let (stack, consistency) = (stack.to_owned(), self.consistency);
        let request = v1::GetDeploymentRequest {
            stack,
            number,
            include_definition: true,
            consistency,
            ..Default::default()
        };
        let response = call!(self, RetrySafety::Read, stacks.get_deployment(request))?;
        Ok((response.deployment.ok_or_else(|| missing("deployment"))?, response.added_services))
    }
}
