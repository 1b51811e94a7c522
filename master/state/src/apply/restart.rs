//! Restarts single instances at a user's request.
//!
//! Invariant: the command that stops the instance also creates its successor. The planner would fill the lowest free
//! slot instead, which may have other volumes.

use skein_common::{
    InstanceId, ServiceId, Timestamp,
    instance::{DesiredState, Instance},
    random::SplitMix64,
    service::Generation,
};

use super::{
    ApplyCommandResult, ApplyContext, plan,
    workloads::{completions, service::changeable},
};
use crate::command::{CommandOutcome, NewInstance, ObjectKind, Precondition, Rejection};

pub(super) fn instance(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    instance: InstanceId,
    successor: InstanceId,
) -> ApplyCommandResult {
    let service = changeable(step.state, id, None)?;
    let Some(old) = step.state.instance(instance).filter(|old| old.service == id).cloned() else {
        return Err(Rejection::NotFound { kind: ObjectKind::Instance, id: instance.to_string() });
    };
    let (name, service_name) = (step.state.instance_name(&old), &service.spec.name);
    if service.spec.mode.is_job() {
        let message = format!("{name} belongs to a job: run it again with skein job run {service_name}");
        return Precondition::WrongMode.reject(message);
    }
    let has_successor = step.state.instances_in(id, old.slot).any(|one| one.id != instance && one.is_live());
    let obstacles = [
        (service.is_stopped(), "its service is stopped"),
        (old.desired != DesiredState::Run || has_successor, "it is already being replaced or removed"),
        (old.node.is_none(), "it has no node yet"),
        (old.lost, "its node is down"),
        (service.is_waiting(), "its service is waiting for a dependency or a pre_start step"),
    ];
    if let Some((_, why)) = obstacles.into_iter().find(|(applies, _)| *applies) {
        let message = format!("cannot restart {name}, because {why}: see skein service ps {service_name}");
        return Precondition::Busy.reject(message);
    }
    let generation = service.generation_after(Some(&old));
    replace(step, &old, successor, generation);
    // A lineage of its own gives the successor a new container.
    if step.state.container_donor(id, old.slot, generation).is_some()
        && let Some(created) = step.state.instance(successor)
    {
        step.put_instance(Instance { lineage: Some(successor), ..Instance::clone(created) });
    }
    Ok(CommandOutcome::Service(id))
}

/// Starts the replicas that have stayed down, without disturbing the others. Returns whether there are any.
pub(super) fn failed_replicas(step: &mut ApplyContext<'_>, id: ServiceId) -> bool {
    let Some(service) = step.state.service(id).cloned() else { return false };
    let failed: Vec<_> = step.state.failed_replicas(&service).cloned().collect();
    for old in &failed {
        let successor = InstanceId::from_random(SplitMix64::new(old.id.get()).next_u64());
        replace(step, old, successor, service.generation_after(Some(old)));
    }
    !failed.is_empty()
}

fn replace(step: &mut ApplyContext<'_>, old: &Instance, successor: InstanceId, generation: Generation) {
    let reason = format!("restarted by {}", step.actor_name());

    let new = NewInstance {
        id: successor,
        service: old.service,
        slot: old.slot,
        generation,
        placed: None,
        devices: Vec::new(),
        not_before: Timestamp::default(),
        failures: 0,
        beside: None,
        moves_to: None,
        explanation: String::new(),
    };
    plan::stop(step, old.id, reason);
    completions::forget(step, old.service, old.slot);
    plan::create(step, &new);
}
