//! Formats the lines of the trace that a failure prints.

use skein_agent_core::{ActionOutput, EngineAction, RuntimeError};
use skein_master_state::{AppliedCommand, ClusterState, Command, CommandKind};

#[must_use]
pub fn format_action(action: &EngineAction) -> String {
    match action {
        EngineAction::Pull { image, .. } => format!("pull {image}"),
        EngineAction::Create { assignment, attempt, .. } => {
            format!(
                "create {}.{} {} attempt {attempt}",
                assignment.service_name, assignment.slot, assignment.instance
            )
        }
        EngineAction::Start { container, .. } => format!("start {container}"),
        EngineAction::Stop { container, .. } => format!("stop {container}"),
        EngineAction::Remove { container, .. } => format!("remove {container}"),
    }
}

#[must_use]
pub fn format_action_result(outcome: &Result<ActionOutput, RuntimeError>) -> String {
    match outcome {
        Ok(ActionOutput::Created(id)) => format!("created {id}"),
        Ok(ActionOutput::Done | ActionOutput::Stopped(_)) => "done".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[must_use]
pub fn format_applied_command(command: &Command, applied: &AppliedCommand) -> String {
    let mut text = format!("{:?}", command.kind);
    if let CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } = &command.kind {
        text = format!("put service {} {:?} {:?}", spec.name, spec.mode, spec.container.command);
    }
    if let CommandKind::RegisterNode { description, incarnation, .. } = &command.kind {
        text = format!("register {} incarnation {incarnation}", description.name);
    }
    match &applied.outcome {
        Ok(_) => text,
        Err(rejection) => format!("{text} REJECTED: {rejection}"),
    }
}

/// One line for each node, service, instance and pool.
pub fn format_state(state: &ClusterState) -> impl Iterator<Item = String> {
    let nodes = state.nodes().map(|one| {
        let name = &one.description.name;
        format!("node {name} {}: {:?}, {:?}, {:?}", one.id, one.liveness, one.availability, one.withdrawn)
    });
    let services = state.services().map(|one| {
        let slots = state.volumes().known_slots(one.id).into_iter();
        let data: Vec<_> = slots
            .map(|slot| (state.volumes().pinned_node(one.id, slot), state.volumes().backups_of(one.id, slot)))
            .collect();
        format!(
            "service {} {}: generation {}, {:?}, {data:?}",
            one.spec.name, one.id, one.generation, one.rollout
        )
    });
    let instances = state.instances().map(|one| {
        let (name, node) = (state.instance_name(one), one.node.map(|node| state.node_name(node)));
        let (desired, progress, lost) =
            (one.desired, one.observed.progress, if one.lost { ", lost" } else { "" });
        format!(
            "instance {name} {}: generation {} on {node:?}, {desired:?}, {progress}{lost}, {:?}",
            one.id, one.generation, one.explanation
        )
    });
    let pools = state.pools().map(|one| format!("pool {}: {:?}", one.spec.name, one.obstacles));
    nodes.chain(services).chain(instances).chain(pools)
}
