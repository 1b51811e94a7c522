//! Restarts one instance at a user's request.
//!
//! Invariant: the command that stops the instance also creates its successor. The planner would fill the lowest free
//! slot instead, which may have other volumes.

use skein_common::{InstanceId, ServiceId, Timestamp, instance::DesiredState};

use super::{
    ApplyCommandResult, ApplyContext, plan, precondition,
    workloads::{completions, service::changeable},
};
use crate::command::{CommandOutcome, DesiredChange, NewInstance, ObjectKind, Precondition, Rejection};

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
        return Err(precondition(Precondition::WrongMode, message));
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
        return Err(precondition(Precondition::Busy, message));
    }
    let reason = format!("restarted by {}", step.actor_name());
    let stop = DesiredChange { instance, desired: DesiredState::Stop, lost: false, only_live: false, reason };
    let new = NewInstance {
        id: successor,
        service: id,
        slot: old.slot,
        generation: service.generation_after(Some(&old)),
        placed: None,
        devices: Vec::new(),
        not_before: Timestamp::default(),
        failures: 0,
        beside: None,
        moves_to: None,
        explanation: String::new(),
    };
    plan::desire(step, &stop);
    completions::forget(step, id, old.slot);
    plan::create(step, &new);
    Ok(CommandOutcome::Service(id))
}
