//! What a restart means in a Compose project: which specs describe the same container, and which services are servers.
//!
//! See `labels` for how a spec records a restart.

use std::time::Duration;

use super::{ContainerSpec, RESTARTED_LABEL, RestartPolicy, ServiceSpec};

/// [`RestartPolicy::unhealthy_after`] of a project's new services.
pub const DEFAULT_UNHEALTHY_AFTER: Duration = Duration::from_mins(10);

impl RestartPolicy {
    /// The policy without the settings that can change while an instance runs.
    #[must_use]
    pub const fn fixed_part(self) -> Self {
        Self { only_servers: false, unhealthy_after: None, ..self }
    }
}

impl ContainerSpec {
    /// Whether a restart starts the same container again, as Docker does.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.is_in_project() && !self.attached
    }

    /// Requests a restart that keeps the containers. `mark` must differ from the previous one.
    pub fn mark_restart(&mut self, mark: &str) {
        let value = format!("{};{mark}", self.restart_marks().0);
        self.labels.insert(RESTARTED_LABEL.to_owned(), value);
    }

    fn restart_marks(&self) -> (&str, &str) {
        let marks = self.known_labels().restart_marks().unwrap_or_default();
        (marks.recreated, marks.restarted.unwrap_or_default())
    }

    #[must_use]
    pub fn has_command_of(&self, other: &Self) -> bool {
        self.entrypoint == other.entrypoint && self.command == other.command
    }
}

impl ServiceSpec {
    /// Whether an instance of this spec may continue in a container of `before`. A restart also brings the project's
    /// current files, which are no reason for a new container.
    #[must_use]
    pub fn keeps_containers_of(&self, before: &Self) -> bool {
        let ((recreated, restarted), earlier) =
            (self.container.restart_marks(), before.container.restart_marks());
        let definition = |spec: &Self| {
            let mut spec = spec.clone();
            let versions = spec.container.mounts.iter_mut().filter_map(|mount| mount.options.files.as_mut());
            versions.filter(|_| restarted != earlier.1).for_each(String::clear);
            spec
        };
        self.container.is_kept()
            && recreated == earlier.0
            && definition(self).is_restart_of(&definition(before))
    }

    /// Whether the spec alone shows that the service is a server. The two probes exist only to cause restarts.
    #[must_use]
    pub fn is_declared_server(&self) -> bool {
        let probes = &self.container.probes;
        self.ports.iter().any(|port| self.has_fixed_number(port))
            || !self.routes.is_empty()
            || self.autoscale.is_some()
            || probes.liveness.is_some()
            || probes.startup.is_some()
    }
}
