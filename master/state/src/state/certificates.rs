//! Read access to automatic certificates.

use std::collections::BTreeSet;

use super::ClusterState;
use crate::certificates::AcmeState;

impl ClusterState {
    #[must_use]
    pub const fn acme(&self) -> &AcmeState {
        &self.acme
    }

    /// The hosts that should have an automatic certificate.
    #[must_use]
    pub fn acme_hosts(&self) -> BTreeSet<&str> {
        let services = self.services().filter(|service| !service.deleting);
        let routed = services.flat_map(|service| service.spec.acme_hosts());
        routed.chain(self.settings.config.console.acme_host()).collect()
    }

    /// Describes the settings that refer to this secret.
    pub(crate) fn settings_with_secret(&self, secret: &str) -> impl Iterator<Item = String> {
        let config = &self.settings.config;
        [
            ("console.certificate", config.console.secret()),
            ("acme.dns_secret", config.acme.dns_secret.as_deref()),
            ("entry_point.secret", config.entry_point.secret.as_deref()),
        ]
        .into_iter()
        .filter(move |(_, name)| *name == Some(secret))
        .map(|(setting, _)| format!("the setting {setting}"))
    }
}
