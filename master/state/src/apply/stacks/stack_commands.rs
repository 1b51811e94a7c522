//! Applies the commands that stop, start, restart and remove the services of a stack.

use std::collections::BTreeSet;

use skein_common::{
    event::{EventReason, EventSeverity},
    instance::DesiredState,
};

use super::removals;
use crate::{
    apply::{
        ApplyCommandResult, ApplyContext,
        access::missing,
        jobs::scheduled_jobs,
        plan, restart,
        workloads::{generation::SpecOrigin, service, stops},
    },
    command::{Actor, CommandOutcome, DependencyRelease, NewInstance, ObjectKind, Precondition, Rejection},
    state::ClusterState,
    workloads::lifecycle::{StackAction, StackCommand},
};

pub(in crate::apply) fn apply(step: &mut ApplyContext<'_>, command: &StackCommand) -> ApplyCommandResult {
    match &command.action {
        StackAction::Stop => stop(step, command)?,
        StackAction::Start(_) | StackAction::Restart(_) => {
            // A service may need the port of one that this command has just started.
            let (state, changes) = (step.state.clone(), step.changes.len());
            start(step, command).inspect_err(|_| {
                *step.state = state;
                step.changes.truncate(changes);
            })?;
        }
        StackAction::Remove(options) => removals::begin(step, command, options)?,
        StackAction::Create(instances) => create(step, command, instances)?,
    }
    Ok(CommandOutcome::Done)
}

/// Continues the stops and removals in progress. The author of the current command need not have started them.
pub(in crate::apply) fn advance(step: &mut ApplyContext<'_>) {
    let state = &mut *step.state;
    if (state.index.stopping_services.is_empty() && state.removals.is_empty()) || state.recovery().is_some() {
        return;
    }
    let actor = &Actor::Controller("masters".to_owned());
    let mut own = ApplyContext { state, actor, changes: Vec::new() };
    stops::advance(&mut own);
    removals::advance(&mut own);
    step.changes.append(&mut own.changes);
}

fn check_names(state: &ClusterState, command: &StackCommand) -> Result<(), Rejection> {
    let exists = |name: &str| {
        state
            .service_by_name(name)
            .is_some_and(|one| one.owner.is_none() && one.spec.stack() == command.stack)
    };
    match command.services.iter().find(|name| !exists(name)) {
        Some(name) => Err(missing(ObjectKind::Service, format!("{name} of stack {}", command.stack))),
        None => Ok(()),
    }
}

fn stop(step: &mut ApplyContext<'_>, command: &StackCommand) -> Result<(), Rejection> {
    check_names(step.state, command)?;
    for service in step.state.selected_by(command) {
        stops::set_timeout(step, service.id, command.timeout);
        if stops::stop(step, service.id) {
            let message = format!("service {} is being stopped", service.spec.name);
            step.service_event(EventSeverity::Info, EventReason::ServiceStopping, &service, message);
        }
    }
    Ok(())
}

/// As in a plan, an instance is skipped if the state has changed since it was placed.
fn create(
    step: &mut ApplyContext<'_>,
    command: &StackCommand,
    instances: &[NewInstance],
) -> Result<(), Rejection> {
    check_names(step.state, command)?;
    if let Some(new) = instances.iter().find(|new| new.placed.is_none()) {
        let message = format!("cannot create a container in {}: {}", command.stack, new.explanation);
        return Precondition::Busy.reject(message);
    }
    for new in instances {
        if step.state.service(new.service).is_some_and(|service| {
            service.generation == new.generation && step.state.lacks_container(service, new.slot)
        }) {
            plan::insert(step, new, DesiredState::Stop);
        }
    }
    Ok(())
}

fn start(step: &mut ApplyContext<'_>, command: &StackCommand) -> Result<(), Rejection> {
    check_names(step.state, command)?;
    if step.state.services_of_stack(&command.stack).next().is_none() {
        return Err(missing(ObjectKind::Service, format!("of stack {}", command.stack)));
    }
    let mut started = Vec::new();
    for (service, spec) in step.state.started_by(command) {
        let is_changed =
            service.is_scaled_to_zero() || spec != step.state.declared_spec(&service, service.generation);
        started.push((service, is_changed.then(|| service::resolve(step.state, &spec)).transpose()?));
    }
    let names: BTreeSet<_> = started.iter().map(|(service, _)| service.spec.name.clone()).collect();
    for (service, spec) in started {
        if let Some(spec) = spec {
            service::replace(step, service.as_ref().clone(), &spec, SpecOrigin::User);
        }
        // A service that version 0.4 has stopped must also wait for its dependencies.
        if service.is_scaled_to_zero() {
            stops::stop(step, service.id);
        }
        restart::failed_replicas(step, service.id);
        stops::resume(step, service.id)?;
        // A version that has passed its wait is restarted even while a dependency is failing.
        if matches!(command.action, StackAction::Restart(_))
            && !(service.is_waiting() || service.is_scaled_to_zero())
            && service.spec.depends_on.iter().all(|one| !names.contains(&one.service))
            && let Some(generation) = step.state.service(service.id).map(|one| one.generation)
        {
            scheduled_jobs::release(step, DependencyRelease { service: service.id, generation });
        }
        stops::set_timeout(step, service.id, command.timeout);
    }
    Ok(())
}
