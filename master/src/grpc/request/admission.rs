//! Rejects the settings of a spec that the cluster would not apply, and removes those that make no difference to it.
//!
//! Invariant: a setting that changes what a container can access is applied or rejected. Only specs in requests are
//! checked, so a deployed service keeps running, and can be scaled, restarted and rolled back.

use std::sync::Arc;

use skein_common::{
    Violations,
    access::{Caller, Role},
    cluster::NetworkMode,
    service::{ServiceNetworking, ServiceSpec},
};
use skein_master_state::{ClusterState, FeatureLevel};

/// Adapts the spec to the cluster, and returns the settings that it cannot have. `state` must be current.
pub fn admit(state: &ClusterState, caller: &Caller, spec: &mut Arc<ServiceSpec>) -> Violations {
    let mut found = Violations::default();
    if let Some(message) = denied_host_access(state, caller, spec) {
        found.add("spec.container.host_access", message);
    }
    // A file with a periodic `pull_policy` must remain deployable during an upgrade.
    if state.level() < FeatureLevel::EIGHTH
        && spec.image_updates.as_ref().is_some_and(|one| !one.is_automatic)
    {
        Arc::make_mut(spec).image_updates = None;
    }
    if !spec.networking.is_default() && state.network_mode() == NetworkMode::HostPorts {
        // The spec does not say whether an external network is internal.
        let networks = &spec.networking.networks;
        let is_internal = !networks.is_empty()
            && networks
                .iter()
                .all(|one| one.internal || state.network(&one.name).is_some_and(|known| known.internal));
        for (is_set, field, setting) in [
            (is_internal, "networks", "internal networks isolate nothing"),
            (spec.networking.host, "host", "the host network is not available"),
        ] {
            if is_set {
                found.add(
                    format!("spec.networking.{field}"),
                    format!("{setting} in a cluster with host ports: remove the setting, or see skein network switch"),
                );
            }
        }
        // The switch to routed networks then activates nothing that was not authorized.
        Arc::make_mut(spec).networking = ServiceNetworking::default();
    }
    found
}

/// An admin's project needs no cluster setting. A stack does, because these keys have no effect in Swarm, so its author
/// may not expect one. As with privileges, a service may keep what it has.
fn denied_host_access(state: &ClusterState, caller: &Caller, spec: &ServiceSpec) -> Option<String> {
    let mut added = spec.container.host_access.as_ref()?.settings();
    let is_admin = match caller {
        Caller::Anybody | Caller::Root => true,
        Caller::User(user) => user.role == Role::Admin,
        Caller::Node(_) | Caller::Unknown => false,
    };
    if state.settings().config.allow_host_access || (is_admin && spec.is_in_project()) {
        return None;
    }
    // The response must not depend on a service that is hidden from the caller.
    let is_visible = |stack: &str| !matches!(caller, Caller::User(user) if !user.reads(stack));
    let current = state
        .service_by_name(&spec.name)
        .filter(|service| !service.deleting && is_visible(service.spec.stack()));
    let granted = current.and_then(|service| Some(service.spec.container.host_access.as_ref()?.settings()));
    added.retain(|setting| granted.iter().flatten().all(|known| known != setting));
    (!added.is_empty()).then(|| {
        format!(
            "{} can give a container control of its node: remove the setting, or have an admin deploy it with skein \
             compose up, or allow it for all stacks with skein cluster config --set containers.host_access=true",
            added.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use skein_common::service::ImageUpdatePolicy;
    use skein_master_state::testing::{Cluster, spec};

    use super::*;

    #[test]
    fn reports_of_new_digests_do_not_block_a_deployment_during_an_upgrade() {
        let state = Cluster::new(1).state;
        for is_automatic in [false, true] {
            let image_updates = Some(Box::new(ImageUpdatePolicy::new(is_automatic)));
            let mut spec = Arc::new(ServiceSpec { image_updates, ..spec("web") });
            assert!(admit(&state, &Caller::Root, &mut spec).0.is_empty());
            assert_eq!(spec.image_updates.is_some(), is_automatic);
        }
    }
}
