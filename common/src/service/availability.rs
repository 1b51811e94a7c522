//! The availability that a user requests for a service, and when two of its containers can run at the same time.
//!
//! Invariant: a service with the standard availability behaves as in releases without this setting.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{FailureAction, Mount, PortPublishing, ServiceSpec, UpdateOrder, UpdatePolicy};

/// Whether Skein departs from Docker's defaults to keep a service up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ServiceAvailability {
    #[default]
    Standard,
    High,
}

impl ServiceAvailability {
    /// The order of an update or a rollback for which the user has not chosen one.
    #[must_use]
    pub const fn default_order(self) -> UpdateOrder {
        match self {
            Self::Standard => UpdateOrder::StopFirst,
            Self::High => UpdateOrder::Automatic,
        }
    }

    /// The policy of an update or a rollback for which the user has chosen nothing.
    #[must_use]
    pub fn default_policy(self, is_rollback: bool) -> UpdatePolicy {
        let rolls_back = self == Self::High && !is_rollback;
        let failure_action = if rolls_back { FailureAction::Rollback } else { FailureAction::Pause };
        UpdatePolicy { order: self.default_order(), failure_action, ..UpdatePolicy::default() }
    }
}

impl ServiceSpec {
    #[must_use]
    pub const fn is_highly_available(&self) -> bool {
        matches!(self.availability, ServiceAvailability::High)
    }

    /// Whether its updates start first, as far as the spec shows.
    #[must_use]
    pub fn starts_first(&self) -> bool {
        match self.update.order {
            UpdateOrder::StopFirst => false,
            UpdateOrder::StartFirst => true,
            UpdateOrder::Automatic => self.is_stateless_server(),
        }
    }

    #[must_use]
    pub fn is_stateless_server(&self) -> bool {
        self.is_load_balanced() && self.is_stateless()
    }

    /// Whether two of its containers would not compete for data, an address or a device. Only agents know the volumes
    /// that its image declares.
    #[must_use]
    pub fn is_stateless(&self) -> bool {
        let options = self.container.options();
        !self.mode.is_job()
            && !self.networking.uses_host()
            && !self.ports.iter().any(|port| matches!(port.publish, PortPublishing::Host { .. }))
            && options.network_of.is_empty()
            && options.processes_of.is_empty()
            && self.host_devices().next().is_none()
            && self.kept_writes().next().is_none()
    }

    /// The mounts in which two of its containers would compete for data. Storage that every node reaches may still allow
    /// only one writer, so `data.shared` makes no difference.
    pub fn kept_writes(&self) -> impl Iterator<Item = &Mount> {
        self.container.mounts.iter().filter(|mount| {
            !mount.read_only
                && mount.storage().is_persistent()
                && !mount.is_socket()
                && !self.is_disposable(&mount.target)
        })
    }

    /// Whether the user accepts the loss of the files at this path in the container.
    #[must_use]
    pub fn is_disposable(&self, target: &str) -> bool {
        let mut marked = self.data.iter().flat_map(|policy| &policy.disposable);
        marked.any(|path| Path::new(path) == Path::new(target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        placement::ProjectHome,
        service::{ContainerSpec, DataPolicy, MountKind, MountOptions, PortSpec, Protocol},
    };

    fn server(mounts: &[(&str, bool)]) -> ServiceSpec {
        let mut spec = ServiceSpec::new("web", ContainerSpec::new("web:1"));
        (spec.availability, spec.update.order) = (ServiceAvailability::High, UpdateOrder::Automatic);
        let publish = PortPublishing::Ingress { port: Some(8080) };
        spec.ports.push(PortSpec { container_port: 80, protocol: Protocol::Tcp, publish });
        spec.container.mounts.extend(mounts.iter().map(|&(path, read_only)| Mount {
            kind: MountKind::Bind,
            source: path.to_owned(),
            target: path.to_owned(),
            read_only,
            options: MountOptions::default(),
        }));
        spec
    }

    #[test]
    fn only_a_stateless_server_starts_first_automatically() {
        assert!(server(&[("/srv/html", true), ("/run/db.sock", false)]).starts_first());
        let obstacles: [fn(&mut ServiceSpec); 5] = [
            |spec| spec.update.order = UpdateOrder::StopFirst,
            |spec| spec.ports.clear(),
            |spec| spec.ports[0].publish = PortPublishing::Host { port: 80 },
            |spec| (spec.networking.routed, spec.networking.host) = (true, true),
            |spec| spec.container.change_options(|options| options.network_of = "vpn".to_owned()),
        ];
        for obstacle in obstacles {
            let mut spec = server(&[]);
            obstacle(&mut spec);
            assert!(!spec.starts_first(), "{spec:?}");
        }
    }

    #[test]
    fn a_writable_mount_prevents_an_overlap_unless_it_is_disposable() {
        let path = || ["/srv/db".to_owned()].into();
        for (policy, expected) in [
            (DataPolicy::default(), false),
            (DataPolicy { shared: path(), ..DataPolicy::default() }, false),
            (DataPolicy { disposable: path(), ..DataPolicy::default() }, true),
        ] {
            let spec = ServiceSpec { data: Some(Box::new(policy)), ..server(&[("/srv/db", false)]) };
            assert_eq!(spec.starts_first(), expected, "{:?}", spec.data);
        }
    }

    #[test]
    fn a_read_only_system_file_does_not_tie_a_highly_available_service() {
        for (path, read_only, availability, is_tied) in [
            ("/etc/localtime", true, ServiceAvailability::High, false),
            ("/etc/localtime", true, ServiceAvailability::Standard, true),
            ("/etc/localtime", false, ServiceAvailability::High, true),
            ("/run/db.sock", true, ServiceAvailability::High, true),
            ("/srv/html", true, ServiceAvailability::High, true),
        ] {
            let mut spec = ServiceSpec { availability, ..server(&[(path, read_only)]) };
            spec.placement.home = Some(Box::<ProjectHome>::default());
            assert_eq!(spec.home_tie().is_some(), is_tied, "{path} {read_only} {availability:?}");
        }
    }
}
