//! Fallbacks and checks for the clients, agents and masters of earlier releases.
//!
//! See `capability` in `skein-master-state` for what each release supports.

use skein_common::{
    node::{Node, NodeDescription},
    service::ServiceSpec,
};
use skein_master_state::{
    AgentCapabilities, AgentCapability, Capability, ClusterState, CommandKind, Rejection,
    command::Precondition,
    storage::volume_tasks::{VolumeEffect, VolumeUpdate},
    workloads::deployments::DeployStack,
};
use skein_proto::v1;

/// Whether the version of the node's agent rules out the capability.
pub fn agent_lacks(node: &Node, capability: AgentCapability) -> bool {
    !AgentCapabilities::of_version(&node.description.agent_version).supports(capability)
}

/// Agents before 0.4 would ignore these settings, and open a port that is meant to be closed.
pub fn check_agents(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let mut nodes = spec.has_project_settings().then(|| state.nodes()).into_iter().flatten();
    let Some(node) = nodes.find(|node| agent_lacks(node, AgentCapability::ProjectSettings)) else {
        return Ok(());
    };
    let NodeDescription { name, agent_version, .. } = &node.description;
    let message = format!(
        "service {} has settings that require version 0.4 on all nodes; {name} runs {agent_version}: upgrade or remove it",
        spec.name
    );
    Err(Rejection::FailedPrecondition { message, precondition: Precondition::WrongMode })
}

/// Whether a client has read the files of a project as Swarm does.
pub fn changes_dialect(state: &ClusterState, deploy: &DeployStack) -> bool {
    let mut others = deploy.services.iter().filter(|spec| !spec.is_in_project());
    others.any(|spec| {
        let known = state.service_by_name(&spec.name).filter(|known| !known.deleting);
        known.is_some_and(|known| known.spec.is_in_project() && known.spec.stack() == deploy.stack)
    })
}

/// Completes a configuration that replaces the current one.
pub fn keep_omitted_sections(config: &mut v1::ClusterConfig, state: &ClusterState) {
    let current = v1::ClusterConfig::from(state.settings().config.as_ref());
    // A client whose protos lack these sections drops them, which would silently stop all renewals.
    config.api = config.api.take().or(current.api);
    config.acme = config.acme.take().or(current.acme);
    config.console = config.console.take().or(current.console);
    // Nor may it lift the cost limit.
    config.pools = config.pools.take().or(current.pools);
    config.entry_point = config.entry_point.take().or(current.entry_point);
}

/// A file that deployed with version 0.4, which ignored these flags, must also deploy during the upgrade.
pub fn ignores_tmpfs_flags(state: &ClusterState, spec: &ServiceSpec) -> bool {
    spec.container.has_tmpfs_flags() && !state.supports(Capability::TmpfsFlags)
}

/// Masters of version 0.2 apply only the effects on replicas. If the leader fails, the next one finds the stopped
/// replicas without a task, and adopts them.
pub fn replica_commands(update: VolumeUpdate) -> Vec<CommandKind> {
    let command = |effect| match effect {
        VolumeEffect::Replica(command) => Some(CommandKind::Volumes(command)),
        _ => None,
    };
    update.effects.into_iter().filter_map(command).collect()
}
