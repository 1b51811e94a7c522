//! Container settings that remove part of the isolation from the node.
//!
//! The masters reject these settings unless the caller may grant them.

use serde::{Deserialize, Serialize};

use super::ServiceSpec;
use crate::Violations;

/// Maximum number of devices, and of security options.
const MAX_ENTRIES: usize = 64;

/// A container's access to its node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostAccess {
    /// All capabilities and devices, and no seccomp, AppArmor or SELinux confinement.
    pub privileged: bool,
    /// Shares the node's process namespace.
    pub pid: bool,
    /// Shares the node's IPC namespace.
    pub ipc: bool,
    pub devices: Vec<HostDevice>,
    /// Docker's security options, as `name=value`.
    pub security_options: Vec<String>,
}

/// A device file of the node that the container can use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDevice {
    pub source: String,
    pub target: String,
    /// A combination of `r` (read), `w` (write) and `m` (mknod).
    pub permissions: String,
}

impl HostDevice {
    #[must_use]
    pub fn are_permissions(text: &str) -> bool {
        (1..=3).contains(&text.len()) && text.chars().all(|letter| "rwm".contains(letter))
    }
}

impl ServiceSpec {
    /// The paths of the node's device files that its containers use.
    pub fn host_devices(&self) -> impl Iterator<Item = &str> {
        self.container
            .host_access
            .iter()
            .flat_map(|access| &access.devices)
            .map(|device| device.source.as_str())
    }
}

impl HostAccess {
    /// The form in which a spec stores it: `None` if it grants nothing.
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }

    /// Describes each setting in the terms of a Compose file.
    #[must_use]
    pub fn settings(&self) -> Vec<String> {
        let Self { privileged, pid, ipc, devices, security_options } = self;
        let flags = [(privileged, "privileged"), (pid, "pid: host"), (ipc, "ipc: host")];
        let flags = flags.into_iter().filter(|(is_set, _)| **is_set).map(|(_, name)| name.to_owned());
        flags
            .chain(devices.iter().map(|device| format!("device {}:{}", device.source, device.permissions)))
            .chain(security_options.iter().map(|option| format!("security_opt {option}")))
            .collect()
    }

    /// Custom seccomp profiles are not supported, because Docker expects their content instead of a name.
    #[must_use]
    pub fn is_security_option(option: &str) -> bool {
        match option.split_once('=') {
            Some(("seccomp", profile)) => profile == "unconfined",
            Some(("apparmor" | "label", value)) => !value.is_empty(),
            _ => false,
        }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        let field = "spec.container.host_access";
        if self.devices.len().max(self.security_options.len()) > MAX_ENTRIES {
            found.add(field, format!("too many devices or security options (the limit is {MAX_ENTRIES})"));
        }
        for (position, HostDevice { source, target, permissions }) in self.devices.iter().enumerate() {
            let field = format!("{field}.devices[{position}]");
            if let Some(path) = [source, target].into_iter().find(|path| !path.starts_with('/')) {
                found.add(field, format!("{path:?} is not an absolute path"));
            } else if !HostDevice::are_permissions(permissions) {
                found.add(field, format!("{permissions:?} is not a combination of r, w and m"));
            }
        }
        for option in self.security_options.iter().filter(|option| !Self::is_security_option(option)) {
            found.add(
                format!("{field}.security_options"),
                format!("{option:?} is not seccomp=unconfined, apparmor=PROFILE or label=VALUE"),
            );
        }
    }
}
