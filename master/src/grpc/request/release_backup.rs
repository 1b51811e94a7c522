//! Backs up the data of a service before a write changes its image.
//!
//! Invariant: the write waits only until the data has been read, and for a limited time. A missing backup causes a
//! warning, never an error.

use skein_common::{OperationId, access::Caller};
use skein_master_consensus::raft::fnv1a;
use skein_master_planner::{
    storage_admission::affected_services,
    volume_tasks::stack_backup::{RELEASE_WAIT, delays_release, is_release},
};
use skein_master_state::{
    ClusterState, CommandKind, Rejection, command::Precondition, storage::operations::OperationKind,
    workloads::lifecycle::StackAction,
};
use skein_proto::v1::{self, operation_service_server::OperationService as _};
use tokio::time::timeout;
use tonic::Request;

use super::write::WriteOptions;
use crate::{
    current_call::{CallContext, hide_names, run_in_call_context},
    grpc::Api,
};

impl Api {
    /// Returns a warning for a released service if its stack was not saved. A rollback is too urgent to wait.
    pub(super) async fn back_up_before_release(
        &self,
        write: &WriteOptions,
        command: &CommandKind,
        (before, after): (&ClusterState, &ClusterState),
    ) -> Option<(String, String)> {
        let is_rollback = matches!(command, CommandKind::ControlRollout { .. })
            || matches!(command, CommandKind::DeployStack(deploy) if deploy.is_rollback());
        let mut released = affected_services(before, command);
        released.retain(|name| !(write.validate_only || is_rollback) && is_release(before, after, name));
        let name = released.first()?.clone();
        let request = v1::BackUpStackRequest {
            stack: before.service_by_name(&name)?.spec.stack().to_owned(),
            released_services: released,
            // A client that gives up on a slow call repeats it, and must then wait for the same backup.
            request_id: match &write.request {
                Some(key) => format!("release-{:x}-{:x}", fnv1a(key.id.as_bytes()), key.fingerprint),
                None => format!("release-{:x}", rand::random::<u128>()),
            },
            validate_only: false,
        };
        // The operation has its own deadline, so this one only matters without a leader.
        let read = timeout(RELEASE_WAIT * 5 / 4, self.read_data(request)).await;
        let reason = read.unwrap_or_else(|_| Err("the leader did not respond".to_owned())).err()?;
        Some((name, hide_names(format!("the data was not backed up before this release: {reason}"))))
    }

    async fn read_data(&self, request: v1::BackUpStackRequest) -> Result<(), String> {
        let call =
            run_in_call_context(CallContext::new(Caller::Root), self.back_up_stack(Request::new(request)));
        let started = call.await.map_err(|status| status.message().to_owned())?.into_inner().operation;
        let id: OperationId = started.and_then(|one| one.id.parse().ok()).ok_or("it did not start")?;
        let mut changed = self.store.changed();
        loop {
            let state = self.store.snapshot();
            if let Some(done) =
                state.volume_tasks().operation(id).filter(|one| !one.steps.iter().any(delays_release))
            {
                let failed = done.steps.iter().find(|step| step.is_unsuccessful());
                return failed.map_or(Ok(()), |step| Err(format!("{}: {}", step.target, step.message)));
            }
            changed.changed().await.map_err(|_| "the master is stopping")?;
        }
    }
}

/// Rejects a command that would start services on data that is only partly restored, or that a newer image has had.
pub(super) fn check_data_is_ready(state: &ClusterState, command: &CommandKind) -> Result<(), Rejection> {
    let stack = match command {
        CommandKind::DeployStack(deploy)
            if let Some(spec) =
                deploy.services.iter().find(|spec| !deploy.is_rollback() && state.reverts_update(spec)) =>
        {
            let message = format!(
                "an update has replaced the image that this deployment has for {}: deploy again to keep the new one, \
                 or run skein stack rollback {}",
                spec.name, deploy.stack
            );
            return Err(Rejection::FailedPrecondition { message, precondition: Precondition::StalePlan });
        }
        CommandKind::DeployStack(deploy) => &deploy.stack,
        CommandKind::ControlStack(command)
            if matches!(command.action, StackAction::Start(_) | StackAction::Restart(_)) =>
        {
            &command.stack
        }
        _ => return Ok(()),
    };
    let mut active = state.volume_tasks().active_operations();
    active.find(|one| one.kind == OperationKind::RestoreStack && one.target == *stack).map_or(Ok(()), |one| {
        let message =
            format!("stack {stack} is being restored: wait, or run skein operation cancel {}", one.id);
        Err(Rejection::FailedPrecondition { message, precondition: Precondition::Busy })
    })
}
