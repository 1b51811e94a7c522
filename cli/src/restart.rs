//! Determines whether a project's service must be started again, and what a restart changes in its spec.

use std::time::SystemTime;

use skein_common::service::{PortPublishing, ServiceSpec};
use skein_compose::Stack;
use skein_output::instance::is_ready;
use skein_proto::v1::{Instance, ReadinessState, Service};

/// A new value for the label that makes a service replace its containers.
pub fn now() -> String {
    humantime::format_rfc3339_nanos(SystemTime::now()).to_string()
}

/// Why a restart keeps the containers of a project's service despite `order: start-first`. New containers lack the files
/// of the old ones, so they are worthwhile only if both can run together.
pub fn overlap_obstacle(spec: &ServiceSpec, instances: &[Instance]) -> Option<&'static str> {
    let mut volumes = instances.iter().filter_map(|one| one.observed.as_ref()).flat_map(|one| &one.volumes);
    let has_host_port = spec.ports.iter().any(|port| matches!(port.publish, PortPublishing::Host { .. }));
    if spec.mode.is_job() || !instances.iter().any(is_ready) {
        Some("none of them is serving")
    } else if has_host_port || spec.networking.uses_host() || !spec.container.options().network_of.is_empty()
    {
        Some("two cannot listen on the same port")
    } else if spec.exclusive_mounts().next().is_some()
        || volumes.any(|volume| volume.anonymous && spec.protects(&volume.target))
    {
        Some("two would write to the same data; to allow that, use skein service update --force")
    } else {
        None
    }
}

/// Whether all containers of the service have exited, and none is going to start.
pub fn has_exited(service: &Service) -> bool {
    service.exited
        || service.status.as_ref().is_some_and(|status| {
            let has_failed =
                status.readiness.as_ref().is_some_and(|one| one.state() == ReadinessState::Failed);
            status.running == 0 && status.desired > 0 && (has_failed || status.completed >= status.desired)
        })
}

/// Gives a deployed spec the files that were just sent, as a bind mount would. Returns whether they differ.
pub fn use_current_files(spec: &mut ServiceSpec, stack: &Stack) -> bool {
    let before = spec.container.mounts.clone();
    for mount in spec.container.mounts.iter_mut().filter(|mount| mount.options.files.is_some()) {
        let path = stack
            .paths
            .iter()
            .find(|path| path.name == mount.source && stack.home_path(&path.name).is_none());
        mount.options.files = path.and_then(|path| path.reference.clone()).or(mount.options.files.take());
    }
    spec.container.mounts != before
}

/// The keys of the other services that `depends_on` restarts with these, directly or indirectly.
pub fn dependents(stack: &Stack, keys: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    // A service comes after its dependencies.
    for service in stack.services.iter().filter(|one| !keys.contains(&one.key)) {
        if service.restarts_with.iter().any(|key| keys.contains(key) || found.contains(key)) {
            found.push(service.key.clone());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use skein_common::service::ContainerSpec;
    use skein_proto::v1::{Observed, ObservedVolume, Phase};

    use super::*;

    #[test]
    fn only_ready_containers_without_data_in_anonymous_volumes_overlap() {
        let overlaps = |phase: Phase, volumes| {
            let observed = Some(Observed { phase: phase.into(), volumes, ..Observed::default() });
            let spec = ServiceSpec::new("shop_db", ContainerSpec::new("db:1"));
            overlap_obstacle(&spec, &[Instance { observed, ..Instance::default() }]).is_none()
        };
        assert!(overlaps(Phase::Ready, vec![]));
        assert!(!overlaps(Phase::Stopped, vec![]));
        assert!(!overlaps(
            Phase::Ready,
            vec![ObservedVolume { anonymous: true, ..ObservedVolume::default() }]
        ));
    }
}
