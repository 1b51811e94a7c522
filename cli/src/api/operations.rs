//! API calls for operations, which the masters finish without the CLI.

use skein_proto::v1;

use super::{ApiClient, missing, operations, request_id};
use crate::{failure::Result, masters::RetrySafety};

impl ApiClient {
    pub async fn preview_node_restore(
        &self,
        request: v1::RestoreNodeRequest,
    ) -> Result<v1::RestoreNodeResponse> {
        let request = v1::RestoreNodeRequest { validate_only: true, ..request };
        // An agent lists the backups, which may take longer than the timeout of a read.
        call!(self, RetrySafety::WhenNotDone, operations.restore_node(request))
    }

    pub async fn restore_node(&self, request: v1::RestoreNodeRequest) -> Result<v1::Operation> {
        let request = v1::RestoreNodeRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.restore_node(request), operation)
    }

    pub async fn back_up_stack(&self, request: v1::BackUpStackRequest) -> Result<v1::Operation> {
        let request = v1::BackUpStackRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.back_up_stack(request), operation)
    }

    pub async fn stack_backups(&self, stack: &str) -> Result<v1::ListStackBackupsResponse> {
        let request = v1::ListStackBackupsRequest { stack: stack.to_owned() };
        call!(self, RetrySafety::WhenNotDone, operations.list_stack_backups(request))
    }

    pub async fn restore_stack(&self, request: v1::RestoreStackRequest) -> Result<v1::RestoreStackResponse> {
        let request = v1::RestoreStackRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.restore_stack(request))
    }

    pub async fn move_data(&self, request: v1::MoveDataRequest) -> Result<v1::Operation> {
        let request = v1::MoveDataRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.move_data(request), operation)
    }

    pub async fn drain_node(&self, request: v1::DrainNodeRequest) -> Result<v1::Operation> {
        let request = v1::DrainNodeRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.drain_node(request), operation)
    }

    pub async fn retire_node(&self, request: v1::RetireNodeRequest) -> Result<v1::Operation> {
        let request = v1::RetireNodeRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.retire_node(request), operation)
    }

    pub async fn clone_stack(&self, request: v1::CloneStackRequest) -> Result<v1::CloneStackResponse> {
        let request = v1::CloneStackRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.clone_stack(request))
    }

    pub async fn operation(&self, id: &str) -> Result<v1::Operation> {
        let request = v1::GetOperationRequest { id: id.to_owned() };
        call!(self, RetrySafety::Read, operations.get_operation(request), operation)
    }

    pub async fn operations(&self) -> Result<Vec<v1::Operation>> {
        Ok(call!(self, RetrySafety::Read, operations.list_operations(v1::ListOperationsRequest {}))?
            .operations)
    }

    pub async fn cancel_operation(&self, id: &str) -> Result<v1::Operation> {
        let request = v1::CancelOperationRequest { id: id.to_owned() };
        call!(self, RetrySafety::Resumable, operations.cancel_operation(request), operation)
    }
}
