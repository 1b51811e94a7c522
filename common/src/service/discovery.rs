//! Recognizes proxies that discover containers through the Docker socket, and the services that rely on one.
//!
//! See `docs/design/projects.md` for the rationale.

use super::{ServiceSpec, service_key};

/// Parts of the names of images and services.
const DISCOVERING_PROXIES: [&str; 4] = ["traefik", "caddy-docker-proxy", "nginx-proxy", "docker-gen"];

impl ServiceSpec {
    /// The position of the mount, in a project's service.
    #[must_use]
    pub fn docker_socket_mount(&self) -> Option<usize> {
        let mut mounts = self.container.mounts.iter();
        let position =
            mounts.position(|one| one.storage().is_host_path() && one.source.ends_with("/docker.sock"));
        position.filter(|_| self.is_in_project())
    }

    /// Whether the service has the socket, and is a known proxy, passes the socket on to one, or serves the web next to
    /// labeled backends.
    pub fn discovers_backends<'a>(&self, stack: impl Iterator<Item = &'a Self>) -> bool {
        let serves_web = self.ports.iter().any(|port| matches!(port.container_port, 80 | 443));
        let serves = |other: &Self| {
            (self.has_in_name("socket-proxy") && other.is_known_proxy())
                || (serves_web && other.awaits_discovery())
        };
        self.docker_socket_mount().is_some()
            && (self.is_known_proxy() || stack.filter(|other| other.name != self.name).any(serves))
    }

    /// Whether a project's service has settings for such a proxy, and no routes that replace them.
    #[must_use]
    pub fn awaits_discovery(&self) -> bool {
        let labels = &self.container.labels;
        let is_enabled = labels.get("traefik.enable").is_none_or(|value| value != "false");
        let is_for_proxy = |label: &String| {
            (is_enabled && label.starts_with("traefik.")) || label.split(['.', '_']).next() == Some("caddy")
        };
        self.is_in_project()
            && self.routes.is_empty()
            && (self.container.environment.contains_key("VIRTUAL_HOST") || labels.keys().any(is_for_proxy))
    }

    fn is_known_proxy(&self) -> bool {
        DISCOVERING_PROXIES.iter().any(|proxy| self.has_in_name(proxy))
            || self.container.command.iter().any(|word| word.starts_with("--providers.docker"))
    }

    fn has_in_name(&self, part: &str) -> bool {
        service_key(self.stack(), &self.name).contains(part) || self.container.image.contains(part)
    }
}
