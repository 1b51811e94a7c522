//! Splits a deployment into the individual commands whose permissions it requires.

use std::sync::Arc;

use skein_common::{ConfigId, ServiceId, service::ServiceSpec};

use crate::{ClusterState, CommandKind, workloads::deployments::DeployStack};

/// The commands that have the same effect one by one. With `rollback_on_failure`, they include those of the rollback,
/// because the masters start it on the author's behalf. The IDs of new objects are placeholders.
#[must_use]
pub fn parts(state: &ClusterState, deploy: &DeployStack) -> Vec<CommandKind> {
    let new_configs = deploy.configs.iter().filter(|spec| state.config_by_name(&spec.name).is_none());
    let configs = new_configs
        .map(|spec| CommandKind::CreateConfig { id: ConfigId::from_random(1), spec: spec.clone() });
    let secrets = deploy.secrets.iter().cloned().map(CommandKind::Access);
    let target = state.last_good_deployment(&deploy.stack).filter(|_| deploy.info.rollback_on_failure);
    let restored = target.into_iter().flat_map(|target| &target.services).map(|service| &service.spec);
    // Without a history, the rollback returns to the generations that have run last.
    let is_first = deploy.info.rollback_on_failure && state.deployments(&deploy.stack).is_empty();
    let adopted = state.services_of_stack(&deploy.stack).filter(|_| is_first).filter_map(|service| {
        state.spec(service.id, service.last_good_generation().filter(|_| service.has_failed(state))?)
    });
    // A service that is created again inherits no privileges. Its removal only requires access to the stack.
    let is_recreated = |spec: &Arc<ServiceSpec>| {
        state.recreated_for(deploy, spec).is_some() && deploy.services.contains(spec)
    };
    let apply = |spec: &Arc<ServiceSpec>| match state.service_by_name(&spec.name) {
        Some(service) if !is_recreated(spec) => {
            CommandKind::UpdateService { id: service.id, expected: None, spec: spec.clone() }
        }
        _ => CommandKind::CreateService { id: ServiceId::from_random(1), spec: spec.clone() },
    };
    configs.chain(secrets).chain(deploy.services.iter().chain(restored).chain(adopted).map(apply)).collect()
}
