//! API calls for operations, which the masters finish without the CLI.

use skein_proto::v1;

use super::{ApiClient, operations};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    fn stack_backups(stack: &str) -> v1::ListStackBackupsResponse =
        WhenNotDone operations.list_stack_backups(ListStackBackupsRequest);
    fn operation(id: &str) -> v1::Operation = Read operations.get_operation(GetOperationRequest).operation;
    fn operations() -> Vec<v1::Operation> = Read operations.list_operations(ListOperationsRequest).operations;
    fn cancel_operation(id: &str) -> v1::Operation =
        Resumable operations.cancel_operation(CancelOperationRequest).operation;
}

forwarders! {
    fn restore_node(RestoreNodeRequest { request_id }) -> v1::Operation =
        Resumable operations.restore_node.operation;
    fn back_up_stack(BackUpStackRequest { request_id }) -> v1::Operation =
        Resumable operations.back_up_stack.operation;
    fn restore_stack(RestoreStackRequest { request_id }) -> v1::RestoreStackResponse =
        Resumable operations.restore_stack;
    fn move_data(MoveDataRequest { request_id }) -> v1::Operation = Resumable operations.move_data.operation;
    fn drain_node(DrainNodeRequest { request_id }) -> v1::Operation =
        Resumable operations.drain_node.operation;
    fn retire_node(RetireNodeRequest { request_id }) -> v1::Operation =
        Resumable operations.retire_node.operation;
    fn clone_stack(CloneStackRequest { request_id }) -> v1::CloneStackResponse =
        Resumable operations.clone_stack;
    fn update_images(UpdateImagesRequest { request_id }) -> v1::UpdateImagesResponse =
        Resumable operations.update_images;
}

impl ApiClient {
    pub async fn preview_node_restore(
        &self,
        request: v1::RestoreNodeRequest,
    ) -> Result<v1::RestoreNodeResponse> {
        let request = v1::RestoreNodeRequest { validate_only: true, ..request };
        // An agent lists the backups, which may take longer than the timeout of a read.
        call!(self, RetrySafety::WhenNotDone, operations.restore_node(request))
    }
}
