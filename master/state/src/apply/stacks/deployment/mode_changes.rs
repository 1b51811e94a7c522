//! Removes the services whose mode a deployment changes. Slots, results and rollouts differ between modes, so a service
//! cannot change its mode in place.
//!
//! Invariant: volumes are retained, released and inherited as if a user had removed the service before the deployment.
//! The removal completes within the command, so it is accepted only if no container is left to stop.

use std::borrow::Cow;

use skein_common::ServiceId;

use crate::{
    apply::{
        ApplyContext,
        workloads::{project_homes, service},
    },
    command::{Actor, CommandKind, Precondition, Rejection},
    state::{ClusterState, Service},
    workloads::deployments::DeployStack,
};

impl ClusterState {
    /// The state without the services that the command creates again. Storage is admitted against this state, because
    /// a new service does not wait for the node of its data, as an updated one would.
    ///
    /// # Errors
    /// If the command would be rejected because of those services.
    pub fn without_recreated(&self, command: &CommandKind) -> Result<Self, Rejection> {
        let mut state = self.clone();
        if let CommandKind::DeployStack(deploy) = command {
            remove_services(
                &mut ApplyContext { state: &mut state, actor: &Actor::User, changes: Vec::new() },
                deploy,
            )?;
        }
        Ok(state)
    }
}

/// Returns the deployment that remains to be applied. Discard the state unless [`check_unused`] succeeds.
pub(super) fn remove_services<'a>(
    step: &mut ApplyContext<'_>,
    deploy: &'a DeployStack,
) -> Result<Cow<'a, DeployStack>, Rejection> {
    let before = step.state.clone();
    let removed = recreated(&before, deploy);
    if removed.is_empty() {
        return Ok(Cow::Borrowed(deploy));
    }
    for old in removed {
        step.remove_service(old.id, None)?;
        for id in runs_and_owner(&before, old.id) {
            // Agents remove the containers that are no longer assigned to them.
            for instance in before.instances_of(id).filter(|one| !one.lost) {
                step.drop_instance(instance.id);
            }
            service::finish_deletion(step, id);
        }
    }
    // The removed specs may have been the only record of the project's home.
    let services = deploy.services.iter().map(|spec| project_homes::resolve(&before, spec, false));
    Ok(Cow::Owned(DeployStack { services: services.collect::<Result<_, _>>()?, ..deploy.clone() }))
}

/// Rejects a removal that would end a user's command, or let an old and a new container mount the same volume.
pub(super) fn check_unused(before: &ClusterState, deploy: &DeployStack) -> Result<(), Rejection> {
    for old in recreated(before, deploy) {
        let name = &old.spec.name;
        let problem = format!("{name} must be recreated to change its mode");
        if let Some(run) = before.runs_of(old.id).find(|run| run.runs_now() && !run.deleting) {
            let run = &run.spec.name;
            let message =
                format!("{problem}, which would end {run}: wait for it, or run skein service rm {run}");
            return Precondition::InUse.reject(message);
        }
        // A restored state does not know which containers have started since its backup.
        if before.recovery().is_some() {
            let message =
                format!("{problem}, but a recovery is in progress: run skein recovery finish first");
            return Precondition::Busy.reject(message);
        }
        let mut instances = runs_and_owner(before, old.id).flat_map(|id| before.instances_of(id));
        if let Some(instance) = instances.find(|one| one.occupies().is_some() && !one.lost) {
            let instance = before.instance_name(instance);
            let message =
                format!("{problem}, but {instance} has not stopped: run skein service rm {name} first");
            return Precondition::Busy.reject(message);
        }
    }
    Ok(())
}

fn recreated<'a>(state: &'a ClusterState, deploy: &DeployStack) -> Vec<&'a Service> {
    deploy.services.iter().filter_map(|spec| state.recreated_for(deploy, spec)).map(AsRef::as_ref).collect()
}

/// The owner comes last, because its deletion finishes only after that of its runs.
fn runs_and_owner(state: &ClusterState, owner: ServiceId) -> impl Iterator<Item = ServiceId> {
    state.runs_of(owner).map(|run| run.id).chain([owner])
}
