//! Reads certificates and their keys from configs, secrets and the ACME state.

use std::collections::BTreeMap;

use skein_common::{
    ConfigId, Timestamp,
    config::{ConfigBytes, ConfigRef},
};
use skein_master_state::{ClusterState, certificates::SealedKey};
use skein_security::site_certificate::SiteCertificate;

use crate::security::Security;

#[derive(Debug, Clone, Copy)]
pub struct CertificateReader<'a> {
    pub state: &'a ClusterState,
    pub security: &'a Security,
}

impl CertificateReader<'_> {
    /// The version that a name would resolve to now. A secret takes precedence over a config.
    pub(super) fn latest(self, name: &str) -> ConfigRef {
        let secret = self.state.access().secrets.get(name).and_then(|secret| Some(secret.newest()?.id));
        ConfigRef {
            id: secret.or_else(|| Some(self.state.config_by_name(name)?.id)),
            ..ConfigRef::named(name)
        }
    }

    pub(crate) fn content(self, ConfigRef { config: name, id }: &ConfigRef) -> Option<ConfigBytes> {
        if let Some(config) = self.state.config((*id)?) {
            return Some(config.spec.content.clone());
        }
        self.security.open(name, &self.state.secret_version(name, (*id)?)?.sealed).map(ConfigBytes::from)
    }

    /// The key and chain of a host's automatic certificate.
    pub(super) fn automatic(self, host: &str) -> Option<ConfigBytes> {
        let SealedKey { id, sealed } = &self.state.acme().certificate(host)?.bundle;
        self.security.open(&SealedKey::name(*id), sealed).map(ConfigBytes::from)
    }

    /// The automatic certificate with this id, if a route uses it. Nodes have no access to the others.
    #[must_use]
    pub fn automatic_of_route(self, id: ConfigId) -> Option<ConfigBytes> {
        let mut hosts = self.state.services().flat_map(|service| service.spec.acme_hosts());
        self.automatic(
            hosts.find(|host| self.state.acme().certificate(host).is_some_and(|one| one.bundle.id == id))?,
        )
    }

    /// When the certificates that users have provided for routes expire.
    #[must_use]
    pub fn expiry_times(self) -> BTreeMap<ConfigId, Timestamp> {
        let routes = self.state.services().flat_map(|service| &service.spec.routes);
        let files = routes.filter_map(|route| Some(&route.tls.as_ref()?.certificate));
        files
            .filter_map(|file| Some((file.id?, SiteCertificate::parse(&self.content(file)?).ok()?.not_after)))
            .collect()
    }
}
