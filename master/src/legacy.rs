//! Guards against requests of clients that do not know a part of the API.

use skein_master_state::{ClusterState, workloads::deployments::DeployStack};
use skein_proto::v1;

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
