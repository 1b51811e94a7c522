//! Checks the services of a project that mount the Docker socket, which shows only the containers of one node.

use skein_common::service::{MountKind, ServiceSpec};

use super::Stack;
use crate::{
    diagnostic::{Diagnostic, Severity},
    service::stack_service::StackService,
};

/// Parts of the names of images and services that route to the containers that they find through the socket.
const DISCOVERING_PROXIES: [&str; 4] = ["traefik", "caddy-docker-proxy", "nginx-proxy", "docker-gen"];
const MISSES_BACKENDS: &str = "the Docker socket shows only the containers of one node, so the proxy would miss those on \
    the others. Replace it with x-skein.routes; to use the socket anyway, give it and its backends one placement constraint";
const MAY_MISS_BACKENDS: &str = "the Docker socket shows only the containers of one node, so the proxy misses those on any \
    other. Keep its backends on its node with a placement constraint, or replace it with x-skein.routes";
const SEES_ONE_NODE: &str = "the Docker socket shows only the containers of the node that runs this service, and Skein \
    does not manage containers that are started through it. To choose the node, add a placement constraint";

impl Stack {
    /// Whether [`Stack::check_docker_socket`] has anything to check.
    pub(crate) fn mounts_docker_socket(&self) -> bool {
        self.services.iter().any(|service| socket_mount(service).is_some())
    }

    /// Returns the warnings for a cluster with this number of nodes.
    ///
    /// # Errors
    /// When a proxy would silently miss containers.
    pub(crate) fn check_docker_socket(&self, nodes: usize) -> Result<Vec<Diagnostic>, Vec<Diagnostic>> {
        let (mut warnings, mut errors) = (Vec::new(), Vec::new());
        for service in &self.services {
            let Some(position) = socket_mount(service) else { continue };
            let field = format!("spec.container.mounts[{position}]");
            let at_mount = |message: &str| self.diagnostic_for_field(service, &field, message.to_owned());
            let warning = |message| Diagnostic { severity: Severity::Warning, ..at_mount(message) };
            match (self.discovers_backends(service), is_placed(service)) {
                (true, false) if nodes > 1 => errors.push(at_mount(MISSES_BACKENDS)),
                (true, _) => warnings.push(warning(MAY_MISS_BACKENDS)),
                (false, false) => warnings.push(warning(SEES_ONE_NODE)),
                (false, true) => {}
            }
        }
        if errors.is_empty() { Ok(warnings) } else { Err(errors) }
    }

    /// Whether the service is a known proxy, passes the socket on to one, or serves the web next to labeled backends.
    fn discovers_backends(&self, service: &StackService) -> bool {
        let others = || self.services.iter().filter(|other| other.key != service.key);
        let serves_web = service.spec.ports.iter().any(|port| matches!(port.container_port, 80 | 443));
        is_known_proxy(service)
            || (is_named(service, "socket-proxy") && others().any(is_known_proxy))
            || (serves_web && others().any(|other| awaits_discovery(&other.spec)))
    }
}

/// Whether the user has chosen the service's nodes.
fn is_placed(service: &StackService) -> bool {
    service.spec.mode.is_per_node() || service.origins.iter().any(|(field, _)| field == "spec.placement")
}

/// The position of the mount.
fn socket_mount(service: &StackService) -> Option<usize> {
    let spec = &service.spec;
    let mut mounts = spec.container.mounts.iter();
    let position = mounts.position(|one| one.kind == MountKind::Bind && one.source.ends_with("/docker.sock"));
    position.filter(|_| spec.is_in_project())
}

fn is_named(service: &StackService, part: &str) -> bool {
    service.key.contains(part) || service.spec.container.image.contains(part)
}

fn is_known_proxy(service: &StackService) -> bool {
    DISCOVERING_PROXIES.iter().any(|proxy| is_named(service, proxy))
        || service.spec.container.command.iter().any(|word| word.starts_with("--providers.docker"))
}

fn awaits_discovery(spec: &ServiceSpec) -> bool {
    spec.container.environment.contains_key("VIRTUAL_HOST")
        || spec
            .container
            .labels
            .keys()
            .any(|label| label.starts_with("traefik.") || label.starts_with("caddy"))
}
