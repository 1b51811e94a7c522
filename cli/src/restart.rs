//! Determines whether a project's service must be started again, and what a restart changes in its spec.

use std::time::SystemTime;

use skein_common::service::ServiceSpec;
use skein_compose::Stack;
use skein_proto::v1::{ReadinessState, Service};

/// A new value for the label that makes a service replace its containers.
pub fn now() -> String {
    humantime::format_rfc3339_nanos(SystemTime::now()).to_string()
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
