//! Adapts a stack that was read from files to the cluster that it is deployed to.
//!
//! Invariant: the CLI and the masters only collect [`DeploymentFacts`]. [`Stack::prepare`] is the only list of steps, so
//! the same files give the same specs on both paths.
//!
//! See `image_pins` for the images, which are resolved afterward, and `legacy` for the steps for earlier releases.

use std::collections::BTreeSet;

use skein_master_state::Capability;

use super::{Stack, image_pins::DeployedSpecs, roles::RoleCounts};
use crate::{StackService, diagnostic::Diagnostic};

/// What a deployment depends on besides its files.
#[derive(Debug, Clone)]
pub struct DeploymentFacts {
    /// All services with the stack's label, including runs and services that are being deleted.
    pub deployed: DeployedSpecs,
    /// The deployed services that have a running instance.
    pub running: DeployedSpecs,
    /// The role label of each node.
    pub node_roles: Vec<Option<String>>,
    /// The Compose file of the stack's latest deployment, or empty.
    pub stored_file: String,
    /// Whether the cluster has recorded a deployment of the stack.
    pub has_history: bool,
    /// The number of the cluster's feature level.
    pub level: u32,
    /// The port numbers of all services in the cluster.
    pub used_ports: BTreeSet<u16>,
}

/// The [`DeploymentFacts`] that can affect a stack. The others may have any value, which saves a client one call each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequiredFacts {
    pub node_roles: bool,
    pub stored_file: bool,
    pub has_history: bool,
    pub level: bool,
    pub used_ports: bool,
}

impl Stack {
    pub fn required_facts(&self, deployed: &DeployedSpecs) -> RequiredFacts {
        let shares_processes =
            self.services.iter().any(|one| !one.spec.container.options().processes_of.is_empty());
        let has_ipv6 = self.services.iter().any(|one| one.spec.networking.ipv6);
        RequiredFacts {
            node_roles: self.has_role_constraints() || self.mounts_docker_socket(),
            stored_file: !deployed.is_empty() && (self.has_private_ports() || shares_processes || has_ipv6),
            has_history: !deployed.is_empty() && self.services.iter().any(may_limit_ports),
            used_ports: self.services.iter().any(|one| !one.unnumbered_ports.is_empty()),
            level: self.is_project
                || has_ipv6
                || self.services.iter().any(|one| !one.volumes_from.is_empty()),
        }
    }

    /// Adapts the specs to the cluster. Appends to `warnings` even if a later step fails.
    ///
    /// # Errors
    /// When `volumes_from` would mount an empty volume.
    pub fn prepare(
        &mut self,
        facts: &DeploymentFacts,
        warnings: &mut Vec<Diagnostic>,
    ) -> Result<(), Vec<Diagnostic>> {
        let DeploymentFacts { deployed, running, node_roles, stored_file, has_history, level, used_ports } =
            facts;
        warnings
            .extend(self.drop_unmatched_roles(RoleCounts::count(node_roles.iter().map(Option::as_deref))));
        warnings.extend(self.docker_socket_warnings(node_roles.len()));
        warnings.extend(self.ignored_subnet_warnings());
        self.check_volumes_from(deployed)?;
        warnings.extend(self.limit_private_ports(deployed, stored_file));
        if Capability::FreePorts.is_enabled_at(*level) {
            warnings.extend(self.choose_ports(deployed, used_ports));
        }
        // This compares ports with the deployed ones, so their modes and numbers must be final.
        warnings.extend(self.keep_legacy_meanings(deployed, stored_file, *level));
        self.keep_restarts(deployed);
        warnings.extend(self.complete_restart_policies(deployed, *level));
        self.reserve_names(deployed);
        // This compares affinities with the deployed ones, so an ignored `pid` must have lost its affinity by now.
        self.keep_legacy_defaults(running, *level);
        // Last, because it lifts loopback limits that the files or the steps above have set.
        warnings.extend(self.keep_open_ports(deployed, *has_history));
        Ok(())
    }
}

/// Whether a port is limited to one address, or [`Stack::limit_private_ports`] may limit one.
fn may_limit_ports(StackService { spec, private_ports, .. }: &StackService) -> bool {
    !spec.balance.loopback_ports.is_empty()
        || !private_ports.is_empty()
        || (spec.networking.is_internal() && !spec.ports.is_empty())
}
