//! Removes the services of a stack, and then its configs, secrets, images and volumes.
//!
//! Invariant: a stack cannot be deployed while its volumes are due to be deleted, so a removal never deletes data that is
//! newer than the request.
//!
//! See `volumes/removals.rs` in the `master` crate for the deletion of volumes.

use std::time::Duration;

use skein_common::{config::DEPLOYED_LABEL, image::with_tag, service::Mount};

use crate::{
    access::AccessCommand,
    apply::{
        ApplyCommandResult, ApplyContext, access, config, handover, images,
        workloads::{history, service, stops},
    },
    authorization::stack_of,
    command::{CommandOutcome, Rejection},
    workloads::{
        images::ImageCommand,
        lifecycle::{RemovalPhase, RemovalVerdict, RemoveOptions, StackCommand, StackRemoval},
    },
};

/// How long clients can read the result.
const RESULT_KEPT_FOR: Duration = Duration::from_hours(1);

pub(in crate::apply) fn begin(
    step: &mut ApplyContext<'_>,
    command: &StackCommand,
    options: &RemoveOptions,
) -> Result<(), Rejection> {
    let ids: Vec<_> = step.state.selected_by(command).iter().map(|service| service.id).collect();
    for id in &ids {
        if step.state.handovers_to(*id).any(|(_, handover)| !ids.contains(&handover.from)) {
            handover::check_removal(step.state, *id)?;
        }
    }
    for &id in &ids {
        stops::stop(step, id);
        stops::set_timeout(step, id, command.timeout);
        service::delete(step, id, None)?;
        handover::cancel(step, id);
    }
    if let Some(last) = ids.last() {
        history::forget_removed_stack(step.state, *last);
    }
    let mut removal =
        step.state.removals.remove(&command.stack).filter(|one| !one.is_finished()).unwrap_or_default();
    (removal.revision, removal.phase) = (step.state.revision, RemovalPhase::Services);
    removal.files |= command.services.is_empty();
    removal.services.extend(ids);
    let seal = step.state.seal(&command.stack).cloned();
    for volume in &options.volumes {
        // The files of a sealed copy also name the volumes of its source.
        let volume = &seal.as_ref().map_or_else(|| volume.clone(), |seal| seal.own_name(volume));
        let index = step.state.volumes();
        match index.home_mount(&command.stack, "", volume).and_then(Mount::home_volume) {
            Some(home) => {
                removal.kept.push(format!("nothing is deleted from {home} in {}", home.project));
                step.state.release_path(volume);
            }
            None => removal.volumes.extend([volume.clone()]),
        }
    }
    removal.images.extend(options.images.iter().map(|name| with_tag(name)));
    step.state.removals.insert(command.stack.clone(), removal);
    Ok(())
}

pub(in crate::apply) fn advance(step: &mut ApplyContext<'_>) {
    for (stack, removal) in &step.state.removals.clone() {
        match removal.phase {
            RemovalPhase::Services if removal.services.iter().all(|id| step.state.service(*id).is_none()) => {
                let mut removal = removal.clone();
                delete_objects(step, stack, &mut removal);
                let finished = RemovalPhase::Finished(step.state.time);
                removal.phase = if removal.volumes.is_empty() { finished } else { RemovalPhase::Volumes };
                step.state.removals.insert(stack.clone(), removal);
            }
            RemovalPhase::Finished(at) if at + RESULT_KEPT_FOR < step.state.time => {
                step.state.removals.remove(stack);
            }
            _ => {}
        }
    }
}

fn delete_objects(step: &mut ApplyContext<'_>, stack: &str, removal: &mut StackRemoval) {
    let state = step.state.clone();
    let mut report = |kind: &str, name: &str, result: ApplyCommandResult| match result {
        Ok(_) => removal.removed.push(format!("{kind} {name} removed")),
        Err(_) => removal.kept.push(format!("{kind} {name} was kept, because it is still in use")),
    };
    if removal.files && state.services_of_stack(stack).next().is_none() {
        let configs = state.configs().filter(|one| stack_of(&one.spec.labels) == stack);
        for one in configs.filter(|one| one.spec.labels.contains_key(DEPLOYED_LABEL)) {
            report("config", &one.spec.name, config::delete(step, one.id));
        }
        for one in
            state.access.secrets.values().filter(|one| stack_of(&one.labels) == stack && one.is_deployed())
        {
            report(
                "secret",
                &one.name,
                access::apply(step, &AccessCommand::DeleteSecret { name: one.name.clone() }),
            );
        }
    }
    let pushed =
        state.images().filter(|one| one.spec.stack == stack && one.pushed_revision < removal.revision);
    for one in pushed.filter(|one| removal.images.contains(&one.spec.name)) {
        let delete = ImageCommand::Delete { reference: one.spec.reference.clone(), expected: None };
        report("image", &one.spec.name, images::apply(step, &delete));
    }
    for name in &removal.images {
        let key = (stack.to_owned(), name.clone());
        step.state.removed_images.remove(&key);
        step.state.pulled_images.remove(&key);
    }
}

pub(in crate::apply) fn conclude(
    step: &mut ApplyContext<'_>,
    verdict: &RemovalVerdict,
) -> ApplyCommandResult {
    if let Some(removal) = step.state.removals.get_mut(&verdict.stack)
        && (removal.revision, removal.phase) == (verdict.revision, RemovalPhase::Volumes)
    {
        removal.removed.extend_from_slice(&verdict.removed);
        removal.failures.clone_from(&verdict.failures);
        removal.phase = RemovalPhase::Finished(step.state.time);
    }
    Ok(CommandOutcome::Done)
}
