//! Lets a container use the network or process namespace of another one, and notices when that one is gone.
//!
//! Every start of a container creates a new namespace, so its sidecars must start again as well.

use std::{collections::HashMap, sync::Arc};

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, HostConfig};
use parking_lot::Mutex;
use skein_common::InstanceId;

use super::super::RuntimeEvent;

const PREFIX: &str = "container:";

/// For each running sidecar, its instance and the container whose network it has. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Sidecars(Arc<Mutex<HashMap<String, (InstanceId, String)>>>);

/// The engine rejects settings that belong to the owner of the namespace.
pub(super) fn join(body: &mut ContainerCreateBody, owner: &str) {
    let host = body.host_config.get_or_insert_default();
    host.network_mode = Some(format!("{PREFIX}{owner}"));
    (host.dns, host.dns_options, host.dns_search, host.extra_hosts) = (None, None, None, None);
    (body.hostname, body.networking_config, body.exposed_ports, host.port_bindings) =
        (None, None, None, None);
}

/// The container whose network this one has.
pub(super) fn network_owner(container: &ContainerInspectResponse) -> Option<String> {
    Some(container.host_config.as_ref()?.network_mode.as_ref()?.strip_prefix(PREFIX)?.to_owned())
}

pub(super) fn join_processes(body: &mut ContainerCreateBody, owner: &str) {
    body.host_config.get_or_insert_default().pid_mode = Some(format!("{PREFIX}{owner}"));
}

/// The container whose process namespace this one has.
pub(super) fn process_owner(host: &HostConfig) -> Option<&str> {
    host.pid_mode.as_ref()?.strip_prefix(PREFIX)
}

impl Sidecars {
    /// `None` = the container is not a running sidecar.
    pub(super) fn record(&self, container: &str, sidecar: Option<(InstanceId, String)>) {
        let mut known = self.0.lock();
        known.remove(container);
        known.extend(sidecar.map(|sidecar| (container.to_owned(), sidecar)));
    }

    /// The event, followed by one for each sidecar of its container.
    pub(super) fn extend(&self, event: RuntimeEvent) -> Vec<RuntimeEvent> {
        let known = self.0.lock();
        let affected = known
            .iter()
            .filter(|(_, (_, owner))| matches!(&event, RuntimeEvent::Changed { container, .. } if container == owner))
            .map(|(sidecar, (instance, _))| RuntimeEvent::Changed { instance: *instance, container: sidecar.clone() });
        [event.clone()].into_iter().chain(affected).collect()
    }
}
