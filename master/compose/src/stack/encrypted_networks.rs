//! Rejects a network with the driver option `encrypted`, unless the cluster encrypts all traffic between instances.

use super::Stack;
use crate::{
    diagnostic::Diagnostic,
    field::{Field, Section},
    service::networks::ENCRYPTED,
};

impl Stack {
    /// The options that ask for encryption.
    pub(crate) fn encryption_options(&self) -> Vec<Field<'_>> {
        let networks = self.document.field("").map().and_then(|root| root.get("networks")?.map());
        let options = networks.iter().flat_map(Section::all);
        let options = options.filter_map(|(_, network)| network.map()?.get("driver_opts")?.map());
        options.filter_map(|section| Some(section.all().find(|(name, _)| *name == ENCRYPTED)?.1)).collect()
    }

    /// # Errors
    /// One for each such option, if the cluster does not encrypt.
    pub(crate) fn check_encryption(&self, is_encrypted: bool) -> Result<(), Vec<Diagnostic>> {
        let options = self.encryption_options();
        if is_encrypted || options.is_empty() {
            return Ok(());
        }
        let message = "this cluster does not encrypt traffic between nodes: remove the option, or use routed networks \
                       (skein network switch) with the cluster setting networking.encryption";
        Err(options.iter().map(|one| self.error_at(one.node.at, &one.path, message.to_owned())).collect())
    }
}
