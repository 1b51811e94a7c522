//! Turns a stack that was read from files into the one that is deployed.
//!
//! Invariant: [`prepare`] is the only list of steps, for every command of the CLI and for uploads to the masters. They
//! differ only in what they can reach, which is their [`PreparationSite`].
//!
//! The files are read as written, whichever release has deployed the stack before.

use std::collections::BTreeSet;

use super::{Stack, image_pins::DeployedSpecs, roles::RoleCounts};
use crate::diagnostic::Diagnostic;

/// Where a stack is prepared: the CLI has the user's checkout and Docker, and a master has only the uploaded files.
pub trait PreparationSite {
    type Error;

    /// Collects the [`DeploymentFacts`], and calls [`Stack::adapt`].
    fn adapt(&mut self, stack: &mut Stack) -> impl Future<Output = Result<(), Self::Error>>;

    /// Decides which node and which paths belong to the project's home, and rejects a stack that needs one in vain.
    fn settle_home(&mut self, stack: &mut Stack) -> impl Future<Output = Result<(), Self::Error>>;

    /// Gives the project's other paths their content.
    fn settle_files(&mut self, stack: &mut Stack) -> impl Future<Output = Result<(), Self::Error>>;

    /// Replaces the names of images with immutable references.
    fn pin_images(&mut self, stack: &mut Stack) -> impl Future<Output = Result<(), Self::Error>>;
}

/// # Errors
/// That of the first step that fails.
pub async fn prepare<Site: PreparationSite>(stack: &mut Stack, site: &mut Site) -> Result<(), Site::Error> {
    // First, because the home depends on the placement constraints that remain.
    site.adapt(stack).await?;
    site.settle_home(stack).await?;
    site.settle_files(stack).await?;
    // Last, because a service keeps an image without a digest only if the rest of its spec is unchanged.
    site.pin_images(stack).await
}

/// What a deployment depends on besides its files.
#[derive(Debug, Clone, Default)]
pub struct DeploymentFacts {
    /// All services with the stack's label, including runs and services that are being deleted.
    pub deployed: DeployedSpecs,
    /// The role label of each node.
    pub node_roles: Vec<Option<String>>,
    /// The port numbers of all services in the cluster.
    pub used_ports: BTreeSet<u16>,
    /// The cluster is routed, and encrypts the traffic between its nodes.
    pub is_encrypted: bool,
}

/// The [`DeploymentFacts`] that can affect a stack. The others may have any value, which saves a client one call each.
#[derive(Debug, Clone, Copy)]
pub struct RequiredFacts {
    pub node_roles: bool,
    pub used_ports: bool,
    pub is_encrypted: bool,
}

impl Stack {
    pub fn required_facts(&self) -> RequiredFacts {
        RequiredFacts {
            node_roles: self.has_role_constraints() || self.mounts_docker_socket(),
            used_ports: self.services.iter().any(|one| !one.unnumbered_ports.is_empty()),
            is_encrypted: !self.encryption_options().is_empty(),
        }
    }

    /// Adapts the specs to the cluster. Appends to `warnings` even if it fails.
    ///
    /// # Errors
    /// When a service refers to a fixed address, a network would lack its encryption, or `volumes_from`
    /// would mount an empty volume.
    pub fn adapt(
        &mut self,
        facts: &DeploymentFacts,
        warnings: &mut Vec<Diagnostic>,
    ) -> Result<(), Vec<Diagnostic>> {
        let DeploymentFacts { deployed, node_roles, used_ports, is_encrypted } = facts;
        warnings
            .extend(self.drop_unmatched_roles(RoleCounts::count(node_roles.iter().map(Option::as_deref))));
        warnings.extend(self.docker_socket_warnings(node_roles.len()));
        self.check_fixed_addresses()?;
        self.check_encryption(*is_encrypted)?;
        self.check_volumes_from(deployed)?;
        warnings.extend(self.limit_ports());
        self.choose_ports(deployed, used_ports);
        self.keep_restarts(deployed);
        warnings.extend(self.complete_restart_policies(deployed));
        self.reserve_names(deployed);
        Ok(())
    }
}
