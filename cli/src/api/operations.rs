//! API calls for operations, which the masters finish without the CLI.

use skein_proto::v1;
use tonic::Code;

use super::{ApiClient, missing, operations, request_id};
use crate::{failure::Failure, masters::RetrySafety};

impl ApiClient {
    /// Returns nothing if some masters are older than version 0.7, or if the user may restore only some stacks.
    pub async fn preview_node_restore(
        &self,
        request: v1::RestoreNodeRequest,
    ) -> Result<Option<v1::RestoreNodeResponse>, Failure> {
        let request = v1::RestoreNodeRequest { validate_only: true, ..request };
        // An agent lists the backups, which may take longer than the timeout of a read.
        match call!(self, RetrySafety::WhenNotDone, operations.restore_node(request)) {
            Err(Failure::Refused(why)) if why.code == Code::PermissionDenied => Ok(None),
            Err(failure) if failure.lacks_operations() => Ok(None),
            response => response.map(Some),
        }
    }

    pub async fn restore_node(&self, request: v1::RestoreNodeRequest) -> Result<v1::Operation, Failure> {
        let request = v1::RestoreNodeRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.restore_node(request), operation)
    }

    pub async fn move_data(&self, request: v1::MoveDataRequest) -> Result<v1::Operation, Failure> {
        let request = v1::MoveDataRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.move_data(request), operation)
    }

    pub async fn drain_node(&self, request: v1::DrainNodeRequest) -> Result<v1::Operation, Failure> {
        let request = v1::DrainNodeRequest { request_id: request_id(), ..request };
        call!(self, RetrySafety::Resumable, operations.drain_node(request), operation)
    }

    pub async fn operation(&self, id: &str) -> Result<v1::Operation, Failure> {
        let request = v1::GetOperationRequest { id: id.to_owned() };
        call!(self, RetrySafety::Read, operations.get_operation(request), operation)
    }

    pub async fn operations(&self) -> Result<Vec<v1::Operation>, Failure> {
        Ok(call!(self, RetrySafety::Read, operations.list_operations(v1::ListOperationsRequest {}))?
            .operations)
    }

    pub async fn cancel_operation(&self, id: &str) -> Result<v1::Operation, Failure> {
        let request = v1::CancelOperationRequest { id: id.to_owned() };
        call!(self, RetrySafety::Resumable, operations.cancel_operation(request), operation)
    }
}

impl Failure {
    /// Whether a call was rejected because a master, or an agent that it needs, is older than version 0.7.
    #[must_use]
    pub fn lacks_operations(&self) -> bool {
        matches!(self, Self::Refused(why) if why.code == Code::Unimplemented || why.reason == "UPGRADE_INCOMPLETE")
    }
}
